//! Delays the deletion or repacking of objects, and then performs the deletions.

use std::time::Duration;

use drave_object_store::StoreError;
use futures_util::{StreamExt, stream};
use tokio::time::Instant;
use tracing::info;

use crate::bucket::Bucket;
use crate::error::RemoteError;
use crate::format::Key;

/// Maximum number of requests in flight.
const REQUESTS_MAX: usize = 8;
/// The bucket's ownership marker is rechecked after this many deletions.
const DELETIONS_PER_CHECK: usize = 256;

/// The candidates of the last search, each with the time since which it has been a candidate.
pub(super) struct Candidates<T>(Vec<(T, Instant)>);

impl<T> Default for Candidates<T> {
    fn default() -> Self {
        Candidates(Vec::new())
    }
}

impl<T: Copy + Ord> Candidates<T> {
    /// Replaces the candidates. Returns the items that have been candidates for at least `wait`.
    pub(super) fn update(&mut self, mut found: Vec<T>, now: Instant, wait: Duration) -> Vec<T> {
        found.sort_unstable();
        let since = |item: &T| {
            let known = self.0.binary_search_by_key(item, |it| it.0);
            known.map_or(now, |index| self.0[index].1)
        };
        let next = found.iter().map(|it| (*it, since(it))).collect();
        found.retain(|it| now - since(it) >= wait);
        self.0 = next;
        found
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Deletes objects. A failed deletion does not block the others.
pub(super) async fn delete(bucket: &Bucket, keys: Vec<Key>) -> Result<(), RemoteError> {
    let (mut deleted, mut count, mut first) = (0, 0, None);
    for some in keys.chunks(DELETIONS_PER_CHECK) {
        let (store, keys) = (
            bucket.owned().await?,
            Vec::from_iter(some.iter().map(Key::to_string)),
        );
        let deletions = Vec::from_iter(keys.iter().map(|key| store.delete(key)));
        let outcomes: Vec<_> = stream::iter(deletions)
            .buffered(REQUESTS_MAX)
            .collect()
            .await;
        let is_down = outcomes
            .iter()
            .all(|it| matches!(it, Err(StoreError::TimedOut(_))));
        for (key, outcome) in keys.into_iter().zip(outcomes) {
            match outcome {
                Ok(()) => deleted += 1,
                Err(cause) => (count, first) = (count + 1, first.or(Some((key, cause)))),
            }
        }
        if is_down {
            break;
        }
    }
    if deleted > 0 {
        info!(
            objects = deleted,
            "deleted unreferenced objects from remote storage"
        );
    }
    first.map_or(Ok(()), |(key, cause)| {
        Err(RemoteError::Undeletable { count, key, cause })
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use drave_config::Config;

    use super::*;
    use crate::tree_tests::object;

    #[tokio::test]
    async fn an_undeletable_object_does_not_block_other_deletions() {
        let root = tempfile::tempdir().unwrap();
        let config = Config {
            remote_log_storage_url: Some(format!("file://{}", root.path().display())),
            ..Config::default()
        };
        let (_, images) = tokio::sync::watch::channel(Arc::default());
        let bucket = Bucket::new(
            Arc::new(config),
            images,
            Arc::new(drave_object_store::connect),
        );
        bucket.claim().await.unwrap();
        let keys = Vec::from_iter((0..300).map(|it| Key::Data(object(it))));
        let paths = Vec::from_iter(keys.iter().map(|it| root.path().join(it.to_string())));
        std::fs::create_dir_all(&paths[0]).unwrap();
        paths[1..]
            .iter()
            .for_each(|it| std::fs::write(it, "").unwrap());
        let outcome = delete(&bucket, keys).await;
        assert!(matches!(
            outcome,
            Err(RemoteError::Undeletable { count: 1, .. })
        ));
        assert!(paths[1..].iter().all(|it| !it.exists()));
    }

    #[test]
    fn an_object_is_deleted_only_if_it_stays_unreferenced_for_the_whole_delay() {
        let (mut candidates, start) = (Candidates::default(), Instant::now());
        let mut update = |found: &[u8], seconds| {
            candidates.update(
                found.to_vec(),
                start + Duration::from_secs(seconds),
                Duration::from_secs(10),
            )
        };
        assert!(update(&[2, 1], 0).is_empty() && update(&[2, 3], 9).is_empty());
        assert_eq!(update(&[1, 2, 3], 10), [2]);
        assert_eq!(update(&[1, 2, 3], 19), [2, 3]);
    }
}
