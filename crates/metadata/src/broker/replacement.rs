//! Computes the next membership change that takes a Raft group towards its placement. A pure
//! function of the leader's view.

use std::collections::BTreeSet;

use drave_primitives::CollectTree;
use drave_raft::{GroupStatus, PeerStatus, ReplicaId};

use crate::placement::majority;
use crate::state::image::{Brokers, Placement};

/// Next change of a group's members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The members match the placement.
    Complete,
    /// Nothing can be done until a replica's broker is alive.
    ReplicaDown,
    /// A learner is catching up, or a change is being committed.
    CatchUp,
    AddLearners(Vec<ReplicaId>),
    ChangeVoters(Vec<ReplicaId>),
    /// This leader is being removed from the group, and first transfers its leadership.
    Transfer(ReplicaId),
    RemoveLearners(Vec<ReplicaId>),
}

/// Returns the next step. `status` and `peers` come from the group's leader, `here`.
pub(crate) fn next_step(
    placement: &Placement,
    here: ReplicaId,
    peers: &[PeerStatus],
    status: &GroupStatus,
) -> Step {
    let is_alive = |replica: &ReplicaId| peers.iter().any(|peer| peer.has_live(*replica));
    let placed = &placement.replicas;
    let (voters, learners) = (&status.voters, &status.learners);
    let new: Vec<_> = (wanted_members(placement, voters).into_iter())
        .filter(|replica| !voters.contains(replica) && !learners.contains(replica))
        .filter(is_alive)
        .collect();
    if !new.is_empty() {
        return Step::AddLearners(new);
    }
    let keeps_up = |replica: &ReplicaId| is_alive(replica) && status.caught_up.contains(replica);
    let lags = |replica: &ReplicaId| is_alive(replica) && !keeps_up(replica);
    let is_ready = |replica: &ReplicaId| voters.contains(replica) || keeps_up(replica);
    let absent = absent_replicas(placement, status, is_alive);
    let mut next = next_voters(placement, status, &absent, is_ready);
    // Removing a voter must not make the commits wait for another voter that lags.
    if status.next_voters.is_none()
        && voters.iter().any(|it| keeps_up(it) && !next.contains(it))
        && next.iter().any(lags)
        && next.iter().filter(|it| keeps_up(it)).count() < majority(next.len())
    {
        return Step::CatchUp;
    }
    let leaves = !next.is_empty() && !next.contains(&here);
    if leaves {
        // The leader stays a voter, because a group accepts no records during an election.
        next.insert(here);
    }
    let is_set = |of: &[ReplicaId]| next == of.iter().copied().collect_tree();
    // Complete a change that an earlier leader has begun.
    let is_half_done = |to: &Vec<ReplicaId>| is_set(to) || is_set(placed);
    let is_half_done = status.next_voters.as_ref().is_some_and(is_half_done);
    if !next.is_empty() && (is_half_done || !is_set(voters)) {
        return Step::ChangeVoters(next.into_iter().collect());
    }
    if leaves && let Some(successor) = placed.iter().find(|it| keeps_up(it)) {
        return Step::Transfer(*successor);
    }
    let old: Vec<_> = (learners.iter().filter(|learner| !placed.contains(learner)))
        .copied()
        .collect();
    if !old.is_empty() {
        return Step::RemoveLearners(old);
    }
    let to_come = placed.iter().filter(|replica| !voters.contains(replica));
    let mut to_come = to_come.filter(|replica| !absent.contains(replica));
    if to_come.clone().next().is_none() {
        return if leaves || !status.members_committed {
            Step::CatchUp
        } else {
            Step::Complete
        };
    }
    if to_come.any(lags) {
        Step::CatchUp
    } else {
        Step::ReplicaDown
    }
}

