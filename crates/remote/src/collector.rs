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
//! overlaps a restore therefore deletes only other catalogs. A later restore begins from the
//! search's catalog or a newer one, so it never refers to a doomed object. Attached objects are
//! then kept by the restored topic's manifest, also after the original topic has expired.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::backup::{Published, Publisher};
use crate::error::RemoteError;
use crate::format::{CATALOG_FOLDER, DATA_FOLDER, Key};
use crate::problems::Activity;
use crate::references::Witnesses;
use crate::{Remote, TICK};

/// Requests that are in flight.
const REQUESTS_MAX: usize = 8;
/// The marker is checked again after this many deletions.
const DELETIONS_PER_CHECK: usize = 256;

#[derive(Default)]
struct Collector {
    doomed: BTreeSet<Key>,
    witnesses: Witnesses,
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
        let store = remote.bucket.owned().await?;
        let (mut objects, mut catalogs) = (BTreeSet::new(), Vec::new());
        for folder in [DATA_FOLDER, CATALOG_FOLDER] {
            let listing = store.list(folder, |listed| match Key::parse(&listed.key) {
                Some(Key::Data(object)) => objects.extend([object]),
                Some(Key::Catalog(id)) => catalogs.push(id),
                None => {}
            });
            listing.await?;
        }
        let Published {
            catalog,
            unreported,
        } = publisher.publish().await?;
        let after = remote.metadata.image().remote.clone();
        let in_use = after.active_restore().map(|it| it.source.catalog.id);
        catalogs.retain(|it| it.sequence < catalog.id.sequence && Some(*it) != in_use);
        let mut unused: BTreeSet<Key> = catalogs.into_iter().map(Key::Catalog).collect();
        let fault =
            if before.active_restore().is_some() || before.restore_id() != after.restore_id() {
                None
            } else if unreported > 0 {
                Some(RemoteError::Unreported(unreported))
            } else {
                let manifests = catalog.manifests().collect();
                match self
                    .witnesses
                    .search(&remote.bucket, manifests, objects)
                    .await
                {
                    Ok(found) => {
                        unused.extend(found.objects.into_iter().map(Key::Data));
                        found.damage
                    }
                    Err(error) => Some(error),
                }
            };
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
        fault.map_or(Ok(()), Err)
    }
}
