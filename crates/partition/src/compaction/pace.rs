//! [`Pace`]: the I/O rate limit shared by all compaction rounds on this broker, and their
//! statistics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use drave_base::limits::{CLEANER_STEP_BYTES, PREFIX_COPIES_MAX};
use drave_storage::Unpoisoned;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::space::{Earmark, Space, on_disk};
use crate::log::ReadError;

/// A round leaves the processors to clients for this multiple of the time that it took of them …
const REST_RATIO: f64 = 4.0;
/// … at first. Whoever cleans without end for so long is behind, and rests no more.
const PATIENCE: Duration = Duration::from_secs(600);
/// Rounds with less time between them are work without end.
const BREAK: Duration = Duration::from_secs(60);

/// All times are those of the threads that clean: simulated clocks differ by thread.
#[derive(Debug)]
struct Limit {
    bytes_per_second: f64,
    /// Since when, and until when, rounds have been running.
    busy: Option<(Instant, Instant)>,
    /// When all bytes so far would have been read and written at the greatest rate.
    even_at: Option<Instant>,
    stopped: bool,
}

impl Limit {
    /// When so many `bytes` more would have been read and written at the greatest rate.
    fn even_after(&self, bytes: u64, now: Instant) -> Instant {
        let seconds = (bytes as f64 / self.bytes_per_second).min(f64::from(u32::MAX));
        self.even_at.unwrap_or(now).max(now) + Duration::from_secs_f64(seconds)
    }
}

/// The pace of all rounds on this broker.
pub struct Pace {
    space: Box<dyn Space>,
    pub(super) earmark: Earmark,
    limit: Mutex<Limit>,
    /// The rate was set, or all rounds have to end.
    changed: Condvar,
    totals: [AtomicU64; 3],
    postponements: AtomicU64,
    copies: Semaphore,
}

/// What the rounds on this broker have done since it was started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cleaned {
    /// Bytes of the batches that they were given.
    pub read_bytes: u64,
    /// Bytes of those that they have left.
    pub left_bytes: u64,
    /// Rounds that were finished.
    pub rounds: u64,
}

impl Pace {
    pub(crate) fn new(bytes_per_second: f64, space: impl Space + 'static) -> Pace {
        let limit = Limit {
            bytes_per_second,
            busy: None,
            even_at: None,
            stopped: false,
        };
        Pace {
            space: Box::new(space),
            earmark: Earmark::default(),
            limit: Mutex::new(limit),
            changed: Condvar::new(),
            totals: Default::default(),
            postponements: AtomicU64::new(0),
            copies: Semaphore::new(PREFIX_COPIES_MAX),
        }
    }

