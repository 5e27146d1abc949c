//! The offset reset strategy of a share group, which sets its initial position in a partition.

/// Value of `share.auto.offset.reset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    /// Starts at the log start offset.
    Earliest,
    /// Starts at the end of the log.
    Latest,
    /// Starts at the first record that is no older than a duration.
    ByDuration {
        /// The duration in milliseconds.
        ms: i64,
    },
}

const BY_DURATION: &str = "by_duration:";

impl OffsetReset {
    /// Parses a config value; `None` if it is invalid.
    pub fn parse(text: &str) -> Option<OffsetReset> {
        match text {
            "earliest" => Some(OffsetReset::Earliest),
            "latest" => Some(OffsetReset::Latest),
            _ => {
                let ms = duration_ms(text.strip_prefix(BY_DURATION)?)?;
                Some(OffsetReset::ByDuration { ms })
            }
        }
    }
}

/// Reads a duration in days and smaller units, such as `P1DT2H30M1.5S`.
fn duration_ms(text: &str) -> Option<i64> {
    let (days, time) = match text.strip_prefix('P')?.split_once('T') {
        Some((_, "")) => return None,
        Some(parts) => parts,
        None => (text.strip_prefix('P')?, ""),
    };
    let (mut ms, mut number) = (0.0, String::new());
    let in_days = days.chars().map(|letter| (letter, false));
    for (letter, is_time) in in_days.chain(time.chars().map(|letter| (letter, true))) {
        let unit_ms = match (letter, is_time) {
            ('0'..='9' | '.', _) => {
                number.push(letter);
                continue;
            }
            ('D', false) => 86_400_000.0,
            ('H', true) => 3_600_000.0,
            ('M', true) => 60_000.0,
            ('S', true) => 1_000.0,
            _ => return None,
        };
        ms += std::mem::take(&mut number).parse::<f64>().ok()? * unit_ms;
    }
    let is_whole = number.is_empty() && ms >= 1.0 && ms < i64::MAX as f64;
    is_whole.then_some(ms as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_as_iso_8601() {
        let read = |text: &str| OffsetReset::parse(text);
        assert_eq!(read("earliest"), Some(OffsetReset::Earliest));
        assert_eq!(read("latest"), Some(OffsetReset::Latest));
        for (text, ms) in [
            ("PT1H", 3_600_000),
            ("P1DT0.5S", 86_400_500),
            ("P2D", 172_800_000),
        ] {
            let text = format!("by_duration:{text}");
            assert_eq!(read(&text), Some(OffsetReset::ByDuration { ms }), "{text}");
        }
        for text in [
            "none",
            "by_duration:",
            "by_duration:P",
            "by_duration:PT",
            "by_duration:PT5",
            "by_duration:1H",
            "by_duration:PT0S",
        ] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
