//! The catalog: everything that a restore needs besides the data objects. Persisted in the bucket.
//!
//! The derived encoding is version 1. The module `encoding` adds the skipped fields.

pub(crate) mod encoding;
pub mod history;
#[cfg(test)]
pub(crate) mod samples;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drave_base::planted_bugs::IGNORE_RESYNC;
use drave_metadata::state::acls::Acl;
use drave_metadata::state::remote::CatalogId;
use drave_partition::tiers::manifest::Manifest;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use self::history::History;

/// Group offsets wait this many backup intervals for the uploads of a partition, and records wait
/// as long for their schemas.
pub(crate) const GRACE_INTERVALS: u64 = 2;

/// The contents of the bucket at one time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Catalog {
    /// The id, which determines the catalog's key.
    pub id: CatalogId,
    /// The id of the cluster that wrote the catalog.
    pub cluster_id: Uuid,
    /// When the controller began the catalog, in ms since 1970.
    pub taken_at_ms: i64,
    /// The URLs of the objects of other origins.
    pub sources: BTreeMap<u64, String>,
    /// Existing and recently deleted topics, by topic id.
    pub topics: BTreeMap<Uuid, TopicBackup>,
    /// The origins of the objects in this bucket: the cluster's own, and those of earlier owners.
    pub origins: BTreeSet<u64>,
    /// `remote.backup.interval.ms`, within which a running cluster writes the next catalog.
    pub interval_ms: u64,
    /// The cluster's state; `None` if backup is off.
    pub cluster: Option<ClusterBackup>,
    /// Whether the catalog has a consistent point.
    #[serde(skip)]
    pub transactions: Transactions,
    /// Whether the cluster has transactions and records consistent points, but none is restorable.
    #[serde(skip)]
    pub lacks_point: bool,
    /// Whether records were added while their schemas were not known to be uploaded.
    #[serde(skip)]
    pub may_lack_schemas: bool,
    /// The base catalog, whose object is needed to decode this catalog.
    #[serde(skip)]
    pub base: Option<CatalogId>,
}

/// How a catalog restores transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transactions {
    /// A restore may include only parts of the last transactions.
    #[default]
    Unknown,
    /// The cluster has never had a transaction.
    Unused,
    /// Each partition of an existing topic has a [`Point`] from this time, in ms since 1970.
    ConsistentAt(i64),
}

/// The state of a partition at a time when no transaction was committing. Also sent between
/// brokers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Point {
    /// The log end offset. A restore turns later commit markers into abort markers.
    pub end_offset: i64,
    /// The last stable offset.
    pub stable_offset: i64,
    /// The first offset that a group had not consumed yet, or `i64::MAX`.
    pub unconsumed_offset: i64,
    /// The number of the log's last compaction.
    pub round: u64,
    /// The offsets of consumer groups.
    pub offsets: Vec<GroupOffset>,
    /// The start offsets of share groups.
    pub share_offsets: Vec<(String, i64)>,
    /// An earlier manifest, if the current manifest lacks records that the point needs.
    pub manifest: Option<Arc<Manifest>>,
    /// A lower bound on the log start offset, from the catalog before the point. Catalogs before
    /// version 4 lack it.
    #[serde(skip)]
    pub start_offset: Option<i64>,
}

/// Config values by name.
pub type Configs = BTreeMap<String, String>;

/// The state of a cluster besides its topics.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClusterBackup {
    /// Dynamic broker configs by broker id, and quotas and SCRAM credentials by entity.
    pub brokers: BTreeMap<String, Configs>,
    /// Group configs by group id.
    pub groups: BTreeMap<String, Configs>,
    /// Roles by name.
    pub roles: BTreeMap<String, Configs>,
    /// All ACLs.
    pub acls: Vec<Acl>,
    /// The catalog has all group offsets from before this time, in ms since 1970.
    pub offsets_at_ms: i64,
}

/// A consumer group's committed offset in a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupOffset {
    /// The group id.
    pub group: String,
    /// The next offset to consume.
    pub offset: i64,
    /// The client's commit metadata.
    pub metadata: String,
}

/// A topic in the bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TopicBackup {
    /// The name, which deleted topics can share.
    pub name: String,
    /// The config overrides.
    pub configs: BTreeMap<String, String>,
    /// The number of replicas of the topic's first partition.
    pub replication_factor: u16,
    /// When the controller found the topic deleted, in ms since 1970.
    pub deleted_at_ms: Option<i64>,
    /// The partitions, by index.
    pub partitions: Vec<PartitionBackup>,
    /// The brokers' defaults of the configs for retention, compaction and tiering.
    pub defaults: Arc<Configs>,
    /// Whether `remote.storage.enable` is in effect.
    pub is_tiered: bool,
    /// After an adoption: the id of the original entry, which a restore uses until this entry is
    /// complete up to the given time.
    pub predecessor: Option<(Uuid, i64)>,
}

/// A partition in the bucket.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PartitionBackup {
    /// The manifest that locates the partition's records.
    pub manifest: Arc<Manifest>,
    /// The manifest contains all records that were acknowledged before this time, in ms since 1970.
    /// It is 0 while existing records are first uploaded, or are uploaded again.
    pub complete_at_ms: i64,
    /// A high watermark that the uploads have not reached yet, with its time.
    pub awaited: Option<(i64, i64)>,
    /// The offsets of consumer groups.
    pub offsets: Vec<GroupOffset>,
    /// The start offsets of share groups.
    pub share_offsets: Vec<(String, i64)>,
    /// The partition's state at the consistent point.
    #[serde(skip)]
    pub point: Option<Point>,
    /// The deleted records before the log start offset.
    #[serde(skip)]
    pub history: History,
    /// The Raft group of the log, or 0 until its leader has reported.
    #[serde(skip)]
    pub group: u64,
    /// Whether the manifest ends within the copy of a mirror, which has no consistent point.
    #[serde(skip)]
    pub is_mirrored: bool,
}

