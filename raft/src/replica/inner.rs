//! The state that a replica's tasks share, and the I/O shell around its leadership state machine.
//!
//! The state machine (`crate::replica::leadership`) turns events into actions. This module executes
//! the synchronous actions. The task that reported the event executes the asynchronous actions.

use std::any::TypeId;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use drave_storage::{GroupId, SharedLog, abort};
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::debug;

use crate::log::repairs::{Lifecycle, Repairs};
use crate::node::clock::Clock;
use crate::node::election_schedule::{Distance, Elections, Urgency};
use crate::node::leaders::Leaders;
use crate::openraft::apply::Progress;
use crate::openraft::entry::{EntryId, entry_id};
use crate::openraft::group::OpenraftGroup;
use crate::openraft::network::Network;
use crate::openraft::runtime::Tasks;
use crate::planted_bugs;
use crate::replica::leadership::{Action, Event, GroupView, LEASE};
use crate::replica::leadership_cell::LeadershipCell;
use crate::replication::divergence::ReplicaHistory;
use crate::replication::messages::TermCheck;
use crate::transport::Transport;
use crate::types::{Leadership, ProposeError, ReplicaId};

/// A dropped runtime cancels all of its tasks within this time.
const RUNTIME_END: Duration = Duration::from_millis(500);
/// One step of an election or a transfer may take as long as this many durable writes.
const STEP_TIMEOUT_WRITES: u32 = 4;

/// Shared by the handles and the tasks of a replica.
pub(crate) struct ReplicaInner {
    pub(crate) id: GroupId,
    pub(crate) replica: ReplicaId,
    pub(crate) raft: OpenraftGroup,
    /// Runs the tasks that forward appends, and also openraft's tasks if the group holds records.
    pub(crate) tasks: Tasks,
    pub(crate) leadership: LeadershipCell,
    /// Whether this replica was the only voter on its broker at the last leadership event.
    pub(crate) is_sole_voter_here: AtomicBool,
    /// Index of the last uncommitted entry that was refused for lack of disk space, and the time of
    /// the first refusal.
    pub(crate) refused: std::sync::Mutex<Option<(u64, tokio::time::Instant)>>,
    /// Whether the last append with entries was refused for lack of disk space.
    pub(crate) lacks_space: AtomicBool,
    /// See [`crate::Replica::promise_replicas`].
    pub(crate) promised_replicas: AtomicUsize,
    /// Entry that a leader must have; see `crate::recovery::restoration`.
    pub(crate) floor: Option<EntryId>,
    pub(crate) network: Arc<Network>,
    /// See [`crate::Replica::overtaken_followers`].
    pub(crate) overtaken: std::sync::Mutex<Vec<ReplicaId>>,
    /// Type of the state machine; [`crate::Group`] checks it.
    pub(crate) machine: TypeId,
    /// Provides the timestamps of proposals.
    pub(crate) clock: Arc<Clock>,
    /// Whether the log holds records, so that only [`crate::Replica::purge_before`] purges it.
    /// Other groups purge their logs after checkpoints.
    pub(crate) purged_by_owner: bool,
    pub(crate) log: SharedLog,
    pub(crate) history: ReplicaHistory,
    pub(crate) repairs: Arc<Repairs>,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) progress: Arc<Progress>,
    pub(crate) transport: Arc<Transport>,
    pub(crate) leaders: Arc<Leaders>,
    pub(crate) elections: Arc<Elections>,
    /// Turns true when the replica is closed.
    pub(crate) closed: watch::Sender<bool>,
}

impl ReplicaInner {
    /// Passes an event to the leadership state machine, and executes the synchronous actions.
    /// Returns all actions; the caller executes the asynchronous actions.
    pub(crate) fn step(&self, event: Event) -> Vec<Action> {
        let mut record = self.leadership.lock();
        if self.is_closed() {
            return Vec::new();
        }
        let view = self.view(record.placement());
        let voters = view.raft.voters.iter();
        let here = voters.filter(|voter| voter.broker == self.replica.broker);
        (self.is_sole_voter_here).store(here.eq([&self.replica]), Ordering::Relaxed);
        self.network.voters.set(&view.raft.voters);
        let actions = record.step(event, &view, Instant::now());
        self.leadership.set_ready_term(record.ready_term());
        for action in &actions {
            self.act(*action);
        }
        actions
    }

