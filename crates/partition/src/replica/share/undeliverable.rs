//! Records that a share group can't process, because a consumer rejected them or they reached the
//! delivery limit.
//!
//! If the group has a dead-letter queue (KIP-1191), these records remain pending in the partition's
//! state until `drave_broker::dead_letters` has written them to the queue. A new leader resumes
//! that work. Without a queue, the records are archived immediately.

use std::sync::atomic::AtomicU64;

use crate::state::share::ranges::{Ranges, Span};
use crate::state::share::stored::{RecordState, SharePartition};

/// The handling of records that no consumer accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveryRules {
    /// The delivery count limit.
    pub deliveries_max: u16,
    /// Whether undeliverable records go to a dead-letter queue.
    pub has_dead_letters: bool,
}

impl DeliveryRules {
    /// State of a record that was released after `deliveries` deliveries.
    pub(super) fn released(self, deliveries: u16) -> RecordState {
        if deliveries < self.deliveries_max {
            RecordState::Available { deliveries }
        } else {
            self.undeliverable(deliveries, false)
        }
    }

    /// State of a record that a consumer rejected after `deliveries` deliveries.
    pub(super) fn rejected(self, deliveries: u16) -> RecordState {
        self.undeliverable(deliveries, true)
    }

    fn undeliverable(self, deliveries: u16, is_rejected: bool) -> RecordState {
        if self.has_dead_letters {
            RecordState::Archiving {
                deliveries,
                is_rejected,
            }
        } else if is_rejected {
            RecordState::Settled
        } else {
            RecordState::Discarded
        }
    }
}

/// A record that is to be written to a dead-letter queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// Offset of the record in its source partition.
    pub offset: i64,
    /// Number of times that the record was delivered.
    pub deliveries: u16,
    /// Whether a consumer rejected the record. Otherwise it reached the delivery limit.
    pub is_rejected: bool,
}

/// A broker's dead-letter counters, for metrics.
#[derive(Debug, Default)]
pub struct DeadLetterCounts {
    /// Records written to a dead-letter queue.
    pub written: AtomicU64,
    /// Records dropped because the group's dead-letter queue can't accept them, or because they
    /// were deleted first.
    pub dropped: AtomicU64,
}

impl SharePartition {
    /// The records that wait for the dead-letter queue, in order.
    pub fn dead_letters(&self) -> impl Iterator<Item = DeadLetter> {
        let letters = self.records.iter().filter_map(|(span, state)| match state {
            RecordState::Archiving {
                deliveries,
                is_rejected,
            } => Some((span, *deliveries, *is_rejected)),
            _ => None,
        });
        letters.flat_map(|(span, deliveries, is_rejected)| {
            (span.start..span.end).map(move |offset| DeadLetter {
                offset,
                deliveries,
                is_rejected,
            })
        })
    }

    /// Number of records that wait for the dead-letter queue.
    pub(crate) fn archiving_count(&self) -> i64 {
        let records = self.records.iter();
        let archiving = records.filter(|(_, state)| matches!(state, RecordState::Archiving { .. }));
        archiving.map(|(span, _)| span.len()).sum()
    }
}

/// Returns the change that settles these records.
pub(super) fn archived(letters: &[DeadLetter]) -> Ranges<RecordState> {
    let mut settled = Ranges::default();
    for letter in letters {
        let (start, end) = (letter.offset, letter.offset + 1);
        settled.set(Span { start, end }, RecordState::Settled);
    }
    settled
}
