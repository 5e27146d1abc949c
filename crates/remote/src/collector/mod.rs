//! Garbage-collects the bucket, on the controller. The collector deletes unreferenced objects, and
//! requests that the leaders repack sparse objects and replace lost objects. No other code deletes
//! from the bucket.
//!
//! Each collection pass, or *search*, lists the bucket *first*, and then publishes a catalog with a
//! confirmed manifest of every partition. An upload is prepared before its object exists, so a
//! listed object that this catalog does not reference can never be committed. No clock is involved,
//! and a stale listing only delays a deletion. The [`ledger`] limits a search to the objects that
//! may have changed. The positions of connectors that the catalog holds back count as referenced.
//!
//! An unreferenced object is *doomed*: scheduled for deletion. A search deletes it one interval
//! later, which leaves time for the readers of older manifests and catalogs. A sparse object waits
//! as long, because the rest of its blocks often expire meanwhile.
//!
//! A restore reads an older catalog, and its topics are in no catalog until it ends. A search that
//! overlaps a restore therefore deletes only other catalogs. A later restore begins from the
//! search's catalog or a newer one, so it never refers to a doomed object. Attached objects are
//! then kept by the restored topic's manifest, also after the original topic has expired.

mod adopted;
mod deletion;
mod ledger;
mod losses;
mod references;
mod walk;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use drave_base::planted_bugs::{COLLECT_HELD_POSITIONS, DELETE_BEFORE_REPACK};
use drave_config::memory::Memory;
use drave_metadata::peer_calls::{self, PeerRequest};
use drave_metadata::state::remote::CatalogId;
use drave_metadata::state::topic_configs::TopicSettings;
use drave_object_store::{Store, StoreError};
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};

use self::deletion::{Candidates, delete};
use self::ledger::{Batch, Entry, Ledger, NEVER, Rank, Window};
use self::losses::Losses;
use self::references::{Owner, References, Versions};
use crate::backup::{Published, Publisher};
use crate::catalog::Catalog;
use crate::error::RemoteError;
use crate::format::{CATALOG_FOLDER, DATA_FOLDER, FOOTER_BYTES, Key, decode_footer};
use crate::problems::Activity;
use crate::repair::Repair;
use crate::status::LOST_AT_MS;
use crate::upload::repack::Repack;
use crate::waste::{Verdict, erasure_step_ms};
use crate::{Remote, TICK};

/// The delay before the first search of a controller term, and after a failure. The delay doubles
/// while the failure persists.
const EARLY_PAUSE: Duration = Duration::from_secs(10);
/// Estimated memory for each object of a window: its entry, its slot in the candidate list, and a
/// margin.
const OBJECT_BYTES: usize = drave_base::scaled!(160, 2_048);
/// Maximum number of objects in one repack request.
const REPACKS_MAX: usize = 16_384;
/// Maximum number of concurrent footer reads.
const READS_MAX: usize = 16;
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Set when the bucket may have lost objects, and cleared by the next search.
#[derive(Default)]
pub(crate) struct SearchRequest(AtomicBool);

impl SearchRequest {
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Collector<'a> {
    remote: &'a Remote,
    publisher: &'a Publisher,
    ledger: Ledger,
    /// The references of the last search.
    references: Option<References>,
    may_repack: bool,
    deletion_candidates: Candidates<Rank>,
    catalog_candidates: Candidates<CatalogId>,
    sparse: Candidates<Rank>,
    /// The first failure of the current sweep.
    failure: Option<RemoteError>,
    /// The error for the first lost object of the current sweep.
    loss: Option<RemoteError>,
}

