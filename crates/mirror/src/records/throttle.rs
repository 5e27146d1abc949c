//! Limits on the memory, the byte rate and the retries of fetchers.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_config::Config;
use drave_config::memory::Memory;
use drave_storage::{RateLimiter, Unpoisoned};
use tokio::time::Instant;

use crate::limits::MIRROR_FETCH_BYTES_MAX;

/// The memory of all fetchers of a broker: half the budget of queued batches. Each fetcher holds a
/// clone, and gets an equal share.
#[derive(Clone)]
pub(crate) struct Budget(Arc<usize>);

impl Budget {
    /// A fetcher holds one response and the entries of two more responses, which a format
    /// conversion can expand.
    const RESPONSES: usize = 5;

    pub(crate) fn of(config: &Config) -> Budget {
        Budget(Arc::new(Memory::of(config).queued / 2))
    }

    /// The size of one response. The source exceeds it only to return a whole batch.
    pub(super) fn fetch_bytes(&self) -> usize {
        let fetchers = (Arc::strong_count(&self.0) - 1).max(1);
        (*self.0 / fetchers / Self::RESPONSES).min(MIRROR_FETCH_BYTES_MAX)
    }
}

/// A mirror's byte rate, divided equally among the brokers that lead its partitions.
pub(crate) struct RateLimit {
    bytes_per_second: Option<u64>,
    brokers: AtomicUsize,
    limiter: Mutex<RateLimiter>,
}

impl RateLimit {
    pub(crate) fn new(bytes_per_second: Option<u64>) -> RateLimit {
        RateLimit {
            bytes_per_second,
            brokers: AtomicUsize::new(1),
            limiter: Mutex::default(),
        }
    }

    pub(super) fn share_among(&self, brokers: usize) {
        self.brokers.store(brokers.max(1), Ordering::Relaxed);
    }

    fn share(&self) -> Option<u64> {
        Some(
            self.bytes_per_second?
                .div_ceil(self.brokers.load(Ordering::Relaxed) as u64),
        )
    }

    /// The fetch size that corresponds to 250 ms at this rate.
    pub(crate) fn fetch_bytes(&self) -> usize {
        self.share()
            .map_or(usize::MAX, |rate| (rate / 4).max(1024) as usize)
    }

    /// Counts the response to a request that was sent at `sent_at`. Returns when to fetch again.
    pub(crate) fn spend(&self, bytes: usize, sent_at: Instant) -> Instant {
        let Some(rate) = self.share().filter(|_| bytes > 0) else {
            return sent_at;
        };
        let mut limiter = self.limiter.lock().unpoisoned();
        Instant::from_std(limiter.charge_at_rate(bytes as u64, rate as f64, sent_at.into_std()))
    }
}

/// An exponential back-off from 100 ms to 5 s.
#[derive(Default)]
pub(super) struct Backoff {
    pause: Duration,
    until: Option<Instant>,
}

impl Backoff {
    pub(super) fn fail(&mut self) {
        self.pause = (self.pause * 2).clamp(Duration::from_millis(100), Duration::from_secs(5));
        self.until = Some(Instant::now() + self.pause);
    }

    pub(super) fn is_over(&self) -> bool {
        self.until.is_none_or(|until| until <= Instant::now())
    }
}
