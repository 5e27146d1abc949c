//! The position of a record search, encoded as text that the next request passes back.

use std::collections::BTreeMap;

/// The offsets that remain to be searched in each partition, as a half-open range.
pub(crate) type Ranges = BTreeMap<i32, (i64, i64)>;

/// Sentinel range for a partition whose leader has not returned its offsets.
pub(crate) const UNAVAILABLE: (i64, i64) = (i64::MAX, i64::MAX);

/// The direction of a search, and the remaining ranges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub newest_first: bool,
    /// Number of offsets per backward read in the last request, so that the next request need not
    /// start with a small window.
    pub window: i64,
    pub ranges: Ranges,
}

impl Cursor {
    /// Encodes the cursor for a URL: `up,0.17.40,2.0.5` or `down.800,0.17.40`.
    pub(crate) fn text(&self) -> String {
        let mut text = match (self.newest_first, self.window) {
            (true, 0) => "down".to_owned(),
            (true, window) => format!("down.{window}"),
            (false, _) => "up".to_owned(),
        };
        for (partition, (from, to)) in &self.ranges {
            text += &format!(",{partition}.{from}.{to}");
        }
        text
    }

    pub(crate) fn parse(text: &str) -> Option<Cursor> {
        let mut parts = text.split(',');
        let order = parts.next()?;
        let (newest_first, window) = match order.split_once('.') {
            Some(("down", window)) => (true, window.parse().ok().filter(|it| *it >= 0)?),
            None if order == "down" => (true, 0),
            None if order == "up" => (false, 0),
            _ => return None,
        };
        let range = |part: &str| {
            let mut numbers = part.split('.').map(|number| number.parse::<i64>().ok());
            let partition = i32::try_from(numbers.next()??).ok()?;
            let range = (numbers.next()??, numbers.next()??);
            (numbers.next().is_none() && range.0 >= 0).then_some((partition, range))
        };
        Some(Cursor {
            newest_first,
            window,
            ranges: parts.map(range).collect::<Option<Ranges>>()?,
        })
    }

    pub(crate) fn left(&self) -> i64 {
        let ranges = self.ranges.values();
        ranges
            .map(|(from, to)| to.saturating_sub(*from).max(0))
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_round_trips_and_invalid_text_is_rejected() {
        for (newest_first, window) in [(true, 0), (true, 800), (false, 0)] {
            let ranges = Ranges::from([(0, (17, 40)), (12, (0, i64::MAX))]);
            let cursor = Cursor {
                newest_first,
                window,
                ranges,
            };
            assert_eq!(Cursor::parse(&cursor.text()), Some(cursor));
        }
        for bad in [
            "",
            "up,0.1",
            "up,0.1.2.3",
            "up,x.1.2",
            "up,0.-1.2",
            "left",
            "down.-1",
            "up.5",
            "up,99999999999.1.2",
        ] {
            assert_eq!(Cursor::parse(bad), None, "{bad}");
        }
    }
}
