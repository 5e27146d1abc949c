//! Slows a group's producers down to the rate of a follower that would otherwise fall behind.
//!
//! A majority commits without its slowest follower. If that follower fell behind without a bound,
//! the next restart of another broker would stop all commits until it had caught up. While a
//! follower's disk or link is saturated, producers may therefore append only [`SHARE`] of the bytes
//! that it is sent.
//!
//! A follower that is down, hung, throttled or much slower than the producers sets no pace. It
//! leaves the ISR instead.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use drave_storage::Unpoisoned;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::window::Window;
use crate::limits::{APPEND_BYTES_MAX, CAUGHT_UP_LAG};
use crate::planted_bugs;

const SHARE: f64 = 0.75;
/// Pacing begins at this lag. The lag still grows by the ratio of the two rates, so a follower with
/// less than about a third of the producers' rate exceeds [`CAUGHT_UP_LAG`].
const LAG_MIN: Duration = Duration::from_millis(250);
/// Such a follower stays in the ISR for about this long, and sets the pace meanwhile.
const LISTED_FOR: Duration = Duration::from_millis(2_500);
/// It is then compared with the unpaced producers for this long.
const MEASURED_FOR: Duration = Duration::from_secs(2);
/// It sets the pace again for this long, unless the producers are over [`SLOWDOWN_MAX`] times faster.
const PACED_FOR: Duration = Duration::from_secs(30);
const SLOWDOWN_MAX: f64 = 3.0;
/// Producers are charged for at most this many bytes that they have appended ahead of their pace.
const DEBT_BYTES_MAX: u64 = 8 * APPEND_BYTES_MAX as u64;
/// Half of the time within which a partition must commit.
const WAIT_MAX: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);

/// A log, as seen from one of its entries.
#[derive(Clone, Copy)]
pub(crate) struct Position {
    /// How long ago the entry was committed; zero if it is not committed.
    pub(crate) lag: Duration,
    /// Bytes that were appended to the log since it was opened.
    pub(crate) appended_bytes: u64,
}

#[derive(Default)]
enum Phase {
    #[default]
    New,
    Measured {
        since: Instant,
        appended_bytes: u64,
        sent_bytes: usize,
    },
    PacedUntil(Instant),
}

/// The pace of one replication stream.
#[derive(Default)]
pub(super) struct Pace {
    /// The first unsent entry, unless a throttle or a lower class holds the stream back.
    pub(super) next_index: Option<u64>,
    /// Producers wait while [`Position::appended_bytes`] is higher.
    limit_bytes: u64,
    phase: Phase,
}

impl Pace {
    fn applies(&self, lag: Duration) -> bool {
        let is_paced = || matches!(self.phase, Phase::PacedUntil(until) if Instant::now() < until);
        lag >= LAG_MIN && (lag <= CAUGHT_UP_LAG || is_paced())
    }

    /// Records an append that begins at `from`.
    pub(super) fn sent(&mut self, from: Position, entries: usize, bytes: usize) {
        let (appended, now) = (from.appended_bytes, Instant::now());
        self.next_index = self.next_index.map(|index| index + entries as u64);
        let is_paced = self.next_index.is_some() && self.applies(from.lag);
        let debt_max = if is_paced { DEBT_BYTES_MAX } else { 0 };
        self.limit_bytes = (self.limit_bytes).clamp(appended.saturating_sub(debt_max), appended)
            + (bytes as f64 * SHARE) as u64;
        let measure = || Phase::Measured {
            since: now,
            appended_bytes: appended,
            sent_bytes: 0,
        };
        self.phase = match &mut self.phase {
            _ if from.lag <= CAUGHT_UP_LAG => Phase::PacedUntil(now + LISTED_FOR),
            Phase::PacedUntil(until) if now < *until => return,
            Phase::New | Phase::PacedUntil(_) => measure(),
            Phase::Measured {
                since,
                appended_bytes,
                sent_bytes,
            } => {
                *sent_bytes += bytes;
                let ratio = (appended - *appended_bytes) as f64 / *sent_bytes as f64;
                if since.elapsed() < MEASURED_FOR {
                    return;
                } else if (SHARE..SLOWDOWN_MAX).contains(&ratio) {
                    Phase::PacedUntil(now + PACED_FOR)
                } else {
                    measure()
                }
            }
        };
    }
}

/// A replication stream, with the window of its live traffic.
pub(super) struct Stream {
    window: Arc<Window>,
    pace: Mutex<Pace>,
}

impl Stream {
    pub(super) fn pace(&self) -> MutexGuard<'_, Pace> {
        self.pace.lock().unpoisoned()
    }

    fn holds_producers(&self, position_of: impl Fn(u64) -> Position) -> bool {
        let pace = self.pace();
        pace.next_index.map(position_of).is_some_and(|next| {
            // The follower is saturated, and has stored something since it fell behind.
            let is_recent = |at: Instant| at.elapsed() + POLL < next.lag.min(CAUGHT_UP_LAG);
            pace.applies(next.lag)
                && next.appended_bytes > pace.limit_bytes
                && self.window.advanced_at().is_some_and(is_recent)
        })
    }
}

/// The replication streams of one group.
#[derive(Default)]
pub(crate) struct Paces {
    streams: Mutex<Vec<Arc<Stream>>>,
    /// Notified when a stream has sent committed entries.
    pub(super) advanced: Notify,
}

impl Paces {
    pub(super) fn add(&self, window: Arc<Window>) -> Arc<Stream> {
        let pace = Mutex::default();
        let stream = Arc::new(Stream { window, pace });
        self.streams.lock().unpoisoned().push(stream.clone());
        stream
    }

    pub(super) fn remove(&self, stream: &Arc<Stream>) {
        (self.streams.lock().unpoisoned()).retain(|it| !Arc::ptr_eq(it, stream));
    }

    /// Waits until producers may append.
    pub(crate) async fn wait(&self, position_of: impl Fn(u64) -> Position) {
        let is_held = || {
            let streams = self.streams.lock().unpoisoned();
            streams.iter().any(|it| it.holds_producers(&position_of))
        };
        if is_held() && !planted_bugs::OUTRUN_FOLLOWERS.is_planted() {
            let released = async {
                while let (advanced, true) = (self.advanced.notified(), is_held()) {
                    drop(timeout(POLL, advanced).await);
                }
            };
            drop(Box::pin(timeout(WAIT_MAX, released)).await);
        }
    }
}