pub(crate) async fn run(remote: &Remote, publisher: &Publisher) {
    let mut collector = Collector {
        remote,
        publisher,
        ledger: Ledger::default(),
        references: None,
        may_repack: false,
        deletion_candidates: Candidates::default(),
        catalog_candidates: Candidates::default(),
        sparse: Candidates::default(),
        failure: None,
        loss: None,
    };
    let catalog = remote.metadata.image().remote.catalog;
    if catalog.is_some_and(|it| it.complete_at_ms == Some(LOST_AT_MS)) {
        remote
            .bucket
            .problems
            .report::<()>(Activity::Integrity, &Err(RemoteError::LostEarlier));
    }
    let mut early_pause = Some(EARLY_PAUSE);
    loop {
        let (ended, is_requested) = (Instant::now(), &remote.collect_soon.0);
        while ended.elapsed()
            < collector
                .interval()
                .min(early_pause.unwrap_or(Duration::MAX))
            && (ended.elapsed() < EARLY_PAUSE || !is_requested.load(Ordering::Relaxed))
        {
            sleep(TICK).await;
        }
        is_requested.store(false, Ordering::Relaxed);
        let has_valid_checksum = collector.sweep().await;
        early_pause = (!has_valid_checksum)
            .then(|| early_pause.map_or(EARLY_PAUSE, |it| it.saturating_mul(2)));
    }
}

