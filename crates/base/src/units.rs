//! Durations and sizes with a unit, such as `7d` or `4GB`, for settings and options that take a
//! plain number.

const SECOND_MS: u128 = 1_000;
const DURATIONS: [(&str, u128); 7] = [
    ("ms", 1),
    ("s", SECOND_MS),
    ("m", 60 * SECOND_MS),
    ("min", 60 * SECOND_MS),
    ("h", 3_600 * SECOND_MS),
    ("d", 86_400 * SECOND_MS),
    ("w", 7 * 86_400 * SECOND_MS),
];
/// The prefixes of 1,000 or 1,024 bytes, and of its further powers.
const PREFIXES: &str = "kmgtp";

/// The unit of a plain number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A duration of this many milliseconds.
    Milliseconds(u64),
    /// A size of this many bytes.
    Bytes(u64),
}

impl Unit {
    /// One millisecond.
    pub const MILLISECOND: Unit = Unit::Milliseconds(1);
    /// One second.
    pub const SECOND: Unit = Unit::Milliseconds(1_000);
    /// One byte.
    pub const BYTE: Unit = Unit::Bytes(1);

    /// The unit of a setting, config or quota, by Kafka's naming conventions.
    pub fn of_key(key: &str) -> Option<Unit> {
        let key = key.to_ascii_lowercase();
        let words: Vec<&str> = key.split(['.', '_', '-']).collect();
        match words[..] {
            [.., "ms"] => Some(Unit::MILLISECOND),
            [.., "seconds"] => Some(Unit::SECOND),
            [.., "minutes"] => Some(Unit::Milliseconds(60_000)),
            [.., "hours"] => Some(Unit::Milliseconds(3_600_000)),
            [.., "byte" | "throttled", "rate"] => Some(Unit::BYTE),
            _ => words.contains(&"bytes").then_some(Unit::BYTE),
        }
    }

    /// Converts a number with a suffix. `None` unless the result is a whole number of this unit.
    pub fn convert(self, text: &str) -> Option<u64> {
        let text = text.trim();
        let suffix = text.trim_start_matches(|it: char| it.is_ascii_digit() || it == '.');
        let number = &text[..text.len() - suffix.len()];
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits: u128 = [whole, fraction].concat().parse().ok()?;
        let (factor, unit) = match (self, suffix.trim_start()) {
            (Unit::Milliseconds(unit), suffix) => {
                (DURATIONS.iter().find(|it| it.0 == suffix)?.1, unit)
            }
            (Unit::Bytes(unit), suffix) => (bytes_of(&suffix.to_ascii_lowercase())?, unit),
        };
        let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        let (total, divisor) = (digits.checked_mul(factor)?, scale.checked_mul(unit.into())?);
        u64::try_from(total / divisor)
            .ok()
            .filter(|_| total.is_multiple_of(divisor))
    }

    /// Examples for an error message.
    pub fn examples(self) -> &'static str {
        match self {
            Unit::Milliseconds(_) => "a duration such as 90s, 15m, 2h or 7d",
            Unit::Bytes(_) => "a size such as 500kB, 64MiB or 4GB",
        }
    }
}

/// `4G` is not accepted, because it is binary for the JVM and decimal for Kubernetes.
fn bytes_of(suffix: &str) -> Option<u128> {
    if suffix == "b" {
        return Some(1);
    }
    let (prefix, rest) = suffix.split_at_checked(1)?;
    let power = PREFIXES.find(prefix)? as u32 + 1;
    match rest {
        "b" => Some(1_000_u128.pow(power)),
        "i" | "ib" => Some(1_024_u128.pow(power)),
        _ => None,
    }
}

/// Converts the value of a setting, config or quota to a plain number, if it has a fitting unit.
/// Any other value is returned unchanged, so that its owner can accept or refuse it.
pub fn plain(key: &str, value: &str) -> String {
    let number = Unit::of_key(key).and_then(|unit| unit.convert(value));
    number.map_or_else(|| value.to_owned(), |number| number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_converted_to_the_unit_of_its_key() {
        for (key, value, expected) in [
            ("retention.ms", "7d", "604800000"),
            ("retention.ms", "1w", "604800000"),
            ("LOG_RETENTION_HOURS", "1.5 d", "36"),
            ("offsets.retention.minutes", "2h", "120"),
            ("memory.max.bytes", "4GB", "4000000000"),
            ("scrub.io.max.bytes.per.second", "64mib", "67108864"),
            ("producer_byte_rate", "0.5Ki", "512"),
        ] {
            assert_eq!(plain(key, value), expected, "{key}={value}");
        }
    }

    #[test]
    fn an_ambiguous_inexact_or_unfitting_value_is_left_unchanged() {
        for (key, values) in [
            (
                "retention.ms",
                &[
                    "-1", "-1d", "5", "1M", "4GB", "d", ".", "1.2.3s", "0.5ms", "1é",
                ][..],
            ),
            (
                "retention.bytes",
                &["4G", "4m", "7d", "0.1b", "99999999PB", "1éb"],
            ),
            ("log.retention.hours", &["90m"]),
            ("compression.type", &["7d"]),
        ] {
            for value in values {
                assert_eq!(plain(key, value), *value, "{key}");
            }
        }
    }
}
