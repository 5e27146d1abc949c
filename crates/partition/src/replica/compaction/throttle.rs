//! [`Pace`]: the I/O rate limit and the statistics of all passes on this broker.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use drave_storage::{RateLimiter, Unpoisoned};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::purges::PurgeRequests;
use super::space::Space;
use super::turns::Turns;
use crate::limits::{CLEANER_STEP_BYTES, PREFIX_COPIES_MAX};
use crate::state::log::ReadError;

/// A throttled pass checks at this interval whether it is still needed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// All instants come from the compaction threads, because simulated clocks differ by thread.
#[derive(Debug)]
struct Limit {
    rate: RateLimiter,
    stopped: bool,
}

/// The rate limit of all passes on this broker.
pub struct Pace {
    space: Box<dyn Space>,
    pub(crate) purges: PurgeRequests,
    limit: Mutex<Limit>,
    /// Signalled when the rate changes or compaction stops.
    changed: Condvar,
    totals: [AtomicU64; 3],
    postponements: AtomicU64,
    /// The bytes of finished steps that were too few to charge.
    unspent: AtomicUsize,
    copies: Semaphore,
    pub(crate) turns: Turns,
    backlog: Mutex<Backlog>,
}

/// The replicas of this broker for which compaction is due or unfinished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Number of these replicas.
    pub replicas: u64,
    /// Their uncompacted bytes.
    pub bytes: u64,
    /// The longest time for which one of them has been behind without gaining on its producers.
    pub delay_ms: u64,
    /// Whether the cleaner is not keeping up with the producers of one of them.
    pub is_growing: bool,
}

/// Compaction totals since the broker started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionTotals {
    /// Bytes of the input batches.
    pub read_bytes: u64,
    /// Bytes of the batches that were written.
    pub left_bytes: u64,
    /// Number of finished passes.
    pub rounds: u64,
}

impl Pace {
    pub(crate) fn new(bytes_per_second: f64, space: impl Space + 'static) -> Pace {
        let limit = Limit {
            rate: RateLimiter::new(bytes_per_second),
            stopped: false,
        };
        Pace {
            space: Box::new(space),
            purges: PurgeRequests::default(),
            limit: Mutex::new(limit),
            changed: Condvar::new(),
            totals: Default::default(),
            postponements: AtomicU64::new(0),
            unspent: AtomicUsize::new(0),
            copies: Semaphore::new(PREFIX_COPIES_MAX),
            turns: Turns::default(),
            backlog: Mutex::default(),
        }
    }

    /// The backlog at its last measurement.
    pub fn backlog(&self) -> Backlog {
        *self.backlog.lock().unpoisoned()
    }

    pub(crate) fn set_backlog(&self, backlog: Backlog) {
        *self.backlog.lock().unpoisoned() = backlog;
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

    /// Makes all passes fail at their next batch.
    pub fn stop(&self) {
        self.limit.lock().unpoisoned().stopped = true;
        self.changed.notify_all();
    }

    pub(crate) fn space(&self) -> &dyn Space {
        &*self.space
    }

    pub(crate) fn count_postponement(&self) {
        self.postponements.fetch_add(1, Ordering::Relaxed);
    }

    /// Number of passes and copies that were postponed for lack of disk space.
    pub fn postponements(&self) -> u64 {
        self.postponements.load(Ordering::Relaxed)
    }

    /// Accounts for `bytes` of I/O. Blocks until more work is allowed, or until the rate changes.
    fn spend(&self, bytes: u64, is_needed: &dyn Fn() -> bool) -> Result<(), ReadError> {
        let mut limit = self.limit.lock().unpoisoned();
        let until = limit.rate.charge(bytes, Instant::now());
        let rate = limit.rate.bytes_per_second();
        while !limit.stopped && is_needed() {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || limit.rate.bytes_per_second() != rate {
                return Ok(());
            }
            let wait = left.min(CHECK_INTERVAL);
            limit = self.changed.wait_timeout(limit, wait).unpoisoned().0;
        }
        Err(ReadError::Stopping)
    }

    pub(crate) fn count(&self, cleaned: CompactionTotals) {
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

/// Charges the I/O of one pass to the rate limit.
pub(crate) struct Meter<'a> {
    pace: &'a Pace,
    is_needed: &'a dyn Fn() -> bool,
    /// Bytes that are not yet reported to the rate limit.
    unspent: usize,
}

impl<'a> Meter<'a> {
    pub(crate) fn new(pace: &'a Pace, is_needed: &'a dyn Fn() -> bool) -> Meter<'a> {
        Meter {
            pace,
            is_needed,
            unspent: pace.unspent.swap(0, Ordering::Relaxed),
        }
    }

    /// Counts bytes read or written. Blocks to enforce the rate limit. Fails at shutdown, and if
    /// the pass is no longer needed.
    pub(crate) fn add(&mut self, bytes: usize) -> Result<(), ReadError> {
        self.unspent += bytes;
        if self.unspent < CLEANER_STEP_BYTES {
            return Ok(());
        }
        let bytes = std::mem::take(&mut self.unspent) as u64;
        self.pace.spend(bytes, self.is_needed)
    }
}

impl Drop for Meter<'_> {
    fn drop(&mut self) {
        self.pace.unspent.fetch_add(self.unspent, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::super::space::tests::TestSpace;
    use super::*;

    #[test]
    fn a_throttled_pass_fails_when_the_broker_stops() {
        let pace = Pace::new(1.0, TestSpace::unlimited());
        std::thread::scope(|scope| {
            let pass = scope.spawn(|| Meter::new(&pace, &|| true).add(CLEANER_STEP_BYTES));
            pace.stop();
            let stopped = pass.join().expect("no panic");
            assert!(matches!(stopped, Err(ReadError::Stopping)));
        });
    }

    #[test]
    fn a_throttled_pass_resumes_when_the_rate_is_raised() {
        let pace = Pace::new(1.0, TestSpace::unlimited());
        std::thread::scope(|scope| {
            let pass = scope.spawn(|| Meter::new(&pace, &|| true).add(CLEANER_STEP_BYTES));
            while pace.limit.lock().unpoisoned().rate.paid_at().is_none() {
                std::thread::yield_now();
            }
            pace.set_bytes_per_second(f64::MAX);
            assert!(pass.join().expect("no panic").is_ok());
        });
    }
}
