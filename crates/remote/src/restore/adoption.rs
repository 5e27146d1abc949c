//! Takes over the bucket from which the cluster was restored.
//!
//! The ownership marker is rewritten first, which stops the original cluster's writes and
//! deletions. The metadata is updated next. After a crash between these steps, the controller
//! completes the adoption when it claims the bucket.

use std::time::Duration;

use drave_metadata::state::names::{kafka_uuid, uuid_of};
use drave_metadata::state::remote::{CatalogId, RemoteChange, Source};
use drave_object_store::{Store, StoreError};

use super::refused;
use crate::Remote;
use crate::bucket::{confirm_owner, newest_catalog, read_catalog};
use crate::error::RemoteError;
use crate::format::{CATALOG_FOLDER, Key, origin_of};

/// Returns the remaining time within which the original cluster would write a catalog if it were
/// still running.
pub(super) fn remaining_wait(remote: &Remote, source: &Source) -> Duration {
    let ms = source
        .silent_at_ms
        .saturating_sub(remote.partitions.now_ms());
    Duration::from_millis(ms.max(0).cast_unsigned())
}

/// Returns the reason why the bucket must not be adopted.
pub(super) async fn refusal_reason(
    remote: &Remote,
    source: &Source,
) -> Result<Option<String>, RemoteError> {
    let url = &source.url;
    let store = remote.bucket.open(url).await?;
    let owner = confirm_owner(&store).await?;
    if owner == Some(kafka_uuid(remote.metadata.image().cluster_id)) {
        return Ok(None);
    }
    if owner != source.owner {
        return Ok(Some(format!(
            "cannot adopt {url}: its owner has changed since the restore began"
        )));
    }
    let newest = newest_catalog(&store).await?;
    let is_alive = newest
        .is_some_and(|it| it != source.catalog.id && it.sequence >= source.catalog.id.sequence);
    Ok(is_alive.then(|| {
        format!(
            "cannot adopt {url}: the original cluster has written a newer catalog and may still be \
             running; stop it, and restore into an empty cluster"
        )
    }))
}

/// Adopts the bucket, or returns the reason for refusing.
pub(super) async fn adopt(remote: &Remote, source: &Source) -> Result<Option<String>, RemoteError> {
    if remote.bucket.url()?.trim_end_matches('/') != source.url {
        return Ok(Some(format!(
            "cannot adopt {}: it is not remote.log.storage.url",
            source.url
        )));
    }
    let reason = refusal_reason(remote, source).await?;
    if reason.is_none() {
        remote
            .bucket
            .write_marker(&remote.bucket.open(&source.url).await?)
            .await?;
        remote.change(RemoteChange::Adopt).await?;
    }
    Ok(reason)
}

/// Whether the source's catalog is from an earlier owner of the bucket.
pub(super) fn is_from_earlier_owner(source: &Source) -> bool {
    let owner = source.owner.as_deref().and_then(uuid_of);
    owner.is_some_and(|it| !source.origins.contains(&origin_of(it)))
}

/// Finds the last catalog that the bucket's `owner` has not written, by a binary search.
pub(super) async fn last_catalog_before(
    store: &Store,
    owner: Option<&str>,
) -> Result<CatalogId, RemoteError> {
    let (mut ids, mut unread, mut found) = (Vec::new(), Vec::new(), None::<CatalogId>);
    let listing = store.list(CATALOG_FOLDER, |it| {
        if let Some(Key::Catalog(id)) = Key::parse(&it.key) {
            ids.push(id);
        }
    });
    listing.await?;
    ids.sort_unstable();
    while !ids.is_empty() {
        let middle = ids.len() / 2;
        match read_catalog(store, ids[middle]).await {
            Ok(it) if Some(&*kafka_uuid(it.cluster_id)) == owner => ids.truncate(middle),
            Ok(it) => (found, ids) = (Some(it.id), ids.split_off(middle + 1)),
            // The owner deletes its own old catalogs meanwhile.
            Err(error) if error.is_corruption() => unread.push(ids.remove(middle)),
            Err(error) => return Err(error),
        }
    }
    unread.retain(|it| found.is_some_and(|found| it.sequence == found.sequence + 1));
    for key in unread.into_iter().map(|id| Key::Catalog(id).to_string()) {
        if store.size(&key).await.is_ok() {
            return Err(refused(format!(
                "{key} is corrupt, and may be the last catalog before the adoption: remove it to \
                 restore the previous one"
            )));
        }
    }
    found.ok_or_else(|| {
        refused(
            "the bucket has no backup from before an adoption: such a backup is kept for \
             remote.deleted.topic.retention.ms",
        )
    })
}

/// Returns the metadata change that records this cluster's marker: `Adopt` if the cluster was
/// restored from this bucket, otherwise `Claim`.
pub(crate) async fn claim(remote: &Remote) -> Result<RemoteChange, RemoteError> {
    let image = remote.metadata.image();
    let Some(source) = &image.remote.restored_from else {
        return Ok(RemoteChange::Claim);
    };
    let key = Key::Catalog(source.catalog.id).to_string();
    match remote.bucket.owned().await?.size(&key).await {
        Ok(_) => Ok(RemoteChange::Adopt),
        Err(StoreError::NotFound(_)) => Ok(RemoteChange::Claim),
        Err(error) => Err(error.into()),
    }
}