    /// Builds the current view of the group from openraft's state and the peers' announcements.
    fn view(&self, placement: &[ReplicaId]) -> GroupView {
        let mut raft = self.raft.view();
        let announced = self.leaders.get(self.id);
        // openraft learns of a higher term only if it runs, can store the term and reaches a
        // replica that has it.
        let is_deposed = raft.leads && announced.is_some_and(|it| it.term > raft.term);
        if is_deposed {
            (raft.leader, raft.leads) = (None, false);
        }
        let announced =
            announced.filter(|announced| self.transport.is_process_alive(announced.leader));
        let announced = announced.map(|announced| {
            // The announcement identifies the leader's node. Map it to this group's replica id.
            let mut members = raft.voters.iter().chain(placement);
            let leader = members.find(|member| member.is_on(announced.leader.replica));
            Leadership {
                term: announced.term,
                leader: leader.copied().unwrap_or(announced.leader.replica),
            }
        });
        let mut alive = raft.voters.clone();
        let leaders = raft
            .leader
            .into_iter()
            .chain(announced.map(|announced| announced.leader));
        for replica in placement.iter().copied().chain(leaders) {
            if !alive.contains(&replica) {
                alive.push(replica);
            }
        }
        alive.retain(|replica| self.transport.is_replica_alive(*replica));
        let voters = raft.voters.iter().copied();
        GroupView {
            alive,
            applied_term: self.progress.applied_term(),
            announced,
            appended: self.leadership.appended(),
            unfit: Vec::from_iter(voters.filter(|voter| self.is_unfit(*voter, &raft.voters))),
            is_deposed,
            voted: self.network.log.voted_at(),
            step_timeout: self.step_timeout(),
            raft,
        }
    }

    /// Whether another voter would lead better, because of the replica's disk or its links.
    pub(crate) fn is_unfit(&self, replica: ReplicaId, voters: &[ReplicaId]) -> bool {
        let flow = &self.network.flow;
        let faster = voters.iter().filter(|voter| {
            flow.is_much_faster(voter.broker, replica.broker)
                && self.transport.is_replica_alive(**voter)
        });
        flow.disk_health(replica.broker).is_stalled() && faster.count() > voters.len() / 2
            || self.is_cut_off(replica, voters)
    }

    /// Whether the replica is alive but reaches no majority with sound disks, while another voter
    /// does. The replica could not commit as the leader, although its heartbeats arrive.
    pub(crate) fn is_cut_off(&self, replica: ReplicaId, voters: &[ReplicaId]) -> bool {
        let (transport, flow) = (&self.transport, &self.network.flow);
        let can_commit = |leader: ReplicaId| {
            let stores = |it: &&ReplicaId| {
                transport.reaches(leader, **it)
                    && !flow.disk_health(it.broker).is_stalled()
                    && !flow.has_witnessed_stall(leader.broker, it.broker)
            };
            voters.iter().filter(stores).count() > voters.len() / 2
        };
        transport.is_partially_connected()
            && !planted_bugs::KEEP_CUT_OFF_LEADERS.is_planted()
            && transport.is_replica_alive(replica)
            && !can_commit(replica)
            && voters.iter().copied().any(can_commit)
    }

    /// How long one step of an election or a transfer may take, at the voters' measured latency.
    pub(crate) fn step_timeout(&self) -> Duration {
        let (flow, voters) = (&self.network.flow, self.network.voters.load());
        let fit = voters.iter().filter(|it| !self.is_unfit(**it, &voters));
        let latency = fit.map(|voter| flow.latency_of(voter.broker)).max();
        (self.transport).extended(latency.unwrap_or_default() * STEP_TIMEOUT_WRITES)
    }

    pub(crate) fn distance(&self) -> Distance {
        let network = &self.network;
        Distance::of(network.flow.majority_round_trip(&network.voters.load()))
    }

