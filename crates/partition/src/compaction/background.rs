//! Runs compaction work on a low-priority thread, so that it does not delay clients.

use std::panic::resume_unwind;

use rustix::process::{getpriority_process, setpriority_process};
use tracing::debug;

/// Added to the nice value of the thread: it gets an eighth of the time that a thread of the same processor gets which is busy too.
const NICENESS: i32 = 9;

/// Runs `work` on a low-priority thread, and waits for the result.
pub(super) fn run<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let give_way = || {
        // Linux has a nice value for each thread, and takes no process for the thread that asks.
        let nicer = getpriority_process(None).map(|now| now + NICENESS);
        let set = nicer.and_then(|nicer| setpriority_process(None, nicer));
        if let Err(error) = set {
            debug!(%error, "can't lower the priority of the compaction thread");
        }
    };
    let ran = std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            give_way();
            work()
        });
        thread.join()
    });
    ran.unwrap_or_else(|panic| resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_work_gives_way() {
        let niceness = || getpriority_process(None).expect("a nice value");
        let before = niceness();
        assert_eq!(run(niceness), (before + NICENESS).min(19));
        assert_eq!(niceness(), before);
    }
}
