//! Latency limits, which hold only for release builds on a machine that is not overloaded.

use std::time::Duration;

/// Whether limits that depend on the speed of the machine are asserted.
pub fn is_speed_checked() -> bool {
    std::env::var_os("DRAVE_TEST_LONG").is_some()
}

/// Lets a load run for `time` if its latency is asserted, and otherwise returns at once.
pub fn extend_measurement(time: Duration) {
    if is_speed_checked() {
        std::thread::sleep(time);
    }
}

/// Asserts `took <= limit` if `DRAVE_TEST_LONG` is set, as in `make test-long`.
///
/// A limit that separates correct from incorrect behavior needs a plain `assert!` instead.
#[track_caller]
pub fn assert_latency(what: &str, took: Duration, limit: Duration) {
    if is_speed_checked() {
        assert!(took <= limit, "{what} took {took:?}, limit {limit:?}");
    }
}
