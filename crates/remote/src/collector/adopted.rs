//! Keeps the last catalog of the bucket's previous owner. Pure.
//!
//! After an adoption, the original's topics stay in the catalogs as deleted topics, which keeps
//! their objects. Their last catalog stays as long, so that a restore can still choose its point.

use drave_metadata::state::remote::{CatalogId, RemoteState};

use crate::catalog::{Catalog, PartitionBackup};

/// The original cluster's last catalog, while `catalog` has deleted topics with its objects.
pub(super) fn kept_catalog(catalog: &Catalog, state: &RemoteState) -> Option<CatalogId> {
    let source = state.restored_from.as_ref().filter(|it| state.owns(it))?;
    let topics = catalog.topics.values();
    let deleted = topics.filter(|it| it.deleted_at_ms.is_some());
    let mut roots = (deleted.flat_map(|it| &it.partitions))
        .flat_map(PartitionBackup::manifests)
        .flat_map(|it| it.roots());
    roots
        .any(|(it, _)| source.origins.contains(&it.extent.object.origin))
        .then_some(source.catalog.id)
}
