//! Times the recovery from a persistent fault, and turns the times into [`Bound`]s.

use std::ops::Range;
use std::time::Duration;

use tokio::time::sleep;

use crate::durability::clock::Clock;
use crate::history::{Bound, Timing};

/// Longest wait for a recovery. It exceeds Kafka's replication timeouts of 30 s, and is below the
/// producers' delivery timeout.
const WAIT_US_MAX: u64 = 40_000_000;
const POLL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(super) struct Stopwatch {
    clock: Clock,
    from_us: u64,
}

impl Stopwatch {
    pub(super) fn start(clock: Clock) -> Stopwatch {
        let from_us = clock.now_us();
        Stopwatch { clock, from_us }
    }

    /// The interval from the start until now.
    pub(super) fn interval_us(self) -> Range<u64> {
        self.from_us..self.clock.now_us()
    }

    pub(super) fn elapsed_us(self) -> u64 {
        self.clock.now_us() - self.from_us
    }

    /// Waits for a condition until [`WAIT_US_MAX`] after the start. Returns whether it holds.
    pub(super) async fn wait(self, mut is_done: impl AsyncFnMut() -> bool) -> bool {
        while !is_done().await {
            if self.elapsed_us() >= WAIT_US_MAX {
                return false;
            }
            sleep(POLL).await;
        }
        true
    }

    /// Waits for a condition that should hold within `limit` of the start.
    pub(super) async fn time(
        self,
        name: &str,
        limit: Duration,
        is_done: impl AsyncFn() -> bool,
    ) -> Timing {
        let timed_out = !self.wait(is_done).await;
        Timing {
            name: name.to_owned(),
            took_us: self.elapsed_us(),
            timed_out,
            limit_us: limit.as_micros() as u64,
        }
    }

    /// Returns a bound on the outages from the start until now.
    pub(super) fn writable(self, limit: Duration) -> Bound {
        Bound::Writable {
            during_us: self.interval_us(),
            limit_us: limit.as_micros() as u64,
        }
    }
}
