//! Waits for the cluster to recover. One time limit applies to all such waits, and each shows what
//! it is waiting for.

use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep};

use super::progress::Progress;

#[derive(Clone, Copy)]
pub(super) struct Patience<'a> {
    pub(super) limit: Duration,
    pub(super) progress: &'a Progress,
}

impl<'a> Patience<'a> {
    /// Begins a wait that checks its condition at this interval.
    pub(super) fn begin(self, interval: Duration) -> Wait<'a> {
        Wait {
            patience: self,
            interval,
            began: Instant::now(),
        }
    }
}

pub(super) struct Wait<'a> {
    patience: Patience<'a>,
    interval: Duration,
    began: Instant,
}

impl Wait<'_> {
    /// Pauses before the next check, because of `obstacle`. Fails once the time is up.
    pub(super) async fn pause(&self, obstacle: &str) -> anyhow::Result<()> {
        let Patience { limit, progress } = self.patience;
        ensure!(
            self.began.elapsed() < limit,
            "the cluster has not recovered after {} s (--recovery-timeout): {obstacle}",
            limit.as_secs()
        );
        progress.waiting(obstacle, self.began.elapsed());
        sleep(self.interval).await;
        Ok(())
    }

    /// Shows `reason` until the work has finished. The work must have its own time limit.
    pub(super) async fn show<T>(&self, reason: &str, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                result = &mut work => return result,
                () = sleep(self.interval) => {
                    self.patience.progress.waiting(reason, self.began.elapsed());
                }
            }
        }
    }
}
