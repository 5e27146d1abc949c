//! Buffers the records of one partition from `send` until they are acknowledged or have failed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::NewRecord;
use crate::batch::BatchBuilder;

/// Number of a producer's latest batches that a leader can recognise as duplicates.
const DUPLICATES_KNOWN: usize = 5;

/// Open, closed and unacknowledged batches of one partition.
#[derive(Default)]
pub(super) struct Accumulator {
    pub(super) leader: i32,
    /// The latest leader epoch from a former leader's hint (KIP-951).
    hinted_epoch: i32,
    pub(super) open: Option<Open>,
    pub(super) full: VecDeque<Open>,
    /// Batches to send again, by [`Batch::order`].
    pub(super) retry: BTreeMap<u64, Batch>,
    /// One past the highest [`Batch::order`] that was ever retried.
    retried_end: u64,
    pub(super) retry_at: Option<Instant>,
    /// Batches in flight, by order.
    pub(super) in_flight: BTreeSet<u64>,
    /// The `order` values of the last [`DUPLICATES_KNOWN`] batches that were sent, without retries.
    last_sent: VecDeque<u64>,
    pub(super) in_flight_to: i32,
    /// Whether the leader has acknowledged a batch of this producer. Until then only one batch is
    /// in flight: Kafka accepts any sequence from an unknown producer, so a second batch that
    /// overtakes a rejected first batch would permanently invalidate the first batch's sequence.
    pub(super) known_to_leader: bool,
    pub(super) sent: u64,
    pub(super) last_bytes: usize,
}

pub(super) struct Open {
    pub(super) builder: BatchBuilder,
    /// Size of the records as counted in [`State::buffered`].
    pub(super) buffered: usize,
    pub(super) appended_at: Vec<Instant>,
}

/// A closed batch.
pub(super) struct Batch {
    pub(super) partition: usize,
    /// Number of the partition's records before this batch.
    pub(super) order: u64,
    pub(super) buffered: usize,
    pub(super) bytes: Bytes,
    pub(super) appended_at: Vec<Instant>,
}

impl Accumulator {
    pub(super) fn new(leader: i32) -> Accumulator {
        Accumulator {
            leader,
            hinted_epoch: -1,
            in_flight_to: -1,
            ..Accumulator::default()
        }
    }

    /// Applies a former leader's hint of the new leader (KIP-951). Returns whether it was accepted.
    pub(super) fn follow(&mut self, former_leader: i32, (leader, epoch): (i32, i32)) -> bool {
        let is_accepted = leader >= 0 && leader != former_leader && epoch >= self.hinted_epoch;
        if is_accepted {
            (self.leader, self.hinted_epoch, self.retry_at) = (leader, epoch, None);
        }
        is_accepted
    }

    /// Appends a record of at most `bytes` to the open batch; `timestamp` is used if the record has
    /// none. Returns whether the sender must be woken.
    pub(super) fn append(
        &mut self,
        record: &NewRecord<'_>,
        bytes: usize,
        batch_bytes: usize,
        now: Instant,
        timestamp: i64,
    ) -> bool {
        let is_full = |open: &mut Open| open.builder.bytes() + bytes > batch_bytes;
        let filled = self.open.take_if(is_full);
        let is_new = self.open.is_none();
        self.full.extend(filled);
        let capacity = (self.last_bytes + bytes).max(256).min(batch_bytes + bytes);
        let open = self.open.get_or_insert_with(|| Open {
            builder: BatchBuilder::with_capacity(capacity),
            buffered: 0,
            appended_at: Vec::new(),
        });
        let timestamp = record.timestamp.unwrap_or(timestamp);
        (open.builder).push_with_headers(timestamp, record.key, record.value, record.headers);
        open.appended_at.push(now);
        open.buffered += bytes;
        is_new
    }

    /// Whether a batch may be sent to the leader now. `Err` holds the earliest time to send, if
    /// known.
    ///
    /// With `in_turn`, a partial batch waits for the response to the previous batch, so batches
    /// grow with the brokers' load.
    pub(super) fn ready(
        &self,
        now: Instant,
        linger: Duration,
        in_turn: bool,
    ) -> Result<(), Option<Instant>> {
        if self.leader < 0 || (!self.in_flight.is_empty() && self.in_flight_to != self.leader) {
            return Err(None);
        }
        if !self.known_to_leader && !self.in_flight.is_empty() {
            return Err(None);
        }
        if let Some(retry_at) = self.retry_at.filter(|time| *time > now) {
            return Err(Some(retry_at));
        }
        // Send no further batch while a retried batch is in flight. The log may already contain the
        // retried batch, and a leader detects duplicates only among a producer's last 5 batches.
        let repeating = self.in_flight.first();
        if repeating.is_some_and(|order| *order < self.retried_end) {
            return Err(None);
        }
        if !self.retry.is_empty() {
            return if self.in_flight.is_empty() {
                Ok(())
            } else {
                Err(None)
            };
        }
        // A batch's response may be handled after the responses of later batches. An error causes a
        // retry, so the oldest in-flight batch must stay within the leader's deduplication window.
        let oldest_known = self.last_sent.front();
        let is_last_chance = |oldest: &u64| oldest_known.is_some_and(|known| oldest <= known);
        if self.last_sent.len() == DUPLICATES_KNOWN
            && self.in_flight.first().is_some_and(is_last_chance)
        {
            return Err(None);
        }
        if !self.full.is_empty() {
            return Ok(());
        }
        match &self.open {
            None => Err(None),
            Some(_) if in_turn && !self.in_flight.is_empty() => Err(None),
            Some(open) => match open.appended_at[0] + linger {
                due if due <= now => Ok(()),
                due => Err(Some(due)),
            },
        }
    }

