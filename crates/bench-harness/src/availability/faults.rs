//! Measures the impact of each fault on each partition, as defined in the parent module.

use super::gaps::Acknowledgements;
use super::types::{FaultImpact, Gap, PartitionImpact, Spread};
use crate::history::Fault;

/// Shorter outages don't count as interruptions: scheduling and disks can cause them without a
/// fault.
pub const INTERRUPTION_US_MIN: u64 = 100_000;

/// An interruption lasts longer than this many times the mean time between acknowledgements.
pub const INTERRUPTION_PACES: u64 = 5;

/// A shorter outage is noise if the fault did not hit the partition's leader.
const BYSTANDER_US_MIN: u64 = 1_000_000;

/// Gaps that begin within this time after a fault are attributed to it.
pub const AFTERMATH_US: u64 = 1_000_000;

/// Measures all faults, given the acknowledgements and gaps of each partition.
pub(super) fn impacts(
    faults: &[Fault],
    acknowledgements: &[Acknowledgements],
    gaps: &[Vec<Gap>],
) -> Vec<FaultImpact> {
    let first_fault_us = faults.iter().map(|fault| fault.from_us).min();
    let shortest: Vec<_> = (acknowledgements.iter())
        .map(|acknowledgements| interruption_us(acknowledgements, first_fault_us.unwrap_or(0)))
        .collect();
    let impact = |fault: &Fault| {
        let partitions = (0..).zip(gaps.iter().zip(&shortest));
        let partitions: Vec<_> = partitions
            .filter_map(|(partition, (gaps, shortest))| {
                partition_impact(partition, gaps, *shortest, fault)
            })
            .collect();
        let interrupted = || partitions.iter().filter(|it| it.interrupted);
        FaultImpact {
            name: fault.name.clone(),
            from_us: fault.from_us,
            until_us: fault.until_us,
            outage: Spread::of(interrupted().map(|it| it.outage_us)),
            recovery: Spread::of(interrupted().map(|it| it.recovery_us)),
            partitions,
        }
    };
    faults.iter().map(impact).collect()
}

/// How long an outage of a partition must last to count as an interruption.
fn interruption_us(acknowledgements: &Acknowledgements, first_fault_us: u64) -> u64 {
    let calm = acknowledgements.acknowledged_us.as_slice();
    let calm = &calm[..calm.partition_point(|it| *it < first_fault_us)];
    let steps = calm.windows(2).filter(|pair| pair[0] < pair[1]).count() as u64;
    let pace = match (calm.first(), calm.last()) {
        (Some(first), Some(last)) if steps > 0 => (last - first) / steps,
        _ => 0,
    };
    INTERRUPTION_US_MIN.max(pace.saturating_mul(INTERRUPTION_PACES))
}

/// Returns `None` if no records were sent to the partition during the fault.
fn partition_impact(
    partition: u32,
    gaps: &[Gap],
    interruption_us: u64,
    fault: &Fault,
) -> Option<PartitionImpact> {
    let first = gaps.partition_point(|gap| gap.until_us <= fault.from_us);
    let end_us = fault
        .until_us
        .max(fault.from_us)
        .saturating_add(AFTERMATH_US);
    let outage_us = |gap: &Gap| gap.until_us - gap.from_us.max(fault.from_us);
    let open = gaps[first..].partition_point(|gap| gap.from_us <= end_us);
    let open = &gaps[first..first + open];
    // `max_by_key` returns the last maximum, so iterate in reverse to get the first.
    let gap = *open.iter().rev().max_by_key(|gap| outage_us(gap))?;
    let outage_us = outage_us(&gap);
    let interrupted = outage_us > interruption_us
        && (fault.hit_leader_of(partition) || outage_us > BYSTANDER_US_MIN);
    let recovered = if interrupted { gap } else { gaps[first] };
    Some(PartitionImpact {
        partition,
        gap,
        interrupted,
        outage_us,
        recovery_us: recovered.until_us - fault.from_us,
    })
}