    /// Runs `work` for at most `base` plus the step timeout, which grows during a slow sync.
    pub(crate) async fn with_step_timeout<T>(
        &self,
        base: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let (began, mut work) = (Instant::now(), std::pin::pin!(work));
        while let Some(left) = (base + self.step_timeout()).checked_sub(began.elapsed())
            && !left.is_zero()
        {
            if let Ok(output) = timeout(left.min(base), &mut work).await {
                return Some(output);
            }
        }
        None
    }

    /// Executes an action under the leadership lock, so that leader changes are published in order.
    fn act(&self, action: Action) {
        match action {
            Action::Publish(known) => self.leadership.publish(known),
            Action::Announce(term) => {
                debug!(group = %self.id, term, "leads");
                let process = self.transport.identity();
                self.leaders.announce(process, self.id, term);
            }
            Action::CheckAt(at) => {
                let urgency = Urgency::of(self.raft.instance.is_parked());
                self.elections.check_at(self.id, at, urgency);
            }
            Action::CheckSoon => self.elections.check_soon(self.id),
            Action::CheckNotBefore(until) => self.elections.postpone(self.id, until),
            Action::EndElection => self.elections.campaign_ended(self.id),
            Action::Campaign { refusals_max } => {
                debug!(group = %self.id, "starting an election");
                self.network.votes.set_withdrawn(false);
                // A sole voter wins immediately, and takes no campaign slot.
                if let Some(refusals_max) = refusals_max {
                    self.elections
                        .campaign_started(self.id, refusals_max, self.distance());
                }
            }
            Action::Withdraw => self.network.votes.set_withdrawn(true),
            Action::EndCommitWaits => self.leadership.end_commit_waits(),
            Action::CheckQuorum
            | Action::RefuseWrite
            | Action::DenyPreVote(_)
            | Action::AwaitLease
            | Action::DenyRival
            | Action::TransferToPreferred(_)
            | Action::TransferTo(_)
            | Action::AwaitSuccessor => {}
        }
    }

    /// Lets a parked replica elect a leader or catch up its followers before other parked replicas.
    pub(crate) fn prioritize(&self) {
        let is_parked = self.raft.instance.is_parked();
        if self.raft.leading_term().is_none() {
            if self.elections.is_scheduled(self.id) {
                // Overdue replicas take turns again, so that only one of them campaigns. A woken
                // replica keeps its election backoff.
                let actions = is_parked.then(|| self.step(Event::LeaderStalled));
                let turn = actions
                    .into_iter()
                    .flatten()
                    .find_map(|action| match action {
                        Action::CheckAt(at) => Some(at),
                        _ => None,
                    });
                self.elections.hasten(self.id, turn);
            }
        } else if is_parked && (self.raft.slowest_follower(|it| self.can_store(it))).is_some() {
            let instance = self.raft.instance.clone();
            tokio::spawn(async move { instance.wake().await });
        }
    }

    /// Whether the replica's broker is alive, and its disk completes syncs in time.
    pub(crate) fn can_store(&self, replica: ReplicaId) -> bool {
        let flow = &self.network.flow;
        self.transport.is_replica_alive(replica)
            && !flow.disk_health(replica.broker).delays_writes()
    }

    /// Sets the order in which the replicas stand for election, the preferred leader first.
    pub(crate) fn set_placement(&self, replicas: Vec<ReplicaId>) {
        let is_known = self.leadership.lock().placement() == replicas;
        if !is_known {
            self.step(Event::Placed(replicas));
        }
    }

    /// Returns the usable voter with the longest log, excluding this replica. The placement breaks
    /// ties.
    pub(crate) fn successor(&self, is_usable: impl Fn(ReplicaId) -> bool) -> Option<ReplicaId> {
        let placement = self.leadership.lock().placement().to_vec();
        self.raft.successor(&placement, is_usable)
    }

