//! [`OpenraftGroup`]: wraps the leadership queries and commands that this crate sends to a group's
//! openraft instance.

use std::future::Future;

use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::VoteRequest;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Raft, ReadPolicy, ServerState};
use tracing::debug;

use crate::config::Types;
use crate::log::entry::EntryId;
use crate::machine::apply::Driver;
use crate::node::learner_pace::Members;
use crate::replica::leadership::RaftView;
use crate::replication::messages::RaftVote;
use crate::types::ReplicaId;

/// One replica, as openraft runs it.
pub(crate) struct OpenraftGroup {
    replica: ReplicaId,
    /// For entries, the membership, and requests of peers.
    pub(crate) core: Raft<Types, Driver>,
}

/// Follows the state of a replica.
pub(crate) struct Changes(WatchReceiverOf<Types, RaftServerMetrics<Types>>);

impl Changes {
    /// Waits for the next change. Returns `false` if openraft has stopped.
    pub(crate) async fn next(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }
}

impl OpenraftGroup {
    pub(crate) fn new(replica: ReplicaId, core: Raft<Types, Driver>) -> OpenraftGroup {
        OpenraftGroup { replica, core }
    }

    /// The present leader, term and voters.
    pub(crate) fn view(&self) -> RaftView {
        let metrics = self.core.server_metrics();
        let metrics = metrics.borrow_watched();
        let leads = metrics.state == ServerState::Leader;
        // openraft names the replica in the vote: after a restart that may be the one of this
        // broker, which no longer leads.
        let other = metrics
            .current_leader
            .filter(|leader| leader.broker != self.replica.broker);
        RaftView {
            term: metrics.vote.leader_id.term,
            leader: if leads { Some(self.replica) } else { other },
            leads,
            voters: metrics.membership_config.membership().voter_ids().collect(),
        }
    }

    /// The members, if there are learners.
    pub(crate) fn catching_up(&self) -> Members {
        let metrics = self.core.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let learners: Vec<ReplicaId> = membership.learner_ids().collect();
        let is_anybody = !learners.is_empty();
        Members {
            learners,
            voters: (membership.voter_ids().filter(|_| is_anybody)).collect(),
        }
    }

    /// Whether the group is between its old voters and new ones.
    pub(crate) fn is_changing_voters(&self) -> bool {
        let metrics = self.core.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        membership.get_joint_config().len() > 1
    }

    /// The term that this replica leads, whether it may serve yet or not.
    pub(crate) fn leading_term(&self) -> Option<u64> {
        let metrics = self.core.server_metrics();
        let metrics = metrics.borrow_watched();
        (metrics.state == ServerState::Leader).then_some(metrics.vote.leader_id.term)
    }

    pub(crate) fn vote(&self) -> RaftVote {
        self.core.server_metrics().borrow_watched().vote
    }

    /// Returns whether this replica is the only voter, as far as its own log tells.
    pub(crate) async fn is_only_voter(&self) -> bool {
        let replica = self.replica;
        let is_only = self.core.with_raft_state(move |state| {
            let membership = state.membership_state.effective();
            membership.voter_ids().eq([replica])
        });
        is_only.await.unwrap_or(false)
    }

    /// Follows the leader, the term and the voters.
    pub(crate) fn changes(&self) -> Changes {
        Changes(self.core.server_metrics())
    }

    /// Why openraft has stopped this replica, if it has.
    pub(crate) fn failure(&self) -> Option<String> {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        let failure = metrics.running_state.as_ref().err();
        failure.map(|failure| format!("{failure:?}"))
    }

    /// Stands for election, with a pre-vote first.
    pub(crate) async fn campaign(&self) {
        self.request(self.core.trigger().elect(true)).await;
    }

