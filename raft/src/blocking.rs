//! Runs work that may block on disk I/O outside the async threads.

use std::io;

use drave_storage::{Completion, SharedLog, Write};

/// Runs `work` on a blocking thread; or at once if the store never blocks, as in a simulation,
/// which has no threads and no order but its own.
pub async fn run<T: Send + 'static>(
    never_blocks: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if never_blocks {
        return Ok(work());
    }
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(io::Error::other)
}

/// Submits a write. While the store's queue is full a blocking thread waits for it: the async
/// threads have heartbeats to send.
pub(crate) async fn submit(
    log: &SharedLog,
    write: Write,
    done: Option<Completion>,
) -> io::Result<()> {
    match log.try_submit(write, done) {
        Ok(()) => Ok(()),
        Err((write, done)) => {
            let queued = log.clone();
            run(log.never_blocks(), move || queued.submit(write, done)).await
        }
    }
}
