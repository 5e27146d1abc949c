//! The deletions that a broker has not erased from its disk yet, for `drave cluster erasure`.

use serde::{Deserialize, Serialize};

/// Deleted records that may still be in a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// The partition, or a description of the data.
    pub subject: String,
    /// When the broker has learned of the deletion, in ms since 1970.
    pub deleted_at_ms: i64,
    /// The end of the erasure lag, in ms since 1970.
    pub deadline_ms: i64,
}

/// The state of erasure on one broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureStatus {
    /// The number of replicas and quarantined directories with deletions that are not erased.
    pub pending: u32,
    /// The number of those that have missed their deadline.
    pub overdue: u32,
    /// The oldest pending deletion.
    pub oldest: Option<Deletion>,
    /// The pending deletion with the earliest deadline.
    pub most_urgent: Option<Deletion>,
}
