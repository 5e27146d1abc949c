//! Executes the membership changes of a leader.

use std::collections::BTreeSet;

use drave_primitives::CollectTree;
use futures_util::future::BoxFuture;
use openraft::ChangeMembers;
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::impls::EmptyNode;
use openraft::raft::Precondition;
use tracing::debug;

use crate::openraft::entry::CommittedLeaderId;
use crate::replica::inner::ReplicaInner;
use crate::types::{ProposeError, ReplicaId};

/// A change of a group's voters or learners.
pub(crate) enum MemberChange {
    /// The former voters leave the group.
    ReplaceVoters(BTreeSet<ReplicaId>),
    /// The voter stays in the group as a learner.
    DemoteVoter(ReplicaId),
    AddLearners(BTreeSet<ReplicaId>),
    RemoveLearners(BTreeSet<ReplicaId>),
}

impl From<MemberChange> for ChangeMembers<ReplicaId, EmptyNode> {
    fn from(change: MemberChange) -> Self {
        match change {
            MemberChange::ReplaceVoters(voters) => Self::ReplaceAllVoters(voters),
            MemberChange::DemoteVoter(voter) => Self::RemoveVoters(BTreeSet::from([voter])),
            MemberChange::AddLearners(learners) => {
                let nodes = learners.into_iter().map(|it| (it, EmptyNode::new()));
                Self::AddNodes(nodes.collect_tree())
            }
            MemberChange::RemoveLearners(learners) => Self::RemoveNodes(learners),
        }
    }
}

impl ReplicaInner {
    /// Makes the change if this replica still leads `term`. The caller sets the deadline.
    pub(crate) fn change_members(
        &self,
        term: u64,
        change: MemberChange,
    ) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(self.try_to_change(term, change))
    }

    /// Retries a change that openraft refused or left incomplete because the new voters had not
    /// responded yet.
    async fn try_to_change(&self, term: u64, change: MemberChange) -> Result<(), ProposeError> {
        let keep_as_learners = matches!(change, MemberChange::DemoteVoter(_));
        let change = ChangeMembers::from(change);
        let instance = self.raft.instance.wake().await;
        let instance = instance.ok_or(ProposeError::Closed)?;
        loop {
            self.confirm_quorum().await?;
            let in_term = Precondition::CommittedLeaderId {
                committed_leader_id: CommittedLeaderId::new(term),
            };
            let changed =
                instance.change_membership_if(change.clone(), keep_as_learners, [in_term]);
            let Err(error) = changed.await else {
                return Ok(());
            };
            debug!(group = %self.id, %error, "membership not changed");
            let forward = match error.api_error() {
                Some(ClientWriteError::ForwardToLeader(forward)) => Some(forward.reason),
                _ => None,
            };
            if forward != Some(ForwardReason::LeaseExpired) {
                return Err(self.not_leader());
            }
        }
    }
}
