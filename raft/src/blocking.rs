//! Runs work that may block on disk I/O outside the async threads.

use std::io;

use drave_storage::{Completion, SharedLog, Write};

/// Runs `work` on a blocking thread, or inline if the store never blocks. A simulation runs it
/// inline, because threads would make the order nondeterministic.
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

/// Like [`run`], for `work` on the small files of the data directory.
pub async fn on_directory<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    run(cfg!(feature = "simulation"), work).await
}

/// Submits a write. If the store's queue is full, the wait runs on a blocking thread, because the
/// async threads must keep sending heartbeats.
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
