//! [`RefusedBatches`]: keeps a producer's second batch from overtaking its refused first batch.
//!
//! A partition accepts any sequence number from a producer that it does not know, because the
//! producer may have expired. If a batch is refused with a retriable error and the next one is
//! accepted, the retry is out of order and fails permanently. The broker therefore remembers such a
//! refusal, and refuses the higher sequence numbers until the retry arrives.
//!
//! The broker also remembers a refusal for an invalid schema or a malformed append condition,
//! because franz-go reports the subsequent batches as refused.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use drave_base::limits::REFUSED_BATCHES_MAX;
use drave_protocol::record_batch::BatchHeader;
use drave_protocol::wire::TopicRef;
use drave_raft::GroupId;
use drave_storage::Unpoisoned;
use kafka_protocol::ResponseError;
use tokio::time::Instant;

use crate::replica::Partition;
use crate::replica::append::AppendError;
use crate::requests::batch_error::Refused;
use crate::requests::registry::PartitionSlot;
use crate::state::producers::BatchRefusal;

/// The default `request.timeout.ms` of producers, which bounds the age of an in-flight batch.
const KEPT_FOR: Duration = Duration::from_secs(30);

/// The position of a batch in its producer's sequence of batches for a partition.
#[derive(Clone, Copy)]
pub struct Sequenced {
    partition: i32,
    producer_id: i64,
    producer_epoch: i16,
    sequence: i32,
}

impl Sequenced {
    /// `None` unless the batch is from an idempotent producer.
    pub fn of(partition: i32, records: &[u8]) -> Option<Sequenced> {
        let header = BatchHeader::parse(records).filter(|it| it.producer_id >= 0)?;
        Some(Sequenced {
            partition,
            producer_id: header.producer_id,
            producer_epoch: header.producer_epoch,
            sequence: header.base_sequence,
        })
    }

    /// Hashes the key, because the name of an unknown topic can have any length.
    fn key(self, topic: &TopicRef) -> u64 {
        let mut hasher = DefaultHasher::new();
        (topic, self.partition, self.producer_id, self.producer_epoch).hash(&mut hasher);
        hasher.finish()
    }

    fn is_of_known_producer(self, replica: &Partition) -> bool {
        (replica.view.read().producers.epoch(self.producer_id)).is_some()
    }
}

#[derive(Clone, Copy)]
struct Refusal {
    sequence: i32,
    /// `None` if this broker did not know the partition.
    group: Option<GroupId>,
    at: Instant,
}

/// The lowest refused sequence number of each producer and partition.
pub struct RefusedBatches {
    refusals: Mutex<HashMap<u64, Refusal>>,
    started: Instant,
    /// When the newest refusal expires, in seconds after `started`; 0 if there are no refusals.
    /// Written under the lock.
    expiry_s: AtomicU64,
}

impl Default for RefusedBatches {
    fn default() -> RefusedBatches {
        RefusedBatches {
            refusals: Mutex::default(),
            started: Instant::now(),
            expiry_s: AtomicU64::new(0),
        }
    }
}

impl RefusedBatches {
    /// Whether a refusal may be in force. Frees all refusals once the newest has expired, because
    /// most retries go to another broker.
    fn has_any(&self, now: impl FnOnce() -> Instant) -> bool {
        let expiry_s = self.expiry_s.load(Ordering::Relaxed);
        if expiry_s == 0 || (now() - self.started).as_secs() <= expiry_s {
            return expiry_s != 0;
        }
        let mut refusals = self.refusals.lock().unpoisoned();
        let has_newer = self.expiry_s.load(Ordering::Relaxed) > expiry_s;
        if !has_newer {
            *refusals = HashMap::new();
            self.expiry_s.store(0, Ordering::Relaxed);
        }
        has_newer
    }

    /// Records that a batch was refused.
    pub fn add(
        &self,
        topic: &TopicRef,
        slot: Option<&PartitionSlot>,
        batch: Sequenced,
        refused: &Refused,
    ) {
        let is_retried = ResponseError::try_from_code(refused.code).is_some_and(|error| {
            (error.is_retriable() && error != ResponseError::CorruptMessage)
                // As in Kafka, a failed transaction verification is recorded too.
|| matches!(error, ResponseError::ConcurrentTransactions | ResponseError::InvalidTxnState | ResponseError::TransactionAbortable)
        });
        let replica = slot.and_then(PartitionSlot::replica);
        let blocks = is_retried || refused.blocks_later_batches;
        if !blocks || replica.is_some_and(|it| batch.is_of_known_producer(&it)) {
            return;
        }
        let mut refusals = self.refusals.lock().unpoisoned();
        if refusals.len() >= REFUSED_BATCHES_MAX {
            let mut times: Vec<_> = refusals.values().map(|it| it.at).collect();
            let median = *times.select_nth_unstable(REFUSED_BATCHES_MAX / 2).1;
            refusals.retain(|_, it| it.at > median);
        }
        let new = Refusal {
            sequence: batch.sequence,
            group: slot.map(|slot| slot.group),
            at: Instant::now(),
        };
        let known = refusals.entry(batch.key(topic)).or_insert(new);
        if new.sequence <= known.sequence || known.at.elapsed() > KEPT_FOR {
            *known = new;
        }
        let expiry = new.at - self.started + KEPT_FOR;
        self.expiry_s.store(expiry.as_secs(), Ordering::Relaxed);
    }

    /// Refuses a batch that would overtake a refused batch. Called right before the batch is
    /// queued.
    pub fn check(
        &self,
        topic: &TopicRef,
        replica: &Partition,
        batch: Sequenced,
    ) -> Result<(), Refused> {
        if !self.has_any(Instant::now) || batch.is_of_known_producer(replica) {
            return Ok(());
        }
        let (key, mut refusals) = (batch.key(topic), self.refusals.lock().unpoisoned());
        let overtakes = refusals.get(&key).is_some_and(|refused| {
            batch.sequence > refused.sequence
                && refused.group.is_none_or(|group| group == replica.group())
                && refused.at.elapsed() <= KEPT_FOR
        });
        if overtakes {
            return Err(AppendError::Refused(BatchRefusal::OutOfOrderSequence).into());
        }
        refusals.remove(&key);
        if refusals.is_empty() {
            self.expiry_s.store(0, Ordering::Relaxed);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_batch_without_a_retry_is_forgotten_on_expiry() {
        let batches = RefusedBatches::default();
        let batch = Sequenced {
            partition: 0,
            producer_id: 1,
            producer_epoch: 0,
            sequence: 0,
        };
        let (topic, before) = (TopicRef::Id(uuid::Uuid::nil()), Instant::now());
        batches.add(
            &topic,
            None,
            batch,
            &Refused::from(ResponseError::NotLeaderOrFollower),
        );
        assert!(batches.has_any(|| before + KEPT_FOR));
        assert!(!batches.has_any(|| Instant::now() + KEPT_FOR + Duration::from_secs(1)));
        assert_eq!(batches.refusals.lock().unpoisoned().capacity(), 0);
        assert!(!batches.has_any(|| unreachable!("a batch costs only one atomic load")));
    }
}
