//! The transaction state of one partition: the open transactions and each producer's last marker.
//! Part of the partition's state machine.
//!
//! Invariant: a transaction begins in the partition only if its marker has not been written yet.
//! Otherwise a delayed batch could begin a hanging transaction, which would block `read_committed`
//! consumers permanently.
//!
//! Invariant: a marker ends only its own transaction, however late it arrives.
//!
//! Batches therefore identify their transaction by a *revision* of the coordinator's record. The
//! first batch has the revision at which the coordinator verified the transaction, and a marker has
//! the revision at which the outcome was decided. Within a producer epoch, the partition rejects a
//! revision that is lower than the last one.
//!
//! Below feature level 11, markers have no revision, and the first batch carries the leader's high
//! watermark from before the verification. If the producer's last marker is not before that offset,
//! the marker may have ended the same transaction, and the batch is rejected.
//!
//! The revision or high watermark is stored in the base offset of the batch header, which is 0 from
//! a client and unused until the batch is served. A high watermark is stored as a positive number,
//! a revision as a negative number.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use drave_protocol::batches::Batch;
use drave_protocol::marker::Marker;
use drave_protocol::record_batch;
use serde::{Deserialize, Serialize};

use super::list::List;

/// Marks an absent offset or epoch.
const NONE: i64 = -1;

/// Transactions of one producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerTransactions {
    /// Offset of the first record of the producer's open transaction, or -1.
    pub first_offset: i64,
    /// Offset of the producer's last marker, or -1.
    pub marker_offset: i64,
    /// Epoch of the coordinator that wrote the last marker, or -1.
    pub coordinator_epoch: i32,
}

impl Default for ProducerTransactions {
    fn default() -> ProducerTransactions {
        ProducerTransactions {
            first_offset: NONE,
            marker_offset: NONE,
            coordinator_epoch: NONE as i32,
        }
    }
}

impl ProducerTransactions {
    pub(crate) fn is_open(&self) -> bool {
        self.first_offset != NONE
    }

    /// Whether no transaction has ended since the leader saw `high_watermark`.
    pub(crate) fn are_unchanged_since(&self, high_watermark: i64) -> bool {
        self.marker_offset < high_watermark
    }

    /// Whether the batch may begin a transaction.
    pub(crate) fn may_begin_with(&self, batch: &Batch<'_>) -> bool {
        confirmed_at(batch).is_some_and(|seen| self.are_unchanged_since(seen))
    }
}

/// Returns the batch with the high watermark of its confirmation in the header, as old logs
/// contain it.
#[cfg(test)]
pub(crate) fn confirmed(batch: &[u8], high_watermark: i64) -> Bytes {
    // A client's batch has base offset 0.
    record_batch::with_base_offset(batch, high_watermark + 1)
}

/// Returns the high watermark from a batch's confirmation, or `None` if the batch has no
/// confirmation.
pub(crate) fn confirmed_at(batch: &Batch<'_>) -> Option<i64> {
    Some(batch.base_offset())
        .filter(|at| *at > 0)
        .map(|at| at - 1)
}

/// Returns the batch with its transaction's revision stored in the header.
pub(crate) fn named(batch: &[u8], revision: u64) -> Bytes {
    record_batch::with_base_offset(batch, -1 - i64::try_from(revision).unwrap_or(i64::MAX))
}

/// Returns the revision that [`named`] has stored in the batch, if any.
pub(crate) fn revision_of(batch: &Batch<'_>) -> Option<u64> {
    u64::try_from(-1 - batch.base_offset()).ok()
}

/// An aborted transaction, as Kafka's `AbortedTxn`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aborted {
    pub producer_id: i64,
    /// Offset of its first record.
    pub first_offset: i64,
    pub marker_offset: i64,
    /// Last stable offset after the marker. Any transaction that ends later began at or after it.
    pub last_stable_offset: i64,
}

/// Transactions of all producers of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "StoredTransactions")]
pub struct Transactions {
    #[serde(with = "List::<u32>")]
    by_producer: BTreeMap<i64, ProducerTransactions>,
    /// First offsets of the open transactions.
    #[serde(skip)]
    open: BTreeSet<i64>,
}

impl Transactions {
    /// Whether the partition has no record of any transactional producer.
    pub fn is_empty(&self) -> bool {
        self.by_producer.is_empty()
    }

    pub fn of(&self, producer_id: i64) -> ProducerTransactions {
        let known = self.by_producer.get(&producer_id).copied();
        known.unwrap_or_default()
    }

    /// The number of open transactions.
    pub fn open_count(&self) -> usize {
        self.open.len()
    }

    /// First offset of the oldest open transaction.
    pub(crate) fn first_offset(&self) -> Option<i64> {
        self.open.first().copied()
    }

    /// Records a transactional batch, which begins a transaction if none is open.
    pub fn append(&mut self, producer_id: i64, base_offset: i64) {
        let transactions = self.by_producer.entry(producer_id).or_default();
        if !transactions.is_open() {
            transactions.first_offset = base_offset;
            self.open.insert(base_offset);
        }
    }

    /// Ends the producer's transaction with a marker at `offset`. Returns the transaction if it was
    /// open and is aborted.
    pub fn end(&mut self, marker: &Marker, offset: i64) -> Option<Aborted> {
        let producer_id = marker.producer_id;
        let ended = ProducerTransactions {
            first_offset: NONE,
            marker_offset: offset,
            coordinator_epoch: marker.coordinator_epoch,
        };
        let before = self.by_producer.insert(producer_id, ended);
        let first_offset = before.unwrap_or_default().first_offset;
        #[cfg(test)]
        if super::invariant_tests::MARKER_KEEPS_OPEN_OFFSET.get() {
            return None;
        }
        let was_open = self.open.remove(&first_offset);
        (was_open && !marker.committed).then(|| Aborted {
            producer_id,
            first_offset,
            marker_offset: offset,
            last_stable_offset: self.first_offset().unwrap_or(offset + 1),
        })
    }

    /// Forgets the markers at or after `offset`, and the transactions that began at or after it.
    pub(crate) fn rewind(&mut self, offset: i64) {
        self.open.retain(|first| *first < offset);
        self.by_producer.retain(|_, known| {
            if known.first_offset >= offset {
                known.first_offset = NONE;
            }
            known.marker_offset < offset && *known != ProducerTransactions::default()
        });
    }

    /// The last offset before `end` at which no open transaction begins.
    pub(crate) fn unused_offset_before(&self, end: i64) -> Option<i64> {
        (0..end).rfind(|offset| !self.open.contains(offset))
    }

    /// Removes the state of a producer that has no open transaction.
    pub(crate) fn forget(&mut self, producer_id: i64) {
        let forgotten = self.by_producer.remove(&producer_id);
        assert!(
            forgotten.is_none_or(|transactions| !transactions.is_open()),
            "a producer with an open transaction must not be removed"
        );
    }
}

#[derive(Deserialize)]
struct StoredTransactions {
    #[serde(with = "List::<u32>")]
    by_producer: BTreeMap<i64, ProducerTransactions>,
}

impl TryFrom<StoredTransactions> for Transactions {
    type Error = &'static str;

    fn try_from(stored: StoredTransactions) -> Result<Transactions, &'static str> {
        let by_producer = stored.by_producer;
        let open = by_producer.values().filter(|known| known.is_open());
        let offsets: BTreeSet<i64> = open.clone().map(|known| known.first_offset).collect();
        if offsets.len() == open.count() {
            Ok(Transactions {
                by_producer,
                open: offsets,
            })
        } else {
            Err("two transactions begin at the same offset")
        }
    }
}
