//! [`OpenraftGroup`]: wraps the leadership queries and commands that this crate sends to a group's
//! openraft instance. A command wakes a parked replica, and a query does not.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, LinearizableReadError};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use tracing::debug;

use crate::openraft::config::Types;
use crate::openraft::entry::EntryId;
use crate::openraft::instance::{Instance, InstanceCell};
use crate::replica::leadership::RaftView;
use crate::replication::messages::RaftVote;
use crate::types::ReplicaId;

pub(crate) struct OpenraftGroup {
    replica: ReplicaId,
    /// Handles entries, membership changes and peer requests.
    pub(crate) instance: Arc<InstanceCell>,
}

fn end_of(last: &Option<EntryId>) -> u64 {
    last.as_ref().map_or(0, |id| id.index() + 1)
}

impl OpenraftGroup {
    pub(crate) fn new(replica: ReplicaId, instance: Arc<InstanceCell>) -> OpenraftGroup {
        OpenraftGroup { replica, instance }
    }

    /// The current leader, term and voters.
    pub(crate) fn view(&self) -> RaftView {
        self.instance.server_metrics(|metrics| {
            let leads = metrics.state == ServerState::Leader;
            // openraft reports the replica in its vote as the leader. After a restart, the vote may
            // name this broker's replica, which no longer leads.
            let other = metrics
                .current_leader
                .filter(|leader| leader.broker != self.replica.broker);
            RaftView {
                term: metrics.vote.leader_id.term,
                leader: if leads { Some(self.replica) } else { other },
                leads,
                voters: metrics.membership_config.membership().voter_ids().collect(),
            }
        })
    }

    /// The voters: one set, or two during a change.
    pub(crate) fn voter_sets(&self) -> Vec<BTreeSet<ReplicaId>> {
        self.instance.server_metrics(|metrics| {
            metrics
                .membership_config
                .membership()
                .get_joint_config()
                .clone()
        })
    }

    /// The members to which this replica sends entries; none unless it leads.
    pub(crate) fn followers(&self) -> Vec<ReplicaId> {
        self.instance.server_metrics(|metrics| {
            let members = metrics.membership_config.membership().nodes();
            let members = members.filter(|_| metrics.state == ServerState::Leader);
            members.map(|(replica, _)| *replica).collect()
        })
    }

    /// Whether a change of voters is in progress.
    pub(crate) fn is_changing_voters(&self) -> bool {
        self.instance.server_metrics(|metrics| {
            let membership = metrics.membership_config.membership();
            membership.get_joint_config().len() > 1
        })
    }

    /// Returns the term in which this replica is the leader, even if it may not serve requests yet.
    pub(crate) fn leading_term(&self) -> Option<u64> {
        self.instance.server_metrics(|metrics| {
            (metrics.state == ServerState::Leader).then_some(metrics.vote.leader_id.term)
        })
    }

    pub(crate) fn vote(&self) -> RaftVote {
        self.instance.server_metrics(|metrics| metrics.vote)
    }

    /// Returns whether this replica is the only voter, according to its own log.
    pub(crate) fn is_only_voter(&self) -> bool {
        self.view().voters == [self.replica]
    }

    /// Returns the error with which openraft has stopped this replica, if any.
    pub(crate) fn failure(&self) -> Option<String> {
        self.instance.metrics(|metrics| {
            let failure = metrics.running_state.as_ref().err();
            failure.map(|failure| format!("{failure:?}"))
        })
    }

