//! [`GroupMembership`]: openraft's membership, with a flat list of its members.
//!
//! openraft looks up a member's role more than 50 times per entry, and its own membership searches
//! four trees each time. Quorums and membership changes still use openraft's rules.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt;
use std::ops::Deref;

use openraft::errors::MembershipError;
use openraft::impls::EmptyNode;
use openraft::membership::{NodeRef, NodeRole, RaftMembership, RaftMembershipEdit};
use openraft::{ChangeMembers, Membership};

use crate::types::ReplicaId;

type Sets = Membership<ReplicaId, EmptyNode>;

/// The voters and learners of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupMembership {
    sets: Sets,
    /// Each member of `sets`, and whether it is a voter.
    members: Box<[(ReplicaId, bool)]>,
}

impl From<Sets> for GroupMembership {
    fn from(sets: Sets) -> GroupMembership {
        let is_voter = |id| sets.get_joint_config().iter().any(|set| set.contains(id));
        let members = sets.nodes().map(|(id, _)| (*id, is_voter(id))).collect();
        GroupMembership { sets, members }
    }
}

impl Deref for GroupMembership {
    type Target = Sets;

    fn deref(&self) -> &Sets {
        &self.sets
    }
}

impl fmt::Display for GroupMembership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.sets.fmt(f)
    }
}

impl RaftMembership for GroupMembership {
    type NodeId = ReplicaId;
    type Node = EmptyNode;
    type QuorumSet = Vec<BTreeSet<ReplicaId>>;
    type Iter = std::vec::IntoIter<ReplicaId>;

    fn get_node(&self, replica: &ReplicaId) -> Option<NodeRef<'_, EmptyNode>> {
        let &(_, is_voter) = self.members.iter().find(|(id, _)| id == replica)?;
        let mut role = NodeRole::ReceiveLogs;
        if is_voter {
            role |= NodeRole::Campaigner;
        }
        Some(NodeRef {
            node: &EmptyNode {},
            role,
            is_read_voter: is_voter,
            is_write_voter: is_voter,
        })
    }

    fn node_ids(&self) -> Self::Iter {
        self.sets.node_ids()
    }

    fn read_quorum_set(&self) -> Self::QuorumSet {
        self.sets.read_quorum_set()
    }

    fn write_quorum_set(&self) -> Self::QuorumSet {
        self.sets.write_quorum_set()
    }

    fn supports_direct_transition_to(&self, other: &Self) -> bool {
        self.sets.supports_direct_transition_to(&other.sets)
    }

    fn joint_with(&self, goal: &Self) -> Self {
        self.sets.joint_with(&goal.sets).into()
    }
}

impl RaftMembershipEdit<GroupMembership> for ChangeMembers<ReplicaId, EmptyNode> {
    type Error = Infallible;

    fn apply(
        self,
        membership: &GroupMembership,
        retain: bool,
    ) -> Result<GroupMembership, MembershipError<ReplicaId, Infallible>> {
        RaftMembershipEdit::<Sets>::apply(self, &membership.sets, retain).map(GroupMembership::from)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    fn replica() -> impl Strategy<Value = ReplicaId> {
        (0..3u32, 0..2u128).prop_map(|(broker, directory)| ReplicaId { broker, directory })
    }

    proptest! {
        #[test]
        fn a_replica_has_the_same_role_as_in_openrafts_membership(
            voters in vec(btree_set(replica(), 0..4), 0..3),
            learners in vec(replica(), 0..3),
            replica in replica(),
        ) {
            let sets = Sets::new_with_defaults(voters, learners);
            let flat = GroupMembership::from(sets.clone());
            prop_assert_eq!(flat.get_node(&replica), RaftMembership::get_node(&sets, &replica));
        }
    }
}
