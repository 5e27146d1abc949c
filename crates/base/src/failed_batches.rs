//! The batches of idempotent producers that have failed on one client connection.
//!
//! A producer sends several batches for a partition without waiting for their responses. If one of
//! them fails, no later one may be appended: librdkafka takes the success of a batch as the
//! acknowledgement of all earlier batches. The partition's sequence check does not ensure this,
//! because it accepts any sequence number from a producer that is new or has expired.
//!
//! Every such batch carries a [`Turn`] from its arrival on. A turn that is dropped records a
//! failure, so no path can discard a batch unnoticed. The append queue of the partition reads the
//! failures before it proposes a batch.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use drave_primitives::Unpoisoned;
use tokio::time::Instant;

use crate::limits::FAILED_BATCHES_MAX;

/// The default `request.timeout.ms` of producers. After this time, the producer has probably sent a
/// failed batch to another leader.
const RECENT: Duration = Duration::from_secs(30);

/// One producer's sequence of batches for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Stream {
    /// A hash of the topic's name or id, because the name of an unknown topic can have any length.
    pub topic: u64,
    /// Partition index within the topic.
    pub partition: i32,
    /// Producer id.
    pub producer_id: i64,
    /// Producer epoch.
    pub producer_epoch: i16,
}

/// What the connection knows about the earlier batches of a batch's stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Earlier {
    /// No earlier batch has failed.
    NoneFailed,
    /// An earlier batch has failed recently, and has not been sent again on this connection.
    Failed,
    /// Like [`Earlier::Failed`], but the error was not retriable.
    Refused,
    /// An earlier batch failed long ago. Another leader may have appended it since.
    FailedLongAgo,
    /// The connection has had more failures than it can record.
    Unrecorded,
}

#[derive(Clone, Copy, Debug)]
struct Failure {
    sequence: i32,
    /// The Raft group of the partition, or `None` if the broker did not know the partition.
    group: Option<u64>,
    is_refusal: bool,
    at: Instant,
}

#[derive(Debug, Default)]
struct Failures {
    /// The failure with the lowest sequence number in each stream.
    by_stream: HashMap<Stream, Failure>,
    /// When the table was last found full. From then on, failures may be missing.
    overflowed_at: Option<Instant>,
}

/// The failed batches of one connection.
#[derive(Debug, Default)]
pub struct FailedBatches(Mutex<Failures>);

impl FailedBatches {
    /// Starts to track a batch that has arrived on this connection.
    pub fn turn(self: &Arc<Self>, stream: Stream, sequence: i32, group: Option<u64>) -> Turn {
        Turn {
            connection: Arc::clone(self),
            stream,
            sequence,
            group,
            arrived_at: Instant::now(),
            is_refused: false,
            is_released: false,
        }
    }
}

/// A batch's place in its stream. Unless it is released, dropping it records that the batch failed.
#[derive(Debug)]
pub struct Turn {
    connection: Arc<FailedBatches>,
    stream: Stream,
    sequence: i32,
    group: Option<u64>,
    arrived_at: Instant,
    is_refused: bool,
    is_released: bool,
}

/// Whether `sequence` comes before `other`. Sequence numbers wrap to 0.
pub fn precedes(sequence: i32, other: i32) -> bool {
    (1..=i32::MAX / 2).contains(&(other.wrapping_sub(sequence) & i32::MAX))
}

impl Turn {
    /// Producer id of the batch.
    pub fn producer_id(&self) -> i64 {
        self.stream.producer_id
    }

    /// The producer id, epoch and first sequence number, which a repeated batch keeps.
    pub fn batch_id(&self) -> (i64, i16, i32) {
        (
            self.producer_id(),
            self.stream.producer_epoch,
            self.sequence,
        )
    }

    /// Whether the batch is the first of its producer epoch.
    pub fn is_first(&self) -> bool {
        self.sequence == 0
    }

