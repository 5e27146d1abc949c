//! Tracks how long a connection is muted because its client has exceeded a quota (KIP-219).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

#[derive(Debug)]
pub struct Mute {
    since: Instant,
    /// Milliseconds after `since`; 0 if the connection never was muted.
    until_ms: AtomicU64,
}

impl Mute {
    pub(crate) fn new() -> Mute {
        Mute {
            since: Instant::now(),
            until_ms: AtomicU64::new(0),
        }
    }

    /// Mutes the connection for this time, if it is not for longer already.
    pub fn extend(&self, time: Duration) {
        let until = (self.since.elapsed() + time).as_millis() as u64;
        self.until_ms.fetch_max(until, Ordering::Relaxed);
    }

    /// The time that is left.
    pub fn rest(&self) -> Duration {
        let until = self.until_ms.load(Ordering::Relaxed);
        if until == 0 {
            return Duration::ZERO;
        }
        Duration::from_millis(until).saturating_sub(self.since.elapsed())
    }
}
