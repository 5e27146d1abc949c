//! Parses and prints points in time. The commands, the console and the REST API share the parser,
//! which accepts every form that they print.

use std::ops::Range;

use chrono::{DateTime, NaiveDate, NaiveDateTime};
use drave_base::units::Unit;
pub use drave_base::utc::text as utc;

/// The plain numbers that count as timestamps: those with 13 digits, from 2001 to 2286. A shorter
/// number could be in seconds, or a duration without its unit.
pub(crate) const TIMESTAMPS_MS: Range<i64> = 1_000_000_000_000..10_000_000_000_000;

/// The formats of the text before the time zone.
const LOCAL_FORMATS: &[&str] = &[
    "%Y-%m-%dT%H:%M:%S%.f",
    "%Y-%m-%d %H:%M:%S%.f",
    "%Y-%m-%dT%H:%M",
    "%Y-%m-%d %H:%M",
];

/// Describes the accepted formats in error messages.
pub(crate) const EXPECTED: &str =
    "a time such as 2026-12-17T18:00:00Z, 2026-12-17T19:00+01:00, or 15m for 15 minutes ago";

/// Parses a date, a timestamp in milliseconds, or a duration before now such as `90s`, `15m`, `2h`
/// or `7d`. A date without a time zone is in UTC. Returns milliseconds since 1970.
pub fn time(text: &str) -> Result<i64, String> {
    let text = text.trim();
    let ago = || {
        let ms = Unit::MILLISECOND.convert(text)?;
        Some(drave_base::utc::now_ms().saturating_sub_unsigned(ms).max(0))
    };
    let time = date(&text.to_ascii_uppercase()).or_else(|| timestamp(text));
    time.or_else(ago)
        .ok_or_else(|| format!("expected {EXPECTED}"))
}

/// A warning if `time` is in the future. East of UTC, a local time without its zone often is.
pub fn future_warning(time: i64) -> Option<String> {
    let hint = "check the time zone";
    (time > drave_base::utc::now_ms()).then(|| format!("{} is in the future: {hint}", utc(time)))
}

/// `s@MS` and `e@MS` are kcat's forms.
fn timestamp(text: &str) -> Option<i64> {
    match text.strip_prefix("s@").or(text.strip_prefix("e@")) {
        Some(ms) => ms.parse::<i64>().ok().filter(|ms| *ms >= 0),
        None => text
            .parse::<i64>()
            .ok()
            .filter(|ms| TIMESTAMPS_MS.contains(ms)),
    }
}

fn date(text: &str) -> Option<i64> {
    if let Ok(day) = NaiveDate::parse_from_str(text, "%Y-%m-%d") {
        return Some(day.and_hms_opt(0, 0, 0)?.and_utc().timestamp_millis());
    }
    LOCAL_FORMATS
        .iter()
        .find_map(|format| date_and_time(text, format))
}

/// The zone is UTC or an offset. Other names, such as CST, are refused, because several zones share
/// them.
fn date_and_time(text: &str, local_format: &str) -> Option<i64> {
    if let Ok(time) = DateTime::parse_from_str(text, &format!("{local_format}%#z")) {
        return Some(time.timestamp_millis());
    }
    let local = text.strip_suffix("UTC").unwrap_or(text).trim_end();
    let time = NaiveDateTime::parse_from_str(local, local_format).ok()?;
    Some(time.and_utc().timestamp_millis())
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
            "2026-12-17 18:00:00 UTC",
            " 2026-12-18 03:00:00.000 +09:00\n",
            "2026-12-18 03:00 +09:00",
            "2026-12-18 03:00+09",
            "2026-12-17T14:30:00-0330",
            "2026-12-17t18:00:00.000123z",
            "1797530400000",
            "e@1797530400000",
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
            "1797530400",
            "2026-12-17 18:00 CST",
            "2026-12-18 03:00 UTC+9",
            "2026-12-17 06:00 PM",
            "2026-12-17 18:00:61",
            "2026-12-17 18:00 +24:00",
            "2026-12-17T18:00:00 01:00",
            "2026-12-17 18:00 +1é1",
            "2026-13-01",
            "99999999999999999999d",
            "é",
        ] {
            assert!(time(text).is_err(), "{text}");
        }
    }
}
