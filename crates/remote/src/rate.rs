//! A limit on bytes per second that can change while callers wait.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

/// How often a waiting caller reads the limit again.
const RECHECK_SECONDS: f64 = 0.25;

/// The last transfer, with its start. Callers pass in order.
#[derive(Default)]
pub(crate) struct RateLimit(Mutex<Option<(Instant, usize)>>);

impl RateLimit {
    /// Waits until the previous transfer is within the rate, and counts the next one.
    pub(crate) async fn take(&self, bytes: usize, bytes_per_second: impl Fn() -> u64) {
        let mut last = self.0.lock().await;
        while let Some((started, previous)) = *last {
            let left =
                previous as f64 / bytes_per_second() as f64 - started.elapsed().as_secs_f64();
            if left < 0.001 {
                // Timers are too coarse for the remainder, so the next transfer pays for it.
                let unpaid = left.max(0.0) * bytes_per_second() as f64;
                *last = Some((Instant::now(), bytes + unpaid as usize));
                return;
            }
            sleep(Duration::from_secs_f64(left.min(RECHECK_SECONDS))).await;
        }
        *last = Some((Instant::now(), bytes));
    }
}