    fn failures(&self) -> MutexGuard<'_, Failures> {
        self.connection.0.lock().unpoisoned()
    }

    /// Whether a failure belongs to a deleted topic of the same name.
    fn outlives(&self, failure: &Failure) -> bool {
        failure.group.is_some() && self.group.is_some() && failure.group != self.group
    }

    /// Whether a failure was old when this batch arrived. The batch's time in a queue does not
    /// count, because its producer had already sent it to this leader.
    fn follows_long_after(&self, failure: &Failure) -> bool {
        self.arrived_at.saturating_duration_since(failure.at) > RECENT
    }

    /// Looks for a failure among the earlier batches of the stream.
    pub fn earlier(&self) -> Earlier {
        let failures = self.failures();
        let known = failures.by_stream.get(&self.stream);
        match known.filter(|it| !precedes(self.sequence, it.sequence)) {
            Some(it) if self.outlives(it) || !precedes(it.sequence, self.sequence) => {
                Earlier::NoneFailed
            }
            Some(it) if self.follows_long_after(it) => Earlier::FailedLongAgo,
            Some(it) if it.is_refusal => Earlier::Refused,
            Some(_) => Earlier::Failed,
            None if failures.overflowed_at.is_some() => Earlier::Unrecorded,
            None => Earlier::NoneFailed,
        }
    }

    /// Forgets the failures up to this batch, which is about to be proposed.
    pub fn begin(&self) {
        let by_stream = &mut self.failures().by_stream;
        if (by_stream.get(&self.stream)).is_some_and(|it| !precedes(self.sequence, it.sequence)) {
            by_stream.remove(&self.stream);
        }
    }

    /// Records a failure with an error that is not retriable.
    pub fn refuse(mut self) {
        self.is_refused = true;
    }

    /// Lets the later batches of the stream follow: this batch was appended, or its producer will
    /// not send it again.
    pub fn release(mut self) {
        self.is_released = true;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if self.is_released {
            return;
        }
        let now = Instant::now();
        let failure = Failure {
            sequence: self.sequence,
            group: self.group,
            is_refusal: self.is_refused,
            at: now,
        };
        let failures = &mut *self.failures();
        if let Some(known) = failures.by_stream.get_mut(&self.stream) {
            let is_old = self.follows_long_after(known) || self.outlives(known);
            if is_old || !precedes(known.sequence, self.sequence) {
                *known = failure;
            }
            return;
        }
        if failures.by_stream.len() >= FAILED_BATCHES_MAX
            && (failures.overflowed_at).is_none_or(|at| now - at > Duration::from_secs(1))
        {
            failures.overflowed_at = Some(now);
            failures.by_stream.retain(|_, it| now - it.at <= RECENT);
        }
        if failures.by_stream.len() < FAILED_BATCHES_MAX {
            failures.by_stream.insert(self.stream, failure);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turn(connection: &Arc<FailedBatches>, partition: i32, sequence: i32) -> Turn {
        let stream = Stream {
            topic: 1,
            partition,
            producer_id: 7,
            producer_epoch: 0,
        };
        connection.turn(stream, sequence, Some(3))
    }

    fn earlier(connection: &Arc<FailedBatches>, partition: i32, sequence: i32) -> Earlier {
        let turn = turn(connection, partition, sequence);
        let earlier = turn.earlier();
        turn.release();
        earlier
    }

    #[test]
    fn a_failure_blocks_higher_sequence_numbers_until_the_batch_is_sent_again() {
        for first in [5, i32::MAX] {
            let (connection, second) = (Arc::default(), first.wrapping_add(2) & i32::MAX);
            drop(turn(&connection, 0, first));
            drop(turn(&connection, 0, second));
            assert_eq!(earlier(&connection, 0, second), Earlier::Failed);
            assert_eq!(earlier(&connection, 1, second), Earlier::NoneFailed);
            assert_eq!(earlier(&connection, 0, first), Earlier::NoneFailed);
            let (lower, again) = (turn(&connection, 0, first - 1), turn(&connection, 0, first));
            lower.begin();
            assert_eq!(earlier(&connection, 0, second), Earlier::Failed);
            again.begin();
            assert_eq!(earlier(&connection, 0, second), Earlier::NoneFailed);
        }
    }

    #[test]
    fn an_old_failure_refuses_a_later_batch_once() {
        let connection = Arc::<FailedBatches>::default();
        drop(turn(&connection, 0, 5));
        let old = |failure: &mut Failure| failure.at -= RECENT * 2;
        (connection.0.lock().unpoisoned().by_stream.values_mut()).for_each(old);
        assert_eq!(earlier(&connection, 0, 900), Earlier::FailedLongAgo);
        drop(turn(&connection, 0, 900));
        assert_eq!(earlier(&connection, 0, 901), Earlier::Failed);
        assert_eq!(earlier(&connection, 0, 900), Earlier::NoneFailed);
    }

    #[test]
    fn a_batch_that_was_queued_for_long_does_not_replace_the_failure_before_it() {
        let connection = Arc::<FailedBatches>::default();
        drop(turn(&connection, 0, 0));
        let mut queued = turn(&connection, 0, 1);
        queued.arrived_at -= RECENT * 2;
        let old = |failure: &mut Failure| failure.at -= RECENT * 2;
        (connection.0.lock().unpoisoned().by_stream.values_mut()).for_each(old);
        let resent = turn(&connection, 0, 1);
        drop(queued);
        assert_ne!(resent.earlier(), Earlier::NoneFailed);
    }

    #[test]
    fn a_full_table_reports_that_failures_may_be_missing() {
        let (connection, last) = (Arc::<FailedBatches>::default(), FAILED_BATCHES_MAX as i32);
        (0..last).for_each(|partition| drop(turn(&connection, partition, 0)));
        assert_eq!(earlier(&connection, last, 1), Earlier::NoneFailed);
        drop(turn(&connection, last, 0));
        assert_eq!(earlier(&connection, last, 1), Earlier::Unrecorded);
        assert_eq!(earlier(&connection, 0, 1), Earlier::Failed);
        let recorded = connection.0.lock().unpoisoned().by_stream.len();
        assert_eq!(recorded, FAILED_BATCHES_MAX);
        // The failure of a later batch says nothing about the earlier batches.
        let resent = turn(&connection, 0, 0);
        resent.begin();
        resent.release();
        drop(turn(&connection, last, 2));
        assert_eq!(earlier(&connection, last, 1), Earlier::Unrecorded);
    }
}
