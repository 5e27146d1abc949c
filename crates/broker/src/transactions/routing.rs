//! Ensures that a marker goes to the topic that its transaction wrote to.
//!
//! A transaction refers to topics by name. In a stale image, a name can resolve to a deleted topic.
//! A marker sent there would leave a hanging transaction in the re-created topic. The coordinator
//! must therefore confirm that its image is no older than the transaction's partitions.
//!
//! A confirmation per transaction would put the controller on the data path, so one confirmation
//! lasts for the coordinator's term. A partition leader includes the partition's Raft group id when
//! it verifies a transaction. An id that is missing from the coordinator's image invalidates the
//! confirmation.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use drave_groups::transactions::Participants;
use drave_metadata::Metadata;
use drave_metadata::broker::confirmation::{Confirmed, Decision, Premise};
use drave_metadata::state::image::Image;
use drave_raft::{GroupId, Replica};
use drave_storage::Unpoisoned;

/// The action to confirm: resolving a coordinator's topic names with this broker's image.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ResolveNames {
    term: u64,
    /// [`Routing::mismatches`] before the confirmation.
    mismatches: u64,
}

/// The confirmations of the coordinators on this broker.
#[derive(Default)]
pub(super) struct Routing {
    /// Counts the verification requests that may refer to partitions newer than the image.
    mismatches: AtomicU64,
    confirmed: Mutex<HashMap<GroupId, Arc<Confirmed<ResolveNames>>>>,
}

/// All partitions among the participants, in a fixed order.
pub(super) fn partitions(participants: &Participants) -> impl Iterator<Item = (&String, i32)> {
    let topics = participants.partitions.iter();
    topics.flat_map(|(topic, partitions)| partitions.iter().map(move |it| (topic, *it)))
}

/// Returns the Raft group id of each of the [`partitions`], or `None` if it is not in the image.
pub(super) fn group_ids(
    image: &Image,
    participants: &Participants,
) -> impl Iterator<Item = Option<u64>> {
    partitions(participants).map(|(topic, partition)| {
        let placements = &image.topics.get(topic)?.partitions;
        Some(placements.get(usize::try_from(partition).ok()?)?.group)
    })
}

/// Looks up the Raft groups that must receive markers. Deleted partitions have no group and are
/// skipped.
pub(super) fn resolve(
    _: &Confirmed<ResolveNames>,
    metadata: &Metadata,
    participants: &Participants,
) -> Vec<Option<GroupId>> {
    let image = metadata.image();
    let ids = group_ids(&image, participants);
    ids.map(|id| id.map(GroupId)).collect()
}

impl Routing {
    /// Compares the [`group_ids`] from a partition leader with this broker's image. Must be
    /// called before responding to the leader.
    pub(super) fn compare(&self, image: &Image, participants: &Participants, sent: &[Option<u64>]) {
        if !group_ids(image, participants).eq(sent.iter().copied()) {
            self.mismatches.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Returns a confirmation that covers the participants of a prepared transaction.
    pub(super) async fn confirm(
        &self,
        metadata: &Metadata,
        coordinator: &Replica,
        participants: &Participants,
    ) -> Option<Arc<Confirmed<ResolveNames>>> {
        let action = ResolveNames {
            term: coordinator.ready_term()?,
            mismatches: self.mismatches.load(Ordering::SeqCst),
        };
        let (id, image) = (coordinator.id(), metadata.image());
        let last = self.confirmed.lock().unpoisoned().get(&id).cloned();
        // A partition that the image lacks is either deleted or newer than the image.
        let are_known = group_ids(&image, participants).all(|id| id.is_some());
        if let Some(last) = last.filter(|last| are_known && *last.action() == action) {
            return Some(last);
        }
        let decision = Decision::new(action, image).with_premises([Premise::leader(coordinator)]);
        let confirmed = Arc::new(metadata.confirm(decision).await.ok()?);
        (self.confirmed.lock().unpoisoned()).insert(id, Arc::clone(&confirmed));
        Some(confirmed)
    }
}

#[cfg(test)]
mod tests {
    use drave_metadata::state::image::{Placement, Topic};
    use uuid::Uuid;

    use super::*;

    #[test]
    fn only_a_raft_group_id_mismatch_invalidates_the_metadata_confirmation() {
        let topic = Topic {
            id: Uuid::from_u128(1),
            name: "t".to_owned(),
            partitions: vec![Placement::new(2_000, Vec::new())],
            configs: Default::default(),
        };
        let mut image = Image::default();
        image.topics.insert("t".to_owned(), Arc::new(topic));
        let ends_it = |partition, sent: &[Option<u64>]| {
            let (routing, mut participants) = (Routing::default(), Participants::of_group("g"));
            if let Some(partition) = partition {
                participants.insert_partition("t", partition);
            }
            routing.compare(&image, &participants, sent);
            routing.mismatches.into_inner() > 0
        };
        assert!(!ends_it(Some(0), &[Some(2_000)]));
        assert!(!ends_it(None, &[]), "only offsets of a group");
        assert!(ends_it(Some(0), &[Some(2_001)]), "a recreated topic");
        assert!(ends_it(Some(1), &[Some(2_001)]), "an added partition");
        assert!(ends_it(Some(0), &[]), "a request without ids");
    }
}
