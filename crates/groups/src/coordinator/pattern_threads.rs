//! Runs the work on subscription patterns on blocking threads, without the coordinator's lock.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// Limits the number of threads that work at the same time.
pub(super) struct PatternThreads(Arc<Semaphore>);

impl PatternThreads {
    pub(super) fn new(count: usize) -> PatternThreads {
        PatternThreads(Arc::new(Semaphore::new(count)))
    }

    /// Returns `None` if the broker is shutting down.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let permit = self.0.clone().acquire_owned().await.ok()?;
        let thread = spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        thread.await.ok()
    }
}
