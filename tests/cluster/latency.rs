//! Latency limits, which hold only for release builds on a machine that is not overloaded.

use std::time::Duration;

/// Asserts `took <= limit` if `DRAVE_LONG_TESTS` is set, as in `make test-long`.
///
/// A limit that separates correct from incorrect behavior needs a plain `assert!` instead.
#[track_caller]
pub fn assert_latency(what: &str, took: Duration, limit: Duration) {
    if std::env::var_os("DRAVE_LONG_TESTS").is_some() {
        assert!(took <= limit, "{what} took {took:?}, limit {limit:?}");
    }
}
