//! Finds the bucket and the catalog that a restore reads.

use drave_api::restore::Choice;
use drave_config::remote::Location;
use drave_metadata::state::image::Image;
use drave_metadata::state::names::kafka_uuid;
use drave_metadata::state::remote::{CatalogRef, Source};

use super::{CLOCK_SKEW_MS_MAX, adoption, current_image, refused};
use crate::Remote;
use crate::bucket::{confirm_owner, newest_catalog, read_catalog, read_latest};
use crate::catalog::Catalog;
use crate::error::RemoteError;
use crate::format::split_region;

/// Lower bound on the time without a new catalog before the original cluster counts as stopped.
pub(super) const SILENCE_MS_MIN: u64 = 3_000;

pub(super) fn source_url(remote: &Remote, from: Option<&str>) -> Result<String, RemoteError> {
    let own = remote.bucket.url()?;
    let ((url, region), scheme) = (
        split_region(from.unwrap_or(own)),
        own.split(':').next().unwrap_or_default(),
    );
    Location::parse(url).map_err(|error| refused(format!("--from {error}")))?;
    if Location::parse(url) == Location::parse(own) {
        return Ok(own.trim_end_matches('/').to_owned());
    }
    if !url.starts_with(&format!("{scheme}://")) {
        return Err(refused(format!(
            "--from must have the scheme of remote.log.storage.url, {scheme}://"
        )));
    }
    let url = url.trim_end_matches('/');
    Ok(region.map_or_else(|| url.to_owned(), |it| format!("{url}?region={it}")))
}

/// Reads the chosen catalog, by default the bucket's newest one. The marker identifies the
/// cluster's own bucket under any URL.
pub(super) async fn locate(
    remote: &Remote,
    image: &Image,
    url: &str,
    choice: Choice,
) -> Result<(Source, Catalog), RemoteError> {
    let store = remote.bucket.open(url).await?;
    let owner = confirm_owner(&store).await?;
    let is_own = owner == Some(kafka_uuid(image.cluster_id));
    let id = if choice.before_adoption && is_own {
        return Err(refused(
            "--before-adoption needs a new cluster with another remote.log.storage.url",
        ));
    } else if choice.catalog.is_some() && !is_own {
        choice.catalog
    } else if choice.before_adoption {
        Some(adoption::last_catalog_before(&store, owner.as_deref()).await?)
    } else if is_own {
        image.remote.catalog_id()
    } else {
        newest_catalog(&store).await?
    };
    let id = id.ok_or_else(|| refused(format!("{url} has no backup: no catalog was found")))?;
    let catalog = read_catalog(&store, id).await;
    // After a rollback of the metadata, the collector may already have deleted its last catalog.
    if is_own
        && catalog.as_ref().is_err_and(RemoteError::is_corruption)
        && let Some(sequence) = unknown_catalog(remote, url).await?
    {
        return Err(RemoteError::UnknownCatalog(sequence));
    }
    let catalog = catalog.map_err(|error| {
        if choice.catalog == Some(id) && error.is_corruption() {
            refused(format!(
                "cannot read the catalog of the preview: {error}; repeat the command"
            ))
        } else {
            error
        }
    })?;
    let silence_ms = catalog.interval_ms.max(SILENCE_MS_MIN);
    let written_by_ms = catalog
        .taken_at_ms
        .saturating_add(CLOCK_SKEW_MS_MAX)
        .min(remote.partitions.now_ms());
    let source = Source {
        url: source_url(remote, (!is_own).then_some(url))?,
        is_own,
        owner,
        catalog: CatalogRef {
            id,
            complete_at_ms: catalog.complete_at_ms(),
        },
        origins: catalog.origins.clone(),
        silent_at_ms: written_by_ms.saturating_add_unsigned(silence_ms),
    };
    Ok((source, catalog))
}

/// Returns the newest catalog of the cluster's own bucket, if it is ahead of the metadata.
pub(super) async fn unknown_catalog(
    remote: &Remote,
    url: &str,
) -> Result<Option<u64>, RemoteError> {
    let latest = read_latest(&remote.bucket.open(url).await?).await?;
    let known = current_image(remote).await?.remote.catalog_id();
    let known = known.map_or(0, |it| it.sequence);
    Ok(latest.map(|it| it.sequence).filter(|it| *it > known))
}
