//! [`Pace`]: the I/O rate limit and the statistics of all compaction rounds on this broker.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use drave_base::limits::{CLEANER_STEP_BYTES, PREFIX_COPIES_MAX};
use drave_storage::{RateLimiter, Unpoisoned};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::space::{PendingReservation, Space, on_disk};
use crate::state::log::ReadError;

/// A round initially pauses for this multiple of its working time, to leave CPU time to clients.
const PAUSE_RATIO: f64 = 4.0;
/// The pauses shrink to 0 over this period of continuous compaction, which indicates a backlog.
const RAMP_UP: Duration = Duration::from_secs(600);
/// Rounds with a shorter gap between them count as continuous compaction.
const BREAK: Duration = Duration::from_secs(60);

/// All instants come from the compaction threads, because simulated clocks differ by thread.
#[derive(Debug)]
struct Limit {
    rate: RateLimiter,
    /// Start and end of the current period of continuous compaction.
    busy: Option<(Instant, Instant)>,
    stopped: bool,
}

/// The rate limit of all compaction rounds on this broker.
pub struct Pace {
    space: Box<dyn Space>,
    pub(crate) pending_reservation: PendingReservation,
    limit: Mutex<Limit>,
    /// Signalled when the rate changes or compaction stops.
    changed: Condvar,
    totals: [AtomicU64; 3],
    postponements: AtomicU64,
    copies: Semaphore,
}

/// Compaction totals since the broker started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionTotals {
    /// Bytes of the input batches.
    pub read_bytes: u64,
    /// Bytes of the retained batches.
    pub left_bytes: u64,
    /// Number of finished rounds.
    pub rounds: u64,
}

impl Pace {
    pub(crate) fn new(bytes_per_second: f64, space: impl Space + 'static) -> Pace {
        let limit = Limit {
            rate: RateLimiter::new(bytes_per_second),
            busy: None,
            stopped: false,
        };
        Pace {
            space: Box::new(space),
            pending_reservation: PendingReservation::default(),
            limit: Mutex::new(limit),
            changed: Condvar::new(),
            totals: Default::default(),
            postponements: AtomicU64::new(0),
            copies: Semaphore::new(PREFIX_COPIES_MAX),
        }
    }

    /// Waits for a permit to copy another replica's prefix. A broker with an empty disk needs a
    /// copy for every partition.
    pub(crate) async fn copy_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.copies.acquire().await.ok()
    }

    /// Sets the combined limit for reads and writes, and ends the waits based on the old rate.
    pub(crate) fn set_bytes_per_second(&self, bytes_per_second: f64) {
        let mut limit = self.limit.lock().unpoisoned();
        if limit.rate.bytes_per_second() != bytes_per_second {
            limit.rate = RateLimiter::new(bytes_per_second);
            self.changed.notify_all();
        }
    }

    /// Makes all rounds fail at their next batch.
    pub fn stop(&self) {
        self.limit.lock().unpoisoned().stopped = true;
        self.changed.notify_all();
    }

    pub(crate) fn space(&self) -> &dyn Space {
        &*self.space
    }

    /// Reserves space for a round that is about to be ordered and retains at most `batch_bytes`.
    pub(crate) fn keep_space(&self, batch_bytes: u64) {
        self.pending_reservation
            .raise(self.space(), on_disk(batch_bytes));
    }

    pub(crate) fn count_postponement(&self) {
        self.postponements.fetch_add(1, Ordering::Relaxed);
    }

    /// Number of rounds and copies that were postponed for lack of disk space.
    pub fn postponements(&self) -> u64 {
        self.postponements.load(Ordering::Relaxed)
    }

    /// Accounts for `bytes` of I/O and the time `worked`. Blocks until more work is allowed.
    fn spend(&self, bytes: u64, worked: Duration) -> Result<(), ReadError> {
        // Clients gain more from free space than from CPU time when the disk is nearly full.
        let worked = if self.space.is_low() {
            Duration::ZERO
        } else {
            worked
        };
        let (until, rate) = {
            let (mut limit, now) = (self.limit.lock().unpoisoned(), Instant::now());
            let next_allowed_at = limit.rate.charge(bytes, now);
            let busy = busy_at(limit.busy.unwrap_or((now, now)), now);
            limit.busy = Some(busy);
            let until = next_allowed_at.max(now + pause_after(worked, now - busy.0));
            (until, limit.rate.bytes_per_second())
        };
        self.wait(until, rate)
    }

    /// Waits until `until`, or until the rate changes.
    fn wait(&self, until: Instant, rate: f64) -> Result<(), ReadError> {
        let mut limit = self.limit.lock().unpoisoned();
        while !limit.stopped {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || limit.rate.bytes_per_second() != rate {
                return Ok(());
            }
            limit = self.changed.wait_timeout(limit, left).unpoisoned().0;
        }
        Err(ReadError::Stopping)
    }

    pub(crate) fn finished(&self, cleaned: CompactionTotals) {
        let added = [cleaned.read_bytes, cleaned.left_bytes, cleaned.rounds];
        for (total, added) in self.totals.iter().zip(added) {
            total.fetch_add(added, Ordering::Relaxed);
        }
    }

    /// Compaction totals since the broker started.
    pub fn cleaned(&self) -> CompactionTotals {
        let [read_bytes, left_bytes, rounds] =
            (self.totals.each_ref()).map(|total| total.load(Ordering::Relaxed));
        CompactionTotals {
            read_bytes,
            left_bytes,
            rounds,
        }
    }
}

