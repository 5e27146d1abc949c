//! [`Tolerance`]: the rounds that a replica may be behind without skipping them.
//!
//! A copy can outlast several rounds, which does not show that the cleaner is slow. The replica
//! therefore runs those rounds, and copies again only if it falls further behind.

use tokio::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct Tolerance {
    rounds: u64,
    /// Until this time, the replica may still receive the rounds that its last copy has missed.
    catches_up_until: Option<Instant>,
}

impl Tolerance {
    pub(crate) fn copied(&mut self, began_at: Instant, now: Instant) {
        self.rounds = u32::MAX.into();
        self.catches_up_until = Some(now + 2 * (now - began_at));
    }

    /// Records that the replica lacks the results of `lag` confirmed rounds.
    pub(crate) fn observe(&mut self, lag: u64, now: Instant) {
        if self.catches_up_until < Some(now) {
            self.rounds = if lag < 2 { 0 } else { lag.min(self.rounds) };
        }
    }

    /// The lag at which the replica skips its rounds.
    pub(crate) fn lag_max(&self) -> u64 {
        self.rounds + 2
    }
}
