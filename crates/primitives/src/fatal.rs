//! Aborts the process after an unrecoverable error.

use std::fmt::Display;
use std::io::Write as _;

/// Logs the reason and aborts the process.
pub fn abort(reason: &dyn Display) -> ! {
    tracing::error!(%reason, "fatal error, aborting");
    if !tracing::logs_errors!() {
        // Avoids `eprintln!`, whose output the test harness captures until a test ends.
        drop(writeln!(
            std::io::stderr(),
            "fatal error, aborting: {reason}"
        ));
    }
    std::process::abort()
}
