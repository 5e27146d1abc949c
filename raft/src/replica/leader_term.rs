//! [`LeaderTerm`]: a replica's leadership in one term, and the membership changes that it can make.
//!
//! A caller first determines the desired membership and then changes it. If another replica has led
//! in between, that decision may be stale, even if this replica is the leader again. A change is
//! therefore rejected in any other term.

use std::time::Duration;

use drave_primitives::CollectTree;

use crate::openraft::member_changes::MemberChange;
use crate::replica::handle::{GroupStatus, Replica};
use crate::types::{ProposeError, ReplicaId};

/// The leadership of a replica in one term.
pub struct LeaderTerm {
    group: Replica,
    term: u64,
}

impl Replica {
    /// Returns this replica's current leadership, if the replica may serve requests.
    pub fn leader_term(&self) -> Result<LeaderTerm, ProposeError> {
        let term = self.ready_term().ok_or_else(|| self.inner.not_leader())?;
        let group = self.clone();
        Ok(LeaderTerm { group, term })
    }
}

impl LeaderTerm {
    /// Status of the group, while the replica serves in this term.
    pub fn status(&self) -> Option<GroupStatus> {
        let status = self.group.status();
        (self.group.ready_term() == Some(self.term)).then_some(status)
    }

    /// As [`LeaderTerm::status`], after a quorum has confirmed that no other leader was elected
    /// before this call. A deposed leader may be unaware of its successor and its membership
    /// changes.
    pub async fn confirmed_status(&self, timeout: Duration) -> Result<GroupStatus, ProposeError> {
        self.group.read_barrier(timeout).await?;
        self.status().ok_or_else(|| self.group.inner.not_leader())
    }

    /// Makes `voters` the voters of the group. The new voters first catch up as learners, and then
    /// the old voters are removed.
    pub async fn change_voters(
        &self,
        voters: Vec<ReplicaId>,
        timeout: Duration,
    ) -> Result<(), ProposeError> {
        let known = self.group.status();
        let is_new = |it: &&ReplicaId| !known.voters.contains(it) && !known.learners.contains(it);
        let new = voters.iter().filter(is_new).copied().collect();
        self.add_learners(new, timeout).await?;
        let voters = voters.into_iter().collect_tree();
        self.change(MemberChange::ReplaceVoters(voters), timeout)
            .await
    }

    /// Makes a voter a learner.
    pub async fn demote_voter(
        &self,
        voter: ReplicaId,
        timeout: Duration,
    ) -> Result<(), ProposeError> {
        self.change(MemberChange::DemoteVoter(voter), timeout).await
    }

    /// Adds replicas that receive the log and don't vote.
    pub async fn add_learners(
        &self,
        learners: Vec<ReplicaId>,
        timeout: Duration,
    ) -> Result<(), ProposeError> {
        if learners.is_empty() {
            return Ok(());
        }
        let learners = learners.into_iter().collect_tree();
        self.change(MemberChange::AddLearners(learners), timeout)
            .await
    }

    /// Removes learners from the group.
    pub async fn remove_learners(
        &self,
        learners: Vec<ReplicaId>,
        timeout: Duration,
    ) -> Result<(), ProposeError> {
        let learners = learners.into_iter().collect_tree();
        self.change(MemberChange::RemoveLearners(learners), timeout)
            .await
    }

    async fn change(&self, change: MemberChange, timeout: Duration) -> Result<(), ProposeError> {
        let changed = self.group.inner.change_members(self.term, change);
        let changed = tokio::time::timeout(timeout, changed).await;
        changed.unwrap_or(Err(ProposeError::Unknown))
    }
}
