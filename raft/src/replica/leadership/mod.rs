//! A pure state machine that tracks a replica's view of its group's leadership.
//!
//! [`Record::step`] takes an event and returns the actions to execute. The state of openraft, the
//! state of the other nodes and the time are arguments, so the same events always have the same
//! outcome. The tests in `scripts/` list such events with their outcomes. `crate::replica::inner`
//! owns the state machine and executes its actions.

mod campaign;
mod messages;
#[cfg(test)]
mod script_tests;
mod view;

use std::time::Duration;

use tokio::time::Instant;

use self::campaign::{CAMPAIGN_RETRY, OPEN_GRACE, RANK_DELAY};
pub(crate) use self::messages::{Action, Event};
pub(crate) use self::view::{GroupView, RaftView};
use crate::types::{Leadership, ReplicaId};

/// For this long after an append, a follower neither campaigns nor grants a pre-vote. The lease
/// only prevents needless elections: no read or write relies on it.
pub(crate) const LEASE: Duration = Duration::from_millis(500);
/// Added to the lease, since the clocks of two nodes run at different speeds.
const LEASE_MARGIN: Duration = Duration::from_millis(5);
/// When the leader of thousands of groups goes down, they check for a leader in batches of this
/// size.
const ORPHANS_AT_ONCE: u32 = 50;
/// Delay between two batches of leader checks after a leader has gone down.
const ORPHANS_DELAY: Duration = Duration::from_millis(10);

/// One replica's view of its group's leadership.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    replica: ReplicaId,
    /// The replicas in the order in which they stand for election, the preferred leader first.
    placement: Vec<ReplicaId>,
    /// The first voter in the election order if the placement is unknown.
    rotation: usize,
    /// The leadership in the vote that was stored when the replica was opened. It may be stale.
    stored: Option<Leadership>,
    /// The published leader and term. This replica is published only while it may serve.
    published: Option<Leadership>,
    /// Whether this replica led at the last event, even if it did not serve.
    leads: bool,
    /// Whether clients may still wait for entries that this replica has appended as the leader.
    has_commit_waits: bool,
    /// Whether the leader according to openraft may be dead: its node went down or restarted, or it
    /// is known only from the stored vote.
    suspect: bool,
    /// Term that this replica leads without being able to reach a quorum.
    without_quorum: Option<u64>,
    /// Term in which this leader is transferring its leadership.
    transfer_term: Option<u64>,
    /// Campaigns since the group last had a leader or a peer came up.
    campaigns: u32,
    /// When this replica last granted a vote or pre-vote. Cleared once a leader is known.
    granted: Option<Instant>,
}

impl Record {
    /// Creates the state of an opening replica. `stored` is the leadership in its stored vote.
    pub(crate) fn new(
        replica: ReplicaId,
        placement: Vec<ReplicaId>,
        rotation: usize,
        stored: Option<Leadership>,
    ) -> Record {
        Record {
            replica,
            placement,
            rotation,
            stored,
            published: None,
            leads: false,
            has_commit_waits: false,
            suspect: stored.is_some(),
            without_quorum: None,
            transfer_term: None,
            campaigns: 0,
            granted: None,
        }
    }

    /// The replicas in the order in which they stand for election, the preferred leader first.
    pub(crate) fn placement(&self) -> &[ReplicaId] {
        &self.placement
    }

    /// The published leadership, and whether its leader may be dead.
    pub(crate) fn published(&self) -> (Option<Leadership>, bool) {
        (self.published, self.suspect)
    }

    /// Returns the term in which this replica leads, or `None` unless it may serve requests.
    pub(crate) fn ready_term(&self) -> Option<u64> {
        let own = self.published.filter(|known| known.leader == self.replica);
        own.map(|known| known.term)
    }

