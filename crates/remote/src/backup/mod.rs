//! Publishes catalogs, on the controller. Without backup, they list only the tiered topics.
//!
//! A round takes these steps, twice per `remote.backup.interval.ms`:
//!
//! 1. It reads the metadata and the group offsets.
//! 2. The [`leaders`] upload their newest records and report their manifests. Offsets wait for a
//!    catalog with all records from before them, or a restored application would skip input whose
//!    output is lost. Deleted input can make the leaders upload again: see [`purges`].
//! 3. It uploads the catalog, makes it the successor of the previous one in the metadata, and
//!    points `latest.json` to it.
//!
//! A partition without a leader keeps its previous entry, and so does a recently deleted topic.
//! Topics that are being restored are left out.

pub(crate) mod leaders;
pub(crate) mod offsets;
mod purges;
pub(crate) mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drave_metadata::broker::confirmation::{Decision, Premise};
use drave_metadata::state::image::{Image, Topic};
use drave_metadata::state::remote::{CatalogId, CatalogRef, RemoteChange};
use drave_metadata::state::topic_configs::TopicSettings;
use drave_metadata::state::topic_configs::tiering::is_tiered;
use drave_object_store::Store;
use drave_partition::tiers::manifest::ChainKind;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tracing::warn;
use uuid::Uuid;

use self::leaders::Report;
use self::offsets::Offsets;
use crate::bucket::{catalog_before, newest_catalog, read_catalog, read_latest, write_json};
use crate::catalog::{Catalog, PartitionBackup, TopicBackup};
use crate::error::RemoteError;
use crate::format::{Key, LATEST_KEY, origin_of};
use crate::problems::Activity;
use crate::status::LOST_AT_MS;
use crate::{Remote, TICK};

/// The previous catalog is given up after it was missing or corrupt in this many rounds.
const DAMAGED_READS_MAX: u32 = 8;
/// Consecutive incomplete catalogs after which the next round no longer begins early.
const EARLY_ROUNDS_MAX: u32 = 4;
/// The longest wait for uploads, and the longest pause after an incomplete round.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// A catalog that was published.
pub(crate) struct Published {
    pub catalog: Arc<Catalog>,
    /// The partitions whose entries are from an earlier catalog.
    pub unreported: usize,
}

#[derive(Default)]
struct Previous {
    catalog: Option<Arc<Catalog>>,
    damaged_reads: u32,
    /// Offsets that are newer than the records of some partition.
    pending: Option<Offsets>,
}

/// Runs one round at a time, during one term of the controller.
pub(crate) struct Publisher {
    remote: Arc<Remote>,
    previous: Mutex<Previous>,
}

impl Publisher {
    pub(crate) fn new(remote: Arc<Remote>) -> Publisher {
        Publisher {
            remote,
            previous: Mutex::default(),
        }
    }

    pub(crate) async fn run(&self) {
        let bucket = &self.remote.bucket;
        let mut incomplete: u32 = 0;
        loop {
            let (started, has_backup) = (Instant::now(), bucket.settings().remote_backup_enable);
            let outcome = self.publish().await;
            bucket.problems.report(Activity::Backup, &outcome);
            let catalog = outcome.ok().map(|it| it.catalog);
            if let Some(it) = &catalog {
                let is_complete = !has_backup || it.complete_at_ms() == it.taken_at_ms;
                incomplete = if is_complete {
                    0
                } else {
                    incomplete.saturating_add(1)
                };
            }
            let is_early = catalog.is_none() || (1..=EARLY_ROUNDS_MAX).contains(&incomplete);
            let is_empty = catalog.is_some_and(|it| it.cluster.is_none() && it.topics.is_empty());
            let pause = || {
                if !is_early {
                    self.interval() / 2
                } else {
                    WAIT_MAX.min(self.interval() / 8)
                }
            };
            sleep(TICK).await;
            while started.elapsed() < pause() {
                sleep(TICK).await;
            }
            if is_empty {
                self.wait_for_use().await;
            }
        }
    }

