//! The queries that describe, change and verify mirrors.
//!
//! Brokers also send the status types to each other: never reorder their fields.

use drave_metadata::state::account::Account;
use drave_metadata::state::mirrors::{Credentials, Phase, Promotion, Settings, TopicState};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Changes a mirror. Needs Alter on the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AlterMirror {
    /// The name of the mirror.
    pub name: String,
    /// The change.
    pub action: Action,
}

/// A change to a mirror.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Action {
    /// Creates the mirror, without connecting to the source.
    Create {
        /// The source, and the selection of data to copy.
        settings: Settings,
        /// The security settings of the source and of its registry.
        credentials: Credentials,
        /// The URL of the source's schema registry; `None` copies no schemas.
        url: Option<String>,
    },
    /// Replaces the settings. Topics that no longer match remain mirrored.
    Update {
        /// All settings.
        settings: Settings,
        /// `None` keeps the credentials, which requires the same bootstrap servers.
        credentials: Option<Credentials>,
    },
    /// Stops copying, and cancels a planned promotion.
    Pause,
    /// Continues copying.
    Resume,
    /// Deletes a mirror whose topics are all promoted or deleted.
    Delete,
    /// Begins a planned promotion, which the cluster completes or refuses without the client.
    Promote {
        /// Random id, by which the client recognizes [`Description::promotion`].
        id: Uuid,
        /// Topic names.
        topics: Vec<String>,
        /// How long the source's log end offsets must stay unchanged.
        quiet_ms: u32,
        /// How long to wait for zero lag and for open transactions.
        timeout_ms: u32,
    },
    /// Promotes topics without the source, and aborts their open transactions.
    PromoteNow {
        /// Topic names.
        topics: Vec<String>,
    },
    /// Promotes each topic automatically once its source topic receives no more writes. Until then
    /// producers get a retriable error.
    Arm {
        /// Topic names.
        topics: Vec<String>,
        /// How long the source's log end offsets must stay unchanged; `None` disarms the topics.
        quiet_ms: Option<u32>,
    },
    /// Discards the records of some partitions, and copies them again. Also needs Delete on the
    /// topic.
    Resync {
        /// Topic name.
        topic: String,
        /// Partition indexes.
        partitions: Vec<i32>,
    },
    /// Atomically deletes the mirror and its unpromoted topics. Also needs Delete on the topics.
    DeleteWithTopics {
        /// The names of all unpromoted topics.
        topics: Vec<String>,
    },
    /// Like `Update`, and also begins, resumes or stops the copying of schemas.
    UpdateWithSchemas {
        /// All settings.
        settings: Settings,
        /// `None` keeps the credentials, which requires the same bootstrap servers and no new URL.
        credentials: Option<Credentials>,
        /// The URL of the source's registry; `None` stops the copying.
        url: Option<String>,
    },
    /// Accepts another cluster as the source, if the source currently has this id.
    Rebind {
        /// The cluster id of the new source.
        source_id: String,
    },
    /// Lets planned and armed promotions of these topics proceed with unknown counts.
    AcceptUnknown {
        /// Topic names.
        topics: Vec<String>,
    },
}

impl Action {
    /// The client properties that the action carries.
    pub fn credentials(&self) -> Option<&Credentials> {
        match self {
            Action::Create { credentials, .. } => Some(credentials),
            Action::Update { credentials, .. } | Action::UpdateWithSchemas { credentials, .. } => {
                credentials.as_ref()
            }
            _ => None,
        }
    }

    /// The topics whose records the action discards.
    pub fn discarded_topics(&self) -> &[String] {
        match self {
            Action::DeleteWithTopics { topics } => topics,
            Action::Resync { topic, .. } => std::slice::from_ref(topic),
            _ => &[],
        }
    }
}

/// Asks for the [`Description`] of mirrors. Needs Describe on the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DescribeMirrors {
    /// The name of a mirror. The empty name selects all mirrors.
    pub name: String,
}

