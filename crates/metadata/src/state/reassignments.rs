//! The reassignment state of a placement. Pure.
//!
//! 1. A command assigns the replicas to other brokers.
//! 2. The group's leader adds the new replicas as learners
//!    ([`crate::broker::reconcile`]). The old replicas remain the voters.
//! 3. Once all new replicas have caught up, the leader changes all voters at once by joint
//!    consensus. A leader that is being removed remains a voter until it has transferred
//!    leadership.
//! 4. The leader completes the reassignment with a second command, and the brokers of the old
//!    replicas delete their data.
//!
//! The second command contains the log index of the first, so it can't complete a later
//! reassignment.

use std::collections::BTreeSet;
use std::sync::Arc;

use drave_primitives::CollectTree;
use drave_raft::ReplicaId;
use kafka_protocol::ResponseError;

use crate::state::command::{Refusal, Reply};
use crate::state::expected::Expected;
use crate::state::feature_level::ARRIVALS;
use crate::state::image::{Image, Move, Place, Placement, PlacementChange};

impl Placement {
    /// Returns every replica that may hold data: first the assigned replicas, then those being
    /// removed.
    pub fn holders(&self) -> impl Iterator<Item = &ReplicaId> {
        let leaving = self.moving.iter().flat_map(|it| &it.leaving);
        self.replicas.iter().chain(leaving)
    }

    /// The replicas before a reassignment that can still be cancelled.
    pub fn origin(&self) -> Option<&[ReplicaId]> {
        self.moving.as_ref()?.origin.as_deref()
    }

    /// The replicas that a reassignment adds.
    pub fn adding(&self) -> impl Iterator<Item = &ReplicaId> {
        let origin = self.origin();
        let is_new = move |it: &&ReplicaId| origin.is_some_and(|origin| !origin.contains(it));
        self.replicas.iter().filter(is_new)
    }

    /// Returns the target replicas of a reassignment that begins at log index `since`. A node that
    /// already has a replica keeps it, and any other node gets a new replica id.
    fn arrivals(&self, nodes: &[ReplicaId], since: u64) -> Vec<ReplicaId> {
        let held = |node: &ReplicaId| self.holders().find(|it| it.broker == node.broker);
        let replica = |node: &ReplicaId| held(node).copied().unwrap_or(node.arrived_at(since));
        nodes.iter().map(replica).collect()
    }

    /// Starts a reassignment, which replaces any reassignment in progress.
    fn start_reassignment(&mut self, to: Vec<ReplicaId>, since: u64) {
        let is_same = |other: &[ReplicaId]| {
            other.len() == to.len() && other.iter().all(|replica| to.contains(replica))
        };
        if self.moving.is_none() && is_same(&self.replicas) {
            // Only the replica order changes, and therefore the preferred leader.
            self.place(to);
            return;
        }
        let origin = self.origin().unwrap_or(&self.replicas).to_vec();
        self.replace(to, Some(origin), since);
    }

    /// Restores the replicas from before the reassignment.
    fn cancel_move(&mut self, since: u64) -> Result<(), Refusal> {
        let Some(origin) = self.origin().map(<[ReplicaId]>::to_vec) else {
            return Err(Refusal::new(
                ResponseError::NoReassignmentInProgress,
                "No partition reassignment is in progress.",
            ));
        };
        self.replace(origin, None, since);
        Ok(())
    }

    fn replace(&mut self, to: Vec<ReplicaId>, origin: Option<Vec<ReplicaId>>, since: u64) {
        let leaving = self.holders().filter(|it| !to.contains(it)).copied();
        let leaving = leaving.collect();
        self.place(to);
        self.moving = Some(Move {
            since,
            leaving,
            origin,
            is_rebalance: false,
        });
    }

    fn place(&mut self, replicas: Vec<ReplicaId>) {
        let before = std::mem::replace(&mut self.replicas, replicas);
        self.initial_voters.get_or_insert(before);
    }

    /// Completes the reassignment, if it is still the one that began at `since`.
    fn end_move(&mut self, since: u64) -> Result<(), Refusal> {
        match &self.moving {
            Some(moving) if moving.since == since => {
                self.moving = None;
                // The group already has a log. An initial voter that returns with an empty disk
                // must not bootstrap a new log.
                self.initial_voters = Some(Vec::new());
                Ok(())
            }
            None => Ok(()), // A repeated request.
            Some(_) => Err(Refusal::new(
                ResponseError::InvalidRequest,
                "the reassignment was superseded by a newer one",
            )),
        }
    }
}

impl Image {
    /// Returns the placement of a partition or coordinator; `None` if it does not exist.
    pub fn placement(&self, place: Place) -> Option<&Placement> {
        match place {
            Place::Partition { topic, index } => {
                let topic = self.topics.get(self.topic_names.get(&topic)?)?;
                topic.partitions.get(index as usize)
            }
            Place::Coordinator(position) => self.coordinators.get(position as usize),
        }
    }