    /// Asks a quorum whether this replica still leads. openraft steps down if it hears of another
    /// leader.
    pub(crate) fn ask_quorum(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            let asked = self.core.ensure_linearizable(ReadPolicy::ReadIndex);
            asked.await.is_ok()
        })
    }

    /// Writes a blank entry. Returns whether it was committed.
    pub(crate) async fn write_blank(&self) -> bool {
        self.core.write_blank().await.is_ok()
    }

    /// Asks another replica to take over. From then on, this leader takes no more writes.
    pub(crate) async fn transfer_to(&self, successor: ReplicaId) {
        self.request(self.core.trigger().transfer_leader(successor))
            .await;
    }

    /// Ends the transfer of an only voter, whose log ends with `last`. openraft cannot cancel a
    /// transfer, and a leader cannot start an election. This replica therefore steps down by voting
    /// for `target`, which never receives that vote, and is elected again in the term after it.
    pub(crate) async fn abort_transfer(&self, target: ReplicaId, last: Option<EntryId>) {
        let Some(term) = self.leading_term().filter(|_| target != self.replica) else {
            return;
        };
        let request = VoteRequest::<Types> {
            vote: RaftVote::new(term + 1, target),
            last_log_id: last,
            leadership_transfer: true,
        };
        let response = self.core.vote(request).await;
        if response.is_ok_and(|response| response.vote_granted) {
            self.take_over().await;
        }
    }

    /// Whether this replica has written nothing since it was opened, and found all up to `last` then, as a follower of
    /// that leader. openraft doesn't know that this is on the disk, and would refuse to take over for as long as the
    /// leader writes nothing more, which one that hands over never does.
    pub(crate) fn has_only_found(&self, leader: RaftVote, last: Option<EntryId>) -> bool {
        let written = self.core.watch_log_progress().get();
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        written.is_none_or(|written| written.last_log_id.is_none())
            && metrics.vote == leader
            && metrics.last_log_index == last.map(|id| id.index())
    }

    /// Stands for election in place of a leader that hands over, which has told all voters.
    pub(crate) async fn take_over(&self) {
        self.request(self.core.trigger().elect(false)).await;
    }

    /// Replicates at once to the replica on a node that could not be reached, without waiting for
    /// the backoff.
    pub(crate) async fn replicate_to(&self, node: ReplicaId) {
        if let Some(replica) = self.member_on(node) {
            self.request(self.core.trigger().reset_backoff([replica]))
                .await;
        }
    }

    /// The member of the effective membership on that node.
    fn member_on(&self, node: ReplicaId) -> Option<ReplicaId> {
        let metrics = self.core.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let mut members = membership.voter_ids().chain(membership.learner_ids());
        members.find(|member| member.is_on(node))
    }

    /// Sends the commit index to all replicas again.
    pub(crate) async fn resend_commit(&self) {
        self.request(self.core.trigger().heartbeat()).await;
    }

    /// Makes the checkpoint at the purge boundary the group's snapshot, and purges up to it.
    /// Returns whether openraft has taken the request.
    pub(crate) async fn purge(&self) -> bool {
        self.request(self.core.trigger().snapshot()).await
    }

    /// Purges up to the group's snapshot, which is at `boundary` or before it. openraft purges only
    /// when the snapshot advances. After it has stepped down, it does not resume a purge that it
    /// postponed as the leader.
    pub(crate) async fn resume_purge(&self, boundary: u64) {
        // openraft ignores an index that is scheduled, and limits a later one to the snapshot.
        self.request(self.core.trigger().purge_log(boundary + 1))
            .await;
    }

    async fn request<E: std::fmt::Display>(
        &self,
        call: impl Future<Output = Result<(), E>>,
    ) -> bool {
        call.await
            .inspect_err(|error| debug!(%error, "a group is closing"))
            .is_ok()
    }

    /// The voter with the longest log among the other live ones.
    pub(crate) fn successor(&self, is_alive: impl Fn(ReplicaId) -> bool) -> Option<ReplicaId> {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref();
        let voters = metrics.membership_config.membership().voter_ids();
        let others = voters.filter(|voter| *voter != self.replica && is_alive(*voter));
        others.max_by_key(|voter| matched.and_then(|matched| matched.get(voter).cloned().flatten()))
    }

    /// Number of entries that a replica lacks, as its leader knows.
    pub(crate) fn lag_entries(&self, replica: ReplicaId) -> u64 {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref();
        let matched = matched.and_then(|matched| matched.get(&replica).cloned().flatten());
        let end = metrics.last_log_index.map_or(0, |index| index + 1);
        end.saturating_sub(matched.map_or(0, |id| id.index() + 1))
    }

    /// Next index of the live replica that is furthest behind this leader, if one is behind.
    pub(crate) fn slowest_follower(&self, is_alive: impl Fn(ReplicaId) -> bool) -> Option<u64> {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        let end = metrics.last_log_index.map_or(0, |index| index + 1);
        let replicas = metrics.replication.iter().flatten();
        let live = replicas.filter(|(replica, _)| is_alive(**replica));
        let next = live
            .map(|(_, id)| id.as_ref().map_or(0, |id| id.index() + 1))
            .min()?;
        (next < end).then_some(next)
    }
}
