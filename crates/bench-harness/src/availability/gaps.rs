//! Finds the intervals in which a partition acknowledged no records.

use super::types::Gap;
use crate::history::{History, Outcome};

/// Records sent to a partition and acknowledged by it.
#[derive(Default)]
pub(super) struct Acknowledgements {
    /// When the first record was sent.
    pub(super) first_sent_us: Option<u64>,
    /// When each record was acknowledged, ascending.
    pub(super) acknowledged_us: Vec<u64>,
}

pub(super) fn acknowledgements(history: &History) -> Vec<Acknowledgements> {
    let mut partitions: Vec<_> = (0..history.partitions)
        .map(|_| Acknowledgements::default())
        .collect();
    for write in &history.writes {
        // The checker reports records for partitions that don't exist.
        let Some(acknowledgements) = partitions.get_mut(write.partition as usize) else {
            continue;
        };
        let first = acknowledgements.first_sent_us.get_or_insert(write.sent_us);
        *first = (*first).min(write.sent_us);
        if let Outcome::Acknowledged { .. } = write.outcome {
            acknowledgements.acknowledged_us.push(write.answered_us);
        }
    }
    for acknowledgements in &mut partitions {
        acknowledgements.acknowledged_us.sort_unstable();
    }
    partitions
}

/// Returns the partition's gaps in order. The gaps cover the time from the first record until the
/// producers stop. Empty gaps are omitted.
pub(super) fn gaps(acknowledgements: &Acknowledgements, stopped_us: u64) -> Vec<Gap> {
    let Some(first_sent_us) = acknowledgements.first_sent_us else {
        return Vec::new();
    };
    let mut gaps = Vec::new();
    let mut from_us = first_sent_us;
    for until_us in acknowledgements.acknowledged_us.iter().copied() {
        if from_us >= stopped_us {
            break;
        }
        if until_us > from_us {
            gaps.push(Gap {
                from_us,
                until_us,
                recovered: true,
            });
            from_us = until_us;
        }
    }
    if from_us < stopped_us {
        gaps.push(Gap {
            from_us,
            until_us: stopped_us,
            recovered: false,
        });
    }
    gaps
}