    /// Records that a batch is sent for the first time.
    pub(super) fn begin(&mut self, order: u64) {
        self.in_flight.insert(order);
        if self.last_sent.len() == DUPLICATES_KNOWN {
            self.last_sent.pop_front();
        }
        self.last_sent.push_back(order);
    }

    /// Whether the partition has no records that are unsent or unacknowledged.
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_none()
            && self.full.is_empty()
            && self.retry.is_empty()
            && self.in_flight.is_empty()
    }

    /// Whether records have waited for a leader since before `deadline`.
    pub(super) fn waits_since(&self, deadline: Instant) -> bool {
        let repeated = self.retry.values().next().map(|batch| &batch.appended_at);
        let handed = self.full.front().or(self.open.as_ref());
        let oldest = repeated.or(handed.map(|open| &open.appended_at));
        self.leader < 0
            && self.in_flight.is_empty()
            && oldest.is_some_and(|appended_at| appended_at[0] <= deadline)
    }

    /// Queues a batch to be sent again, once no other batch of the partition is in flight.
    pub(super) fn retry(&mut self, batch: Batch) {
        self.retried_end = self.retried_end.max(batch.order + 1);
        self.retry.insert(batch.order, batch);
    }

    /// Whether an earlier batch is in flight or has to be sent again. Responses may be handled
    /// in another order than the broker sent them.
    pub(super) fn follows_unacknowledged(&self, order: u64) -> bool {
        let earlier = ..order;
        self.retry.range(earlier).next().is_some() || self.in_flight.range(earlier).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(order: u64) -> Batch {
        Batch {
            partition: 0,
            order,
            buffered: 0,
            bytes: Bytes::new(),
            appended_at: Vec::new(),
        }
    }

    /// Returns an accumulator that has sent three records and has one full batch ready.
    fn accumulator(now: Instant) -> Accumulator {
        let mut accumulator = Accumulator::new(1);
        accumulator.known_to_leader = true;
        accumulator.in_flight_to = 1;
        accumulator.sent = 3;
        accumulator.full.push_back(Open {
            builder: BatchBuilder::with_capacity(0),
            buffered: 0,
            appended_at: vec![now],
        });
        accumulator
    }

    #[test]
    fn a_leader_hint_is_followed_unless_it_is_stale_or_invalid() {
        let mut accumulator = Accumulator::new(1);
        assert!(!accumulator.follow(1, (-1, -1)), "no leader hint");
        assert!(!accumulator.follow(1, (1, 7)), "hint names the sender");
        assert!(accumulator.follow(1, (2, 8)));
        assert!(accumulator.follow(1, (2, 8)), "repeated hint");
        assert!(!accumulator.follow(3, (1, 7)), "stale epoch");
        assert_eq!(accumulator.leader, 2);
    }

    #[test]
    fn records_count_as_waiting_only_with_no_leader_and_no_batch_in_flight() {
        let now = Instant::now();
        let mut accumulator = accumulator(now);
        assert!(!accumulator.waits_since(now), "the leader is known");
        accumulator.leader = -1;
        assert!(accumulator.waits_since(now));
        assert!(!accumulator.waits_since(now - Duration::from_millis(1)));
        accumulator.in_flight.insert(2);
        assert!(!accumulator.waits_since(now), "a batch is in flight");
    }

    #[test]
    fn an_unacknowledged_batch_stays_within_the_deduplication_window() {
        let now = Instant::now();
        let ready = |accumulator: &Accumulator| accumulator.ready(now, Duration::ZERO, true);
        let mut accumulator = accumulator(now);
        for order in 3..8 {
            assert_eq!(ready(&accumulator), Ok(()), "batch {order}");
            accumulator.begin(order);
        }
        // The responses to the later batches are handled first.
        accumulator.in_flight.retain(|order| *order == 3);
        assert_eq!(
            ready(&accumulator),
            Err(None),
            "the oldest batch may need a retry"
        );
        accumulator.in_flight.clear();
        assert_eq!(ready(&accumulator), Ok(()));
        accumulator.begin(8);
        assert_eq!(ready(&accumulator), Ok(()));
    }

    #[test]
    fn a_partial_batch_waits_for_the_previous_response() {
        let now = Instant::now();
        let mut accumulator = accumulator(now);
        accumulator.open = accumulator.full.pop_front();
        accumulator.in_flight.insert(2);
        let ready =
            |accumulator: &Accumulator, in_turn| accumulator.ready(now, Duration::ZERO, in_turn);
        assert_eq!(ready(&accumulator, true), Err(None));
        assert_eq!(ready(&accumulator, false), Ok(()));
        accumulator.in_flight.clear();
        assert_eq!(ready(&accumulator, true), Ok(()));
    }

    #[test]
    fn no_new_batch_overtakes_a_retried_batch() {
        let now = Instant::now();
        let ready = |accumulator: &Accumulator| accumulator.ready(now, Duration::ZERO, true);
        let mut accumulator = accumulator(now);
        assert_eq!(ready(&accumulator), Ok(()));
        accumulator.in_flight.insert(2);
        assert_eq!(ready(&accumulator), Ok(()), "batches are pipelined");
        accumulator.retry(batch(1));
        assert_eq!(ready(&accumulator), Err(None), "batches are in flight");
        accumulator.in_flight.clear();
        assert_eq!(ready(&accumulator), Ok(()));
        let repeated = accumulator.retry.pop_first().expect("batch 1").0;
        accumulator.in_flight.insert(repeated);
        assert_eq!(ready(&accumulator), Err(None), "the retry is in flight");
        accumulator.in_flight.clear();
        assert_eq!(ready(&accumulator), Ok(()));
        accumulator.in_flight.insert(3);
        assert_eq!(ready(&accumulator), Ok(()), "pipelining resumes");
    }
}