/// Makes a partition's leader compare a part of the partition with the source. Needs Describe on
/// the cluster, and Read on the topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VerifyRecords {
    /// The name of the mirror.
    pub mirror: String,
    /// Topic name.
    pub topic: String,
    /// Partition index.
    pub partition: i32,
    /// The first offset to compare.
    pub from: i64,
}

/// Makes a partition's leader search for keys that the source has deleted. Needs the permissions of
/// [`VerifyRecords`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VerifyKeys {
    /// The name of the mirror.
    pub mirror: String,
    /// Topic name.
    pub topic: String,
    /// Partition index.
    pub partition: i32,
    /// Whether the client waits for a search that it has already started.
    pub is_continued: bool,
}

/// The state of a mirror.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Description {
    /// The name of the mirror.
    pub name: String,
    /// The operator's settings.
    pub settings: Settings,
    /// Whether the operator has paused the mirror.
    pub paused: bool,
    /// The latest planned promotion.
    pub promotion: Option<Promotion>,
    /// Time since the controller last finished an attempt to copy topics, configs and group
    /// offsets; `None` before the first attempt with these settings.
    pub synced_ms_ago: Option<u64>,
    /// The problems found in the last attempt to copy topics, configs and group offsets.
    pub problems: Vec<Problem>,
    /// The topics that the mirror has created and that still exist.
    pub topics: Vec<TopicStatus>,
    /// The controller's latest check.
    pub readiness: Readiness,
    /// The number of ACLs that the mirror owns and the operator does not.
    pub owned_acls: usize,
    /// The name of the mirror's file in `mirror.secrets.dir`.
    pub secret: Option<String>,
    /// The cluster's feature level.
    pub feature_level: u16,
    /// `None` if the mirror has no schema registry.
    pub schemas: Option<SchemaStatus>,
    /// The id of the only cluster that the mirror reads; `None` before the first contact.
    pub source_id: Option<String>,
    /// What the promotions have cost, and what a promotion of the other topics would cost now.
    pub account: Account,
}

/// The copying of the source's schema registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaStatus {
    /// The URL of the source's registry.
    pub url: String,
    /// Whether the promotion of the last topic has ended the copying.
    pub finished: bool,
    /// Time since the controller began its last successful copy; `None` before the first copy.
    pub synced_ms_ago: Option<u64>,
}

/// The controller's latest check of whether the topics can be promoted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readiness {
    /// Time since the check began; `None` before the first check.
    pub checked_ms_ago: Option<u64>,
    /// The findings, ordered by kind.
    pub findings: Vec<Finding>,
}

/// An obstacle to a promotion, or a warning.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Finding {
    /// The effect on a promotion.
    pub kind: FindingKind,
    /// `None` if the finding applies to all topics. The topic may exist only in the source.
    pub topic: Option<String>,
    /// The evidence and the remedy.
    pub message: String,
}

impl Finding {
    /// Whether the finding applies to a promotion of the selected topics.
    pub fn applies_to(&self, is_selected: impl Fn(&str) -> bool) -> bool {
        self.topic.as_deref().is_none_or(is_selected)
    }
}

/// The class of a [`Finding`]. Every class except a warning blocks a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FindingKind {
    /// The operator must intervene.
    Blocked,
    /// A transaction is open. The message stays the same until it ends.
    Transaction,
    /// A request has failed, or a change is not copied yet.
    Pending,
    /// Records are not copied yet.
    Lag,
    /// The finding needs attention, but does not block a promotion.
    Warning,
}

/// The state of a mirrored topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TopicStatus {
    /// Topic name.
    pub name: String,
    /// The topic's migration phase.
    pub phase: Phase,
    /// Status by partition index; `None` if no leader has responded.
    pub partitions: Vec<Option<PartitionStatus>>,
    /// The stops and restarts of the topic's partitions, and its armed promotion.
    pub state: std::sync::Arc<TopicState>,
}