    /// Waits until backup is on or a topic is tiered. A round costs a read barrier per partition.
    async fn wait_for_use(&self) {
        let mut images = self.remote.metadata.watch();
        loop {
            let image = images.borrow_and_update().clone();
            let is_used = self.remote.bucket.settings().remote_backup_enable
                || image.topics.values().any(|it| is_tiered(&it.configs));
            if is_used || images.changed().await.is_err() {
                return;
            }
        }
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.remote.bucket.settings().remote_backup_interval_ms)
    }

    /// Runs a round that begins after this call.
    pub(crate) async fn publish(&self) -> Result<Published, RemoteError> {
        let (remote, mut known) = (&self.remote, self.previous.lock().await);
        let store = remote.bucket.owned().await?;
        let latest = read_latest(&store).await?;
        let listed = match latest {
            Some(_) => None,
            None => newest_catalog(&store).await?,
        };
        // Deleted topics expire by this time. The confirmation also brings the image up to date.
        let now_ms = remote.partitions.now_ms();
        let decision =
            Decision::new(now_ms, remote.metadata.image()).given([Premise::Time(now_ms)]);
        let now_ms = remote.metadata.confirm(decision).await?.into_action();
        let image = remote.metadata.image();
        let previous_id = image.remote.catalog_id();
        let sequence = previous_id.map_or(0, |it| it.sequence);
        if latest != previous_id {
            // The bucket may have been replaced by an older copy.
            remote.collect_soon.set();
        }
        // A failed round can have left a catalog with the next sequence number.
        let latest = latest.or(listed.filter(|it| it.sequence > sequence + 1));
        if let Some(latest) =
            latest.filter(|it| it.sequence >= sequence && Some(*it) != previous_id)
        {
            return Err(RemoteError::UnknownCatalog(latest.sequence));
        }
        let previous = known.load(&store, previous_id).await?;
        let has_backup = remote.bucket.settings().remote_backup_enable;
        let mut catalog = Catalog {
            id: CatalogId {
                sequence: sequence + 1,
                nonce: Uuid::new_v4(),
            },
            cluster_id: image.cluster_id,
            taken_at_ms: now_ms,
            sources: image.remote.sources.clone(),
            topics: BTreeMap::new(),
            origins: image.remote.adopted.clone(),
            interval_ms: self.interval().as_millis() as u64,
            cluster: None,
        };
        catalog.origins.insert(origin_of(image.cluster_id));
        let mut topics = Vec::from_iter(image.topics.values());
        topics.retain(|it| !image.remote.is_restoring(&it.name, it.id));
        let (previous, mut offsets) = (previous.as_deref(), None);
        if has_backup {
            offsets = Some(Offsets::read(remote, &image, &topics, now_ms).await);
            let known_at_ms = previous.map_or(now_ms - 1, Catalog::offsets_at_ms);
            catalog.cluster = Some(state::capture(&image, known_at_ms));
        }
        let unreported = self
            .add_topics(&mut catalog, &image, topics, previous, offsets.as_ref())
            .await;
        for offsets in known.pending.take().into_iter().chain(offsets) {
            if offsets.at_ms <= catalog.records_at_ms() {
                offsets.store(&mut catalog, &remote.metadata.image());
            } else {
                known.pending.get_or_insert(offsets);
            }
        }
        if let Some(previous) = previous {
            self.keep_deleted(&mut catalog, &image, previous);
        }
        let (id, catalog) = (catalog.id, Arc::new(catalog));
        let encoded = catalog.clone();
        let bytes = remote.compute(move || encoded.encode()).await?;
        let store = remote.bucket.owned().await?;
        store
            .put(&Key::Catalog(id).to_string(), vec![bytes])
            .await?;
        let complete_at_ms = has_backup.then(|| catalog.complete_at_ms());
        let complete_at_ms = (remote.has_lost_objects().then_some(LOST_AT_MS)).or(complete_at_ms);
        remote
            .change(RemoteChange::Publish(
                previous_id,
                CatalogRef { id, complete_at_ms },
            ))
            .await?;
        (known.catalog, known.damaged_reads) = (Some(catalog.clone()), 0);
        write_json(&remote.bucket.owned().await?, LATEST_KEY, &id).await?;
        Ok(Published {
            catalog,
            unreported,
        })
    }

    /// Returns the number of partitions without a report.
    async fn add_topics(
        &self,
        catalog: &mut Catalog,
        image: &Image,
        topics: Vec<&Arc<Topic>>,
        previous: Option<&Catalog>,
        offsets: Option<&Offsets>,
    ) -> usize {
        let has_backup = catalog.cluster.is_some();
        let placements = topics.iter().flat_map(|topic| &topic.partitions);
        let mut groups: Vec<u64> = placements.map(|it| it.group).collect();
        let (count, now_ms) = (groups.len(), catalog.taken_at_ms);
        let flush = has_backup.then(|| WAIT_MAX.min(self.interval() / 4));
        let started = Instant::now();
        let mut reports = leaders::gather(&self.remote, groups.clone(), flush).await;
        // A leader may have changed during the flush.
        groups.retain(|it| !reports.contains_key(it));
        reports.extend(leaders::gather(&self.remote, groups, flush.map(|_| Duration::ZERO)).await);
        if let Some((offsets, wait)) = offsets.zip(flush) {
            let unprocessed = offsets.unprocessed(&topics, previous);
            purges::flush_output(&self.remote, &mut reports, &unprocessed, started, wait).await;
        }
        let config = self.remote.bucket.settings();
        let defaults = Arc::new(state::topic_defaults(image, &config));
        for topic in topics {
            let known = previous.and_then(|it| it.topics.get(&topic.id));
            let is_kept = has_backup || is_tiered(&topic.configs);
            if let Some(known) = known.filter(|it| is_kept && has_lost_records(topic, it, &reports))
            {
                warn!(
                    topic = topic.name,
                    "remote storage has records that the topic has lost: keeping them as a deleted topic"
                );
                catalog
                    .topics
                    .insert(Uuid::new_v4(), known.deleted_at(now_ms));
            }
            let entry = TopicBackup {
                name: topic.name.clone(),
                configs: topic.configs.clone(),
                replication_factor: topic
                    .partitions
                    .first()
                    .map_or(1, |it| it.replicas.len() as u16),
                deleted_at_ms: None,
                partitions: partition_entries(topic, &reports, previous, now_ms),
                defaults: defaults.clone(),
                is_tiered: TopicSettings::of(topic, image, &config).remote.is_enabled(),
                predecessor: None,
            };
            let has_objects = |it: &PartitionBackup| {
                it.manifest.roots().next().is_some() || !it.manifest.prepared.is_empty()
            };
            if has_backup || entry.partitions.iter().any(has_objects) {
                catalog.topics.insert(topic.id, entry);
            }
        }
        count - reports.len()
    }

    /// Adds the deleted topics that have not expired. A restore of one restarts its retention.
    fn keep_deleted(&self, catalog: &mut Catalog, image: &Image, previous: &Catalog) {
        let (now_ms, settings) = (catalog.taken_at_ms, self.remote.bucket.settings());
        let state = self.remote.metadata.image().remote.clone();
        let restored = state
            .active_restore()
            .into_iter()
            .flat_map(|it| it.topics.values());
        let restored: BTreeSet<Uuid> = restored.map(|it| it.source_id).collect();
        for (id, topic) in &previous.topics {
            let is_in_use = restored.contains(id);
            let at_ms = topic.deleted_at_ms.filter(|_| !is_in_use).unwrap_or(now_ms);
            let expires_at_ms =
                at_ms.saturating_add_unsigned(settings.remote_deleted_topic_retention_ms);
            if !image.topic_names.contains_key(id) && (is_in_use || now_ms < expires_at_ms) {
                catalog.topics.insert(*id, topic.deleted_at(at_ms));
            }
        }
        if catalog.cluster.is_some() {
            keep_predecessors(catalog, previous);
        }
    }
}

