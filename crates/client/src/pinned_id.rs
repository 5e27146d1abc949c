//! Keeps a client on one cluster. An address can lead to another cluster, for example if a clone
//! still knows the addresses of its original.

use std::sync::{Arc, OnceLock};

use super::error::ClientError;

/// The id of the first cluster that has responded. Clones share it.
#[derive(Clone, Default)]
pub struct PinnedId(Arc<OnceLock<String>>);

impl PinnedId {
    /// Pins a cluster whose id is already known.
    pub fn of(cluster_id: String) -> PinnedId {
        PinnedId(Arc::new(OnceLock::from(cluster_id)))
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.0.get().is_none()
    }

    /// Fails if the broker at `address` belongs to another cluster than the brokers before it.
    pub fn check(&self, address: &str, cluster_id: &str) -> Result<(), ClientError> {
        let pinned = self.0.get_or_init(|| cluster_id.to_owned());
        if pinned == cluster_id {
            return Ok(());
        }
        Err(ClientError::OtherCluster {
            address: address.to_owned(),
            found: cluster_id.to_owned(),
            pinned: pinned.clone(),
        })
    }
}