/// Returns the target members: the placed replicas and, during a reassignment, the new replica of
/// each leaving voter whose disk was replaced.
fn wanted_members(placement: &Placement, voters: &[ReplicaId]) -> Vec<ReplicaId> {
    let leaving = placement.holders().skip(placement.replicas.len());
    let replaces = |it: &&ReplicaId| {
        let mut voters = voters.iter();
        voters.any(|voter| voter.broker == it.broker && voter != *it)
    };
    let successors = leaving.filter(replaces);
    placement
        .replicas
        .iter()
        .chain(successors)
        .copied()
        .collect()
}

/// Returns the replicas that a reassignment keeps, but need not wait for: they are down, and
/// `drave recover` has removed them from the voters. The result is empty if the group would end up
/// with fewer voters than it has, or with no majority of its assigned replicas.
fn absent_replicas(
    placement: &Placement,
    status: &GroupStatus,
    is_alive: impl Fn(&ReplicaId) -> bool,
) -> Vec<ReplicaId> {
    let (placed, origin) = (&placement.replicas, placement.origin().unwrap_or_default());
    let votes = |replica: &ReplicaId| status.voters.iter().any(|it| it.broker == replica.broker);
    let absent = (placed.iter()).filter(|it| origin.contains(it) && !is_alive(it) && !votes(it));
    let absent: Vec<ReplicaId> = absent.copied().collect();
    // A leader that is being removed stays a voter until its successor removes it.
    let voters = status.next_voters.as_ref().unwrap_or(&status.voters);
    let present = placed.iter().filter(|it| !absent.contains(it));
    let is_changed = present.clone().all(|it| voters.contains(it));
    let is_leaving = |it: &ReplicaId| origin.contains(it) && !placed.contains(it);
    let leaving = usize::from(is_changed && voters.iter().any(is_leaving));
    let needed = (voters.len() - leaving).max(majority(placed.len()));
    if present.count() >= needed {
        absent
    } else {
        Vec::new()
    }
}

/// Returns the next voter set. Old voters stay, even if dead, until the new ones have caught up:
/// with one voter fewer, a smaller majority could commit.
fn next_voters(
    placement: &Placement,
    status: &GroupStatus,
    absent: &[ReplicaId],
    is_ready: impl Fn(&ReplicaId) -> bool,
) -> BTreeSet<ReplicaId> {
    let placed = &placement.replicas;
    let mut awaited = placed.iter().filter(|replica| !absent.contains(replica));
    if placement.moving.is_some() && !awaited.all(&is_ready) {
        // A reassignment changes all voters at once. Until then, only voters on replaced disks
        // change.
        return present_voters(placement, status, is_ready);
    }
    let mut voters = BTreeSet::new();
    for replica in placed {
        if is_ready(replica) {
            voters.insert(*replica);
        } else {
            let before = status.voters.iter();
            voters.extend(before.filter(|old| old.broker == replica.broker));
        }
    }
    voters
}

/// Returns the current voters, with the successors of those whose disks were replaced.
fn present_voters(
    placement: &Placement,
    status: &GroupStatus,
    is_ready: impl Fn(&ReplicaId) -> bool,
) -> BTreeSet<ReplicaId> {
    let present = status.next_voters.as_ref().unwrap_or(&status.voters);
    let successor = |voter: &ReplicaId| {
        let mut holders = placement.holders().filter(|it| is_ready(it));
        holders.find(|it| it.broker == voter.broker).copied()
    };
    let stays = |voter: &ReplicaId| successor(voter).unwrap_or(*voter);
    present.iter().map(stays).collect_tree()
}

