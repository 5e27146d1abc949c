//! The leader's state of one read lease: a pure state machine.

use std::time::Duration;

use tokio::time::Instant;

use super::{LAG_MAX, LEASE_DURATION};

/// How long consumers wait for a follower to accept a new lease, before the leader serves them.
const OFFER_WAIT: Duration = Duration::from_millis(200);
/// Time until a revoked lease is offered again, so that consumers don't move back and forth.
const BACKOFF: Duration = Duration::from_secs(5);
/// A lease without consumers ends after this time.
const IDLE_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
enum State {
    /// The follower has not reached the target yet.
    Offered,
    /// The follower has accepted the renewal that was sent at `renewed`.
    Accepted {
        renewed: Instant,
        reached: u64,
    },
    Revoked {
        at: Instant,
    },
}

pub(crate) struct Grant {
    pub leader_epoch: i32,
    /// When a consumer last needed the lease.
    pub used: Instant,
    created: Instant,
    state: State,
    /// The end of the leader's applied entries at `target_since`, which the follower has to reach.
    target: u64,
    target_since: Instant,
}

impl Grant {
    pub(crate) fn new(leader_epoch: i32, leader_end: u64, now: Instant) -> Grant {
        Grant {
            leader_epoch,
            used: now,
            created: now,
            state: State::Offered,
            target: leader_end,
            target_since: now,
        }
    }

    /// Whether consumers can be redirected. Becomes false before the follower's lease expires.
    pub(crate) fn is_accepted(&self, now: Instant) -> bool {
        matches!(self.state, State::Accepted { renewed, .. } if now < renewed + LEASE_DURATION / 2)
    }

    /// Whether consumers should wait for the follower's response.
    pub(crate) fn is_pending(&self, now: Instant) -> bool {
        matches!(self.state, State::Offered) && now < self.created + OFFER_WAIT
    }

    pub(crate) fn is_revoked(&self) -> bool {
        matches!(self.state, State::Revoked { .. })
    }

    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        now >= self.used + IDLE_MAX
    }

    /// Returns the applied end that the next renewal requires, or `None` to revoke the lease.
    pub(crate) fn renew(&mut self, leader_end: u64, now: Instant) -> Option<u64> {
        match self.state {
            State::Offered => Some(self.target),
            State::Accepted { reached, .. } => Some(reached),
            State::Revoked { at } if now < at + BACKOFF => None,
            State::Revoked { .. } => {
                (self.state, self.target, self.target_since) = (State::Offered, leader_end, now);
                Some(leader_end)
            }
        }
    }

    pub(crate) fn revoke(&mut self, at: Instant) {
        if !self.is_revoked() {
            self.state = State::Revoked { at };
        }
    }

    /// Handles the response to the renewal that was sent at `sent`. `follower_end` is `None` if
    /// the follower has declined.
    pub(crate) fn responded(&mut self, follower_end: Option<u64>, leader_end: u64, sent: Instant) {
        let accepted = |reached| State::Accepted {
            renewed: sent,
            reached,
        };
        match (self.state, follower_end) {
            (State::Revoked { .. }, _) => {}
            (_, Some(end)) if end >= self.target => {
                self.state = accepted(self.target);
                (self.target, self.target_since) = (leader_end, sent);
            }
            _ if sent >= self.target_since + LAG_MAX => self.revoke(sent),
            (State::Accepted { .. }, None) => self.revoke(sent),
            (State::Accepted { reached, .. }, Some(_)) => self.state = accepted(reached),
            (State::Offered, _) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lagging_follower_regains_its_lease_after_catching_up_and_a_backoff() {
        let mut now = Instant::now();
        let mut grant = Grant::new(1, 10, now);
        assert!(grant.is_pending(now) && !grant.is_accepted(now));
        grant.responded(Some(10), 20, now);
        now += LAG_MAX / 2;
        grant.responded(Some(15), 30, now);
        assert!(grant.is_accepted(now));
        now += LAG_MAX / 2;
        grant.responded(Some(19), 40, now);
        assert_eq!(grant.renew(40, now), None);
        grant.responded(Some(40), 40, now);
        assert!(!grant.is_accepted(now));

        now += BACKOFF;
        assert_eq!(grant.renew(50, now), Some(50));
        grant.responded(None, 50, now);
        assert!(!grant.is_pending(now) && !grant.is_accepted(now));
        grant.responded(Some(50), 50, now);
        assert!(grant.is_accepted(now));
    }

    #[test]
    fn redirects_stop_when_the_follower_is_unresponsive_or_declines() {
        let now = Instant::now();
        let mut grant = Grant::new(1, 10, now);
        grant.responded(Some(10), 10, now);
        assert!(grant.is_accepted(now) && !grant.is_accepted(now + LEASE_DURATION));
        grant.responded(None, 10, now);
        assert!(grant.is_revoked());
    }
}