    fn placement_mut(&mut self, place: Place) -> Result<&mut Placement, Refusal> {
        let found = match place {
            Place::Partition { topic, index } => {
                let name = self.topic_names.get(&topic);
                let topic = name.and_then(|name| self.topics.get_mut(name));
                topic.and_then(|it| Arc::make_mut(it).partitions.get_mut(index as usize))
            }
            Place::Coordinator(position) => {
                Arc::make_mut(&mut self.coordinators).get_mut(position as usize)
            }
        };
        found.ok_or_else(unknown_partition)
    }

    /// Applies each change independently, and replies with their outcomes.
    pub(crate) fn change_placements(
        &mut self,
        changes: impl IntoIterator<Item = (PlacementChange, Option<Expected>)>,
        since: u64,
    ) -> Reply {
        let change = |(change, expected): (_, Option<Expected>)| {
            self.change_placement(change, expected.as_ref(), since)
        };
        Reply::Moves(changes.into_iter().map(change).collect())
    }

    /// Starts or cancels the reassignment of a group, unless it was planned for another state.
    pub(crate) fn change_placement(
        &mut self,
        change: PlacementChange,
        expected: Option<&Expected>,
        since: u64,
    ) -> Result<(), Refusal> {
        if let Some(expected) = expected {
            self.check_expected(&change, expected)?;
        }
        let (brokers, level) = (self.brokers.clone(), self.feature_level);
        let placement = self.placement_mut(change.place)?;
        match change.replicas {
            None => placement.cancel_move(since)?,
            Some(to) => {
                check_replicas(&to)?;
                // All brokers must compute the same replicas, including those with an earlier
                // version.
                let to = if level >= ARRIVALS {
                    placement.arrivals(&to, since)
                } else {
                    to
                };
                placement.start_reassignment(to, since);
                if let Some(moving) = &mut placement.moving {
                    moving.is_rebalance = expected.is_some_and(Expected::is_rebalance);
                }
            }
        }
        // A broker may have registered another directory since its replica was chosen.
        placement.update(&brokers);
        Ok(())
    }

    pub(crate) fn end_move(&mut self, place: Place, since: u64) -> Result<(), Refusal> {
        self.placement_mut(place)?.end_move(since)
    }
}

/// Checks that a partition has at least one replica, and at most one per broker.
pub(crate) fn check_replicas(replicas: &[ReplicaId]) -> Result<(), Refusal> {
    let brokers: BTreeSet<u32> = replicas.iter().map(|replica| replica.broker).collect_tree();
    if replicas.is_empty() || brokers.len() != replicas.len() {
        return Err(Refusal::new(
            ResponseError::InvalidReplicaAssignment,
            "a partition needs at least one replica, and its replicas must be on different brokers",
        ));
    }
    Ok(())
}

pub(crate) fn unknown_partition() -> Refusal {
    let message = "This server does not host this topic-partition.";
    Refusal::new(ResponseError::UnknownTopicOrPartition, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::replacement::tests::{on, replica};

    fn holders(placement: &Placement) -> Vec<u32> {
        placement.holders().map(|it| it.broker).collect()
    }

    #[test]
    fn the_old_replicas_stay_until_the_reassignment_completes() {
        let mut placed = Placement::new(1024, on(&[1, 2, 3]));
        placed.start_reassignment(on(&[4, 2]), 7);
        assert_eq!(holders(&placed), [4, 2, 1, 3]);
        assert!(placed.adding().eq(&on(&[4])));
        assert_eq!(placed.initial_voters(), on(&[1, 2, 3]));
        assert!(placed.end_move(6).is_err(), "an earlier reassignment");
        assert_eq!(placed.end_move(7), Ok(()));
        assert_eq!(placed.end_move(7), Ok(()), "a retry");
        assert_eq!(holders(&placed), [4, 2]);
        assert!(placed.first_voters(replica(2, 1)).is_empty());
    }

    #[test]
    fn a_cancellation_restores_the_replicas_from_before_the_first_reassignment() {
        let mut placed = Placement::new(1024, on(&[1, 2, 3]));
        assert!(placed.cancel_move(6).is_err(), "none");
        placed.start_reassignment(on(&[4, 5, 6]), 7);
        placed.start_reassignment(on(&[5, 7]), 8);
        assert_eq!(holders(&placed), [5, 7, 4, 6, 1, 2, 3]);
        assert_eq!(placed.cancel_move(9), Ok(()));
        assert_eq!(placed.replicas, on(&[1, 2, 3]));
        // The added replicas may have become voters, so the group's leader must remove them first.
        assert_eq!(holders(&placed), [1, 2, 3, 5, 7, 4, 6]);
        assert!(placed.cancel_move(10).is_err(), "already cancelled");
        assert_eq!(placed.end_move(9), Ok(()));
        assert_eq!(placed.moving, None);
    }

    #[test]
    fn reordering_replicas_starts_no_reassignment() {
        let mut placed = Placement::new(1024, on(&[1, 2, 3]));
        placed.start_reassignment(on(&[3, 1, 2]), 7);
        assert_eq!((placed.replicas, placed.moving), (on(&[3, 1, 2]), None));
    }
}
