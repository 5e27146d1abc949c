//! Counts the replicas placed on this broker, and those that are still catching up.

use drave_raft::{GroupId, GroupStatus, RaftNode, ReplicaId};

use crate::broker::freshness::has_caught_up;
use crate::broker::health::ReplicaProgress;
use crate::state::image::{Image, METADATA_GROUP};

/// Counts this broker's replicas. Returns `None` while the image may predate this process. Takes
/// time proportional to the number of partitions.
pub fn of_this_broker(image: &Image, raft: &RaftNode) -> Option<ReplicaProgress> {
    let here = raft.replica();
    if !has_caught_up(image, raft) {
        return None;
    }
    let placements = image
        .placements()
        .filter(|placement| placement.replicas.iter().any(|it| it.is_on(here)));
    let groups = placements.map(|placement| GroupId(placement.group));
    let mut progress = ReplicaProgress::default();
    for group in groups.chain([METADATA_GROUP]) {
        progress.placed += 1;
        progress.catching_up += u32::from(!is_ready(raft, group));
    }
    Some(progress)
}

/// Whether this broker's replica has caught up, which means that the leader has made it a voter. In
/// the metadata group it may also be a learner.
fn is_ready(raft: &RaftNode, group: GroupId) -> bool {
    let Some(open) = raft.group(group) else {
        return false;
    };
    let learns = || is_plain_learner(open.replica(), &open.status());
    raft.leadership(group).is_some()
        && (open.is_full_voter() || group == METADATA_GROUP && learns())
}

/// Whether the replica is a learner that is not replacing a voter. A voter whose disk was lost
/// still counts towards the majority, so its group tolerates one failure fewer than it appears to.
fn is_plain_learner(here: ReplicaId, status: &GroupStatus) -> bool {
    let is_replacing = (status.voters.iter()).any(|voter| voter.broker == here.broker);
    !is_replacing && status.learners.contains(&here)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::replacement::tests::replica;

    #[test]
    fn a_learner_is_not_ready_while_the_replica_on_its_lost_disk_is_a_voter() {
        let (old, new, other) = (replica(1, 1), replica(1, 2), replica(2, 1));
        let takes_part = |voters: &[ReplicaId], learners: &[ReplicaId]| {
            let status = GroupStatus {
                voters: voters.to_vec(),
                learners: learners.to_vec(),
                ..GroupStatus::default()
            };
            is_plain_learner(new, &status)
        };
        assert!(!takes_part(&[old, other], &[new]));
        assert!(!takes_part(&[other], &[]));
        assert!(takes_part(&[other], &[new]));
    }
}
