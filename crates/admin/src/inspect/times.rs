//! Parses and prints points in time on the command line.

use std::time::{Duration, SystemTime};

use chrono::{DateTime, NaiveDate, NaiveDateTime};
use drave_base::units::Unit;
pub use drave_base::utc::text as utc;

/// Formats without a time zone, which are interpreted as UTC.
const LOCAL_FORMATS: &[&str] = &[
    "%Y-%m-%dT%H:%M:%S%.f",
    "%Y-%m-%d %H:%M:%S%.f",
    "%Y-%m-%dT%H:%M",
    "%Y-%m-%d %H:%M",
];

/// Describes the accepted formats in error messages.
pub(crate) const EXPECTED: &str = "a time such as 2026-12-17T18:00:00Z, or 15m for 15 minutes ago";

/// Parses a date, or a duration before now such as `90s`, `15m`, `2h` or `7d`. Returns
/// milliseconds since 1970.
pub fn time(text: &str) -> Result<i64, String> {
    if let Ok(time) = DateTime::parse_from_rfc3339(text) {
        return Ok(time.timestamp_millis());
    }
    let local = |format| NaiveDateTime::parse_from_str(text, format).ok();
    let day = || {
        NaiveDate::parse_from_str(text, "%Y-%m-%d")
            .ok()?
            .and_hms_opt(0, 0, 0)
    };
    if let Some(time) = LOCAL_FORMATS
        .iter()
        .find_map(|format| local(format))
        .or_else(day)
    {
        return Ok(time.and_utc().timestamp_millis());
    }
    let ago = Unit::MILLISECOND.convert(text).map(Duration::from_millis);
    let ago = ago.ok_or_else(|| format!("expected {EXPECTED}"))?;
    #[expect(
        clippy::disallowed_methods,
        reason = "relative times refer to the local clock"
    )]
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let then = now.unwrap_or_default().saturating_sub(ago);
    Ok(then.as_millis() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_parsed_with_and_without_a_time_zone() {
        for text in [
            "2026-12-17T18:00:00Z",
            "2026-12-17T19:00:00+01:00",
            "2026-12-17T18:00:00.000",
            "2026-12-17 18:00",
        ] {
            assert_eq!(time(text), Ok(1_797_530_400_000), "{text}");
        }
        assert_eq!(utc(1_797_530_400_000), "2026-12-17 18:00:00 UTC");
        assert_eq!(time("1970-01-02"), Ok(86_400_000));
        let hour_ago = time("1h").unwrap();
        assert_eq!((time("0s").unwrap() - hour_ago) / 10_000, 360);
        for text in [
            "",
            "soon",
            "5",
            "5y",
            "2026-13-01",
            "99999999999999999999d",
            "é",
        ] {
            assert!(time(text).is_err(), "{text}");
        }
    }
}
