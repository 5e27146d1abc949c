//! Conditional append: decides whether a batch gets the offset that it expects.
//!
//! Part of the partition's state machine. The condition is checked after the producer's sequence
//! number, so the retry of an accepted batch is acknowledged as a duplicate. A refused batch is a
//! dead batch like any other, and does not advance its producer's sequence number.
//!
//! Invariant: a batch that an idempotent producer reports as refused is not in the log. Three cases
//! need more than the comparison of offsets:
//!
//! - franz-go also reports the batches that follow a refused batch as refused. The sequence check
//!   rejects them only for a known producer, so the partition records an unknown producer's
//!   refusal.
//! - An expected offset beyond the log end offset can become valid later. The partition records
//!   such a refusal, so that a delayed copy of the batch is refused again.
//! - After any refusal, Java and librdkafka resend their unacknowledged batches in a new producer
//!   epoch, in which duplicates are not detected. A batch that resembles a batch of the earlier
//!   epoch gets an error that means that its outcome is unknown. The leader keeps the batches
//!   without a condition from replacing the state of that epoch: see `replica/resends.rs`.

use drave_protocol::batches::Batch;
use serde::{Deserialize, Serialize};

use super::producers::{BatchRefusal, Producers, Verdict};

/// The number of remembered refusals. All replicas must use the same value.
pub(crate) const REFUSALS_MAX: usize = 256;

/// The fields that every copy of a conditional batch has in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Attempt {
    producer_id: i64,
    producer_epoch: i16,
    sequence: i32,
    timestamp: i64,
    expected_offset: i64,
}

impl Attempt {
    fn of(batch: &Batch<'_>, expected_offset: i64) -> Attempt {
        Attempt {
            producer_id: batch.producer_id(),
            producer_epoch: batch.producer_epoch(),
            sequence: batch.sequence_first(),
            timestamp: batch.timestamp_first(),
            expected_offset,
        }
    }

    fn precedes(&self, batch: &Batch<'_>) -> bool {
        self.producer_id == batch.producer_id()
            && self.producer_epoch == batch.producer_epoch()
            && self.sequence < batch.sequence_first()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Refusal {
    attempt: Attempt,
    /// The log end offset at the time of the refusal.
    log_end_offset: i64,
}

/// The refusals that the producer state does not imply. Persisted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    /// Refusals, oldest first. A producer's refusals are cleared when its next batch is appended.
    refusals: Vec<Refusal>,
}

impl Conditions {
    pub(crate) fn is_empty(&self) -> bool {
        self.refusals.is_empty()
    }

    /// Checks the condition of a batch that has passed all other checks. After [`Verdict::New`],
    /// the caller must append the batch.
    pub(crate) fn decide(
        &mut self,
        producers: &Producers,
        batch: &Batch<'_>,
        expected_offset: Option<i64>,
        log_end_offset: i64,
    ) -> Verdict {
        if expected_offset.is_none() && self.is_empty() {
            return Verdict::New;
        }
        let id = batch.producer_id();
        let is_known = producers.epoch(id).is_some();
        if !is_known && self.refusals.iter().any(|it| it.attempt.precedes(batch)) {
            return Verdict::Refused(BatchRefusal::OutOfOrderSequence);
        }
        if let Some(expected_offset) = expected_offset {
            let attempt = Attempt::of(batch, expected_offset);
            let refused = |log_end_offset| {
                Verdict::Refused(BatchRefusal::UnexpectedOffset {
                    expected_offset,
                    log_end_offset,
                })
            };
            if let Some(earlier) = self.refusals.iter().find(|it| it.attempt == attempt) {
                return refused(earlier.log_end_offset);
            }
            if expected_offset != log_end_offset {
                if producers.may_have_appended(batch, expected_offset) {
                    return Verdict::Refused(BatchRefusal::PossiblyAppended { expected_offset });
                }
                if id >= 0 && (!is_known || expected_offset > log_end_offset) {
                    self.remember(Refusal {
                        attempt,
                        log_end_offset,
                    });
                }
                return refused(log_end_offset);
            }
        }
        self.refusals.retain(|it| it.attempt.producer_id != id);
        Verdict::New
    }

    fn remember(&mut self, refusal: Refusal) {
        if self.refusals.len() >= REFUSALS_MAX {
            self.refusals.remove(0);
        }
        self.refusals.push(refusal);
    }

    /// Approximates the state when the log ended at `offset`: see [`super::log::salvage`].
    pub(crate) fn rewind(&mut self, offset: i64) {
        self.refusals.retain(|it| it.log_end_offset <= offset);
    }
}
