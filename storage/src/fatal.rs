//! Aborts the process after an unrecoverable error.

use std::fmt::Display;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};

/// Logs the reason and aborts the process.
pub fn abort(reason: &dyn Display) -> ! {
    tracing::error!(%reason, "fatal error, aborting");
    if !tracing::enabled!(tracing::Level::ERROR) {
        // Avoids `eprintln!`, whose output the test harness captures until a test ends.
        drop(writeln!(
            std::io::stderr(),
            "fatal error, aborting: {reason}"
        ));
    }
    std::process::abort()
}

/// Logs the error and aborts, because the state on disk is no longer known.
pub(crate) fn fatal(doing: &'static str, error: &dyn Display) -> ! {
    // Several threads may fail for the same reason: the first one logs it and aborts.
    static ABORTING: AtomicBool = AtomicBool::new(false);
    while ABORTING.swap(true, Ordering::AcqRel) {
        std::thread::park();
    }
    abort(&format_args!("storage failed while {doing}: {error}"))
}

/// Aborts the process when a storage thread panics, since other threads would wait for it forever.
pub(crate) struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            fatal("running a storage thread", &"the thread panicked");
        }
    }
}
