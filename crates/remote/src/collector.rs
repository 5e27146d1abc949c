//! Deletes unreferenced objects, on the controller. No other code deletes from the bucket.
//!
//! A search lists the bucket *first*, and then publishes a catalog with a confirmed manifest of
//! every partition. An upload is prepared before its object exists, so a listed object that this
//! catalog does not reference can never be committed. No clock takes part, and a stale listing
//! only delays a deletion.
//!
//! Such an object is *doomed*. The next search deletes it, which leaves time for the readers of
//! older manifests and catalogs.
//!
//! A restore reads an older catalog, and its topics are in no catalog until it ends. A search that
//! overlaps a restore is therefore void. A later restore begins from the search's catalog or a newer
//! one, so it never refers to a doomed object. Attached objects are then kept by the restored
//! topic's manifest, also after the original topic has expired.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use drave_partition::tiers::chain::{Extent, Node, ObjectId};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::backup::{Published, Publisher};
use crate::bucket::Bucket;
use crate::catalog::Catalog;
use crate::error::RemoteError;
use crate::format::{CATALOG_FOLDER, DATA_FOLDER, Key};
use crate::problems::Activity;
use crate::{Remote, TICK};

/// Requests that are in flight.
const REQUESTS_MAX: usize = 8;
/// The marker is checked again after this many deletions.
const DELETIONS_PER_CHECK: usize = 256;

#[derive(Default)]
struct Collector {
    doomed: BTreeSet<Key>,
    /// By root page. Pages are immutable, so a search reads only the new ones.
    below: BTreeMap<Extent, Below>,
}

/// The objects below a page.
struct Below {
    /// The offset from which the list is complete.
    start: i64,
    /// Each with the end of its offsets.
    objects: Vec<(ObjectId, i64)>,
}

pub(crate) async fn run(remote: &Remote, publisher: &Publisher) {
    let mut collector = Collector::default();
    loop {
        let ended = Instant::now();
        while ended.elapsed()
            < Duration::from_millis(remote.bucket.settings().remote_log_collector_interval_ms)
        {
            sleep(TICK).await;
        }
        let outcome = collector.collect(remote, publisher).await;
        remote
            .bucket
            .problems
            .report(Activity::Collection, &outcome);
    }
}

impl Collector {
    async fn collect(&mut self, remote: &Remote, publisher: &Publisher) -> Result<(), RemoteError> {
        let before = remote.metadata.image().remote.clone();
        if before.active_restore().is_some() {
            return Ok(());
        }
        let (store, mut unused) = (remote.bucket.owned().await?, BTreeSet::new());
        for folder in [DATA_FOLDER, CATALOG_FOLDER] {
            store
                .list(folder, |listed| unused.extend(Key::parse(&listed.key)))
                .await?;
        }
        let Published {
            catalog,
            unreported,
        } = publisher.publish().await?;
        if remote.metadata.image().remote.restore_id() != before.restore_id() {
            return Ok(());
        }
        if unreported > 0 {
            return Err(RemoteError::Unreported(unreported));
        }
        unused.retain(|key| !matches!(key, Key::Catalog(id) if id.sequence >= catalog.id.sequence));
        self.remove_referenced(&remote.bucket, &catalog, &mut unused)
            .await?;
        let due: Vec<String> = unused
            .intersection(&self.doomed)
            .map(Key::to_string)
            .collect();
        self.doomed = unused;
        for keys in due.chunks(DELETIONS_PER_CHECK) {
            let store = remote.bucket.owned().await?;
            let deletions: Vec<_> = keys.iter().map(|key| store.delete(key)).collect();
            stream::iter(deletions)
                .buffer_unordered(REQUESTS_MAX)
                .try_collect::<()>()
                .await?;
        }
        if !due.is_empty() {
            info!(
                objects = due.len(),
                "deleted unreferenced objects from remote storage"
            );
        }
        Ok(())
    }

    /// Fails if a page is unreadable: any object could be below it.
    async fn remove_referenced(
        &mut self,
        bucket: &Bucket,
        catalog: &Catalog,
        keys: &mut BTreeSet<Key>,
    ) -> Result<(), RemoteError> {
        let mut roots = BTreeSet::new();
        for manifest in catalog.manifests().collect::<Vec<_>>() {
            let mut used = manifest.prepared.clone();
            for (root, start) in manifest.roots().collect::<Vec<_>>() {
                used.push(root.extent.object);
                if root.level > 0 {
                    roots.insert(root.extent);
                    let below = self.objects_below(bucket, root, start).await?;
                    used.extend(below.iter().filter(|(_, end)| *end > start).map(|it| it.0));
                }
            }
            for object in used {
                keys.remove(&Key::Data(object));
            }
            tokio::task::yield_now().await;
        }
        self.below.retain(|page, _| roots.contains(page));
        Ok(())
    }

    /// Omits the pages that end at or before `start`, whose objects may be deleted.
    async fn objects_below(
        &mut self,
        bucket: &Bucket,
        root: &Node,
        start: i64,
    ) -> Result<&[(ObjectId, i64)], RemoteError> {
        if self.known(root, start).is_none() {
            let (mut ends, mut pages) = (BTreeMap::new(), vec![root.clone()]);
            let mut note = |(object, end): (ObjectId, i64)| {
                let known = ends.entry(object).or_insert(end);
                *known = end.max(*known);
            };
            while !pages.is_empty() {
                let next = pages.split_off(pages.len().saturating_sub(REQUESTS_MAX));
                let reads: Vec<_> = next.iter().map(|page| bucket.page(page)).collect();
                let children = futures_util::future::try_join_all(reads).await?;
                for node in children
                    .into_iter()
                    .flatten()
                    .filter(|it| it.offsets.end > start)
                {
                    note((node.extent.object, node.offsets.end));
                    match self.known(&node, start) {
                        Some(below) => below.objects.iter().copied().for_each(&mut note),
                        None if node.level > 0 => pages.push(node),
                        None => {}
                    }
                }
            }
            self.below.insert(
                root.extent,
                Below {
                    start,
                    objects: ends.into_iter().collect(),
                },
            );
        }
        Ok(&self.below[&root.extent].objects)
    }

    /// A restored topic shares pages with its original, and can start at an earlier offset.
    fn known(&self, page: &Node, start: i64) -> Option<&Below> {
        self.below.get(&page.extent).filter(|it| it.start <= start)
    }
}
