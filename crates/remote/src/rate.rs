//! A limit on bytes per second that can change while callers wait.

use std::time::Duration;

use drave_storage::RateLimiter;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

/// How often a waiting caller reads the limit again.
const RECHECK: Duration = Duration::from_millis(250);
/// Timers are too coarse for a shorter wait, so that debt is left to the next transfer.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// Callers proceed in FIFO order.
#[derive(Default)]
pub(crate) struct RateLimit(Mutex<RateLimiter>);

impl RateLimit {
    /// Waits until the previous transfer is within the rate, and counts the next one.
    pub(crate) async fn take(&self, bytes: usize, bytes_per_second: impl Fn() -> u64) {
        let mut limiter = self.0.lock().await;
        loop {
            // Raising the limit ends the wait.
            limiter.set_bytes_per_second(bytes_per_second() as f64);
            let now = Instant::now().into_std();
            let left = limiter.paid_at().unwrap_or(now) - now;
            if left < WAIT_MIN {
                limiter.charge(bytes as u64, now);
                return;
            }
            sleep(left.min(RECHECK)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_raised_limit_releases_a_waiting_transfer() {
        let (limit, rate) = (RateLimit::default(), Cell::new(1));
        limit.take(8 << 20, || rate.get()).await;
        let mut next = pin!(limit.take(1, || rate.get()));
        assert!(next.as_mut().now_or_never().is_none());
        rate.set(1_000);
        sleep(2 * RECHECK).await;
        assert!(next.now_or_never().is_some());
    }
}