impl Previous {
    async fn load(
        &mut self,
        store: &Store,
        id: Option<CatalogId>,
    ) -> Result<Option<Arc<Catalog>>, RemoteError> {
        let Some(id) = id else { return Ok(None) };
        if self.catalog.as_ref().is_none_or(|it| it.id != id) {
            self.catalog = match read_catalog(store, id).await {
                Ok(catalog) => Some(Arc::new(catalog)),
                Err(error) if error.is_damage() && self.damaged_reads >= DAMAGED_READS_MAX => {
                    warn!(%error, "the previous catalog is lost: deleted topics may no longer be restorable");
                    catalog_before(store, id).await?.map(Arc::new)
                }
                Err(error) => {
                    self.damaged_reads += u32::from(error.is_damage());
                    return Err(error);
                }
            };
        }
        Ok(self.catalog.clone())
    }
}

/// After an adoption, keeps the original's entry of each topic until the restored topic is uploaded.
fn keep_predecessors(catalog: &mut Catalog, previous: &Catalog) {
    let (now_ms, offsets_at_ms) = (catalog.taken_at_ms, catalog.offsets_at_ms());
    let originals: BTreeMap<&String, Uuid> = (previous.topics.iter())
        .filter(|(_, it)| previous.cluster_id != catalog.cluster_id && it.deleted_at_ms.is_none())
        .map(|(id, it)| (&it.name, previous.restorable(*id)))
        .collect();
    let mut kept = Vec::new();
    for (id, topic) in catalog
        .topics
        .iter_mut()
        .filter(|(_, it)| it.deleted_at_ms.is_none())
    {
        let known = previous.topics.get(id).and_then(|it| it.predecessor);
        let new = originals.get(&topic.name).map(|id| (*id, now_ms));
        let times = topic.partitions.iter().map(|it| it.complete_at_ms);
        let complete_at_ms = times.fold(offsets_at_ms, i64::min);
        topic.predecessor = known.or(new).filter(|(_, at_ms)| complete_at_ms < *at_ms);
        kept.extend(
            topic
                .predecessor
                .and_then(|(id, _)| previous.topics.get_key_value(&id)),
        );
    }
    for (id, topic) in kept {
        catalog.topics.insert(*id, topic.deleted_at(now_ms));
    }
}

