//! The catalog: everything that a restore needs besides the data objects. Persisted in the bucket.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;
use drave_base::limits::REMOTE_CATALOG_BYTES_MAX;
use drave_metadata::state::acls::Acl;
use drave_metadata::state::remote::CatalogId;
use drave_partition::tiers::manifest::Manifest;
use drave_raft::{FormatError, codec};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::error::RemoteError;
use crate::format::{Key, VERSION};

const MAGIC: &[u8] = b"DRAVE-C";

/// The contents of the bucket at one time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Catalog {
    /// Determines its key.
    pub id: CatalogId,
    /// The cluster that wrote it.
    pub cluster_id: Uuid,
    /// When it was begun, in ms since 1970.
    pub taken_at_ms: i64,
    /// The URLs of the objects of other origins.
    pub sources: BTreeMap<u64, String>,
    /// Existing and recently deleted topics, by topic id.
    pub topics: BTreeMap<Uuid, TopicBackup>,
    /// The origins of the objects in this bucket: the cluster's own, and those of earlier owners.
    pub origins: BTreeSet<u64>,
    /// `remote.backup.interval.ms`, within which a running cluster writes the next catalog.
    pub interval_ms: u64,
    /// `None` if backup is off.
    pub cluster: Option<ClusterBackup>,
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
    /// The client's text.
    pub metadata: String,
}

/// A topic in the bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TopicBackup {
    /// The name, which deleted topics can share.
    pub name: String,
    /// The config overrides.
    pub configs: BTreeMap<String, String>,
    /// The replicas of its first partition.
    pub replication_factor: u16,
    /// When the controller found the topic deleted, in ms since 1970.
    pub deleted_at_ms: Option<i64>,
    /// By partition index.
    pub partitions: Vec<PartitionBackup>,
    /// The brokers' defaults of the configs for retention, compaction and tiering.
    pub defaults: Arc<Configs>,
    /// Whether `remote.storage.enable` is in effect.
    pub is_tiered: bool,
    /// After an adoption: the id of the original's entry, which a restore uses until this one is
    /// complete up to the given time.
    pub predecessor: Option<(Uuid, i64)>,
}

/// A partition in the bucket.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PartitionBackup {
    /// Locates its records.
    pub manifest: Arc<Manifest>,
    /// The manifest has all records that were acknowledged before this time, in ms since 1970.
    /// While existing records are first uploaded, it is the time at which the backup began.
    pub complete_at_ms: i64,
    /// A high watermark that the uploads have not reached yet, with its time.
    pub awaited: Option<(i64, i64)>,
    /// The offsets of consumer groups.
    pub offsets: Vec<GroupOffset>,
    /// The start offsets of share groups.
    pub share_offsets: Vec<(String, i64)>,
}

impl TopicBackup {
    pub(crate) fn deleted_at(&self, at_ms: i64) -> TopicBackup {
        TopicBackup {
            deleted_at_ms: Some(at_ms),
            ..self.clone()
        }
    }
}

impl Catalog {
    /// The id of the entry from which a topic is restored: its own or its predecessor's.
    pub(crate) fn restorable(&self, id: Uuid) -> Uuid {
        let predecessor = self.topics.get(&id).and_then(|it| it.predecessor);
        predecessor
            .map(|it| it.0)
            .filter(|it| self.topics.contains_key(it))
            .unwrap_or(id)
    }

    /// The time before which it has all group offsets, if backup is on.
    pub(crate) fn offsets_at_ms(&self) -> i64 {
        self.cluster
            .as_ref()
            .map_or(self.taken_at_ms, |it| it.offsets_at_ms)
    }

    /// The earliest [`PartitionBackup::complete_at_ms`] of the existing topics and their offsets.
    pub fn complete_at_ms(&self) -> i64 {
        self.records_at_ms().min(self.offsets_at_ms())
    }

    /// The same without the offsets.
    pub(crate) fn records_at_ms(&self) -> i64 {
        let existing = self.topics.values().filter(|it| it.deleted_at_ms.is_none());
        let times = existing
            .flat_map(|it| &it.partitions)
            .map(|it| it.complete_at_ms);
        times.fold(self.taken_at_ms, i64::min)
    }

    /// The manifests of all topics.
    pub fn manifests(&self) -> impl Iterator<Item = &Manifest> {
        self.topics
            .values()
            .flat_map(|it| &it.partitions)
            .map(|it| &*it.manifest)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = MAGIC.to_vec();
        zstd::stream::copy_encode(&*codec::encode(VERSION, self), &mut bytes, 1)
            .expect("compressing in memory cannot fail");
        bytes.extend(crc_fast::crc32_iscsi(&bytes).to_be_bytes());
        bytes.into()
    }

    /// Decodes the catalog that was stored as `id`.
    pub fn decode(id: CatalogId, bytes: &[u8]) -> Result<Catalog, RemoteError> {
        let key = Key::Catalog(id).to_string();
        match decompress(bytes).map(|it| codec::decode::<Catalog>(VERSION, &it)) {
            Some(Ok(catalog)) if catalog.id == id && catalog.manifests().all(is_plausible) => {
                Ok(catalog)
            }
            Some(Err(FormatError::Version(version))) => Err(RemoteError::NewerFormat {
                key,
                version: version.into(),
            }),
            _ => Err(RemoteError::Corrupt(key)),
        }
    }
}

/// Whether sums of the manifest's offsets and sizes are safe from overflow.
fn is_plausible(manifest: &Manifest) -> bool {
    let valid = 0..i64::MAX / 4 * 3;
    let bytes: u128 = manifest.roots().map(|(it, _)| u128::from(it.bytes)).sum();
    valid.contains(&manifest.start_offset)
        && bytes < 1 << 56
        && manifest.roots().all(|(it, _)| {
            valid.contains(&it.offsets.end) && (0..it.offsets.end).contains(&it.offsets.start)
        })
}

fn decompress(bytes: &[u8]) -> Option<Vec<u8>> {
    let (checked, crc) = bytes.split_last_chunk()?;
    let frame = checked
        .strip_prefix(MAGIC)
        .filter(|_| crc_fast::crc32_iscsi(checked).to_be_bytes() == *crc)?;
    let mut record = Vec::new();
    zstd::Decoder::with_buffer(frame)
        .ok()?
        .take(REMOTE_CATALOG_BYTES_MAX as u64)
        .read_to_end(&mut record)
        .ok()?;
    Some(record)
}
