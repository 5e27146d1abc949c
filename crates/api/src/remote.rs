//! The queries that describe and operate remote storage.
//!
//! Brokers also send [`Problem`] and [`Tiers`] to each other: never reorder their fields.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::restore::{Choice, Options, Request};

/// An operation on remote storage. Needs Alter and AlterConfigs on the cluster. Clients retry, so
/// each action is idempotent.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Action {
    /// Starts a check on the receiving broker. The check stops if no client polls it.
    Check {
        /// Random id of the check.
        id: Uuid,
        /// Verifies pages and object sizes, but no blocks.
        quick: bool,
    },
    /// Begins a restore, unless the current or last restore was started with the same request.
    Restore {
        /// What to restore.
        request: Request,
        /// The accepted losses.
        options: Options,
        /// The operator's choice of point.
        choice: Choice,
    },
    /// Cancels the restore that is in progress.
    CancelRestore,
}

/// Asks for the [`Status`]. Needs Describe on the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DescribeRemote {
    /// `None` selects all topics.
    pub topic: Option<String>,
    /// Whether to list each partition.
    pub partitions: bool,
}

/// Asks for the [`CheckReport`] of a check on the receiving broker. Needs Describe on the cluster,
/// and the permissions of an [`Action`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DescribeCheck {
    /// The id from [`Action::Check`].
    pub id: Uuid,
}

/// The state of the cluster's remote storage.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Status {
    /// The bucket of the responding broker; `None` if remote storage is disabled there.
    pub url: Option<String>,
    /// The state of the backup; `None` if backup is off.
    pub backup: Option<Backup>,
    /// Empty if the cluster has never used remote storage.
    pub brokers: Vec<BrokerStatus>,
    /// The topics, sorted by name.
    pub topics: Vec<TopicStatus>,
}

/// The state of the backup.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Backup {
    /// Whether a backup has been written.
    pub exists: bool,
    /// The age of the oldest change that a restore could lose. If no backup exists yet, the time
    /// for which the broker has been waiting for the first backup.
    pub lag_ms: u64,
    /// `remote.backup.interval.ms`
    pub interval_ms: u64,
}

impl Backup {
    /// Returns a warning if the backup lag exceeds the backup interval by more than 60 s, which
    /// allows for an election or a retry.
    pub fn overdue(&self) -> Option<String> {
        const TOLERANCE_MS: u64 = 60_000;
        let (lag, interval) = (self.lag_ms / 1000, self.interval_ms);
        (self.lag_ms > interval.saturating_add(TOLERANCE_MS)).then(|| {
            if self.exists {
                format!("the backup is {lag} s behind (remote.backup.interval.ms={interval})")
            } else {
                format!("no backup has been completed after {lag} s")
            }
        })
    }
}

/// Remote storage on one broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BrokerStatus {
    /// The broker id.
    pub id: u32,
    /// Whether the broker has responded. If not, its problems are unknown.
    pub responded: bool,
    /// The broker's current failures.
    pub problems: Vec<Problem>,
}

/// The [`Problem::activity`] with which the controller reports missing objects.
pub const INTEGRITY: &str = "integrity";

/// The last failure of an activity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("remote storage {activity} fails: {message}")]
pub struct Problem {
    /// The activity's name, as in the label of `drave_remote_problems`.
    pub activity: String,
    /// The error.
    pub message: String,
}

/// Why a topic's records are in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// Old records move to remote storage.
    Tiered,
    /// `remote.log.copy.disable` is true: no more records leave the local disks.
    CopyDisabled,
    /// Records are uploaded for the backup only.
    Backup,
    /// No records are uploaded.
    Local,
}

impl std::fmt::Display for Mode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}

/// The tiers of a topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TopicStatus {
    /// Topic name.
    pub name: String,
    /// The topic's use of the bucket.
    pub mode: Mode,
    /// The sums over the partitions whose leaders have responded.
    pub sizes: Sizes,
    /// The number of partitions whose leaders have not responded.
    pub unknown_partitions: usize,
    /// If requested, by partition index; `None` if no leader has responded.
    pub partitions: Vec<Option<Tiers>>,
}

/// The sizes of one replica. The tiers overlap: an uploaded record can still be local.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Sizes {
    /// Bytes on the leader's disk.
    pub local_bytes: u64,
    /// Bytes in remote storage.
    pub remote_bytes: u64,
    /// Bytes that are not uploaded yet.
    pub pending_bytes: u64,
    /// The number of offsets that are not uploaded yet.
    pub pending_records: u64,
}

impl std::ops::AddAssign for Sizes {
    fn add_assign(&mut self, other: Sizes) {
        self.local_bytes += other.local_bytes;
        self.remote_bytes += other.remote_bytes;
        self.pending_bytes += other.pending_bytes;
        self.pending_records += other.pending_records;
    }
}

/// The tiers of a partition, according to its leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Tiers {
    /// The log start offset.
    pub start_offset: i64,
    /// The local log start offset. Earlier records exist only in remote storage.
    pub local_start_offset: i64,
    /// The offset after the last uploaded record.
    pub remote_end_offset: i64,
    /// The high watermark.
    pub end_offset: i64,
    /// The size of each tier.
    pub sizes: Sizes,
}

/// The progress or the result of a check.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CheckReport {
    /// Whether the check has ended.
    pub done: bool,
    /// The error that stopped the check before it had a result.
    pub error: Option<String>,
    /// The size of the record batches that were checked.
    pub checked_bytes: u64,
    /// The estimated size of all record batches.
    pub total_bytes: u64,
    /// The number of data objects in use.
    pub objects: usize,
    /// Offsets whose objects do not exist.
    pub missing: Vec<Finding>,
    /// Offsets whose objects have the wrong size or checksum.
    pub corrupt: Vec<Finding>,
    /// The keys of the first unreferenced objects, which the collector will delete.
    pub orphaned: Vec<String>,
    /// The number of all unreferenced objects.
    pub orphaned_objects: usize,
    /// The total size of the unreferenced objects.
    pub orphaned_bytes: u64,
    /// The size of the objects in this bucket that are in use; 0 if the check is incomplete.
    pub stored_bytes: u64,
    /// The unreferenced bytes within the objects in use.
    pub wasted_bytes: u64,
    /// The number of objects with enough unreferenced bytes to be repacked.
    pub sparse_objects: usize,
    /// The parts that could not be checked.
    pub warnings: Vec<String>,
}

/// A missing or corrupt object.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// The object's bucket.
    pub url: String,
    /// The object's key below the URL.
    pub key: String,
    /// The affected records; `None` for a catalog.
    #[serde(flatten)]
    pub records: Option<Affected>,
    /// The action that the operator can take.
    pub remedy: String,
}

/// Consecutive offsets of a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Affected {
    /// Topic name.
    pub topic: String,
    /// Partition index.
    pub partition: usize,
    /// The first offset.
    pub first_offset: i64,
    /// The last offset, inclusive.
    pub last_offset: i64,
}
