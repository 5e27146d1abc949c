//! Decides when a replica checks for a leader, and when it starts an election.

use std::time::Duration;

use tokio::time::Instant;

use super::{Action, GroupView, Record};
use crate::types::{Leadership, ReplicaId};

/// Delay between the campaigns of consecutive replicas in the election order.
pub(super) const RANK_DELAY: Duration = Duration::from_millis(150);
/// How long a replica waits for the outcome of its campaign before it campaigns again.
pub(super) const CAMPAIGN_RETRY: Duration = Duration::from_millis(300);
/// Campaigns before the backoff starts to double. Most failures have cleared by then.
const QUICK_CAMPAIGNS: u32 = 3;
/// Maximum number of times that the backoff doubles.
const PAUSE_DOUBLINGS_MAX: u32 = 3;
/// How long a newly opened replica waits for its leader's announcement.
pub(super) const OPEN_GRACE: Duration = Duration::from_millis(300);
/// Head start of the preferred leader over the other initial voters in a group's first election.
const FIRST_ELECTION_GRACE: Duration = Duration::from_secs(2);
/// Time between two checks while too few voters can be reached.
const NO_QUORUM_RETRY: Duration = Duration::from_secs(2);

impl Record {
    /// Schedules the first check of a replica that was opened.
    pub(super) fn first_check(
        &self,
        is_new: bool,
        is_only_voter: bool,
        view: &GroupView,
        now: Instant,
    ) -> Action {
        let rank_delay = RANK_DELAY * self.rank(view);
        Action::CheckAt(match is_new {
            true if self.placement.first() == Some(&self.replica) => now,
            true => now + FIRST_ELECTION_GRACE + rank_delay,
            // No other replica could be the leader. Any voter added since would deny the pre-vote.
            false if is_only_voter => now,
            false => now + OPEN_GRACE + rank_delay,
        })
    }

    /// Checks whether the group has a live leader, and stands for election if not.
    pub(super) fn check(
        &mut self,
        is_campaigning: bool,
        jitter: Duration,
        view: &GroupView,
        now: Instant,
    ) -> Vec<Action> {
        if view.raft.leads || self.live_leader(view).is_some() {
            return vec![Action::EndElection];
        }
        if is_campaigning {
            return vec![Action::CheckAt(now + CAMPAIGN_RETRY)];
        }
        // A new campaign would void the votes that are still being synced.
        if self.awaits_votes(view, now) {
            return vec![Action::CheckAt(now + RANK_DELAY + jitter)];
        }
        let lease_end = view.lease_end(now);
        if lease_end > now {
            return vec![Action::CheckAt(lease_end)];
        }
        let voters = &view.raft.voters;
        if !voters.contains(&self.replica) {
            return Vec::new();
        }
        if !view.reaches_quorum(None) || view.unfit.contains(&self.replica) {
            // When a voter comes up, all its groups are checked immediately.
            return vec![Action::CheckAt(now + NO_QUORUM_RETRY)];
        }
        self.campaigns += 1;
        let again = now + pause(self.campaigns) + jitter + RANK_DELAY / 3 * self.rank(view);
        let refusals_max = (voters.len() > 1).then(|| voters.len().div_ceil(2));
        vec![Action::Campaign { refusals_max }, Action::CheckAt(again)]
    }

    /// Whether an election in which this replica has voted may still succeed.
    pub(super) fn awaits_votes(&self, view: &GroupView, now: Instant) -> bool {
        (self.granted.max(view.voted)).is_some_and(|at| now < at + view.step_timeout)
    }

    /// Records a granted vote or pre-vote, and leaves time for that election.
    pub(super) fn grant(&mut self, view: &GroupView, now: Instant) -> Action {
        self.granted = Some(now);
        Action::CheckNotBefore(now + CAMPAIGN_RETRY * 2 + RANK_DELAY * self.rank(view))
    }

    /// Whether `rival` takes precedence if both replicas campaign with equal logs and terms. Unlike
    /// the rank, this order is the same on all replicas that know the same placement.
    pub(super) fn loses_tie_to(&self, rival: ReplicaId) -> bool {
        let position = |replica| self.placement.iter().position(|it| *it == replica);
        let key = |replica| (position(replica).unwrap_or(usize::MAX), replica);
        key(rival) < key(self.replica)
    }

    /// The leader of the group, if the process that was elected is still alive and fit to lead.
    pub(super) fn live_leader(&self, view: &GroupView) -> Option<Leadership> {
        let here = view.leadership().filter(|_| !self.suspect);
        let known = here.into_iter().chain(view.announced);
        let newest = known.max_by_key(|known| known.term)?;
        // This replica has voted in a later term, and rejects that leader's requests.
        if newest.term < view.raft.term {
            return None;
        }
        // A leader that was removed from the group eventually steps down, while its node stays
        // alive.
        let voters = &view.raft.voters;
        if !voters.is_empty() && !voters.contains(&newest.leader) {
            return None;
        }
        let is_alive = if newest.leader.broker == self.replica.broker {
            view.leading_term() == Some(newest.term)
        } else {
            view.alive.contains(&newest.leader)
        };
        (is_alive && !view.unfit.contains(&newest.leader)).then_some(newest)
    }

    /// Returns the number of live replicas ahead of this one in the election order. That order
    /// follows the placement, or the voters if the placement is unknown.
    pub(super) fn rank(&self, view: &GroupView) -> u32 {
        let voters = &view.raft.voters;
        let (order, first) = if self.placement.contains(&self.replica) {
            (&self.placement, 0)
        } else {
            (voters, self.rotation % voters.len().max(1))
        };
        let order = order[first..].iter().chain(&order[..first]);
        let before = order.take_while(|replica| **replica != self.replica);
        before
            .filter(|replica| view.alive.contains(replica) && !view.unfit.contains(replica))
            .count() as u32
    }
}

/// Returns the backoff after `campaigns` campaigns. A long backoff is safe, because any node that
/// could change the outcome triggers a check when it comes up.
fn pause(campaigns: u32) -> Duration {
    let doublings = campaigns.saturating_sub(QUICK_CAMPAIGNS);
    CAMPAIGN_RETRY * 2u32.pow(doublings.min(PAUSE_DOUBLINGS_MAX))
}
