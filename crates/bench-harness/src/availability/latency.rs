//! Latency of acknowledged records, by phase and over time.

use super::types::{Bucket, FaultImpact, Latency, LatencyByPhase, Timeline};
use crate::history::{History, Outcome, Write};
use crate::visibility;

/// Maximum number of buckets in a timeline.
pub const BUCKETS_MAX: u64 = 400;

const BUCKET_US_MIN: u64 = 1_000;

fn acknowledged(history: &History) -> impl Iterator<Item = &Write> {
    (history.writes.iter()).filter(|it| matches!(it.outcome, Outcome::Acknowledged { .. }))
}

fn waited_us(write: &Write) -> u64 {
    write.answered_us.saturating_sub(write.sent_us)
}

/// Latencies before, during, between and after the faults.
pub(super) fn by_phase(history: &History, faults: &[FaultImpact]) -> LatencyByPhase {
    let fault_periods = fault_periods(faults);
    let [mut before, mut during, mut between, mut after] = [const { Vec::new() }; 4];
    for write in acknowledged(history) {
        // Find the first fault period that had not ended when the record was sent.
        let next = fault_periods.partition_point(|(_, until_us)| *until_us < write.sent_us);
        let phase = match fault_periods.get(next) {
            Some((from_us, _)) if *from_us <= write.answered_us => &mut during,
            _ if next == 0 => &mut before,
            Some(_) => &mut between,
            None => &mut after,
        };
        phase.push(waited_us(write));
    }
    LatencyByPhase {
        before: latency(&mut before),
        during: latency(&mut during),
        between: latency(&mut between),
        after: latency(&mut after),
    }
}

/// The time until a record was first read, over all records that a consumer read. A consumer can
/// receive a record before the producer receives its acknowledgement.
pub(super) fn visible(history: &History) -> Option<Latency> {
    let seen = visibility::visible(history);
    let waits = seen.filter_map(|it| Some(it.seen_us?.saturating_sub(it.written_us)));
    latency(&mut waits.collect::<Vec<_>>())
}

/// Periods that are affected by faults, in order and merged where they overlap.
fn fault_periods(faults: &[FaultImpact]) -> Vec<(u64, u64)> {
    let mut all: Vec<_> = (faults.iter())
        .map(|fault| {
            let interrupted = fault.partitions.iter().filter(|it| it.interrupted);
            let recovered_us = interrupted.map(|it| it.gap.until_us).max();
            let until_us = fault.until_us.max(fault.from_us);
            (fault.from_us, until_us.max(recovered_us.unwrap_or(0)))
        })
        .collect();
    all.sort_unstable();
    all.dedup_by(|later, earlier| {
        let touch = later.0 <= earlier.1;
        if touch {
            earlier.1 = earlier.1.max(later.1);
        }
        touch
    });
    all
}

fn latency(waited_us: &mut [u64]) -> Option<Latency> {
    Some(Latency {
        count: waited_us.len() as u64,
        p50_us: percentile(waited_us, 500)?,
        p99_us: percentile(waited_us, 990)?,
        p999_us: percentile(waited_us, 999)?,
        max_us: percentile(waited_us, 1000)?,
    })
}

/// Returns the percentile, which is given in thousandths: 990 is p99.
fn percentile(values: &mut [u64], per_mille: usize) -> Option<u64> {
    let place = (values.len() * per_mille).div_ceil(1000).checked_sub(1)?;
    Some(*values.select_nth_unstable(place).1)
}

/// Throughput and latency over time.
pub(super) fn timeline(history: &History) -> Timeline {
    let answered_us = acknowledged(history).map(|it| it.answered_us);
    let ends_us = history.faults.iter().map(|it| it.until_us);
    let ends_us = answered_us.chain(ends_us).chain([history.stopped_us]);
    let end_us = ends_us.max().unwrap_or(0);
    let bucket_us = bucket_us(end_us);
    let mut waits_us = vec![Vec::new(); (end_us / bucket_us) as usize + 1];
    for write in acknowledged(history) {
        waits_us[(write.answered_us / bucket_us) as usize].push(waited_us(write));
    }
    let buckets = (0_u64..)
        .zip(waits_us)
        .map(|(number, mut waits_us)| Bucket {
            from_us: number * bucket_us,
            acknowledged: waits_us.len() as u64,
            p50_us: percentile(&mut waits_us, 500),
            p99_us: percentile(&mut waits_us, 990),
        });
    Timeline {
        bucket_us,
        buckets: buckets.collect(),
    }
}

/// Returns the smallest width of 1, 2, 5, 10, … ms that needs less than [`BUCKETS_MAX`] buckets.
fn bucket_us(end_us: u64) -> u64 {
    let powers = (0..).map_while(|power| 10_u64.checked_pow(power));
    powers
        .flat_map(|power| [1, 2, 5].map(|digit| power.saturating_mul(digit)))
        .filter(|width| *width >= BUCKET_US_MIN)
        .find(|width| end_us / width < BUCKETS_MAX)
        .unwrap_or(u64::MAX)
}
