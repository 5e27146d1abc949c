//! [`Lag`]: estimates whether a replica catches up sooner with a copy than with its own rounds.
//!
//! The number of missed rounds does not show that. A slow copy outlasts several rounds, and would
//! cause the next copy.

use std::time::Duration;

use tokio::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct Lag {
    /// The duration of the last copy, or 0 if there was none since the broker started.
    pub(crate) copy_time: Duration,
    /// The round of the prefix, and the time since which a later round has been confirmed.
    behind: Option<(u64, Instant)>,
    /// The time for all missed rounds, if each takes as long as the current one has so far.
    rounds_time: Duration,
}

impl Lag {
    /// Records the round of the replica's prefix, and the last confirmed round.
    pub(crate) fn observe(&mut self, prefix: u64, confirmed: u64, now: Instant) {
        let missed = u32::try_from(confirmed.saturating_sub(prefix)).unwrap_or(u32::MAX);
        let (_, since) = (self.behind.filter(|it| it.0 == prefix)).unwrap_or((prefix, now));
        self.behind = (missed > 0).then_some((prefix, since));
        self.rounds_time = (now - since).saturating_mul(missed);
    }

    /// A copy must be twice as fast, because it also burdens the network and its source.
    pub(crate) fn prefers_copy(&self, prefix: u64) -> bool {
        self.behind.is_some_and(|it| it.0 == prefix) && self.rounds_time >= 2 * self.copy_time
    }
}
