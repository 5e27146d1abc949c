//! The state that a replica's tasks share, and the I/O shell around its leadership record.
//!
//! Events go to the record (`crate::replica::leadership`), which returns actions. This module
//! executes the actions that need no waiting. The task that reported the event executes the rest.

use std::any::TypeId;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use drave_storage::{GroupId, SharedLog, abort};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use crate::log::entry::{EntryId, entry_id};
use crate::log::repairs::{Lifecycle, Repairs};
use crate::machine::apply::Progress;
use crate::node::clock::Clock;
use crate::node::election_schedule::Elections;
use crate::node::leaders::Leaders;
use crate::node::learner_pace::{LearnerPace, Learners};
use crate::replica::leadership::{Action, Event, GroupView, LEASE};
use crate::replica::leadership_cell::LeadershipCell;
use crate::replica::openraft_group::OpenraftGroup;
use crate::replica::votes::Votes;
use crate::replication::notices::ServingFollowers;
use crate::replication::past::ReplicaHistory;
use crate::runtime::Tasks;
use crate::transport::Transport;
use crate::types::{Leadership, ProposeError, ReplicaId};

/// Within this time, a runtime that is dropped ends all of its tasks.
const RUNTIME_END: Duration = Duration::from_millis(500);

/// Shared by the handles and the tasks of a replica.
pub(crate) struct ReplicaInner {
    pub(crate) id: GroupId,
    /// Id of this replica in the group.
    pub(crate) replica: ReplicaId,
    pub(crate) raft: OpenraftGroup,
    /// Runs the feeds of appends, and openraft if the log is the data.
    pub(crate) tasks: Tasks,
    pub(crate) leadership: LeadershipCell,
    /// Whether it votes, and no other replica of its broker does; as of the last step.
    pub(crate) is_sole_voter_here: AtomicBool,
    /// Index of the last uncommitted entry that was refused for lack of disk space, and since when.
    pub(crate) refused: std::sync::Mutex<Option<(u64, tokio::time::Instant)>>,
    /// Whether the last append with entries was refused for lack of disk space.
    pub(crate) lacks_space: AtomicBool,
    /// Entry that a leader must have; see `crate::recovery::restoration`.
    pub(crate) floor: Option<EntryId>,
    /// Replicas that catch up, while this one leads; none of a group whose learners are there to stay.
    pub(crate) learners: Arc<Learners>,
    pub(crate) pace: Arc<LearnerPace>,
    /// What the others had when they elected this replica.
    pub(crate) votes: Arc<Votes>,
    pub(crate) serving_followers: Arc<ServingFollowers>,
    /// Type of the state machine; [`crate::Group`] checks it.
    pub(crate) machine: TypeId,
    /// Stamps the proposals.
    pub(crate) clock: Arc<Clock>,
    /// The log is the data, and only [`crate::Replica::purge_before`] purges it. Other groups purge
    /// behind their checkpoints.
    pub(crate) purged_by_owner: bool,
    pub(crate) log: SharedLog,
    pub(crate) past: ReplicaHistory,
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
    /// Passes an event to the leadership record, and carries out the actions that need no waiting.
    /// Returns all of them: the others are up to the caller.
    pub(crate) fn step(&self, event: Event) -> Vec<Action> {
        let mut record = self.leadership.lock();
        if self.is_closed() {
            return Vec::new();
        }
        let view = self.view(record.placement());
        let voters = view.raft.voters.iter();
        let here = voters.filter(|voter| voter.broker == self.replica.broker);
        (self.is_sole_voter_here).store(here.eq([&self.replica]), Ordering::Relaxed);
        let actions = record.step(event, &view, Instant::now());
        self.leadership.set_ready_term(record.ready_term());
        for action in &actions {
            self.act(*action);
        }
        actions
    }

    /// The group as openraft and the other nodes see it now.
    fn view(&self, placement: &[ReplicaId]) -> GroupView {
        let raft = self.raft.view();
        let heard = self.leaders.get(self.id);
        let heard = heard.filter(|heard| self.transport.is_process_alive(heard.leader));
        let heard = heard.map(|heard| {
            // Announced by its node, which other groups know by other ids.
            let mut members = raft.voters.iter().chain(placement);
            let leader = members.find(|member| member.is_on(heard.leader.replica));
            Leadership {
                term: heard.term,
                leader: leader.copied().unwrap_or(heard.leader.replica),
            }
        });
        let mut alive = raft.voters.clone();
        let leaders = raft
            .leader
            .into_iter()
            .chain(heard.map(|heard| heard.leader));
        for replica in placement.iter().copied().chain(leaders) {
            if !alive.contains(&replica) {
                alive.push(replica);
            }
        }
        alive.retain(|replica| self.transport.is_replica_alive(*replica));
        GroupView {
            alive,
            applied_term: self.progress.applied_term(),
            heard,
            appended: self.leadership.appended(),
            confirmed: self.leadership.confirmed(),
            raft,
        }
    }