/// The number of the last compaction that can have removed records from the stable chain.
pub(crate) fn round_of(manifest: &Manifest) -> u64 {
    manifest
        .stable
        .first_round
        .max(manifest.stable.synced.round)
}

impl PartitionBackup {
    /// Whether the entry has the log of another Raft group than `group`.
    pub(crate) fn is_of_other_log(&self, group: u64) -> bool {
        ![0, group].contains(&self.group) && !IGNORE_RESYNC.is_planted()
    }

    /// All manifests whose objects must stay in the bucket. The current manifest is last.
    pub fn manifests(&self) -> impl DoubleEndedIterator<Item = &Arc<Manifest>> {
        let history = self.history.deletions.iter().map(|it| &it.manifest);
        let point = self.point.iter().flat_map(|it| &it.manifest);
        history.chain(point).chain([&self.manifest])
    }
}

impl TopicBackup {
    /// Whether a restore to the time `ms` includes records that were deleted after that time.
    pub(crate) fn has_history_since(&self, ms: Option<i64>) -> bool {
        ms.is_some_and(|ms| {
            self.partitions
                .iter()
                .any(|it| it.history.since(ms).next().is_some())
        })
    }

    /// The entry has all records of the topic that were acknowledged before this time.
    pub(crate) fn complete_at_ms(&self) -> i64 {
        let times = self.partitions.iter().map(|it| it.complete_at_ms);
        times.min().unwrap_or(0)
    }

    pub(crate) fn deleted_at(&self, at_ms: i64) -> TopicBackup {
        TopicBackup {
            deleted_at_ms: Some(at_ms),
            ..self.clone()
        }
    }
}

impl Catalog {
    /// Returns the id of the entry from which a topic is restored: the topic's own id or its
    /// predecessor's id.
    pub(crate) fn restorable(&self, id: Uuid) -> Uuid {
        let predecessor = self.topics.get(&id).and_then(|it| it.predecessor);
        predecessor
            .map(|it| it.0)
            .filter(|it| self.topics.contains_key(it))
            .unwrap_or(id)
    }

    /// The entries that a restore of the whole cluster reads.
    pub(crate) fn restorable_topics(&self) -> impl Iterator<Item = &TopicBackup> {
        let existing = self.topics.iter().filter(|it| it.1.deleted_at_ms.is_none());
        existing.map(|(id, _)| &self.topics[&self.restorable(*id)])
    }

    /// The time before which the catalog includes all group offsets, or 0.
    pub(crate) fn offsets_at_ms(&self) -> i64 {
        self.cluster.as_ref().map_or(0, |it| it.offsets_at_ms)
    }

    /// A restore has all records, offsets and transactions that were acknowledged before this time.
    /// `None` if backup is off, or until the first upload is complete.
    pub fn complete_at_ms(&self) -> Option<i64> {
        let at_ms = self.offsets_at_ms().min(self.point_at_ms());
        Some(self.record_times().fold(at_ms, i64::min)).filter(|it| *it > 0)
    }

    /// Returns the time of the consistent point, or the catalog's time if it has no consistent
    /// point.
    pub(crate) fn point_at_ms(&self) -> i64 {
        match self.transactions {
            Transactions::ConsistentAt(at_ms) => at_ms,
            Transactions::Unknown | Transactions::Unused => self.taken_at_ms,
        }
    }

    /// The time up to which all records are uploaded. Ignores partitions whose uploads lag by more
    /// than the grace period.
    pub(crate) fn caught_up_at_ms(&self) -> i64 {
        let grace_ms = self.interval_ms.saturating_mul(GRACE_INTERVALS);
        let overdue_ms = self.taken_at_ms.saturating_sub_unsigned(grace_ms).max(1);
        self.record_times()
            .filter(|it| *it >= overdue_ms)
            .fold(self.taken_at_ms, i64::min)
    }

    fn record_times(&self) -> impl Iterator<Item = i64> {
        let existing = self.topics.values().filter(|it| it.deleted_at_ms.is_none());
        existing
            .flat_map(|it| &it.partitions)
            .map(|it| it.complete_at_ms)
    }

    /// Sets each partition to its state at the consistent point if `to_point`, else to its newest.
    pub(crate) fn rewind(&mut self, to_point: bool) {
        let at_ms = self.point_at_ms();
        for it in self.topics.values_mut().flat_map(|it| &mut it.partitions) {
            it.point.take_if(|_| !to_point);
            if let Some(point) = &mut it.point {
                it.complete_at_ms = it.complete_at_ms.min(at_ms);
                it.offsets = std::mem::take(&mut point.offsets);
                it.share_offsets = std::mem::take(&mut point.share_offsets);
                // If records were only deleted, not compacted, the restore reads both manifests.
                let is_compacted = round_of(&it.manifest) > point.round;
                if let Some(manifest) = point.manifest.take_if(|_| is_compacted) {
                    it.manifest = manifest;
                }
            }
        }
    }

    /// All manifests whose objects must stay in the bucket.
    pub fn manifests(&self) -> impl Iterator<Item = &Manifest> {
        let partitions = self.topics.values().flat_map(|it| &it.partitions);
        partitions
            .flat_map(PartitionBackup::manifests)
            .map(|it| &**it)
    }
}
