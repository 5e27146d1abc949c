//! Supplies the store's [`drave_storage::Erasures`] with the time and the topics' erasure lags.
//!
//! An erasure removes only bytes that are already deleted. A wrong clock or stale metadata can
//! therefore change its time, but cannot lose a record, and it needs no confirmation.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use drave_raft::blocking;
use drave_storage::unusable_directory::quarantined;
use tokio::time::sleep;

use crate::requests::Partitions;
use crate::requests::erasure::lags;

const INTERVAL: Duration = Duration::from_secs(1);
/// Interval, in rounds, of the search for data that the store does not erase.
const SEARCH_ROUNDS: u64 = 5;

/// Runs until the task is aborted.
pub(crate) async fn run(partitions: Arc<Partitions>) {
    let Some(erasures) = partitions.store.erasures() else {
        return;
    };
    let mut last_registry = Weak::new();
    for round in 0..=u64::MAX {
        let purges = {
            let registry = partitions.registry();
            let before = std::mem::replace(&mut last_registry, Arc::downgrade(&registry));
            let is_unchanged = before.ptr_eq(&last_registry);
            let lag_of = lags(&registry, &partitions.config);
            erasures.advance(partitions.now_ms(), |group, stored| {
                (stored.filter(|_| is_unchanged)).unwrap_or_else(|| lag_of(group, stored))
            })
        };
        partitions.erasure.purges.store(Arc::new(purges));
        partitions.store.start_erasure();
        if round.is_multiple_of(SEARCH_ROUNDS) {
            let searched = Arc::clone(&partitions);
            let found = blocking::run(false, move || unerasable(&searched))
                .await
                .flatten();
            (partitions.raft.retries()).report("the search for quarantined data", None, &found);
            if let Ok(found) = found {
                partitions.erasure.unerasable.store(Arc::new(found));
            }
        }
        sleep(INTERVAL).await;
    }
}

/// Lists the data that may be the only copy of some records, so that the broker keeps it. Blocks.
fn unerasable(partitions: &Partitions) -> io::Result<Vec<(PathBuf, i64)>> {
    let directories = quarantined(&partitions.config.data)?.into_iter();
    let directories = directories.map(|(path, seconds)| (path, seconds.cast_signed()));
    let files = partitions.store.unerasable_files()?.into_iter();
    let files = files.filter_map(|path| path.metadata().ok().map(|it| (path, it.mtime())));
    let all = directories.chain(files);
    Ok((all.map(|(path, seconds)| (path, seconds.saturating_mul(1_000)))).collect())
}
