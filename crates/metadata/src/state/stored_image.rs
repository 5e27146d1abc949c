//! Reads the metadata from the store of a stopped broker, and changes its cluster id there.

use std::sync::Arc;

use drave_raft::{GroupId, LogError, quorum_loss, rewrite};
use drave_storage::SharedStore;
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

/// Lists every Raft group with its display name, the metadata group first. The names are those of
/// [`Image::describe`].
pub fn groups(image: &Image) -> impl Iterator<Item = (GroupId, String)> {
    let coordinators = image.coordinators.iter().map(|placed| placed.group);
    let internal = std::iter::once(METADATA_GROUP).chain(coordinators.map(GroupId));
    let partitions = image.topics.values().flat_map(|topic| {
        let partitions = topic.partitions.iter().enumerate();
        partitions.map(|(index, it)| (GroupId(it.group), format!("{}-{index}", topic.name)))
    });
    let internal = internal.map(|group| (group, image.describe(group)));
    internal.chain(partitions)
}
