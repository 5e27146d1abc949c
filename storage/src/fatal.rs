//! Aborts the process after an unrecoverable storage error.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};

use drave_primitives::abort;

use crate::pinned::with_configured_paths;

/// Logs the error and aborts, because the state on disk is no longer known.
pub(crate) fn fatal(operation: &'static str, error: &dyn Display) -> ! {
    // Several threads may fail for the same reason: the first one logs it and aborts.
    static ABORTING: AtomicBool = AtomicBool::new(false);
    while ABORTING.swap(true, Ordering::AcqRel) {
        std::thread::park();
    }
    let error = with_configured_paths(error);
    abort(&format_args!("storage failed while {operation}: {error}"))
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