impl Collector<'_> {
    fn interval(&self) -> Duration {
        Duration::from_millis(
            self.remote
                .bucket
                .settings()
                .remote_log_collector_interval_ms,
        )
    }

    /// Searches all windows, of which there is usually only one. Returns `false` after a failure or
    /// if objects are lost.
    async fn sweep(&mut self) -> bool {
        let (problems, mut start) = (&self.remote.bucket.problems, Rank::FIRST);
        (self.failure, self.loss) = (None, None);
        while start != Rank::END {
            match self.search_window(start).await {
                Ok(end) => start = end,
                Err(error) => {
                    self.fail(error);
                    return false;
                }
            }
        }
        for (activity, fault) in [
            (Activity::Collection, &self.failure),
            (Activity::Integrity, &self.loss),
        ] {
            problems.report(activity, &fault.clone().map_or(Ok(()), Err));
        }
        self.failure.is_none() && self.loss.is_none()
    }

    /// Searches one window, and returns its end. The next window would replace the candidates, so
    /// this first waits until they can be reclaimed.
    async fn search_window(&mut self, start: Rank) -> Result<Rank, RemoteError> {
        let end = self.search(start).await?;
        if (start, end) == (Rank::FIRST, Rank::END)
            || (self.deletion_candidates.is_empty() && self.sparse.is_empty())
        {
            return Ok(end);
        }
        let ended = Instant::now();
        while ended.elapsed() < self.interval() {
            sleep(TICK).await;
        }
        Ok(end.min(self.search(start).await?))
    }

    fn fail(&mut self, error: RemoteError) {
        let error = self.failure.get_or_insert(error).clone();
        self.remote
            .bucket
            .problems
            .report::<()>(Activity::Collection, &Err(error));
    }

    async fn search(&mut self, start: Rank) -> Result<Rank, RemoteError> {
        let (remote, before) = (self.remote, self.remote.metadata.image());
        let may_repack = remote.bucket.settings().remote_log_repack_enable;
        if std::mem::replace(&mut self.may_repack, may_repack) != may_repack {
            self.ledger.touch_scheduled();
        }
        let now_seconds = (remote.partitions.now_ms() / 1_000) as u32;
        let store = remote.bucket.owned().await?;
        let (window, mut catalogs) = self.list(&store, start, now_seconds).await?;
        let published = self.publisher.publish().await?;
        let (before, after) = (&before.remote, remote.metadata.image().remote.clone());
        let in_use = after.active_restore().map(|it| it.source.catalog.id);
        for kept in [in_use, adopted::kept_catalog(&published.catalog, &after)] {
            catalogs.retain(|it| !published.catalog.needs(*it, kept));
        }
        let is_restoring =
            before.active_restore().is_some() || before.restore_id() != after.restore_id();
        if published.unreported > 0 && !is_restoring {
            self.fail(RemoteError::Unreported(published.unreported));
        }

        let (mut batch, mut losses) = self
            .count(references_of(remote, &published), window, now_seconds)
            .await?;
        let (mut unused, mut sparse) = self.apply_verdicts(&store, &mut batch, now_seconds).await?;
        // Runs after the objects are classified, because it counts the same nodes again. No leader
        // can repair these losses.
        let repairs = std::mem::take(&mut losses.offsets);
        let earlier = earlier_references(&published.catalog, remote.history_ms());
        losses.search(remote, &earlier, &mut batch).await?;
        let end = batch.end;
        self.ledger.settle(batch);
        losses.touch(&mut self.ledger);
        if let Some(error) = losses.error {
            // All objects of an unmounted file system seem to be lost.
            remote.bucket.owned().await?;
            let error = self.loss.get_or_insert(error).clone();
            remote
                .bucket
                .problems
                .report::<()>(Activity::Integrity, &Err(error));
            broadcast(remote, &Repair(repairs)).await;
        }
        if is_restoring || published.unreported > 0 {
            (unused, sparse) = Default::default();
        }
        self.reclaim(unused, sparse, catalogs).await;
        Ok(end)
    }

    async fn list(
        &mut self,
        store: &Store,
        start: Rank,
        now_seconds: u32,
    ) -> Result<(Window, Vec<CatalogId>), RemoteError> {
        let capacity = Memory::of(&self.remote.bucket.settings()).remote_collector / OBJECT_BYTES;
        let (mut window, mut catalogs) =
            (self.ledger.begin(start, capacity, now_seconds), Vec::new());
        for folder in [DATA_FOLDER, CATALOG_FOLDER] {
            let listing = store.list(folder, |listed| match Key::parse(&listed.key) {
                Some(Key::Data(object)) => self.ledger.list(&mut window, object, listed.bytes),
                Some(Key::Catalog(id)) => catalogs.push(id),
                None => {}
            });
            listing.await?;
        }
        Ok((window, catalogs))
    }

    /// Returns the objects that are due, with their usage.
    async fn count(
        &mut self,
        references: References,
        window: Window,
        now_seconds: u32,
    ) -> Result<(Batch, Losses), RemoteError> {
        let pages = &*self.remote.bucket;
        if let Some(before) = &self.references {
            references
                .touch_changes(before, pages, &mut self.ledger)
                .await?;
        }
        let (mut batch, mut losses) = (self.ledger.select(window, now_seconds), Losses::default());
        losses
            .search(self.remote, self.references.insert(references), &mut batch)
            .await?;
        Ok((batch, losses))
    }

    /// Returns the objects to delete and the objects to repack. These objects stay due.
    async fn apply_verdicts(
        &self,
        store: &Store,
        batch: &mut Batch,
        now_seconds: u32,
    ) -> Result<(Vec<Rank>, Vec<Rank>), RemoteError> {
        let (mut unused, mut sparse, mut erasable) = (Vec::new(), Vec::new(), Vec::new());
        for entry in &mut batch.entries {
            match entry.usage.verdict(entry.bytes.into(), now_seconds) {
                Verdict::Keep => entry.due_at = NEVER,
                Verdict::Review(at) => entry.due_at = at.min(NEVER - 1),
                Verdict::Delete => unused.push(entry.rank),
                _ if !self.may_repack => entry.due_at = NEVER - 1,
                Verdict::Erase => erasable.push(entry),
                Verdict::Repack => sparse.push(entry.rank),
            }
        }
        sparse.truncate(REPACKS_MAX / 2);
        for some in erasable.chunks_mut(READS_MAX) {
            if sparse.len() + some.len() > REPACKS_MAX {
                break;
            }
            let reads = Vec::from_iter(some.iter().map(|it| has_unused_block(store, it)));
            let outcomes = try_join_all(reads).await?;
            for (entry, has_unused_block) in some.iter_mut().zip(outcomes) {
                if has_unused_block {
                    sparse.push(entry.rank);
                } else {
                    entry.due_at = NEVER;
                }
            }
        }
        Ok((unused, sparse))
    }

    /// Repacks and deletes the objects whose wait has ended.
    async fn reclaim(&mut self, unused: Vec<Rank>, sparse: Vec<Rank>, catalogs: Vec<CatalogId>) {
        let (now, wait) = (Instant::now(), self.interval());
        let (mut unused, sparse) = (
            self.deletion_candidates.update(unused, now, wait),
            self.sparse.update(sparse, now, wait),
        );
        if DELETE_BEFORE_REPACK.is_planted() {
            unused.extend(&sparse);
        }
        if !sparse.is_empty() {
            let request = Repack(sparse.into_iter().map(Rank::object).collect());
            broadcast(self.remote, &request).await;
        }
        let catalogs = self.catalog_candidates.update(catalogs, now, wait);
        let keys = (unused.into_iter().map(|it| Key::Data(it.object())))
            .chain(catalogs.into_iter().map(Key::Catalog))
            .collect();
        if let Err(error) = delete(&self.remote.bucket, keys).await {
            self.fail(error);
        }
    }
}

