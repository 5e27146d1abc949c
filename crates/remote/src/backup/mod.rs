//! Publishes catalogs, on the controller. If backup is disabled, catalogs list only the tiered
//! topics and their schemas.
//!
//! A round runs twice per `remote.backup.interval.ms`. It first reads the metadata and the group
//! offsets, if possible as a [`cut`]. The [`leaders`] then upload their newest records and report
//! their manifests. Offsets wait up to 2 intervals for the records that precede them, or a restored
//! application would skip input whose output is lost. Deleted input can cause another upload: see
//! [`purges`]. The [`positions`] are uploaded first, and the [`schemas`] last. Finally the round
//! uploads the catalog, records it in the metadata, and points `latest.json` to it.
//!
//! A partition without a leader keeps its previous entry, and so does a recently deleted topic.
//! Topics that are being restored are left out.

pub(crate) mod cut;
mod entries;
pub(crate) mod leaders;
mod obstacle;
pub(crate) mod offsets;
mod points;
pub(crate) mod positions;
mod purges;
pub(crate) mod repeated_input;
pub(crate) mod schemas;
pub(crate) mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drave_metadata::broker::confirmation::{Decision, Premise};
use drave_metadata::schemas_state::is_mirrored;
use drave_metadata::state::image::Image;
use drave_metadata::state::remote::{CatalogId, CatalogRef, RemoteChange};
use drave_metadata::state::topic_configs::TopicSettings;
use drave_metadata::state::topic_configs::tiering::is_tiered;
use drave_object_store::Store;
use drave_primitives::CollectTree;
use futures_util::future::join_all;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};
use uuid::Uuid;

use self::cut::{Cut, Round};
use self::entries::{Entries, Times, has_replaced_log, keep_predecessors, keep_replaced};
use self::leaders::Report;
use self::obstacle::{Delay, Obstacle};
use self::offsets::Offsets;
use self::positions::Positions;
use crate::bucket::{catalog_before, newest_catalog, read_catalog, read_latest, write_json};
use crate::catalog::encoding::Base;
use crate::catalog::{Catalog, PartitionBackup, TopicBackup, Transactions};
use crate::error::RemoteError;
use crate::format::{Key, LATEST_KEY, origin_of};
use crate::problems::Activity;
use crate::status::LOST_AT_MS;
use crate::{Remote, TICK};

/// The previous catalog is abandoned after it was missing or corrupt in this many rounds.
const CORRUPT_READS_MAX: u32 = 8;
/// Consecutive incomplete catalogs after which the next round no longer begins early.
const EARLY_ROUNDS_MAX: u32 = 4;
/// The longest wait for uploads, and the longest pause after an incomplete round.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// Interval, in rounds, at which the base catalog is read back and verified. The other rounds check
/// only its size.
const BASE_READ_ROUNDS: u64 = 16;
/// How long a pin outlasts the wait for uploads, to allow for the round's other requests.
const PIN_MARGIN: Duration = Duration::from_secs(5);

pub(crate) struct Published {
    pub catalog: Arc<Catalog>,
    /// The partitions whose entries are from an earlier catalog.
    pub unreported: usize,
    pub positions: Positions,
    /// Why the round has not advanced the consistent point to its own time.
    obstacle: Option<String>,
}

