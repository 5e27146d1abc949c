//! Queries about a topic's partitions. A broker answers for the partitions that it leads, by index.

use serde::{Deserialize, Serialize};

/// Asks for the [`CleaningStatus`] of a topic. The answer is empty unless the topic is compacted.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Compaction {
    /// The topic name.
    pub topic: String,
}

/// State of a compacted log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CleaningStatus {
    /// The offset up to which the log is compacted; 0 if it was never compacted.
    pub compacted_offset: i64,
    /// The dirty ratio: the share of bytes that are eligible for compaction, in millionths.
    pub dirty_millionths: u32,
    /// Milliseconds since the start of the leader's last completed compaction; -1 without one.
    pub cleaned_ms_ago: i64,
}

/// Asks for each [`Reader`] of a topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Readers {
    /// The topic name.
    pub topic: String,
}

/// A client that has fetched from the partition's current leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reader {
    /// The client id in its requests.
    pub client_id: String,
    /// The client's IP address.
    pub host: String,
    /// Milliseconds since the last Fetch response to the client.
    pub fetched_ms_ago: i64,
}
