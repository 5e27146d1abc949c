//! Measures the availability of a cluster from a history.
//!
//! **Gaps.** The gaps of a partition are the intervals between consecutive events: its first
//! record, each acknowledgement, and the time when the producers stop. A gap that begins before
//! that time and ends with a later acknowledgement counts in full. An unresponsive partition is
//! indistinguishable from one that receives no records, so the numbers are meaningful only under a
//! steady load on all partitions.
//!
//! **Impact of a fault.** All gaps from the start of the fault until [`AFTERMATH_US`] after its end
//! are considered, because the repair can also cause a disruption, such as an election. The
//! *outage* is the longest of these gaps, not counting time before the fault. The *recovery* is the
//! time from the start of the fault to the end of that gap. The partition was *interrupted* if the
//! outage exceeds both [`INTERRUPTION_US_MIN`] and [`INTERRUPTION_PACES`] times the mean interval
//! between acknowledgements before the first fault. Otherwise, the recovery is the time to the
//! first acknowledgement after the start of the fault. Overlapping faults share their gaps.
//! A partition whose leader was no victim is interrupted only by an outage of over a second.
//!
//! Sorting the acknowledgements dominates the run time. Memory use is about 40 bytes per
//! acknowledgement.

mod faults;
mod gaps;
mod latency;
mod types;

use std::collections::HashMap;

use crate::history::{History, Outcome};

pub use faults::{AFTERMATH_US, INTERRUPTION_PACES, INTERRUPTION_US_MIN};
pub use latency::BUCKETS_MAX;
pub use types::*;

/// Default threshold for outages, in microseconds.
pub const OUTAGE_US_DEFAULT: u64 = 500_000;

/// Maximum number of distinct errors in a list; the rest are combined in one entry.
pub const ERRORS_MAX: usize = 50;

/// Measures a history. Gaps longer than `outage_us` are listed as outages.
pub fn measure(history: &History, outage_us: u64) -> Availability {
    let acknowledgements = gaps::acknowledgements(history);
    let gaps: Vec<_> = (acknowledgements.iter())
        .map(|acknowledgements| gaps::gaps(acknowledgements, history.stopped_us))
        .collect();
    let faults = faults::impacts(&history.faults, &acknowledgements, &gaps);
    let partitions = (0..).zip(acknowledgements.iter().zip(&gaps));
    Availability {
        partitions: partitions
            .map(
                |(partition, (acknowledgements, gaps))| PartitionAvailability {
                    partition,
                    acknowledged: acknowledgements.acknowledged_us.len() as u64,
                    longest_gap: gaps.iter().copied().rev().max_by_key(Gap::length_us),
                    outages: (gaps.iter().copied())
                        .filter(|gap| gap.length_us() > outage_us)
                        .collect(),
                },
            )
            .collect(),
        latency: latency::by_phase(history, &faults),
        visible: latency::visible(history),
        faults,
        errors: given_up(history),
        repeated: most_frequent(
            (history.repeated.iter()).map(|(error, count)| (error.as_str(), *count)),
        ),
        timeline: latency::timeline(history),
    }
}

/// Counts the errors of failed records.
fn given_up(history: &History) -> Vec<ErrorCount> {
    let mut counts: HashMap<&str, u64> = HashMap::new();
    for write in &history.writes {
        if let Outcome::GivenUp { error } = &write.outcome {
            *counts.entry(error).or_default() += 1;
        }
    }
    most_frequent(counts.into_iter())
}

/// Sorts errors by frequency and combines the rare ones in one entry.
fn most_frequent<'a>(counts: impl Iterator<Item = (&'a str, u64)>) -> Vec<ErrorCount> {
    let mut counts: Vec<_> = counts.collect();
    counts.sort_unstable_by_key(|(error, count)| (std::cmp::Reverse(*count), *error));
    let rest = counts.split_off(counts.len().min(ERRORS_MAX));
    let listed = (counts.into_iter()).map(|(error, count)| ErrorCount {
        error: error.to_owned(),
        count,
    });
    let mut listed: Vec<_> = listed.collect();
    if !rest.is_empty() {
        listed.push(ErrorCount {
            error: format!("{} other errors", rest.len()),
            count: rest.iter().map(|(_, count)| count).sum(),
        });
    }
    listed
}