    /// Handles an event. `view` is the state after the event. The returned actions must be executed
    /// in order.
    pub(crate) fn step(&mut self, event: Event, view: &GroupView, now: Instant) -> Vec<Action> {
        let leads = view.raft.leader == Some(self.replica);
        assert_eq!(
            leads, view.raft.leads,
            "the view's `leader` and `leads` are inconsistent"
        );
        // The event may concern a leader that is not published yet.
        let mut actions = self.publish(view, now);
        // The commit waits continue during an election, until a check finds that it is overdue.
        let is_overdue = matches!(event, Event::CheckDue { .. }) && !self.awaits_votes(view, now);
        let expects_leader = view.raft.leader.is_some() || is_overdue;
        actions.extend(match event {
            Event::Changed => Vec::new(),
            Event::Opened {
                is_new,
                is_only_voter,
            } => {
                vec![self.first_check(is_new, is_only_voter, view, now)]
            }
            Event::Placed(replicas) => {
                self.placement = replicas;
                Vec::new()
            }
            Event::NodeDown {
                broker,
                restarted,
                orphans,
            } => self.node_down(broker, restarted, orphans, view, now),
            Event::PeerUp => self.peer_up(view, now),
            Event::LeaderStalled => vec![Action::CheckAt(now + RANK_DELAY * self.rank(view))],
            Event::QuorumChecked => {
                self.without_quorum = self.without_quorum.filter(|_| !view.reaches_quorum(None));
                Vec::new()
            }
            Event::CheckDue {
                is_campaigning,
                jitter,
            } => self.check(is_campaigning, jitter, view, now),
            Event::Candidacy { term } => match view.leading_term() {
                // The candidate has voted in a later term, so this leader may have been deposed
                // unnoticed.
                Some(own) if term > own + 1 => vec![Action::CheckQuorum],
                _ => Vec::new(),
            },
            Event::PreVote(candidate) => {
                // Node heartbeats are the best evidence that an idle leader is alive.
                let live = self.live_leader(view);
                // A leader sends nothing during a transfer, so it would never learn that the
                // candidate has voted in a later term.
                let live =
                    live.filter(|live| live.leader != candidate && self.transfer_term.is_none());
                let leased =
                    (view.lease_end(now) > now + LEASE_MARGIN).then_some(Action::AwaitLease);
                Vec::from_iter(live.map(Action::DenyPreVote).or(leased))
            }
            // Campaigns that start within a network delay of each other would all pass their
            // pre-votes, and then split the votes. Only the best candidate continues.
            Event::PreVoteQualified {
                candidate,
                is_ahead,
                is_campaigning,
            } => {
                if is_ahead || self.loses_tie_to(candidate) {
                    vec![Action::Withdraw, self.grant(view, now)]
                } else if is_campaigning {
                    vec![Action::DenyRival]
                } else {
                    vec![self.grant(view, now)]
                }
            }
            Event::VoteGranted => vec![self.grant(view, now)],
            // The candidate can't win, so a more up-to-date replica such as this one must campaign.
            // These replicas stagger their elections by rank, because the candidate may no longer
            // be a voter that could break a tie.
            Event::CandidateLacksEntries => {
                vec![Action::CheckAt(now + RANK_DELAY / 3 * self.rank(view))]
            }
            Event::Write => self.write(view),
            Event::CaughtUp(replica) => self.transfer_to_preferred(replica, view),
            Event::Transfer(to) => match (self.transfer_term, view.leading_term()) {
                (None, Some(term)) => {
                    self.transfer_term = Some(term);
                    vec![Action::TransferTo(to)]
                }
                _ => Vec::new(),
            },
            Event::TransferTimedOut(successor) => match (self.transfer_term, successor) {
                (None, _) => Vec::new(),
                (Some(_), Some(successor)) => vec![Action::TransferTo(successor)],
                (Some(_), None) => vec![Action::AwaitSuccessor],
            },
        });
        actions.extend(self.publish(view, now));
        // A former leader learns the outcome of its entries only if it can follow its successor.
        let is_cut_off = || view.is_deposed || expects_leader && self.live_leader(view).is_none();
        if leads {
            self.has_commit_waits = true;
        } else if self.has_commit_waits && is_cut_off() {
            self.has_commit_waits = false;
            actions.push(Action::EndCommitWaits);
        }
        actions
    }

