//! [`CacheBypass`]: decides whether large records are written past the page cache.
//!
//! The page cache serves readers that lag behind the tail cache, and filling it costs little at a
//! low rate. At a higher rate, that copy is most of the committer's work. The journal then uses
//! direct I/O, unless readers need the page cache.

use std::time::{Duration, Instant};

use crate::journal::Route;
use crate::limits::LAGGING_READ_BYTES_MIN;

const WINDOW: Duration = Duration::from_secs(1);
/// Maximum time per [`WINDOW`] for copying records to the page cache before it is bypassed.
const COPY_TIME_MAX: Duration = Duration::from_millis(10);
/// The page cache is filled for this long after a reader has lagged.
const READER_LIFETIME: Duration = Duration::from_secs(10);
/// After this time, one record goes through the page cache to measure its cost again.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(10);
/// The factor by which each new sample reduces the weight of earlier samples.
const SAMPLE_DECAY: f64 = 0.875;

/// The committer's routing state. It sees only the records that are suitable for direct I/O.
#[derive(Default)]
pub(super) struct CacheBypass {
    window_start: Option<Instant>,
    /// The actual or estimated time to copy this window's records to the page cache.
    copy_time: Duration,
    /// Whether that time exceeded its limit in the previous window.
    was_costly: bool,
    /// Decaying sums of the seconds and the bytes of writes to the page cache.
    samples: (f64, f64),
    sampled_at: Option<Instant>,
    /// The count of lagging reads at the start of the window.
    read_bytes: u64,
    lagged_at: Option<Instant>,
}

impl CacheBypass {
    /// The route of the next record. `read_bytes` counts the bytes that the readers of the logs
    /// have not found in the tail cache.
    pub(super) fn route(&mut self, now: Instant, read_bytes: u64) -> Route {
        let is_within = |at: Option<Instant>, time| at.is_some_and(|at| now - at < time);
        // Ignores the reads from before a pause in the writes, because their time is unknown.
        let is_current = is_within(self.window_start, 2 * WINDOW);
        if is_current && read_bytes - self.read_bytes >= LAGGING_READ_BYTES_MIN {
            self.lagged_at = Some(now);
        }
        if !is_within(self.window_start, WINDOW) {
            self.was_costly = std::mem::take(&mut self.copy_time) > COPY_TIME_MAX && is_current;
            (self.window_start, self.read_bytes) = (Some(now), read_bytes);
        }
        let is_due = (self.was_costly || self.copy_time > COPY_TIME_MAX)
            && is_within(self.sampled_at, SAMPLE_LIFETIME)
            && !is_within(self.lagged_at, READER_LIFETIME);
        if is_due { Route::Direct } else { Route::Cached }
    }

    /// Records how long the write of a record took.
    pub(super) fn written(&mut self, route: Route, bytes: usize, began: Instant, took: Duration) {
        let ((seconds, all_bytes), bytes) = (self.samples, bytes as f64);
        if route == Route::Direct {
            self.copy_time += Duration::from_secs_f64(seconds * bytes / all_bytes.max(1.0));
            return;
        }
        self.copy_time += took;
        self.sampled_at = Some(began);
        self.samples = (
            seconds * SAMPLE_DECAY + took.as_secs_f64(),
            all_bytes * SAMPLE_DECAY + bytes,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// A committer whose page cache takes 1 ms per MiB.
    struct Load {
        bypass: CacheBypass,
        now: Instant,
        read_bytes: u64,
    }

    impl Load {
        fn new() -> Load {
            Load {
                bypass: CacheBypass::default(),
                now: Instant::now(),
                read_bytes: 0,
            }
        }

        /// Writes `rate` records of 1 MiB per second. Returns how many went to the page cache.
        fn run(&mut self, seconds: u32, rate: u32, read_bytes_per_record: usize) -> u32 {
            let mut cached = 0;
            for _ in 0..seconds * rate {
                self.now += WINDOW / rate;
                self.read_bytes += read_bytes_per_record as u64;
                let route = self.bypass.route(self.now, self.read_bytes);
                (self.bypass).written(route, MIB, self.now, Duration::from_millis(1));
                cached += u32::from(route == Route::Cached);
            }
            cached
        }
    }

    #[test]
    fn only_a_high_write_rate_bypasses_the_page_cache() {
        let mut load = Load::new();
        assert_eq!(load.run(30, 8, 0), 30 * 8);
        assert!(load.run(2, 20, 0) <= 2 * 11);
        assert_eq!(load.run(30, 20, 0), 3, "one sample every 10 s");
        load.run(3, 8, 0);
        assert_eq!(load.run(30, 8, 0), 30 * 8);
    }

    #[test]
    fn a_lagging_reader_keeps_the_page_cache_in_use() {
        let mut load = Load::new();
        load.run(2, 500, 0);
        assert!(load.run(9, 500, 100) <= 1, "a few bytes do not count");
        load.run(1, 500, MIB);
        assert_eq!(load.run(9, 500, 0), 9 * 500);
        load.run(3, 500, 0);
        assert_eq!(load.run(5, 500, 0), 0);
    }
}