/// Whether too many voters have lost their disks for the group to elect a leader.
pub(crate) fn is_lost(placement: &Placement, status: &GroupStatus, brokers: &Brokers) -> bool {
    let voters = match status.voters.as_slice() {
        // An empty replica does not know the voters.
        [] => placement.initial_voters(),
        voters => voters,
    };
    let gone = |voter: &&ReplicaId| {
        let known = brokers.get(&voter.broker);
        known.is_some_and(|known| !voter.is_on(known.replica))
    };
    voters.iter().filter(gone).count() > voters.len().saturating_sub(1) / 2
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use drave_raft::Levels;
    use uuid::Uuid;

    use super::*;
    use crate::state::image::{BrokerRegistration, Image, Move, Topic};

    const OLD: ReplicaId = replica(1, 1);
    const NEW: ReplicaId = replica(1, 2);
    const B: ReplicaId = replica(2, 1);
    const C: ReplicaId = replica(3, 1);

    pub(crate) const fn replica(broker: u32, directory: u128) -> ReplicaId {
        ReplicaId { broker, directory }
    }

    pub(crate) fn on(brokers: &[u32]) -> Vec<ReplicaId> {
        brokers.iter().map(|broker| replica(*broker, 1)).collect()
    }

    pub(crate) fn peer(replica: ReplicaId) -> PeerStatus {
        PeerStatus {
            broker: replica.broker,
            replica: Some(replica),
            alive: true,
            present: true,
            incarnation: 1,
            sync_age_ms: 0,
            levels: Levels::default(),
        }
    }

    pub(crate) fn peers(replicas: &[ReplicaId]) -> Vec<PeerStatus> {
        replicas.iter().copied().map(peer).collect()
    }

    pub(crate) fn registration(replica: ReplicaId) -> BrokerRegistration {
        BrokerRegistration {
            replica,
            incarnation: 1,
            host: "localhost".into(),
            port: 1,
            peer_address: "127.0.0.1:1".parse().expect("an address"),
            rack: None,
            fenced: false,
            endpoints: Vec::new(),
        }
    }

    /// A cluster with the brokers from 1 to `count`.
    pub(crate) fn with_brokers(count: u32) -> Image {
        let registered = |broker: u32| (broker, Arc::new(registration(replica(broker, 1))));
        Image {
            brokers: (1..=count).map(registered).collect(),
            ..Image::default()
        }
    }

    pub(crate) fn new_topic(id: Uuid, name: &str, partitions: Vec<Placement>) -> Topic {
        Topic {
            id,
            name: name.to_owned(),
            partitions,
            configs: Default::default(),
        }
    }

    pub(crate) fn new_move(
        since: u64,
        leaving: Vec<ReplicaId>,
        origin: Option<Vec<ReplicaId>>,
    ) -> Move {
        Move {
            since,
            leaving,
            origin,
            is_rebalance: false,
        }
    }

    fn step_of(placed: &[ReplicaId], peers: &[PeerStatus], status: &GroupStatus) -> Step {
        next_step(&Placement::new(1, placed.to_vec()), B, peers, status)
    }

    fn status(voters: &[ReplicaId], learners: &[ReplicaId]) -> GroupStatus {
        let members = voters.iter().chain(learners);
        GroupStatus {
            last_index: Some(1_000),
            voters: voters.to_vec(),
            learners: learners.to_vec(),
            caught_up: members.copied().collect(),
            members_committed: true,
            ..GroupStatus::default()
        }
    }

    #[test]
    fn a_new_replica_is_added_as_a_learner_and_then_replaces_the_old_voter() {
        let placed = [NEW, B, C];
        let there = peers(&placed);
        let step = |status: &GroupStatus| step_of(&placed, &there, status);
        assert_eq!(
            step(&status(&[OLD, B, C], &[])),
            Step::AddLearners(vec![NEW])
        );
        let mut learning = status(&[OLD, B, C], &[NEW]);
        learning.caught_up.retain(|it| *it != NEW);
        assert_eq!(step(&learning), Step::CatchUp);
        let voters = Step::ChangeVoters(vec![NEW, B, C]);
        assert_eq!(step(&status(&[OLD, B, C], &[NEW])), voters);
        // The previous leader died in the middle of the joint consensus.
        assert_eq!(step(&status(&[OLD, NEW, B, C], &[])), voters);
        assert_eq!(step(&status(&[NEW, B, C], &[])), Step::Complete);
    }

    #[test]
    fn membership_does_not_change_while_the_new_replica_is_down() {
        let placed = [NEW, B, C];
        for there in [peers(&[B, C]), peers(&[OLD, B, C])] {
            let step = step_of(&placed, &there, &status(&[OLD, B, C], &[]));
            assert_eq!(step, Step::ReplicaDown);
            let step = step_of(&placed, &there, &status(&[OLD, B, C], &[NEW]));
            assert_eq!(step, Step::ReplicaDown, "even if the learner has caught up");
        }
    }

    #[test]
    fn a_second_disk_loss_removes_the_obsolete_learner() {
        let placed = [replica(1, 3), B, C];
        let there = peers(&placed);
        let step = |status: &GroupStatus| step_of(&placed, &there, status);
        let learner = status(&[OLD, B, C], &[NEW]);
        assert_eq!(step(&learner), Step::AddLearners(vec![placed[0]]));
        let voted = status(&placed, &[NEW]);
        assert_eq!(step(&voted), Step::RemoveLearners(vec![NEW]));
        // The second disk loss occurs during the first voter change. Both earlier replicas are kept
        // until the third replica has caught up.
        let mut both = status(&[OLD, NEW, B, C], &[placed[0]]);
        assert_eq!(step(&both), Step::ChangeVoters(placed.to_vec()));
        both.caught_up.clear();
        assert_eq!(step(&both), Step::CatchUp);
    }

    #[test]
    fn a_reassignment_changes_the_voters_once_all_new_replicas_have_caught_up() {
        let [old, new] = [[1, 2, 3], [4, 5, 6]].map(|all| all.map(|broker| replica(broker, 1)));
        let mut placed = Placement::new(1, new.to_vec());
        placed.moving = Some(new_move(7, old.to_vec(), Some(old.to_vec())));
        let all = peers(&[old, new].concat());
        let step = |here, status: &GroupStatus| next_step(&placed, here, &all, status);
        let add = Step::AddLearners(new.to_vec());
        assert_eq!(step(old[0], &status(&old, &[])), add);
        let mut learning = status(&old, &new);
        learning.caught_up.remove(5);
        assert_eq!(step(old[0], &learning), Step::CatchUp);
        let dead = peers(&[old.as_slice(), &new[..2]].concat());
        let waits = next_step(&placed, old[0], &dead, &learning);
        assert_eq!(waits, Step::ReplicaDown);
        // The leader stays a voter until it has transferred its leadership.
        let both = [&new[..], &old[..1]].concat();
        let mut sorted = both.clone();
        sorted.sort_unstable();
        let change = Step::ChangeVoters(sorted);
        assert_eq!(step(old[0], &status(&old, &new)), change);
        let mut joint = status(&[old, new].concat(), &[]);
        joint.next_voters = Some(both.clone());
        assert_eq!(step(old[0], &joint), change);
        assert_eq!(step(old[0], &status(&both, &[])), Step::Transfer(new[0]));
        let last = Step::ChangeVoters(new.to_vec());
        assert_eq!(step(new[0], &status(&both, &[])), last);
        let mut done = status(&new, &[]);
        assert_eq!(step(new[0], &done), Step::Complete);
        done.members_committed = false;
        assert_eq!(step(new[0], &done), Step::CatchUp);
    }

    #[test]
    fn a_cancelled_reassignment_restores_the_old_voters_once_they_have_caught_up() {
        let [old, new] = [[1, 2, 3], [4, 5, 6]].map(|all| all.map(|broker| replica(broker, 1)));
        let mut placed = Placement::new(1, old.to_vec());
        placed.moving = Some(new_move(8, new.to_vec(), None));
        let all = peers(&[old, new].concat());
        let step = |here, status: &GroupStatus| next_step(&placed, here, &all, status);
        let learners = status(&old, &new);
        assert_eq!(step(old[0], &learners), Step::RemoveLearners(new.to_vec()));
        let moved = status(&new, &[]);
        assert_eq!(step(new[0], &moved), Step::AddLearners(old.to_vec()));
        let mut back = status(&new, &old);
        back.caught_up.remove(4);
        assert_eq!(step(new[0], &back), Step::CatchUp);
        let mut joint = status(&[old, new].concat(), &[]);
        joint.next_voters = Some(new.to_vec());
        assert_eq!(step(old[0], &joint), Step::ChangeVoters(old.to_vec()));
    }

    #[test]
    fn a_reassignment_does_not_wait_for_a_replica_that_a_recovery_has_removed() {
        let [one, two, three, four, five] = [1, 2, 3, 4, 5].map(|broker| replica(broker, 1));
        let step = |target: &[ReplicaId], status: &GroupStatus| {
            let mut placed = Placement::new(1, target.to_vec());
            placed.moving = Some(new_move(7, vec![two], Some(vec![one, two, three])));
            let alive = peers(&[one, four, five]);
            next_step(&placed, one, &alive, status)
        };
        let target = [one, four, three];
        let promote = Step::ChangeVoters(vec![one, four]);
        assert_eq!(step(&target, &status(&[one], &[four])), promote);
        assert_eq!(step(&target, &status(&[one, four], &[])), Step::Complete);
        // An earlier target of this reassignment has made three other brokers the voters.
        let replaced = status(&[one, four, five], &[]);
        assert_eq!(step(&target, &replaced), Step::ReplicaDown);
        let former_leader = status(&[one, two, four], &[]);
        assert_eq!(step(&target, &former_leader), promote);
        let minority = step(&[one, three], &status(&[one], &[]));
        assert_eq!(minority, Step::ReplicaDown);
    }

    #[test]
    fn a_voter_stays_while_the_remaining_majority_lags() {
        let (there, mut status) = (peers(&[OLD, B, C]), status(&[OLD, B, C], &[]));
        assert_eq!(
            step_of(&[B, C], &there, &status),
            Step::ChangeVoters(vec![B, C])
        );
        status.caught_up = vec![OLD, B];
        assert_eq!(step_of(&[B, C], &there, &status), Step::CatchUp);
        assert_eq!(
            step_of(&[OLD, B], &there, &status),
            Step::ChangeVoters(vec![OLD, B])
        );
    }

    #[test]
    fn each_replaced_disk_is_promoted_without_waiting_for_the_other() {
        let two = replica(2, 2);
        let placed = [NEW, two, C];
        let voters = status(&[OLD, B, C], &[NEW]);
        let step = |there: &[ReplicaId]| step_of(&placed, &peers(there), &voters);
        assert_eq!(step(&[NEW, C]), Step::ChangeVoters(vec![NEW, B, C]));
        assert_eq!(step(&[NEW, two, C]), Step::AddLearners(vec![two]));
    }

    #[test]
    fn a_group_is_lost_if_no_majority_of_voters_has_its_data() {
        let image = |replicas: &[ReplicaId]| -> Brokers {
            let brokers = replicas.iter();
            brokers
                .map(|replica| (replica.broker, Arc::new(registration(*replica))))
                .collect()
        };
        let lost = |initial_voters: &[ReplicaId], voters: &[ReplicaId], brokers: &[ReplicaId]| {
            let mut placement = Placement::new(1, initial_voters.to_vec());
            placement.update(&image(brokers));
            is_lost(&placement, &status(voters, &[]), &image(brokers))
        };
        assert!(!lost(&[OLD, B, C], &[OLD, B, C], &[NEW, B, C]));
        assert!(lost(&[OLD, B, C], &[OLD, B, C], &[NEW, replica(2, 2), C]));
        assert!(!lost(&[OLD, B, C], &[NEW, B, C], &[NEW, replica(2, 2), C]));
        assert!(lost(&[OLD], &[], &[NEW]));
        assert!(lost(&[OLD, B], &[OLD, B], &[NEW, B]));
    }
}
