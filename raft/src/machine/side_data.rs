//! [`SideData`]: replica data outside the log and the checkpoints, such as a compacted prefix.
//!
//! The side data is copied before the checkpoint is installed. Until then, the replica does not
//! count towards a majority.

use std::pin::Pin;
use std::sync::OnceLock;

use drave_storage::GroupId;

use crate::types::ReplicaId;

/// A pending step of [`SideData`].
pub type SideDataStep<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Provides the side data of all groups on a node whose logs are purged by their owners.
pub trait SideData: Send + Sync + 'static {
    /// Copies a group's side data from another replica, unless this replica has the data before
    /// the entry at `index`. Returns `false` if the copy is incomplete; the `leader` then resends
    /// its checkpoint.
    fn copy(&self, group: GroupId, leader: ReplicaId, index: u64) -> SideDataStep<bool>;
}

/// The side data of a node, if it has any.
pub(crate) type SideDataSlot = OnceLock<Box<dyn SideData>>;
