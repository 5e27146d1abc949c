//! A replica's view of its group, which is the input to one step of the leadership state machine.

use std::time::Duration;

use tokio::time::Instant;

use super::{LEASE, LEASE_MARGIN};
use crate::types::{Leadership, ReplicaId};

/// State of openraft.
#[derive(Clone, Debug, Default)]
pub(crate) struct RaftView {
    /// Term of this replica's vote.
    pub(crate) term: u64,
    /// Leader of that term, once it is known to have won.
    pub(crate) leader: Option<ReplicaId>,
    /// Whether this replica is the leader.
    pub(crate) leads: bool,
    /// Voters of the effective membership.
    pub(crate) voters: Vec<ReplicaId>,
}

/// State of openraft and of the other nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupView {
    pub(crate) raft: RaftView,
    /// Term of the last applied entry.
    pub(crate) applied_term: u64,
    /// Newest leadership that was announced by a process that is still alive.
    pub(crate) announced: Option<Leadership>,
    /// Live replicas of the group, including this replica.
    pub(crate) alive: Vec<ReplicaId>,
    /// When the last append of a leader arrived.
    pub(crate) appended: Option<Instant>,
    /// Live voters that should not lead, because of a stalled disk or too few links.
    pub(crate) unfit: Vec<ReplicaId>,
    /// Whether a successor was announced before openraft has stepped down.
    pub(crate) is_deposed: bool,
    /// When this replica last voted in an election that has no known winner.
    pub(crate) voted: Option<Instant>,
    /// How long one step of an election may take, at the measured latency of the voters.
    pub(crate) step_timeout: Duration,
}

impl GroupView {
    /// Returns the term in which this replica is the leader according to openraft.
    pub(super) fn leading_term(&self) -> Option<u64> {
        self.raft.leads.then_some(self.raft.term)
    }

    /// The leader and term according to openraft. The leader may be this replica, not yet serving.
    pub(super) fn leadership(&self) -> Option<Leadership> {
        let term = self.raft.term;
        self.raft.leader.map(|leader| Leadership { term, leader })
    }

    /// Returns whether enough voters are alive for a quorum, not counting those on the broker
    /// `without`.
    pub(super) fn reaches_quorum(&self, without: Option<u32>) -> bool {
        let voters = &self.raft.voters;
        let alive = voters
            .iter()
            .filter(|voter| Some(voter.broker) != without && self.alive.contains(voter));
        alive.count() > voters.len() / 2
    }

    /// Returns when the last leader's lease expires, or `now` if it has already expired.
    pub(super) fn lease_end(&self, now: Instant) -> Instant {
        let is_void = self.raft.leader.is_some_and(|it| self.unfit.contains(&it));
        let end = self
            .appended
            .filter(|_| !is_void)
            .map(|at| at + LEASE + LEASE_MARGIN);
        end.map_or(now, |end| end.max(now))
    }
}