fn references_of(remote: &Remote, published: &Published) -> References {
    let (image, config) = (remote.metadata.image(), remote.bucket.settings());
    let mut references = References::default();
    for (id, entry) in &published.catalog.topics {
        let topic = image.topics.get(&entry.name).filter(|it| it.id == *id);
        let compaction = topic.and_then(|it| TopicSettings::of(it, &image, &config).compaction);
        let erasure_seconds = (erasure_step_ms(&config, compaction) / 1_000)
            .try_into()
            .unwrap_or(u32::MAX);
        for (index, partition) in entry.partitions.iter().enumerate() {
            let versions = references.0.entry((*id, index)).or_default();
            let held = [&published.positions.newest, &published.positions.waiting];
            let held = held.into_iter().filter_map(|it| it.get(&partition.group));
            let held = held.filter(|_| !COLLECT_HELD_POSITIONS.is_planted());
            (versions.manifests).extend(held.chain(partition.manifests().rev()).cloned());
            versions.owner = topic
                .and_then(|it| it.partitions.get(index))
                .map(|it| Owner {
                    name: format!("{}-{index}", entry.name),
                    group: it.group,
                    erasure_seconds,
                });
        }
    }
    references
}

/// The manifests that a restore reads besides the current ones: those of the consistent point,
/// those from before an adoption, and the history.
fn earlier_references(catalog: &Catalog, history_ms: i64) -> References {
    let existing = (catalog.topics.iter()).filter(|(_, it)| it.deleted_at_ms.is_none());
    let names = BTreeSet::from_iter(existing.clone().map(|(_, it)| &it.name));
    let restorable = BTreeSet::from_iter(existing.map(|(id, _)| catalog.restorable(*id)));
    let mut references = References::default();
    for (id, entry) in &catalog.topics {
        let is_history = entry.deleted_at_ms.is_some_and(|at_ms| {
            names.contains(&entry.name) && catalog.taken_at_ms < at_ms.saturating_add(history_ms)
        });
        if !is_history && !restorable.contains(id) {
            continue;
        }
        for (index, partition) in entry.partitions.iter().enumerate() {
            let current = usize::from(entry.deleted_at_ms.is_none());
            for manifest in partition.manifests().rev().skip(current) {
                let owner = Owner {
                    name: format!("the history of {}-{index}", entry.name),
                    group: 0,
                    erasure_seconds: 0,
                };
                // Only the first manifest of each key is checked.
                let key = (*id, references.0.len());
                let (owner, manifests) = (Some(owner), vec![manifest.clone()]);
                references.0.insert(key, Versions { owner, manifests });
            }
        }
    }
    references
}

/// Whether an object has an unused block. Without a readable footer, any unused bytes could belong
/// to a block.
async fn has_unused_block(store: &Store, entry: &Entry) -> Result<bool, StoreError> {
    let (key, end) = (
        Key::Data(entry.rank.object()).to_string(),
        u64::from(entry.bytes),
    );
    match store
        .get_range(&key, end.saturating_sub(FOOTER_BYTES)..end)
        .await
    {
        Ok(footer) => Ok(decode_footer(&footer).is_none_or(|it| it > entry.usage.block_bytes)),
        Err(error @ StoreError::TimedOut(_)) => Err(error),
        Err(_) => Ok(true),
    }
}

/// Sends a request to all brokers. If the request is lost, the next search sends it again.
async fn broadcast(remote: &Remote, request: &(impl PeerRequest + Sync)) {
    let image = remote.metadata.image();

    let call = |id: &u32| peer_calls::call(&remote.raft, *id, request, CALL_TIMEOUT);
    join_all(Vec::from_iter(image.brokers.keys().map(call))).await;
}
