//! [`CacheBypass`]: decides whether large records are written past the page cache.
//!
//! The page cache serves readers that lag behind the tail cache, and filling it costs little at a
//! low rate. At a higher rate, that copy is most of the committer's work. The journal then uses
//! direct I/O, unless the device is too slow to serve those readers too.

use std::time::{Duration, Instant};

use crate::journal::Route;
use crate::limits::CACHED_WRITE_BYTES_MAX;

const WINDOW: Duration = Duration::from_millis(250);

/// The committer's routing state. It sees only the records that are suitable for direct I/O.
#[derive(Default)]
pub(super) struct CacheBypass {
    window_start: Option<Instant>,
    window_bytes: usize,
    /// The bytes of the last window with writes, so that repeated bursts keep their route.
    previous_window_bytes: usize,
}

impl CacheBypass {
    /// Counts a record of `bytes`, and returns its route.
    pub(super) fn route(&mut self, now: Instant, bytes: usize, is_device_fast: bool) -> Route {
        if self.window_start.is_none_or(|start| now - start >= WINDOW) {
            self.window_start = Some(now);
            self.previous_window_bytes = std::mem::take(&mut self.window_bytes);
        }
        self.window_bytes += bytes;
        let is_busy = self.window_bytes.max(self.previous_window_bytes) > CACHED_WRITE_BYTES_MAX;
        if is_busy && is_device_fast {
            Route::Direct
        } else {
            Route::Cached
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_high_write_rate_on_a_fast_device_bypasses_the_page_cache() {
        let (mut bypass, mut now) = (CacheBypass::default(), Instant::now());
        // Writes records of 1 MiB for 10 windows, and counts those that go to the page cache.
        let mut cached = |per_window: u32, is_fast| {
            let routes = (0..10 * per_window).map(|_| {
                let route = bypass.route(now, 1 << 20, is_fast);
                now += WINDOW / per_window;
                route
            });
            routes.filter(|route| *route == Route::Cached).count()
        };
        assert_eq!(cached(4, true), 40);
        assert_eq!(cached(5, true), 4);
        assert_eq!(cached(100, false), 1_000);
        assert_eq!(cached(100, true), 0);
        assert_eq!(cached(4, true), 36);
    }
}
