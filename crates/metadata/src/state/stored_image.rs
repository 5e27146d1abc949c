//! Reads the metadata from the store of a stopped broker, and changes its cluster id there.

use std::sync::Arc;

use drave_raft::{GroupId, LogError, ReplicaId, quorum_loss, rewrite};
use drave_storage::{SharedStore, StorageError};
use tokio::sync::watch;
use uuid::Uuid;

use crate::state::image::{Image, METADATA_GROUP};
use crate::state::machine::MetadataMachine;

/// Reads the image up to the end of the log, which may include changes that were never committed.
pub fn read(store: &SharedStore) -> Result<Arc<Image>, LogError> {
    let (published, image) = watch::channel(Arc::default());
    let machine = MetadataMachine::new(published);
    quorum_loss::replay(store, METADATA_GROUP, machine)?;
    Ok(image.borrow().clone())
}

/// Changes the cluster id in the store of a stopped broker.
pub fn rename_cluster(store: &SharedStore, cluster_id: Uuid) -> Result<(), LogError> {
    let (published, _image) = watch::channel(Arc::default());
    rewrite::rewrite(
        store,
        METADATA_GROUP,
        MetadataMachine::new(published),
        MetadataMachine::has_cluster,
        |machine| machine.rename_cluster(cluster_id),
    )
}

/// Lists every Raft group with its display name, the metadata group first.
pub fn groups(image: &Image) -> impl Iterator<Item = (GroupId, String)> {
    let others = image.placements().map(|placed| GroupId(placed.group));
    let groups = std::iter::once(METADATA_GROUP).chain(others);
    groups.map(|group| (group, image.describe(group)))
}

/// Returns a node's replica of a group if every replica of the group has lost its disk, including
/// this node's. Such a group can only restart empty.
pub fn all_replicas_lost(
    image: &Image,
    store: &SharedStore,
    group: GroupId,
    node: ReplicaId,
    lost: &[u32],
) -> Result<Option<ReplicaId>, StorageError> {
    let placement = image.placements().find(|placed| placed.group == group.0);
    let replica = placement.and_then(|placed| {
        let replica = placed.replica_on(node)?;
        let is_lost = |it: &ReplicaId| it.broker == node.broker || lost.contains(&it.broker);
        // An initial voter bootstraps the group automatically.
        let waits = placed.first_voters(replica).is_empty();
        (waits && placed.holders().all(is_lost)).then_some(replica)
    });
    let log = store.log(group)?;
    let state = log.state();
    Ok(replica.filter(|_| state.last.is_none() && state.checkpoints.is_empty()))
}
