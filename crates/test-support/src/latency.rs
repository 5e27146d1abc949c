//! Time limits, which hold only on a machine that is not overloaded. Failover bounds are
//! assertions. Latency and throughput are only reported.

use std::fmt::Debug;
use std::time::Duration;

/// Whether the test has the machine to itself, as with `scripts/cargo-test --long`.
pub fn is_speed_checked() -> bool {
    std::env::var_os("DRAVE_TEST_LONG").is_some()
}

/// Lets a load run for `time` if its failover is asserted, and otherwise returns at once.
pub fn extend_measurement(time: Duration) {
    if is_speed_checked() {
        std::thread::sleep(time);
    }
}

/// Asserts `took <= limit` if [`is_speed_checked`].
///
/// A limit that separates correct from incorrect behavior needs a plain `assert!` instead.
#[track_caller]
pub fn assert_failover(what: &str, took: Duration, limit: Duration) {
    if is_speed_checked() {
        assert!(took <= limit, "{what} took {took:?}, limit {limit:?}");
    }
}

/// Prints a measurement and its target, which `scripts/release-check` lists in its report. Writes
/// to the process's standard error, because the test runner hides the output of successful tests.
pub fn report_at_most<T: Debug + PartialOrd>(what: &str, measured: T, target: T) {
    let missed = if measured > target { ", missed" } else { "" };
    let line = format!("\nmeasured: {what}: {measured:.2?} (target {target:.2?}{missed})\n");
    std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes()).expect("standard error");
}
