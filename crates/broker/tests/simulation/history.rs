//! The records that clients have written, and the responses that they received.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use drave_client::Batch;
use drave_partition::log::read::Records;
use kafka_protocol::messages::ProducerId;
use kafka_protocol::messages::fetch_response::AbortedTransaction;

use super::cluster::TopicPartition;

/// A unique id in a record's header. A retry keeps it.
pub(crate) type RecordId = u64;
/// The unique number of a transaction.
pub(crate) type TransactionNumber = u64;

pub(crate) const ID_HEADER: &str = "id";

/// A record that a client has sent.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    pub(crate) place: TopicPartition,
    pub(crate) key: Bytes,
    pub(crate) is_tombstone: bool,
    pub(crate) transaction: Option<TransactionNumber>,
    pub(crate) is_acknowledged: bool,
    /// The acknowledged offset.
    pub(crate) offset: Option<i64>,
}

/// The outcome of a transaction, as observed by its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransactionOutcome {
    /// No commit was requested.
    Aborted,
    /// The response was lost or inconclusive.
    Unknown,
    Committed,
}

/// A transaction that a client has begun.
#[derive(Clone, Debug)]
pub(crate) struct Transaction {
    /// The group, if any, for which the transaction commits its own number as the offset.
    pub(crate) group: Option<String>,
    pub(crate) fate: TransactionOutcome,
}

/// A record that a client or a replica has read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadRecord {
    pub(crate) offset: i64,
    pub(crate) id: RecordId,
    pub(crate) key: Bytes,
    pub(crate) is_tombstone: bool,
}

/// Everything that clients have sent.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) writes: BTreeMap<RecordId, Written>,
    pub(crate) transactions: BTreeMap<TransactionNumber, Transaction>,
    /// The application that has sent a record, if its records must keep their order.
    pub(crate) senders: BTreeMap<RecordId, u64>,
    sender_count: u64,
    /// The records that were reported as refused.
    pub(crate) refused: BTreeSet<RecordId>,
}

impl History {
    pub(crate) fn add_sender(&mut self) -> u64 {
        self.sender_count += 1;
        self.sender_count
    }

    /// The offset after the last acknowledged record of a partition.
    pub(crate) fn acknowledged_end(&self, place: TopicPartition) -> i64 {
        let writes = self.writes.values().filter(|it| it.place == place);
        writes
            .filter_map(|it| it.offset)
            .max()
            .map_or(0, |last| last + 1)
    }

    pub(crate) fn add_write(&mut self, written: Written) -> RecordId {
        let id = self.writes.len() as RecordId;
        self.writes.insert(id, written);
        id
    }

    pub(crate) fn begin(&mut self) -> TransactionNumber {
        let number = self.transactions.len() as TransactionNumber;
        let transaction = Transaction {
            group: None,
            fate: TransactionOutcome::Aborted,
        };
        self.transactions.insert(number, transaction);
        number
    }

    pub(crate) fn transaction(&mut self, number: TransactionNumber) -> &mut Transaction {
        self.transactions
            .get_mut(&number)
            .expect("a known transaction")
    }
}

/// Returns the records of a batch. The result is empty for a marker.
pub(crate) fn records_of(batch: &Batch) -> Vec<ReadRecord> {
    if batch.is_control() {
        return Vec::new();
    }
    let records = drave_client::records(batch).expect("valid records");
    let read = records.into_iter().map(|record| {
        let id = record.headers.iter().find(|(name, _)| name == ID_HEADER);
        let id = id.and_then(|(_, id)| id.as_deref()).expect("an id");
        ReadRecord {
            offset: record.offset,
            id: RecordId::from_be_bytes(id.try_into().expect("eight bytes")),
            key: record.key.unwrap_or_default(),
            is_tombstone: record.value.is_none(),
        }
    });
    read.collect()
}

/// Returns the records that a `read_committed` consumer takes from a replica's read at `offset`.
pub(crate) fn committed_records(read: &Records, offset: i64) -> anyhow::Result<Vec<ReadRecord>> {
    let mut batches = drave_client::batches(read.chunks.concat().into())?;
    let aborted = read.aborted.iter().map(|it| {
        AbortedTransaction::default()
            .with_producer_id(ProducerId(it.producer_id))
            .with_first_offset(it.first_offset)
    });
    drave_client::remove_aborted(&mut batches, aborted.collect());
    let records = batches.iter().flat_map(records_of);
    Ok(records.filter(|it| it.offset >= offset).collect())
}

/// Returns the records of a whole log, except those that the markers identify as aborted.
pub(crate) fn visible(log: &[Batch]) -> Vec<ReadRecord> {
    let mut open: BTreeMap<i64, Vec<ReadRecord>> = BTreeMap::new();
    let mut visible = Vec::new();
    for batch in log {
        if batch.is_control() {
            let ended = open.remove(&batch.producer_id).unwrap_or_default();
            if !batch.is_abort_marker() {
                visible.extend(ended);
            }
        } else if batch.is_transactional() {
            let of_producer = open.entry(batch.producer_id).or_default();
            of_producer.extend(records_of(batch));
        } else {
            visible.extend(records_of(batch));
        }
    }
    visible.sort_by_key(|record| record.offset);
    visible
}
