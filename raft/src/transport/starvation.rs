//! Measures how much longer this node's timeouts must be while it is starved of CPU time.
//!
//! With fixed timeouts, starved nodes would close each connection and repeat each election before
//! it is of any use. The measure is this node's own lateness, never the silence of a peer, so a
//! node that runs on time always detects a failure within the configured timeout.

use std::time::Duration;

/// The number of heartbeat rounds that are remembered: 3 s by default, on a node that runs on time.
const ROUNDS: usize = 30;
/// A request and its response pass through this many tasks, each of which may be late.
const TASKS: u32 = 6;
/// The regular timeouts allow for this much.
const TOLERATED: Duration = Duration::from_millis(500);
const EXTENSION_MAX: Duration = Duration::from_secs(30);

/// How late the recent heartbeat rounds were.
#[derive(Default)]
pub(super) struct Starvation([Duration; ROUNDS]);

impl Starvation {
    /// Records a round, and returns the time to add to each timeout. The longest delay does
    /// not count, because a single pause predicts no further one.
    pub(super) fn record(&mut self, late: Duration) -> Duration {
        self.0.rotate_right(1);
        self.0[0] = late;
        let (mut longest, mut second) = (Duration::ZERO, Duration::ZERO);
        for late in self.0 {
            (longest, second) = (longest.max(late), second.max(late.min(longest)));
        }
        (second * TASKS)
            .saturating_sub(TOLERATED)
            .min(EXTENSION_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_and_repeated_stalls_extend_the_timeouts() {
        let mut starvation = Starvation::default();
        let mut record = |ms| starvation.record(Duration::from_millis(ms)).as_millis();
        assert_eq!([80, 80, 60_000, 80].map(&mut record), [0; 4]);
        assert_eq!([1_000, 0, 60_000].map(&mut record), [5_500, 5_500, 30_000]);
        assert_eq!([0; ROUNDS].map(&mut record).last(), Some(&0));
    }
}
