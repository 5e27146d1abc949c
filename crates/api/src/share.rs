//! The state of a share group beyond its offsets, for `drave group`, the doctor and the console.
//!
//! The answer contains no key, because the query does not require Read on the topic. A client
//! fetches a blocking record instead.

use serde::{Deserialize, Serialize};

/// Asks a share group's coordinator for the [`ShareGroupStatus`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShareGroup {
    /// The group id.
    pub group: String,
}

/// The state of a share group that DescribeShareGroupOffsets cannot express.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ShareGroupStatus {
    /// Whether the group has a config of a job queue.
    pub is_queue: bool,
    /// Why the group's dead letters have to wait, if its configs are wrong.
    pub dead_letter_fault: Option<String>,
    /// The partitions in which the group has a start offset.
    pub partitions: Vec<SharePartition>,
}

/// The state of a share group in one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SharePartition {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The number of records that have expired unread.
    pub expired: i64,
    /// The waiting records, if the group's configs make records wait and the leader has responded.
    pub waiting: Option<WaitingRecords>,
    /// The counts of the stored state.
    pub counts: Option<ShareCounts>,
}

/// Counts from a share-partition's stored state. Sent between brokers: never reorder the fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ShareCounts {
    /// Settled records after the start offset.
    pub settled_ahead: i64,
    /// Records that wait for the dead-letter queue.
    pub pending_dead_letters: i64,
    /// Records that reached the delivery limit while the group had no dead-letter queue.
    pub discarded: i64,
    /// When the last record was discarded, in ms since 1970, or 0.
    pub discarded_at_ms: i64,
}

/// The records that a leader has read ahead, but may not deliver yet. Sent between brokers: never
/// reorder the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingRecords {
    /// Records that wait for their retry backoff.
    pub backoff: i64,
    /// Records that wait for an earlier record of their key.
    pub key: i64,
    /// Records that wait for their timestamp.
    pub timestamp: i64,
    /// The most records that wait for one key.
    pub blocked_max: i64,
    /// The offset of that key's first unsettled record, if `blocked_max` is not 0.
    pub blocking_offset: i64,
    /// The offset at which to measure the lag in seconds. It skips records that are not due.
    pub lag_offset: i64,
    /// Whether no record is available, and a limit keeps the leader from reading further.
    pub is_limit_reached: bool,
}

impl WaitingRecords {
    /// Combines the counts of two partitions.
    pub fn and(self, other: WaitingRecords) -> WaitingRecords {
        WaitingRecords {
            backoff: self.backoff + other.backoff,
            key: self.key + other.key,
            timestamp: self.timestamp + other.timestamp,
            is_limit_reached: self.is_limit_reached || other.is_limit_reached,
            ..std::cmp::max_by_key(self, other, |it| it.blocked_max)
        }
    }
}
