//! [`SideData`]: replica data outside the log and the checkpoints, such as a compacted prefix.
//!
//! A replica that needs entries that the leader has purged starts from the leader's checkpoint. If
//! the leader purged those entries because side data replaces them, the replica needs the side data
//! too. The side data is copied first. Until the copy is complete, the replica keeps its existing
//! data and does not count towards a majority.

use std::pin::Pin;
use std::sync::OnceLock;

use drave_storage::GroupId;

use crate::types::ReplicaId;

/// A pending step of [`SideData`].
pub type SideDataStep<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Provides the side data of all groups on a node whose logs are purged by their owners.
pub trait SideData: Send + Sync + 'static {
    /// Copies a group's side data from its leader, unless this replica has the data before the
    /// entry at `index`. Returns `false` if the copy is incomplete; the leader then resends its
    /// checkpoint.
    fn copy(&self, group: GroupId, leader: ReplicaId, index: u64) -> SideDataStep<bool>;

    /// Called once the checkpoint that needed the copy is installed.
    fn adopt(&self, group: GroupId) -> SideDataStep<()>;

    /// Whether the replicas on the `remaining` brokers still need the side data of the other
    /// replicas. Called on the leader. Calls with the same `wait` disregard side data that is newer
    /// than the first of them.
    fn needs_old_replicas(
        &self,
        group: GroupId,
        remaining: Vec<u32>,
        wait: Option<u64>,
    ) -> SideDataStep<bool>;
}

/// The side data of a node, if it has any.
pub(crate) type SideDataSlot = OnceLock<Box<dyn SideData>>;
