//! Reads the wall clock, and formats timestamps in UTC.

use std::time::{SystemTime, UNIX_EPOCH};

use chrono::DateTime;

/// The local wall clock, in milliseconds since the Unix epoch.
#[expect(
    clippy::disallowed_methods,
    reason = "the doctor checks this machine's clock"
)]
pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| {
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    })
}

/// Formats milliseconds since the Unix epoch; `-` if the value is not positive or out of range.
pub fn text(ms: i64) -> String {
    let time = DateTime::from_timestamp_millis(ms).filter(|_| ms > 0);
    time.map_or_else(
        || "-".to_owned(),
        |time| time.format("%F %T UTC").to_string(),
    )
}