    /// Stands for election, with a pre-vote first.
    pub(crate) async fn campaign(&self) {
        // openraft's leader lease never expires. A transfer request with a nonexistent target
        // releases the lease.
        let release = TransferLeaderRequest::new(self.vote(), ReplicaId::default(), None);
        let was_parked = self.instance.is_parked();
        self.request(async |core| {
            if was_parked {
                // openraft skips the pre-vote until the clock has advanced since its start.
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            drop(core.handle_transfer_leader(release).await?);
            core.trigger().elect(true).await
        })
        .await;
    }

    /// Responds to a vote request, and ignores openraft's lease: the candidate has passed a
    /// pre-vote, or is the target of a transfer. Returns `None` if openraft has stopped.
    pub(crate) async fn vote_for(
        &self,
        mut request: VoteRequest<Types>,
    ) -> Option<VoteResponse<Types>> {
        let core = self.instance.wake().await?;
        // A transfer from the current leader overrides its lease.
        request.leadership_transfer_from = Some(self.vote());
        core.vote(request).await.ok()
    }

    /// Responds to a pre-vote as openraft would, but ignores openraft's lease. Returns `None` if
    /// openraft has stopped.
    pub(crate) async fn pre_vote(
        &self,
        request: VoteRequest<Types>,
    ) -> Option<VoteResponse<Types>> {
        let response = match self.instance.parked_notice() {
            // A parked leader has applied its whole log.
            Some(notice) => VoteResponse::new(notice.vote, notice.prev_log_id, false),
            None => (self.instance.wake().await?.pre_vote(request.clone()).await).ok()?,
        };
        Some(VoteResponse {
            vote_granted: request.vote >= response.vote
                && request.last_log_id >= response.last_log_id,
            ..response
        })
    }

    /// Checks with a quorum that this replica still leads. openraft steps down if it learns of
    /// another leader. Returns `None` if no quorum has responded within `wait`.
    pub(crate) async fn check_quorum(&self, wait: Duration) -> Option<bool> {
        let read_index = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(wait);
        let Some(core) = self.instance.wake().await else {
            return Some(false);
        };
        let outcome = core.ensure_linearizable(read_index).await;
        match outcome.as_ref().map_err(|error| error.api_error()) {
            Err(Some(LinearizableReadError::QuorumNotEnough(_))) => None,
            outcome => Some(outcome.is_ok()),
        }
    }

    /// Writes a blank entry. Returns its index if it was committed.
    pub(crate) async fn write_blank(&self) -> Option<u64> {
        let core = self.instance.wake().await?;
        Some(core.write_blank().await.ok()?.log_id.index())
    }

    /// Waits until `follower` has synced the entry at `index`. Returns `false` if replication to
    /// the follower stops.
    pub(crate) async fn wait_synced(&self, follower: ReplicaId, index: u64) -> bool {
        let mut changes = self.instance.metrics_changes();
        loop {
            match self.follower_ends().iter().find(|(it, _)| *it == follower) {
                Some((_, end)) if *end > index => return true,
                Some(_) if changes.next().await => {}
                _ => return false,
            }
        }
    }

    /// Returns, for each follower, the index after the last entry that it is known to store.
    pub(crate) fn follower_ends(&self) -> Vec<(ReplicaId, u64)> {
        self.instance.metrics(|metrics| {
            let replicas = metrics.replication.iter().flatten();
            let followers = replicas.filter(|(replica, _)| **replica != self.replica);
            (followers.map(|(replica, last)| (*replica, end_of(last)))).collect()
        })
    }

    /// The entries that are in the snapshot, and that openraft has not purged yet.
    pub(crate) fn postponed_purge(&self) -> Range<u64> {
        self.instance
            .metrics(|metrics| end_of(&metrics.purged)..end_of(&metrics.snapshot))
    }

    /// Starts a leadership transfer. From then on, this leader accepts no writes.
    pub(crate) async fn transfer_to(&self, successor: ReplicaId) {
        self.request(async |core| core.trigger().transfer_leader(successor).await)
            .await;
    }

    /// Aborts a leadership transfer by the group's only voter, whose log ends with `last`. openraft
    /// cannot cancel a transfer, and a leader cannot start an election. This replica therefore
    /// steps down by voting for `target`, which never receives that vote. This replica is then
    /// re-elected in the following term.
    pub(crate) async fn abort_transfer(&self, target: ReplicaId, last: Option<EntryId>) {
        let Some(term) = self.leading_term().filter(|_| target != self.replica) else {
            return;
        };
        let request = VoteRequest::new(RaftVote::new(term + 1, target), last);
        let response = self.vote_for(request).await;
        if response.is_some_and(|response| response.vote_granted) {
            self.take_over().await;
        }
    }

    /// Stands for election to succeed a leader that has announced its transfer to all voters.
    pub(crate) async fn take_over(&self) {
        self.request(async |core| core.trigger().elect(false).await)
            .await;
    }

    /// Sends the commit index to all replicas again, unless this replica is parked. A follower that
    /// never responds must not keep its leader from being parked, so this does not count as use.
    pub(crate) async fn resend_commit(&self) {
        if let Some(core) = self.instance.peek() {
            // An error means that the replica is closing.
            drop(core.trigger().heartbeat().await);
        }
    }

    /// Makes the checkpoint at the purge boundary the group's snapshot, and purges up to it.
    /// Returns whether openraft accepted the request.
    pub(crate) async fn purge(&self) -> bool {
        self.request(async |core| core.trigger().snapshot().await)
            .await
    }

    /// Purges up to the group's snapshot, which is at `boundary` or before it. openraft purges only
    /// when the snapshot advances. After it has stepped down, it does not resume a purge that it
    /// postponed as the leader.
    pub(crate) async fn resume_purge(&self, boundary: u64) {
        // openraft ignores an index that it has already scheduled, and caps others at the snapshot.
        self.request(async |core| core.trigger().purge_log(boundary + 1).await)
            .await;
    }

    /// Wakes the replica and sends a request to openraft. Returns whether openraft accepted it.
    async fn request(
        &self,
        call: impl AsyncFnOnce(Arc<Instance>) -> Result<(), Fatal<Types>>,
    ) -> bool {
        let Some(core) = self.instance.wake().await else {
            return false;
        };
        (call(core).await)
            .inspect_err(|error| debug!(%error, "a group is closing"))
            .is_ok()
    }

    /// Returns the other live voter with the longest log. `order` breaks ties.
    pub(crate) fn successor(
        &self,
        order: &[ReplicaId],
        is_alive: impl Fn(ReplicaId) -> bool,
    ) -> Option<ReplicaId> {
        self.instance.metrics(|metrics| {
            let matched = metrics.replication.as_ref();
            let voters = metrics.membership_config.membership().voter_ids();
            let others = voters.filter(|voter| *voter != self.replica && is_alive(*voter));
            others.max_by_key(|voter| {
                let last = matched.and_then(|matched| matched.get(voter).cloned().flatten());
                (last, order.iter().rev().position(|it| it == voter))
            })
        })
    }

    /// Returns the next index of the live replica that lags furthest behind this leader, or `None`
    /// if no replica lags.
    pub(crate) fn slowest_follower(&self, is_alive: impl Fn(ReplicaId) -> bool) -> Option<u64> {
        self.instance.metrics(|metrics| {
            let end = metrics.last_log_index.map_or(0, |index| index + 1);
            let replicas = metrics.replication.iter().flatten();
            let live = replicas.filter(|(replica, _)| is_alive(**replica));
            let next = live
                .map(|(_, id)| id.as_ref().map_or(0, |id| id.index() + 1))
                .min()?;
            (next < end).then_some(next)
        })
    }
}

/// Whether the instance, a follower of `leader`, started with all entries up to `last` and has
/// written nothing since. openraft does not know that those entries are durable. It would refuse to
/// take over until the leader writes again, which a transferring leader never does.
pub(crate) fn has_not_written_since_start(
    instance: &Instance,
    leader: RaftVote,
    last: Option<EntryId>,
) -> bool {
    let written = instance.watch_log_progress().get();
    let metrics = instance.metrics();
    let metrics = metrics.borrow_watched();
    written.is_none_or(|written| written.last_log_id.is_none())
        && metrics.vote == leader
        && metrics.last_log_index == last.map(|id| id.index())
}