    /// Publishes the leadership if it has changed, or if this replica begins or ceases to serve.
    fn publish(&mut self, view: &GroupView, now: Instant) -> Vec<Action> {
        let leading = view.leading_term();
        for term in [&mut self.without_quorum, &mut self.transfer_term] {
            *term = term.filter(|term| Some(*term) == leading);
        }
        let serves = view.applied_term == view.raft.term && self.without_quorum.is_none();
        let known = view.leadership().filter(|_| leading.is_none() || serves);
        // A leader has no scheduled check, even if it is deposed before it is published.
        let had_led = std::mem::replace(&mut self.leads, leading.is_some());
        if known == self.published && (self.leads || !had_led) {
            return Vec::new();
        }
        self.published = known;
        let mut actions = vec![Action::Publish(known)];
        match known {
            Some(known) => {
                self.suspect &= Some(known) == self.stored;
                (self.campaigns, self.granted) = (0, None);
                actions.push(Action::EndElection);
                if known.leader == self.replica {
                    actions.push(Action::Announce(known.term));
                }
            }
            None if leading.is_none() => {
                actions.push(Action::CheckAt(
                    now + CAMPAIGN_RETRY + RANK_DELAY * self.rank(view),
                ));
            }
            None => {}
        }
        actions
    }

    fn node_down(
        &mut self,
        broker: u32,
        restarted: bool,
        orphans: u32,
        view: &GroupView,
        now: Instant,
    ) -> Vec<Action> {
        let known = view.leadership();
        if known.is_none_or(|known| known.leader.broker == broker) {
            self.suspect = true;
            let wait = RANK_DELAY * self.rank(view) + ORPHANS_DELAY * (orphans / ORPHANS_AT_ONCE);
            return vec![Action::CheckAt(view.lease_end(now) + wait)];
        }
        if restarted || self.without_quorum.is_some() || view.reaches_quorum(Some(broker)) {
            return Vec::new();
        }
        // The other voters may have elected another leader.
        self.without_quorum = view.leading_term();
        self.without_quorum
            .map(|_| Action::EndCommitWaits)
            .into_iter()
            .collect()
    }

    fn peer_up(&mut self, view: &GroupView, now: Instant) -> Vec<Action> {
        let mut actions = Vec::new();
        if !view.raft.leads && self.live_leader(view).is_none() {
            // A live leader announces itself to this node after the handshake.
            let grace = if self.suspect {
                OPEN_GRACE
            } else {
                Duration::ZERO
            };
            self.campaigns = 0;
            actions.push(Action::CheckAt(now + grace + RANK_DELAY * self.rank(view)));
        }
        if self.without_quorum.is_some() && view.reaches_quorum(None) {
            actions.push(Action::CheckQuorum);
        }
        actions
    }

    fn write(&self, view: &GroupView) -> Vec<Action> {
        if !view.raft.leads || self.without_quorum.is_some() {
            // The group may be idle without a leader, so the write triggers a check.
            vec![Action::CheckSoon, Action::RefuseWrite]
        } else if self.ready_term().is_some() {
            Vec::new()
        } else {
            // openraft rejects writes until a quorum has responded to the new leader.
            vec![Action::CheckQuorum]
        }
    }

    /// Transfers leadership back to the preferred leader once it has caught up.
    fn transfer_to_preferred(&self, replica: ReplicaId, view: &GroupView) -> Vec<Action> {
        let is_preferred = replica != self.replica && self.placement.first() == Some(&replica);
        let leads = self.ready_term().is_some() && self.transfer_term.is_none();
        if is_preferred && leads && view.raft.voters.contains(&replica) {
            vec![Action::TransferToPreferred(replica)]
        } else {
            Vec::new()
        }
    }
}