    /// Waits until the log of another replica may be copied: a broker with an empty disk needs those of all partitions.
    pub(super) async fn copy_turn(&self) -> Option<SemaphorePermit<'_>> {
        self.copies.acquire().await.ok()
    }

    /// Sets how much may be read and written together from now on. Nobody waits any longer because of the rate before.
    pub(super) fn set_bytes_per_second(&self, bytes_per_second: f64) {
        let mut limit = self.limit.lock().unpoisoned();
        if limit.bytes_per_second != bytes_per_second {
            (limit.bytes_per_second, limit.even_at) = (bytes_per_second, None);
            self.changed.notify_all();
        }
    }

    /// Makes all rounds fail at their next batches.
    pub fn stop(&self) {
        self.limit.lock().unpoisoned().stopped = true;
        self.changed.notify_all();
    }

    pub(super) fn space(&self) -> &dyn Space {
        &*self.space
    }

    /// Keeps the space for a round that is about to be ordered and leaves at most `batch_bytes`.
    pub(super) fn keep_space(&self, batch_bytes: u64) {
        self.earmark.raise(self.space(), on_disk(batch_bytes));
    }

    /// Counts a round or a copy that was postponed for lack of disk space.
    pub(super) fn count_postponement(&self) {
        self.postponements.fetch_add(1, Ordering::Relaxed);
    }

    /// Number of rounds and copies that were postponed for lack of disk space.
    pub fn postponements(&self) -> u64 {
        self.postponements.load(Ordering::Relaxed)
    }

    /// Counts bytes that were read or written, and the time that this took, and waits until more may be. Blocks.
    fn spend(&self, bytes: u64, worked: Duration) -> Result<(), ReadError> {
        // Clients gain more from free space than from CPU time when the disk is nearly full.
        let worked = if self.space.is_low() {
            Duration::ZERO
        } else {
            worked
        };
        let (until, rate) = {
            let (mut limit, now) = (self.limit.lock().unpoisoned(), Instant::now());
            let even_at = limit.even_after(bytes, now);
            let busy = busy_at(limit.busy.unwrap_or((now, now)), now);
            (limit.even_at, limit.busy) = (Some(even_at), Some(busy));
            let until = even_at.max(now + rest(worked, now - busy.0));
            (until, limit.bytes_per_second)
        };
        self.wait(until, rate)
    }

    /// Waits until then, or until the rate is another.
    fn wait(&self, until: Instant, rate: f64) -> Result<(), ReadError> {
        let mut limit = self.limit.lock().unpoisoned();
        while !limit.stopped {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || limit.bytes_per_second != rate {
                return Ok(());
            }
            limit = self.changed.wait_timeout(limit, left).unpoisoned().0;
        }
        Err(ReadError::Stopping)
    }

    /// Counts a finished round.
    pub(super) fn finished(&self, cleaned: Cleaned) {
        let added = [cleaned.read_bytes, cleaned.left_bytes, cleaned.rounds];
        for (total, added) in self.totals.iter().zip(added) {
            total.fetch_add(added, Ordering::Relaxed);
        }
    }

    /// Compaction totals since the broker started.
    pub fn cleaned(&self) -> Cleaned {
        let [read_bytes, left_bytes, rounds] =
            (self.totals.each_ref()).map(|total| total.load(Ordering::Relaxed));
        Cleaned {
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

/// How long a round rests that has `worked`, when rounds have been running for `busy`.
fn rest(worked: Duration, busy: Duration) -> Duration {
    let patience = 1.0 - busy.as_secs_f64() / PATIENCE.as_secs_f64();
    worked.mul_f64(REST_RATIO * patience.max(0.0))
}

/// What one round takes of the disk and the processors.
pub(super) struct Meter<'a> {
    pace: &'a Pace,
    /// Bytes that the pace does not know yet.
    unspent: usize,
    /// When the work began that it does not know yet.
    since: Instant,
}

impl Meter<'_> {
    pub(super) fn new(pace: &Pace) -> Meter<'_> {
        Meter {
            pace,
            unspent: 0,
            since: Instant::now(),
        }
    }

    /// Adds bytes that were read or written. Blocks if they were too fast, and fails if the broker stops.
    pub(super) fn add(&mut self, bytes: usize) -> Result<(), ReadError> {
        self.unspent += bytes;
        if self.unspent < CLEANER_STEP_BYTES {
            return Ok(());
        }
        let bytes = std::mem::take(&mut self.unspent) as u64;
        let spent = self.pace.spend(bytes, self.since.elapsed());
        self.since = Instant::now();
        spent
    }

    /// Runs what waits for the disk, which does not count as work.
    pub(super) fn idle<T>(&mut self, wait: impl FnOnce() -> T) -> T {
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
    fn a_bound_rate_holds_on_average_and_saves_nothing_up() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let limit = |bytes_per_second, even_at| Limit {
            bytes_per_second,
            busy: None,
            even_at,
            stopped: false,
        };
        let after = limit(1_000.0, None).even_after(3_000, start);
        assert_eq!(after, start + 3 * second);
        let busy = limit(1_000.0, Some(after));
        assert_eq!(busy.even_after(500, start), after + second / 2);
        let late = after + 9 * second;
        assert_eq!(busy.even_after(1_000, late), late + second);
        assert_eq!(limit(f64::MAX, None).even_after(u64::MAX, start), start);
    }

    #[test]
    fn a_round_rests_unless_cleaning_is_behind() {
        let (worked, from) = (Duration::from_millis(10), Instant::now());
        assert_eq!(rest(worked, Duration::ZERO), 4 * worked);
        assert_eq!(rest(worked, PATIENCE / 2), 2 * worked);
        assert_eq!(rest(worked, 2 * PATIENCE), Duration::ZERO);
        let busy = busy_at((from, from), from + BREAK / 2);
        assert_eq!(busy, (from, from + BREAK / 2));
        let after = busy.1 + BREAK;
        assert_eq!(busy_at(busy, after), (after, after));
    }

    #[test]
    fn a_round_that_waits_ends_when_the_broker_stops() {
        let pace = Pace::new(1.0, TestSpace::unlimited());
        std::thread::scope(|scope| {
            let round = scope.spawn(|| Meter::new(&pace).add(CLEANER_STEP_BYTES));
            pace.stop();
            let stopped = round.join().expect("no panic");
            assert!(matches!(stopped, Err(ReadError::Stopping)));
        });
    }

    #[test]
    fn a_round_that_waits_goes_on_when_the_rate_is_raised() {
        let pace = Pace::new(1.0, TestSpace::unlimited());
        std::thread::scope(|scope| {
            let round = scope.spawn(|| Meter::new(&pace).add(CLEANER_STEP_BYTES));
            while pace.limit.lock().unpoisoned().even_at.is_none() {
                std::thread::yield_now();
            }
            pace.set_bytes_per_second(f64::MAX);
            assert!(round.join().expect("no panic").is_ok());
        });
    }
}
