//! The replicated state of the cluster's bucket. Persisted from feature level 10 on: never reorder
//! fields or variants.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The cluster's bucket.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RemoteState {
    /// Whether the bucket has this cluster's marker. A bucket without it is then the wrong one.
    pub is_claimed: bool,
    /// The newest catalog.
    pub catalog: Option<CatalogRef>,
    /// The URLs of other clusters' buckets that restored topics read from, by the origin of their
    /// objects. All other objects are in this cluster's bucket.
    pub sources: BTreeMap<u64, String>,
}

/// Identifies a catalog in a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CatalogId {
    /// Counts the bucket's catalogs from 1.
    pub sequence: u64,
    /// Random, so that a deposed controller overwrites nothing.
    pub nonce: Uuid,
}

/// A catalog that is in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogRef {
    /// Determines its key.
    pub id: CatalogId,
    /// The backup has everything that was acknowledged before this time, in ms since 1970. `None`
    /// if backup is off.
    pub complete_at_ms: Option<i64>,
}

/// Each change is safe to repeat.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RemoteChange {
    /// The bucket has this cluster's marker.
    Claim,
    /// Replaces the catalog with this id by its successor.
    Publish(Option<CatalogId>, CatalogRef),
}

/// Why a change is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoteRefusal {
    /// The change was computed from an older catalog.
    #[error("the bucket has a newer catalog")]
    Outdated,
}

impl RemoteState {
    /// The id of the newest catalog.
    pub fn catalog_id(&self) -> Option<CatalogId> {
        self.catalog.map(|it| it.id)
    }

    pub(crate) fn apply(&mut self, change: RemoteChange) -> Result<(), RemoteRefusal> {
        match change {
            RemoteChange::Claim => self.is_claimed = true,
            RemoteChange::Publish(previous, next) => {
                if ![previous, Some(next.id)].contains(&self.catalog_id()) {
                    return Err(RemoteRefusal::Outdated);
                }
                self.catalog = Some(next);
            }
        }
        Ok(())
    }
}