/// Whether a log ends before its backup, as it can after `drave recover`.
fn has_lost_records(topic: &Topic, known: &TopicBackup, reports: &BTreeMap<u64, Report>) -> bool {
    topic
        .partitions
        .iter()
        .zip(&known.partitions)
        .any(|(placement, known)| {
            let end = known.manifest.end(ChainKind::Unstable);
            reports.get(&placement.group).is_some_and(|it| {
                it.manifest.end(ChainKind::Unstable) < end
                    && it.high_watermark.is_none_or(|it| it < end)
            })
        })
}

fn partition_entries(
    topic: &Topic,
    reports: &BTreeMap<u64, Report>,
    previous: Option<&Catalog>,
    now_ms: i64,
) -> Vec<PartitionBackup> {
    let known = previous.and_then(|it| it.topics.get(&topic.id));
    let partitions = topic
        .partitions
        .iter()
        .enumerate()
        .map(|(index, placement)| {
            let entry = known.and_then(|it| it.partitions.get(index)).cloned();
            let mut entry = entry.unwrap_or_else(|| PartitionBackup {
                complete_at_ms: previous.map_or(now_ms - 1, |it| it.taken_at_ms),
                ..PartitionBackup::default()
            });
            if let Some(report) = reports.get(&placement.group) {
                // Uploads were rewound. Only the records' timestamps show how far.
                if report.manifest.end(ChainKind::Unstable)
                    < entry.manifest.end(ChainKind::Unstable)
                {
                    // The last node may be cut, and then has the time of records that it has lost.
                    let whole = report.manifest.stable.nodes.iter().nth_back(1);
                    let at_ms = whole.map_or(0, |it| it.retained_since_ms);
                    entry.complete_at_ms = entry.complete_at_ms.min(at_ms);
                }
                entry.manifest = report.manifest.clone();
                let targets = [
                    entry.awaited.take(),
                    report.high_watermark.map(|end| (end, now_ms)),
                ];
                for (end, at_ms) in targets.into_iter().flatten() {
                    if entry.manifest.end(ChainKind::Unstable) >= end {
                        entry.complete_at_ms = at_ms;
                    } else {
                        entry.awaited.get_or_insert((end, at_ms));
                    }
                }
            }
            entry
        });
    partitions.collect()
}
