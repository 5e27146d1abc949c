//! The queries of `drave remote restore` and `drave remote list`.
//!
//! They read a bucket with the broker's credentials. Each therefore needs Describe on the cluster,
//! and the permissions of an [`Action`](crate::remote::Action).

use drave_metadata::state::account::Account;
pub use drave_metadata::state::remote::{CatalogId, Request, Step};
pub use drave_metadata::state::restore_gaps::{Cause, Gap, Options};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::mirror::OpenTransaction;

/// Asks for the [`Progress`] of the current or last restore, if there is one.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DescribeRestore;

/// Asks for the [`Preview`] of a restore of the whole cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PreviewRestore {
    /// `None` selects the cluster's own URL.
    pub from: Option<String>,
    /// See [`Choice::before_adoption`].
    pub before_adoption: bool,
}

/// Asks for the newest [`Backup`] in a bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListBackup {
    /// `None` selects the cluster's own URL.
    pub from: Option<String>,
}

/// The operator's choices that only the plan of a restore needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Choice {
    /// Whether the consistent point is accepted, however old it is.
    pub consistent: bool,
    /// Whether to read the last catalog of the bucket's previous owner.
    pub before_adoption: bool,
    /// The catalog of the preview, which is restored even if there is a newer one.
    pub catalog: Option<CatalogId>,
    /// Whether the restore may begin although its account has unknown counts.
    pub accept_unknown: bool,
}

/// The state of a broker's count of what a restore of the whole cluster would discard.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Preview {
    /// The cluster is not empty.
    NoChoice,
    /// The next query continues the count.
    Reading,
    /// The count has ended.
    Ready(Box<Discarded>),
}

/// What each choice of point discards. The totals are sums over the accounts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Discarded {
    /// The catalog that was counted.
    pub catalog: Option<CatalogId>,
    /// The time of the newest catalog, in ms since 1970.
    pub backup_at_ms: i64,
    /// The time of its consistent point, if it has one.
    pub point_at_ms: Option<i64>,
    /// The account of a restore to the consistent point.
    pub consistent: Account,
    /// The account of a restore with `--latest`.
    pub latest: Account,
    /// The committed records that only `--latest` restores.
    pub committed: Count,
    /// The records without a marker in their partition, which both choices abort.
    pub open: Count,
    /// The number of offsets that groups skip after a restore to the point, because they are deleted.
    pub deleted_input_at_point: u64,
    /// The same for `--latest`.
    pub deleted_input_at_end: u64,
    /// The number of offsets that groups read again after a restore to the point.
    pub new_group_input: u64,
    /// Whether some topics are restored from before an adoption, with an earlier point.
    pub has_earlier_point: bool,
    /// Whether the counts lack the records of missing or corrupt objects.
    pub is_partial: bool,
}

/// A number of records, and of their transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    /// The number of records.
    pub records: u64,
    /// A lower bound, because markers do not identify a transaction across partitions.
    pub transactions: u64,
}

/// The current or last restore.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    /// The id of the restore.
    pub id: Uuid,
    /// The restored catalog.
    pub catalog: CatalogId,
    /// The lost and repeated records; `None` if the restore was stored without an account.
    pub account: Option<Account>,
    /// The request that started the restore.
    pub request: Request,
    /// The kinds of data loss that the operator has accepted.
    pub options: Options,
    /// The URL of the source bucket.
    pub url: String,
    /// Whether the source bucket belongs to this cluster, for example by adoption.
    pub owns_source: bool,
    /// Whether the cluster has adopted the source bucket of a whole-cluster restore.
    pub has_adopted: bool,
    /// The current step.
    pub step: Step,
    /// Why the step is stalled, or why the adoption was refused.
    pub problem: Option<String>,
    /// Differences from the original cluster or topic that are reported to the operator.
    pub warnings: Vec<String>,
    /// Progress by topic name and partition index.
    pub partitions: Vec<PartitionProgress>,
}

/// A partition of a restore.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PartitionProgress {
    /// The topic's name in this cluster.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The offset after the last record of the backup.
    pub backup_end_offset: i64,
    /// All records from before this time are restored, in ms since 1970. `None` if backup was off,
    /// or if the partition has gaps.
    pub complete_at_ms: Option<i64>,
    /// The records that cannot be restored.
    pub gaps: Vec<Gap>,
    /// The restored state; `None` while no leader responds.
    pub restored: Option<Restored>,
}

/// The report of a partition's leader. Sent between brokers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Restored {
    /// The log start offset.
    pub start_offset: i64,
    /// The offset after the restored records and abort markers.
    pub end_offset: i64,
    /// The records before this offset were not downloaded.
    pub attached_end_offset: i64,
    /// Whether all records are restored.
    pub is_copied: bool,
    /// Whether the import has ended.
    pub has_ended: bool,
    /// The transactions that were open at the end of the backup.
    pub aborted_transactions: Vec<OpenTransaction>,
    /// Why the partition is stalled.
    pub problem: Option<String>,
}

/// The newest catalog of a bucket.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Backup {
    /// The id of the catalog.
    pub catalog: CatalogId,
    /// The URL of the bucket.
    pub url: String,
    /// The cluster that wrote the catalog.
    pub cluster_id: String,
    /// The backup contains all data from before this time, in ms since 1970. `None` if backup was
    /// off, or if its first upload had not finished.
    pub complete_at_ms: Option<i64>,
    /// The topics in the backup.
    pub topics: Vec<BackupTopic>,
}

/// A topic that can be restored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BackupTopic {
    /// The topic name. Deleted topics in the backup may have the same name.
    pub name: String,
    /// The topic id, as Kafka's tools show it.
    pub id: String,
    /// The number of partitions.
    pub partitions: usize,
    /// The approximate size of its records.
    pub bytes: u64,
    /// Whether it can be restored without a download.
    pub is_tiered: bool,
    /// When the backup detected the topic's deletion, in ms since 1970.
    pub deleted_at_ms: Option<i64>,
}
