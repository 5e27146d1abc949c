//! Runs the work on subscription patterns on blocking threads, without the coordinator's lock.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::task::{JoinError, spawn_blocking};

/// Limits the number of threads that work at the same time.
pub(super) struct PatternThreads(Arc<Semaphore>);

impl PatternThreads {
    pub(super) fn new(count: usize) -> PatternThreads {
        PatternThreads(Arc::new(Semaphore::new(count)))
    }

    /// Fails if the work panics, or the broker is shutting down.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let permit = self.0.clone().acquire_owned().await;
        let thread = spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        thread.await
    }
}
