//! Keeps an adoption from silently shortening the history of deleted records.

use std::collections::BTreeSet;

use drave_metadata::state::image::Image;

use super::refused;
use crate::Remote;
use crate::catalog::Catalog;
use crate::error::RemoteError;

const CONFIG: &str = "remote.backup.history.ms";

/// The history that this cluster keeps once the backup's dynamic configs are restored.
fn kept_ms(remote: &Remote, image: &Image, catalog: &Catalog) -> u64 {
    let settings = remote.bucket.settings();
    let is_set = image
        .broker_configs
        .values()
        .any(|it| it.contains_key(CONFIG));
    let configs = catalog.cluster.iter().flat_map(|it| it.brokers.values());
    let restored = configs.filter_map(|it| it.get(CONFIG)?.parse().ok()).min();
    let restored = restored.filter(|_| !is_set);
    if settings.remote_backup_enable {
        restored.unwrap_or(settings.remote_backup_history_ms)
    } else {
        0
    }
}

/// The age that the oldest part of the history had when it was last backed up.
fn age_ms(remote: &Remote, catalog: &Catalog) -> Option<u64> {
    let topics = catalog.topics.values();
    let existing = topics.filter(|it| it.deleted_at_ms.is_none());
    let names = BTreeSet::from_iter(existing.clone().map(|it| &it.name));
    // Only the history keeps a replaced log for longer than a deleted topic.
    let deleted_ms = remote.bucket.settings().remote_deleted_topic_retention_ms;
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
    match age_ms(remote, catalog) {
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
    age_ms(remote, catalog)?;
    Some(format!(
        "after an adoption, the records that the original has deleted are kept for this cluster's \
         {CONFIG}={}",
        kept_ms(remote, image, catalog)
    ))
}
