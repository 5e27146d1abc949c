//! Threads for system calls that can hang: those on a network mount, and name lookups.
//!
//! They are separate from the broker's blocking threads, so they delay neither local reads nor a
//! shutdown.

use std::sync::{Arc, LazyLock};

use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, oneshot};

use crate::StoreError;

/// Maximum number of threads in one budget.
pub(crate) const THREADS_MAX: usize = 16;

/// Only this runtime's blocking pool is used.
static POOL: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_current_thread()
        .thread_name("object-store")
        .max_blocking_threads(4 * THREADS_MAX)
        .build()
        .expect("a runtime without drivers needs no system resources")
});

static OF_SOURCES: LazyLock<Threads> = LazyLock::new(Threads::new);

/// A budget of the pool's threads.
#[derive(Clone)]
pub(crate) struct Threads(Arc<Semaphore>);

impl Threads {
    pub(crate) fn new() -> Threads {
        Threads(Arc::new(Semaphore::new(THREADS_MAX)))
    }

    /// All restore sources share one budget, so that they cannot starve the cluster's own store.
    pub(crate) fn of_store(is_own: bool) -> Threads {
        if is_own {
            Threads::new()
        } else {
            OF_SOURCES.clone()
        }
    }

    /// Runs `work`, which counts against the budget until it ends, even if the caller cancels.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let (sender, mut receiver) = oneshot::channel();
        self.run_boxed(Box::new(move || drop(sender.send(work()))))
            .await;
        receiver
            .try_recv()
            .map_err(|_| StoreError::Unavailable("a thread has failed".to_owned()))
    }

    async fn run_boxed(&self, work: Box<dyn FnOnce() + Send>) {
        let permit = self.0.clone().acquire_owned().await;
        let task = POOL.spawn_blocking(move || {
            work();
            drop(permit);
        });
        drop(task.await);
    }
}
