//! Tracks how long a connection is muted because its client has exceeded a quota (KIP-219).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

#[derive(Debug)]
pub struct Mute {
    since: Instant,
    /// Milliseconds after `since`; 0 if the connection never was muted.
    until_ms: AtomicU64,
    lifted: Notify,
}

impl Mute {
    pub(crate) fn new() -> Mute {
        Mute {
            since: Instant::now(),
            until_ms: AtomicU64::new(0),
            lifted: Notify::new(),
        }
    }

    /// Mutes the connection for `time`, unless it is already muted for longer.
    pub fn extend(&self, time: Duration) {
        let until = (self.since.elapsed() + time).as_millis() as u64;
        self.until_ms.fetch_max(until, Ordering::Relaxed);
    }

    /// Unmutes the connection now.
    pub fn lift(&self) {
        self.until_ms.store(0, Ordering::Relaxed);
        self.lifted.notify_waiters();
    }

    /// Waits until the connection is unmuted, at most for `limit`. Returns `false` on a timeout.
    pub async fn wait(&self, limit: Duration) -> bool {
        let lifted = self.lifted.notified();
        let rest = self.remaining();
        rest.is_zero()
            || tokio::time::timeout(rest.min(limit), lifted).await.is_ok()
            || rest <= limit
    }

    /// The remaining mute time.
    pub fn remaining(&self) -> Duration {
        let until = self.until_ms.load(Ordering::Relaxed);
        if until == 0 {
            return Duration::ZERO;
        }
        Duration::from_millis(until).saturating_sub(self.since.elapsed())
    }
}
