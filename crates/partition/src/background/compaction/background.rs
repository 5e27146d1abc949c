//! Runs compaction work on a low-priority thread, so that it does not delay clients.

use std::panic::resume_unwind;

use rustix::process::{getpriority_process, setpriority_process};
use tracing::debug;

/// Added to the thread's nice value. It then gets 1/8 of the CPU time of a busy thread on the same
/// CPU.
const NICENESS: i32 = 9;

pub(super) fn run<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let give_way = || {
        // On Linux the nice value is per thread, and `None` selects the calling thread.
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
    fn only_the_compaction_thread_gets_a_lower_priority() {
        let niceness = || getpriority_process(None).expect("a nice value");
        let before = niceness();
        assert_eq!(run(niceness), (before + NICENESS).min(19));
        assert_eq!(niceness(), before);
    }
}
