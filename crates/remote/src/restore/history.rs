//! Keeps an adoption from silently shortening the history of deleted records.

use std::collections::BTreeSet;

use drave_metadata::state::image::Image;

use super::refused;
use crate::Remote;
use crate::catalog::Catalog;
use crate::error::RemoteError;

const CONFIG: &str = "remote.backup.history.ms";
const DELETED_CONFIG: &str = "remote.deleted.topic.retention.ms";

/// The values of a dynamic broker config in the backup.
fn values<'a>(catalog: &'a Catalog, name: &'a str) -> impl Iterator<Item = u64> + 'a {
    let configs = catalog.cluster.iter().flat_map(|it| it.brokers.values());
    configs.filter_map(move |it| it.get(name)?.parse().ok())
}

/// The history that this cluster keeps once the backup's dynamic configs are restored.
fn kept_ms(remote: &Remote, image: &Image, catalog: &Catalog) -> u64 {
    let settings = remote.bucket.settings();
    let is_set = image
        .broker_configs
        .values()
        .any(|it| it.contains_key(CONFIG));
    let restored = values(catalog, CONFIG).min().filter(|_| !is_set);
    if settings.remote_backup_enable {
        restored.unwrap_or(settings.remote_backup_history_ms)
    } else {
        0
    }
}

/// The age that the oldest part of the history had when it was last backed up. `default_ms` is
/// this cluster's retention of deleted topics.
fn age_ms(catalog: &Catalog, default_ms: u64) -> Option<u64> {
    let topics = catalog.topics.values();
    let existing = topics.filter(|it| it.deleted_at_ms.is_none());
    let names = BTreeSet::from_iter(existing.clone().map(|it| &it.name));
    // Only the history keeps a replaced log for longer than a deleted topic.
    let deleted_ms = values(catalog, DELETED_CONFIG).max().unwrap_or(default_ms);
    let replaced = (catalog
        .topics
        .values()
        .filter(|it| names.contains(&it.name)))
    .filter_map(|it| Some(catalog.taken_at_ms.abs_diff(it.deleted_at_ms?)))
    .filter(|it| *it > deleted_ms);
    let ages = existing.flat_map(|it| &it.partitions).filter_map(|it| {
        let at_ms = it.history.deletions.first()?.at_ms;
        // Later deletions may be kept only for the consistent point.
        let has_input = it.point.as_ref().is_some_and(|it| it.manifest.is_some());
        (!has_input || at_ms <= catalog.point_at_ms())
            .then(|| it.complete_at_ms.saturating_sub(at_ms).max(0) as u64)
    });
    ages.chain(replaced).max()
}

/// Refuses the adoption if this cluster's history is too short for the deleted records.
pub(super) fn check(remote: &Remote, image: &Image, catalog: &Catalog) -> Result<(), RemoteError> {
    let kept_ms = kept_ms(remote, image, catalog);
    let default_ms = remote.bucket.settings().remote_deleted_topic_retention_ms;
    match age_ms(catalog, default_ms) {
        Some(age_ms) if age_ms >= kept_ms => Err(refused(format!(
            "the backup has a history of deleted records, which this cluster would delete after \
             {kept_ms} ms: enable backup, and set {CONFIG} as in the original cluster (above \
             {age_ms}); you can lower it after the adoption"
        ))),
        _ => Ok(()),
    }
}

/// The backup does not record the original's setting, so the operator must compare it.
pub(super) fn warning(remote: &Remote, image: &Image, catalog: &Catalog) -> Option<String> {
    let default_ms = remote.bucket.settings().remote_deleted_topic_retention_ms;
    age_ms(catalog, default_ms)?;
    Some(format!(
        "after an adoption, the records that the original has deleted are kept for this cluster's \
         {CONFIG}={}",
        kept_ms(remote, image, catalog)
    ))
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::catalog::samples::{NOW_MS, catalog};

    #[test]
    fn a_replaced_log_is_history_only_after_the_originals_retention_of_deleted_topics() {
        let mut catalog = catalog(1, 0..20);
        let replaced = catalog.topics[&Uuid::nil()].deleted_at(NOW_MS - 200);
        catalog.topics.insert(Uuid::max(), replaced);
        assert_eq!(age_ms(&catalog, 100), Some(200));
        for (retention_ms, expected) in [(200, None), (199, Some(200))] {
            let configs = [(DELETED_CONFIG.to_owned(), retention_ms.to_string())];
            catalog.cluster.as_mut().unwrap().brokers = [(String::new(), configs.into())].into();
            assert_eq!(age_ms(&catalog, 100), expected);
        }
    }
}