impl TopicStatus {
    /// Returns the indexes of the partitions whose copying stopped because of the source's data.
    pub fn stopped(&self) -> impl Iterator<Item = i32> {
        (0..).zip(&self.partitions).filter_map(|(index, status)| {
            let problem = status.as_ref().and_then(|it| it.problem.as_ref());
            (self.state.stop(index).is_some() || problem.is_some_and(|it| it.kind.stops()))
                .then_some(index)
        })
    }

    /// Whether the topic will be promoted automatically once its source is idle.
    pub fn is_armed(&self) -> bool {
        self.phase == Phase::Mirroring && self.state.armed_quiet_ms.is_some()
    }
}

/// The progress of a partition, according to its leader.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PartitionStatus {
    /// The offset after the last committed record that was copied.
    pub end_offset: i64,
    /// The source's last known high watermark; `None` if this leader has not reached the source.
    pub source_end_offset: Option<i64>,
    /// The last known number of offsets that are not copied.
    pub lag_records: Option<i64>,
    /// Time since the partition was last caught up with the source, or the age of its newest record
    /// if that is less; 0 while it is caught up.
    pub lag_ms: Option<u64>,
    /// Time since the source last responded for this partition.
    pub contact_ms_ago: Option<u64>,
    /// The source's open transactions or, after the import has ended, the transactions that were
    /// aborted.
    pub transactions: Vec<OpenTransaction>,
    /// Whether a promotion has ended the import.
    pub import_ended: bool,
    /// Why the partition is not being copied.
    pub problem: Option<Problem>,
}

/// A transaction without a marker. Persisted in a partition's checkpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenTransaction {
    /// The producer id in the source.
    pub producer_id: i64,
    /// The offset of its first record.
    pub first_offset: i64,
}

/// A fault that blocks part of a mirror's copying.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}: {remedy}")]
pub struct Problem {
    /// The class of the fault.
    pub kind: ProblemKind,
    /// The error, with the affected object.
    pub message: String,
    /// The action that the operator can take.
    pub remedy: String,
}

/// The class of a [`Problem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemKind {
    /// The source does not respond, or returns an error.
    SourceUnavailable,
    /// The source rejects the credentials, or TLS fails.
    Authentication,
    /// The principal lacks a permission in the source.
    Authorization,
    /// This cluster cannot store the data at the moment.
    Local,
    /// A topic, config or ACL of the source cannot be applied here.
    Conflict,
    /// The source topic was deleted.
    SourceDeleted,
    /// The source was truncated or recreated, or written to after a promotion.
    Diverged,
    /// The source has deleted records that were not copied.
    RecordsDeleted,
    /// A source batch is corrupt or too large.
    InvalidBatch,
}

impl ProblemKind {
    /// Whether the source's data caused the problem, so that retrying is unlikely to help.
    pub fn stops(self) -> bool {
        use ProblemKind::{Diverged, InvalidBatch, RecordsDeleted, SourceDeleted};
        matches!(
            self,
            SourceDeleted | Diverged | RecordsDeleted | InvalidBatch
        )
    }
}

/// The result of comparing the offsets `start..next` of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verified {
    /// The requested offset, or the first offset that both clusters must still retain.
    pub start: i64,
    /// The offset at which the next query continues.
    pub next: i64,
    /// The end offset that the mirror must reach. A client uses the first response's value.
    pub end: i64,
    /// Records that are equal on both sides, without transaction markers.
    pub equal_records: u64,
    /// Records that compaction has removed from one side only.
    pub compacted_records: u64,
    /// The first difference.
    pub difference: Option<Difference>,
}

/// The state of a search for keys that only the copy has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VerifiedKeys {
    /// The client must repeat the query.
    Running,
    /// The source has every key of the copy.
    Equal,
    /// The source has deleted the key of a record that the copy still serves.
    Different(Difference),
}

/// An offset at which the mirror and its source differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// The offset.
    pub offset: i64,
    /// A description of the difference.
    pub reason: String,
}
