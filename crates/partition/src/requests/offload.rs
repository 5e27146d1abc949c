//! Runs blocking or CPU-bound work outside the async threads.

use std::sync::Arc;

use crate::requests::Partitions;
use crate::state::log::ReadError;

impl Partitions {
    /// Runs CPU-bound `work` on a blocking thread, at most one per CPU at a time.
    /// Returns `None` if the broker is stopping.
    pub async fn run_cpu_bound<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        if self.never_blocks {
            return Some(work());
        }
        // The permit is released when the work is done, even if its client has disconnected.
        let permit = Arc::clone(&self.cpu_permits).acquire_owned().await.ok()?;
        let working = tokio::task::spawn_blocking(move || {
            let done = work();
            drop(permit);
            done
        });
        match working.await {
            Ok(done) => Some(done),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => None,
        }
    }

    /// Runs blocking `work` on its own thread, at most `STORE_READS_MAX` at a time. The work
    /// completes and counts against that limit even if its client disconnects.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let permit = Arc::clone(&self.store_read_permits).acquire_owned().await;
        let work = move || {
            let _permit = permit;
            work()
        };
        if self.never_blocks {
            return work();
        }
        match tokio::task::spawn_blocking(work).await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(ReadError::Stopping),
        }
    }
}