#[derive(Default)]
struct Previous {
    catalog: Option<Arc<Catalog>>,
    corrupt_reads: u32,
    /// Offsets that are newer than the records of some partition.
    pending: Option<Offsets>,
    pending_cut: Option<Cut>,
    base: Option<Base>,
    schemas: schemas::Lag,
    positions: Positions,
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
        let mut delay = Delay::default();
        loop {
            let (started, has_backup) = (Instant::now(), bucket.settings().remote_backup_enable);
            let outcome = self.publish().await;
            let overdue = (outcome.as_ref().ok())
                .and_then(|it| delay.check(&it.catalog, it.obstacle.as_deref(), Instant::now()));
            if let Some(warning) = &overdue {
                let error = RemoteError::PointOverdue(warning.clone());
                bucket.problems.report::<()>(Activity::Backup, &Err(error));
            } else {
                bucket.problems.report(Activity::Backup, &outcome);
            }
            let catalog = outcome.ok().map(|it| it.catalog);
            if let Some(it) = &catalog {
                let is_complete = !has_backup || it.complete_at_ms() == Some(it.taken_at_ms);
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
        let mut seen = Arc::<Image>::default();
        loop {
            let image = images.borrow_and_update().clone();
            let is_used = self.remote.bucket.settings().remote_backup_enable
                || (image.topics_since(&seen).filter_map(|change| change.now))
                    .any(|it| is_tiered(&it.configs));
            if is_used || images.changed().await.is_err() {
                return;
            }
            seen = image;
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
        // This time decides which deleted topics expire. Confirming it also updates the metadata
        // image.
        let now_ms = remote.partitions.now_ms();
        let decision =
            Decision::new(now_ms, remote.metadata.image()).with_premises([Premise::Time(now_ms)]);
        let now_ms = remote.metadata.confirm(decision).await?.into_action();
        let image = remote.metadata.image();
        let previous_id = image.remote.catalog_id();
        let sequence = previous_id.map_or(0, |it| it.sequence);
        if latest != previous_id {
            // The bucket may have been replaced by an older copy.
            remote.collect_soon.set();
        }
        // A failed round may have left a catalog with the next sequence number.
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
            transactions: Transactions::Unknown,
            lacks_point: false,
            may_lack_schemas: false,
            base: None,
        };
        catalog.origins.insert(origin_of(image.cluster_id));
        let mut topics = Vec::from_iter(image.topics.values());
        topics.retain(|it| !image.remote.is_restoring(&it.name, it.id));
        let previous = previous.as_deref();
        let round = Round {
            remote,
            image: &image,
            topics: &topics,
            previous,
            at_ms: now_ms,
        };
        let (unreported, obstacle) = if has_backup {
            self.add_backup(&mut catalog, &round, &mut known).await
        } else {
            (known.pending, known.pending_cut) = (None, None);
            let added = self.add_topics(&mut catalog, &round, None, &mut known);
            (added.await.1, None)
        };
        if let Some(previous) = previous {
            self.keep_deleted(&mut catalog, &image, previous);
            repeated_input::keep(
                &mut catalog,
                previous,
                remote.partitions.now_ms(),
                remote.history_ms(),
            );
        }
        let (id, base) = (catalog.id, known.intact_base(&store).await);
        let encoded = remote.compute(move || {
            let object = catalog.encode(base);
            (Arc::new(catalog), object)
        });
        let (catalog, (bytes, base)) = encoded.await?;
        let store = remote.bucket.owned().await?;
        store
            .put(&Key::Catalog(id).to_string(), vec![bytes])
            .await?;
        let complete_at_ms = catalog.complete_at_ms();
        let complete_at_ms = (remote.has_lost_objects().then_some(LOST_AT_MS)).or(complete_at_ms);
        remote
            .change(RemoteChange::Publish(
                previous_id,
                CatalogRef { id, complete_at_ms },
            ))
            .await?;
        (known.catalog, known.base, known.corrupt_reads) = (Some(catalog.clone()), base, 0);
        write_json(&remote.bucket.owned().await?, LATEST_KEY, &id).await?;
        Ok(Published {
            catalog,
            unreported,
            positions: known.positions.clone(),
            obstacle: obstacle.map(|it| it.describe(&self.remote.metadata.image())),
        })
    }

    /// The maximum pause of transaction commits; `None` if consistent points are disabled.
    fn commit_pause(&self) -> Option<Duration> {
        let ms = self
            .remote
            .bucket
            .settings()
            .remote_backup_commit_pause_max_ms;
        (ms > 0).then(|| Duration::from_millis(ms.into()))
    }

    /// The time for which a round waits for uploads.
    fn flush_wait(&self) -> Duration {
        WAIT_MAX.min(self.interval() / 4)
    }

    /// Adds the cluster's state, topics and offsets. Returns the number of unreported partitions,
    /// and what holds back the consistent point.
    async fn add_backup(
        &self,
        catalog: &mut Catalog,
        round: &Round<'_>,
        known: &mut Previous,
    ) -> (usize, Option<Obstacle>) {
        let pause = self.commit_pause();
        let (offsets, cut) = round.read(pause, self.flush_wait() + PIN_MARGIN).await;
        let known_at_ms = round.previous.map_or(0, Catalog::offsets_at_ms);
        catalog.cluster = Some(state::capture(round.image, known_at_ms));
        let (reports, unreported) = self.add_topics(catalog, round, Some(&offsets), known).await;
        for offsets in known.pending.take().into_iter().chain([offsets]) {
            if offsets.at_ms <= catalog.caught_up_at_ms() {
                offsets.store(catalog, &self.remote.metadata.image());
            } else {
                known.pending.get_or_insert(offsets);
            }
        }
        if let Some(cut) = cut {
            round.release().await;
            let ids = round.topics.iter().flat_map(|topic| {
                (0..)
                    .zip(&topic.partitions)
                    .map(|(index, it)| (topic.id, index, it.group))
            });
            let partitions = points::Partitions {
                ids: ids.collect(),
                reports: &reports,
            };
            let (cut, failure) = cut.map_or_else(|it| (None, Some(it)), |it| (Some(it), None));
            let unfit = partitions.choose(catalog, round.previous, cut, &mut known.pending_cut);
            return (unreported, failure.or(unfit));
        }
        (unreported, None)
    }

    /// Makes the leaders upload their records if there are `offsets` to back up, and collects their
    /// reports. Records in `catalog` whether it may lack the schemas of its records.
    async fn collect_reports(
        &self,
        catalog: &mut Catalog,
        round: &Round<'_>,
        offsets: Option<&Offsets>,
        known: &mut Previous,
    ) -> BTreeMap<u64, Report> {
        let placements = round.topics.iter().flat_map(|topic| &topic.partitions);
        let mut groups: Vec<u64> = placements.map(|it| it.group).collect();
        let (started, wait) = (Instant::now(), self.flush_wait());
        let flush = offsets.map(|_| wait);
        let published = flush.map_or_else(BTreeMap::new, |_| positions::published(round));
        let first = Vec::from_iter(published.keys().copied());
        let flush_one = |it| leaders::collect_one(&self.remote, it, wait);
        let positions = join_all(Vec::from_iter(first.clone().into_iter().map(flush_one))).await;
        groups.retain(|it| !published.contains_key(it));
        let mut reports = leaders::collect(&self.remote, groups.clone(), flush).await;
        // A leader may have changed during the flush.
        let mut left = groups.clone();
        left.retain(|it| !reports.contains_key(it));
        reports.extend(leaders::collect(&self.remote, left, flush.map(|_| Duration::ZERO)).await);
        let is_read =
            |it: &u64| reports.get(it).is_some_and(Report::is_flushed) || first.contains(it);
        let has_records = first.is_empty() || round.check_read(is_read).await.is_ok();
        if let Some(offsets) = offsets {
            let unprocessed = offsets.unprocessed(round.topics, round.previous);
            purges::flush_output(&self.remote, &mut reports, &unprocessed, started, wait).await;
        }
        let interval_ms = self.remote.bucket.settings().remote_backup_interval_ms;
        let positions = first.into_iter().zip(positions);
        reports.extend(positions.filter_map(|(group, it)| Some((group, it?))));
        (known.positions).hold_back(published, &groups, &mut reports, has_records);
        let has_schemas = schemas::upload(round, &mut reports, offsets.is_some(), wait).await;
        let is_held_back = (known.schemas).holds_back(has_schemas, Instant::now(), interval_ms);
        let is_mirrored = is_mirrored(round.image) || is_mirrored(&self.remote.metadata.image());
        catalog.may_lack_schemas =
            schemas::may_lack(round.previous, is_held_back, has_schemas && !is_mirrored);
        if is_held_back {
            debug!("the newest records wait for the upload of their schemas");
            let own = schemas::group_in(round.image);
            reports.retain(|group, _| Some(*group) == own);
        }
        reports
    }

    /// Returns the reports, and the number of partitions without a report.
    async fn add_topics(
        &self,
        catalog: &mut Catalog,
        round: &Round<'_>,
        offsets: Option<&Offsets>,
        known: &mut Previous,
    ) -> (BTreeMap<u64, Report>, usize) {
        let Round {
            image,
            topics,
            previous,
            ..
        } = *round;
        let has_backup = catalog.cluster.is_some();
        let count: usize = topics.iter().map(|it| it.partitions.len()).sum();
        let now_ms = catalog.taken_at_ms;
        let reports = self.collect_reports(catalog, round, offsets, known).await;
        let config = self.remote.bucket.settings();
        let defaults = Arc::new(state::topic_defaults(image, &config));
        let times = Times {
            begun_ms: now_ms,
            reported_ms: self.remote.partitions.now_ms(),
            history_ms: self.remote.history_ms(),
        };
        let entries = Entries::new(image, &reports, previous, &defaults, times);
        for topic in topics {
            let known = previous.and_then(|it| it.topics.get(&topic.id));
            let is_kept = has_backup || is_tiered(&topic.configs);
            if let Some(known) = known.filter(|it| is_kept && has_replaced_log(topic, it, &reports))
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
                partitions: entries.of(topic),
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
        let unreported = count - reports.len();
        (reports, unreported)
    }

    /// Adds the deleted topics that have not expired. Restoring a topic restarts its retention
    /// period, and an adoption restarts the period of all deleted topics. A replaced log is also
    /// kept for as long as it is part of a topic's history.
    fn keep_deleted(&self, catalog: &mut Catalog, image: &Image, previous: &Catalog) {
        let (now_ms, settings) = (catalog.taken_at_ms, self.remote.bucket.settings());
        let state = self.remote.metadata.image().remote.clone();
        let restored = state
            .active_restore()
            .into_iter()
            .flat_map(|it| it.topics.values());
        let restored: BTreeSet<Uuid> = restored.map(|it| it.source_id).collect_tree();
        let is_adopted = previous.cluster_id != catalog.cluster_id;
        let mut expired = Vec::new();
        for (id, topic) in &previous.topics {
            let is_in_use = restored.contains(id);
            let at_ms = topic
                .deleted_at_ms
                .filter(|_| !is_in_use && !is_adopted)
                .unwrap_or(now_ms);
            let expires_at_ms =
                at_ms.saturating_add_unsigned(settings.remote_deleted_topic_retention_ms);
            if !image.topic_names.contains_key(id) && (is_in_use || now_ms < expires_at_ms) {
                catalog.topics.insert(*id, topic.deleted_at(at_ms));
            } else if !image.topic_names.contains_key(id) {
                expired.push((*id, topic.deleted_at(at_ms)));
            }
        }
        keep_replaced(catalog, image, expired, self.remote.history_ms());
        if catalog.cluster.is_some() {
            keep_predecessors(catalog, previous);
        }
    }
}

impl Previous {
    /// Takes the base catalog, and returns it if it is intact. The base is removed from `self`, so
    /// the round after a failed round writes a full catalog.
    async fn intact_base(&mut self, store: &Store) -> Option<Base> {
        let base = self.base.take()?;
        let key = Key::Catalog(base.id).to_string();
        let is_intact = if self
            .catalog
            .as_ref()?
            .id
            .sequence
            .is_multiple_of(BASE_READ_ROUNDS)
        {
            store
                .get(&key, base.bytes)
                .await
                .is_ok_and(|it| base.is_intact(&it))
        } else {
            store.size(&key).await == Ok(base.bytes as u64)
        };
        is_intact.then_some(base)
    }

    async fn load(
        &mut self,
        store: &Store,
        id: Option<CatalogId>,
    ) -> Result<Option<Arc<Catalog>>, RemoteError> {
        let Some(id) = id else { return Ok(None) };
        if self.catalog.as_ref().is_none_or(|it| it.id != id) {
            self.base = None;
            self.catalog = match read_catalog(store, id).await {
                Ok(catalog) => Some(Arc::new(catalog)),
                Err(error) if error.is_corruption() && self.corrupt_reads >= CORRUPT_READS_MAX => {
                    warn!(%error, "the previous catalog is lost: deleted topics may no longer be restorable");
                    catalog_before(store, id).await?.map(Arc::new)
                }
                Err(error) => {
                    self.corrupt_reads += u32::from(error.is_corruption());
                    return Err(error);
                }
            };
        }
        Ok(self.catalog.clone())
    }
}
