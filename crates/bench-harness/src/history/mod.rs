//! The history of one scenario: requests of its clients with their responses, the records that
//! consumers read, and the faults.
//!
//! Times are in microseconds since the scenario began.

mod bounds;
mod faults;
mod keys;
mod responders;
mod rollback;
mod shares;
mod transforms;

use std::collections::BTreeMap;

use drave_queue_checker::QueueHistory;
use serde::{Deserialize, Serialize};

use crate::operation::Operation;
use crate::record::RecordId;

pub use bounds::{Bound, Timing};
pub use faults::{Doubt, Explains, Fault};
pub use keys::{Key, decode};
pub(crate) use responders::Responders;
pub use responders::{Client, Responder};
pub use rollback::Rollback;
pub use shares::{
    Acknowledged, Acknowledgement, Delivery, DeliveryAction, LostFetch, SharedRecord, Shares,
};
pub use transforms::{Assignment, Derived, Fenced, OffsetCommit, Poll, Transforms, is_transformed};

/// Input of the checker.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    /// The tested system, which determines the guarantees.
    #[serde(default)]
    pub system: System,
    /// Number of partitions of the topic.
    pub partitions: u32,
    /// The compaction settings, if the topic is compacted. Its records then have a [`Key`], and all
    /// producers are idempotent.
    #[serde(default)]
    pub compaction: Option<Compaction>,
    /// Producers in order of their numbers. A producer that fails is replaced by one with a new
    /// number.
    pub producers: Vec<ProducerKind>,
    /// All records, ordered by `sent_us`.
    pub writes: Vec<Write>,
    /// All transactions, in order of their numbers.
    pub transactions: Vec<Transaction>,
    /// Number of batches that producers retried, by kind of error.
    pub repeated: BTreeMap<String, u64>,
    /// Records that consumers read while faults were injected.
    pub live: Vec<LiveRead>,
    /// All partitions, read to their ends after the last fault.
    pub finals: Vec<FinalRead>,
    /// The brokers whose replicas are not among the final reads, each with the reason.
    #[serde(default)]
    pub unread_replicas: Vec<String>,
    /// Operations on topics and committed offsets.
    #[serde(default)]
    pub operations: Vec<Operation>,
    /// Polls and transactions of a consumer group.
    #[serde(default)]
    pub transforms: Transforms,
    /// Deliveries to a share group.
    #[serde(default)]
    pub shares: Shares,
    /// Partitions of other topics that share groups read as job queues.
    #[serde(default)]
    pub queues: Vec<QueueHistory>,
    /// The brokers that responded, in order of time for each client and partition.
    #[serde(default)]
    pub responders: Vec<Responder>,
    /// Injected faults, in order.
    pub faults: Vec<Fault>,
    /// Reasons why the scenario cannot pass.
    #[serde(default)]
    pub doubts: Vec<Doubt>,
    /// Availability that the scenario requires during its faults.
    #[serde(default)]
    pub bounds: Vec<Bound>,
    /// Set if the cluster was restored to an earlier state. Such a history has no transactions or
    /// groups.
    #[serde(default)]
    pub rollback: Option<Rollback>,
    /// When the producers received the stop signal.
    pub stopped_us: u64,
    /// When the consumers stopped, after they had time to read the last records.
    #[serde(default)]
    pub read_until_us: u64,
}

/// The kind of a tested system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum System {
    /// drave, which gives all guarantees that the checker knows.
    #[default]
    Drave,
    /// Apache Kafka, or another implementation of its protocol. It promises no time limits, and
    /// may return stale offsets and topics during a fault.
    Kafka,
}

/// Settings of a compacted topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compaction {
    /// `delete.retention.ms`: how long a tombstone is retained. It is 0 if the brokers' clocks
    /// jump, because a jump can expire tombstones early.
    pub delete_retention_ms: u64,
}

/// The settings of a producer that determine its guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerKind {
    /// Unique within the scenario.
    pub producer: u32,
    /// Kafka's `acks`: 1, or -1 for all.
    pub acks: i16,
    /// `enable.idempotence`: the cluster must not store a record twice.
    pub idempotent: bool,
}

/// One record that a producer sent, with the result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Write {
    /// The record's id, which is encoded in its value.
    pub id: RecordId,
    /// Partition index.
    pub partition: u32,
    /// Number of the record's transaction; `None` for a non-transactional record.
    pub transaction: Option<u32>,
    /// When the record was passed to the client's `send`.
    pub sent_us: u64,
    /// When the client reported the result.
    pub answered_us: u64,
    /// Whether the record was acknowledged.
    pub outcome: Outcome,
}

/// Result of sending a record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// A broker acknowledged the record.
    Acknowledged {
        /// `None`: the broker did not return an offset, for example for an old duplicate.
        offset: Option<i64>,
    },
    /// The send failed. The record may or may not be in the log.
    GivenUp {
        /// Last error of the client.
        error: String,
    },
}

/// A transaction: consumers must read all of its records or none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// Unique within the scenario, ascending.
    pub number: u32,
    /// Number of the producer.
    pub producer: u32,
    /// Whether the transaction was committed.
    pub ending: Ending,
}

/// The outcome of a transaction, as observed by its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ending {
    /// The coordinator confirmed the commit.
    Committed {
        /// When the producer first requested the commit.
        asked_us: u64,
    },
    /// The producer never requested a commit.
    Aborted,
    /// The producer requested a commit and got no confirmation.
    Unknown {
        /// When the producer first requested the commit.
        asked_us: u64,
    },
}

impl Ending {
    /// The time at which the producer first requested the commit, if any.
    pub fn asked_us(self) -> Option<u64> {
        match self {
            Ending::Committed { asked_us } | Ending::Unknown { asked_us } => Some(asked_us),
            Ending::Aborted => None,
        }
    }
}

/// A record that a consumer read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Seen {
    /// Offset of the record, or of its batch if that can't be decoded.
    pub offset: i64,
    /// Id in the record's value, or why the value is invalid.
    pub record: Result<RecordId, String>,
}

/// Records that one consumer read from one partition while faults were injected.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LiveRead {
    /// Number of the consumer.
    pub consumer: u32,
    /// Partition index.
    pub partition: u32,
    /// Records with the time of their arrival, in order.
    pub seen: Vec<(u64, Seen)>,
}

/// One partition, read from start to end after the last fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FinalRead {
    /// Broker or brokers that served the read, such as `broker 2`: every replica is read.
    pub from: String,
    /// Partition index.
    pub partition: u32,
    /// All records in order, or why the partition can't be read.
    pub seen: Result<Vec<Seen>, String>,
}