    /// Forwards openraft's state changes to the leadership state machine, until the replica is
    /// closed.
    pub(crate) async fn follow(&self) {
        let mut changes = self.raft.instance.server_changes();
        loop {
            self.step(Event::Changed);
            let followers = self.raft.followers();
            (self.network.streams).interrupt_unless(|follower| followers.contains(&follower));
            let assert_progress = tokio::select! {
                changed = changes.next() => changed,
                () = self.progress.raft_entry_applied() => true,
                () = self.closed() => return,
            };
            let failure = self.raft.failure();
            if self.is_closed() {
                return;
            }
            if failure.is_some() || !assert_progress {
                // A dropped runtime may cancel openraft's tasks first. This task is then cancelled
                // here.
                sleep(RUNTIME_END).await;
                if self.is_closed() {
                    return;
                }
                // Peers rely on this node for the group. A broker that continued without this
                // replica would neither serve the group nor let another broker take over.
                let group = self.id;
                abort(&format_args!(
                    "the Raft instance of group {group} failed: {failure:?}"
                ));
            }
        }
    }

    /// Closes the replica: it stops serving, and its tasks exit.
    pub(crate) fn close(&self) {
        let _no_step = self.leadership.lock();
        self.closed.send_replace(true);
        self.leadership.set_ready_term(None);
    }

    pub(crate) fn is_closed(&self) -> bool {
        *self.closed.borrow()
    }

    /// Whether this replica has the floor entry, which a leader must have.
    pub(crate) fn reaches_floor(&self) -> bool {
        let last = || self.log.state().last;
        self.floor.is_none() || last().map(|(index, term)| entry_id(term, index)) >= self.floor
    }

    pub(crate) async fn closed(&self) {
        let mut closed = self.closed.subscribe();
        // An error means that the sender was dropped with the replica.
        drop(closed.wait_for(|closed| *closed).await);
    }

    /// Waits until a quorum has confirmed this replica's leadership, and all earlier commits are
    /// applied. Does not time out on a slow quorum: the caller sets the deadline.
    pub(crate) fn confirm_quorum(&self) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async {
            let mut lost_quorum = std::pin::pin!(self.leadership.lost_quorum());
            let mut wait = LEASE + self.step_timeout();
            // openraft would log an error for each call after the replica is closed.
            while !self.is_closed() {
                let confirmed = tokio::select! {
                    confirmed = self.check_quorum(wait) => confirmed,
                    () = &mut lost_quorum => Some(false),
                };
                match confirmed {
                    Some(true) => return Ok(()),
                    None if !self.step(Event::Write).contains(&Action::RefuseWrite) => wait *= 2,
                    _ => return Err(self.not_leader()),
                }
            }
            Err(ProposeError::Closed)
        })
    }

    /// One attempt of [`ReplicaInner::confirm_quorum`]; `None` without a quorum within `wait`.
    async fn check_quorum(&self, wait: Duration) -> Option<bool> {
        let Some(term) = self.raft.leading_term() else {
            return Some(false);
        };
        // A parked leader has applied its whole log.
        if self.raft.instance.is_parked() {
            let deadline = Instant::now() + wait;
            match self.check_term(term, wait).await {
                TermCheck::Confirmed => return Some(true),
                // A woken leader appends an entry, and cannot be parked until that is committed.
                TermCheck::NoMajority => {
                    sleep_until(deadline).await;
                    return None;
                }
                TermCheck::Superseded => {}
            }
        }
        self.raft.check_quorum(wait).await
    }

    /// Confirms leadership with a quorum, and reports the check to the leadership state machine.
    pub(crate) async fn reconfirm_quorum(&self) {
        let outcome = timeout(LEASE, self.confirm_quorum()).await;
        if !matches!(outcome, Ok(Ok(()))) {
            debug!(group = %self.id, "failed to confirm leadership with a quorum");
        }
        self.step(Event::QuorumChecked);
    }

    /// Writes a blank entry. Returns its index if it was committed.
    pub(crate) async fn write_blank(&self) -> Option<u64> {
        if self.leadership.ready_term().is_none() {
            self.confirm_quorum().await.ok()?;
        }
        self.raft.write_blank().await
    }

    /// Error for a proposal that was not appended.
    pub(crate) fn not_leader(&self) -> ProposeError {
        ProposeError::NotLeader {
            leadership: self.leadership.published(),
        }
    }
}