    /// Called under the lock of the record, so that the last leadership published is the record's.
    fn act(&self, action: Action) {
        match action {
            Action::Publish(known) => self.leadership.publish(known),
            Action::Announce(term) => {
                debug!(group = %self.id, term, "leads");
                let process = self.transport.identity();
                self.leaders.announce(process, self.id, term);
            }
            Action::CheckAt(at) => self.elections.check_at(self.id, at),
            Action::CheckSoon => self.elections.check_soon(self.id),
            Action::CheckNotBefore(until) => self.elections.postpone(self.id, until),
            Action::EndElection => self.elections.campaign_ended(self.id),
            Action::Campaign { refusals_max } => {
                debug!(group = %self.id, "starting an election");
                // An only voter has won at once, and takes no place among the campaigns.
                if let Some(refusals_max) = refusals_max {
                    self.elections.campaign_started(self.id, refusals_max);
                }
            }
            Action::EndCommitWaits => self.leadership.end_commit_waits(),
            Action::AskQuorum
            | Action::RefuseWrite
            | Action::DenyPreVote(_)
            | Action::Replicate(_)
            | Action::HandBack(_)
            | Action::TransferTo(_)
            | Action::AwaitSuccessor => {}
        }
    }

    /// Sets the order in which the replicas stand for election, the preferred leader first.
    pub(crate) fn set_placement(&self, replicas: Vec<ReplicaId>) {
        let is_known = self.leadership.lock().placement() == replicas;
        if !is_known {
            self.step(Event::Placed(replicas));
        }
    }

    /// Reports changes of openraft's state to the record, until the replica is closed.
    pub(crate) async fn follow(&self) {
        let mut changes = self.raft.changes();
        loop {
            self.step(Event::Changed);
            if self.purged_by_owner {
                let members = self.raft.catching_up();
                if **self.learners.load() != members {
                    self.learners.store(Arc::new(members));
                }
            }
            let goes_on = tokio::select! {
                changed = changes.next() => changed,
                () = self.progress.raft_entry_applied() => true,
                () = self.closed() => return,
            };
            let failure = self.raft.failure();
            if self.is_closed() {
                return;
            }
            if failure.is_some() || !goes_on {
                // A runtime that is dropped may end openraft's tasks before this one, which then ends here.
                sleep(RUNTIME_END).await;
                if self.is_closed() {
                    return;
                }
                // The others count on this node for the group: a broker that runs on without this
                // replica neither serves the group nor lets anybody else do so.
                let group = self.id;
                abort(&format_args!(
                    "the Raft instance of group {group} failed: {failure:?}"
                ));
            }
        }
    }

    /// Closes the replica: it serves no more, and its tasks end.
    pub(crate) fn close(&self) {
        let _no_step = self.leadership.lock();
        self.closed.send_replace(true);
        self.leadership.set_ready_term(None);
    }

    pub(crate) fn is_closed(&self) -> bool {
        *self.closed.borrow()
    }

    /// Whether this replica has what a leader must have.
    pub(crate) fn reaches_floor(&self) -> bool {
        let last = || self.log.state().last;
        self.floor.is_none() || last().map(|(index, term)| entry_id(term, index)) >= self.floor
    }

    /// Waits until the replica is closed.
    pub(crate) async fn closed(&self) {
        let mut closed = self.closed.subscribe();
        // An error means that the sender is gone, and the replica with it.
        drop(closed.wait_for(|closed| *closed).await);
    }

    /// Asks a quorum whether this replica still leads if the lease may have expired, as it does at
    /// rest: openraft refuses writes without one.
    pub(crate) async fn confirm_quorum(&self) -> Result<(), ProposeError> {
        // openraft would log an error for each call after the end.
        if self.is_closed() {
            return Err(ProposeError::Closed);
        }
        if self.leadership.confirm(self.raft.ask_quorum()).await {
            Ok(())
        } else {
            Err(self.not_leader())
        }
    }

    /// Asks a quorum whether this replica still leads, however fresh the lease is.
    pub(crate) async fn reconfirm_quorum(&self) {
        self.leadership.expire_quorum();
        let asked = timeout(LEASE, self.confirm_quorum()).await;
        if !matches!(asked, Ok(Ok(()))) {
            debug!(group = %self.id, "failed to confirm leadership with a quorum");
        }
        self.step(Event::QuorumAsked);
    }

    /// Writes a blank entry. Returns whether it was committed.
    pub(crate) async fn write_blank(&self) -> bool {
        self.confirm_quorum().await.is_ok() && self.raft.write_blank().await
    }

    /// Error for a proposal that was not appended.
    pub(crate) fn not_leader(&self) -> ProposeError {
        ProposeError::NotLeader {
            leadership: self.leadership.published(),
        }
    }
}