fn busy_at((from, until): (Instant, Instant), now: Instant) -> (Instant, Instant) {
    if now.saturating_duration_since(until) < BREAK {
        (from, now)
    } else {
        (now, now)
    }
}

/// Returns the pause after a work period of `worked`, given that compaction has run continuously
/// for `busy`.
fn pause_after(worked: Duration, busy: Duration) -> Duration {
    let patience = 1.0 - busy.as_secs_f64() / RAMP_UP.as_secs_f64();
    worked.mul_f64(PAUSE_RATIO * patience.max(0.0))
}

/// Measures the I/O and the working time of one round.
pub(crate) struct Meter<'a> {
    pace: &'a Pace,
    /// Bytes that are not yet reported to the rate limit.
    unspent: usize,
    /// Start of the working time that is not yet reported.
    since: Instant,
}

impl Meter<'_> {
    pub(crate) fn new(pace: &Pace) -> Meter<'_> {
        Meter {
            pace,
            unspent: 0,
            since: Instant::now(),
        }
    }

    /// Counts bytes read or written. Blocks to enforce the rate limit; fails at shutdown.
    pub(crate) fn add(&mut self, bytes: usize) -> Result<(), ReadError> {
        self.unspent += bytes;
        if self.unspent < CLEANER_STEP_BYTES {
            return Ok(());
        }
        let bytes = std::mem::take(&mut self.unspent) as u64;
        let spent = self.pace.spend(bytes, self.since.elapsed());
        self.since = Instant::now();
        spent
    }

    /// Runs `wait`, which waits for the disk and does not count as working time.
    pub(crate) fn idle<T>(&mut self, wait: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let done = wait();
        self.since += began.elapsed();
        done
    }
}

#[cfg(test)]
mod tests {
    use super::super::space::tests::TestSpace;
    use super::*;

    #[test]
    fn a_round_pauses_unless_compaction_has_a_backlog() {
        let (worked, from) = (Duration::from_millis(10), Instant::now());
        assert_eq!(pause_after(worked, Duration::ZERO), 4 * worked);
        assert_eq!(pause_after(worked, RAMP_UP / 2), 2 * worked);
        assert_eq!(pause_after(worked, 2 * RAMP_UP), Duration::ZERO);
        let busy = busy_at((from, from), from + BREAK / 2);
        assert_eq!(busy, (from, from + BREAK / 2));
        let after = busy.1 + BREAK;
        assert_eq!(busy_at(busy, after), (after, after));
    }

    #[test]
    fn a_throttled_round_fails_when_the_broker_stops() {
        let pace = Pace::new(1.0, TestSpace::unlimited());
        std::thread::scope(|scope| {
            let round = scope.spawn(|| Meter::new(&pace).add(CLEANER_STEP_BYTES));
            pace.stop();
            let stopped = round.join().expect("no panic");
            assert!(matches!(stopped, Err(ReadError::Stopping)));
        });
    }

    #[test]
    fn a_throttled_round_resumes_when_the_rate_is_raised() {
        let pace = Pace::new(1.0, TestSpace::unlimited());
        std::thread::scope(|scope| {
            let round = scope.spawn(|| Meter::new(&pace).add(CLEANER_STEP_BYTES));
            while pace.limit.lock().unpoisoned().rate.paid_at().is_none() {
                std::thread::yield_now();
            }
            pace.set_bytes_per_second(f64::MAX);
            assert!(round.join().expect("no panic").is_ok());
        });
    }
}
