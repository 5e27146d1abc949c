//! A map from offsets to values that merges adjacent offsets with equal values into ranges. Its
//! memory grows with the number of ranges, not with the number of records.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The end offset and the value of each range, by its first offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<i64, (i64, V)>")]
pub struct Ranges<V>(BTreeMap<i64, (i64, V)>);

impl<V> TryFrom<BTreeMap<i64, (i64, V)>> for Ranges<V> {
    type Error = &'static str;

    fn try_from(ranges: BTreeMap<i64, (i64, V)>) -> Result<Ranges<V>, &'static str> {
        let mut next = 0;
        for (start, (end, _)) in &ranges {
            if *start < next || end <= start {
                return Err("ranges of offsets are empty or overlap");
            }
            next = *end;
        }
        Ok(Ranges(ranges))
    }
}

impl<V> Default for Ranges<V> {
    fn default() -> Ranges<V> {
        Ranges(BTreeMap::new())
    }
}

/// A half-open range of offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// First offset, inclusive.
    pub start: i64,
    /// End offset, exclusive.
    pub end: i64,
}

impl Span {
    /// Number of offsets in the range.
    #[expect(clippy::len_without_is_empty, reason = "callers need only the count")]
    pub fn len(self) -> i64 {
        self.end - self.start
    }

    /// The intersection with another range, unless it is empty.
    pub fn shared_with(self, other: Span) -> Option<Span> {
        let shared = Span {
            start: self.start.max(other.start),
            end: self.end.min(other.end),
        };
        (shared.start < shared.end).then_some(shared)
    }
}

impl<V: Clone + PartialEq> Ranges<V> {
    /// The offset after the last offset that has a value.
    pub fn end(&self) -> Option<i64> {
        self.0.last_key_value().map(|(_, (end, _))| *end)
    }

    /// Number of ranges.
    #[cfg(test)]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Whether no offset has a value.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the ranges and their values in offset order.
    pub fn iter(&self) -> impl Iterator<Item = (Span, &V)> {
        let ranges = self.0.iter();
        ranges.map(|(start, (end, value))| {
            let (start, end) = (*start, *end);
            (Span { start, end }, value)
        })
    }

    /// Returns the range that contains `offset`, or else the next range.
    pub(crate) fn at_or_after(&self, offset: i64) -> Option<(Span, &V)> {
        let holds = |(_, (end, _)): &(&i64, &(i64, V))| *end > offset;
        let before = self.0.range(..=offset).next_back().filter(holds);
        let (start, (end, value)) = before.or_else(|| self.0.range(offset..).next())?;
        let (start, end) = (*start, *end);
        Some((Span { start, end }, value))
    }

    /// Returns the value of `offset`.
    pub(crate) fn get(&self, offset: i64) -> Option<&V> {
        let (_, (end, value)) = self.0.range(..=offset).next_back()?;
        (offset < *end).then_some(value)
    }

    /// The ranges that overlap `span`, clipped to it.
    pub(crate) fn within(&self, span: Span) -> impl Iterator<Item = (Span, &V)> {
        let first = self.at_or_after(span.start).map(|(first, _)| first.start);
        let ranges = self.0.range(first.unwrap_or(span.end)..);
        let ranges = ranges.take_while(move |(start, _)| **start < span.end);
        ranges.filter_map(move |(start, (end, value))| {
            let (start, end) = (*start, *end);
            Some((Span { start, end }.shared_with(span)?, value))
        })
    }

    /// Removes the values within `span`.
    pub fn clear(&mut self, span: Span) {
        if span.start >= span.end {
            return;
        }
        while let Some((held, _)) = self.at_or_after(span.start) {
            if held.start >= span.end {
                break;
            }
            let Some((_, value)) = self.0.remove(&held.start) else {
                break;
            };
            if held.end > span.end {
                self.0.insert(span.end, (held.end, value.clone()));
            }
            if held.start < span.start {
                self.0.insert(held.start, (span.start, value));
            }
        }
    }

    /// Gives all offsets within `span` this value.
    pub fn set(&mut self, span: Span, value: V) {
        if span.start >= span.end {
            return;
        }
        self.clear(span);
        let Span { mut start, mut end } = span;
        let before = self.0.range(..start).next_back();
        if let Some((first, (last, same))) = before
            && *last == start
            && *same == value
        {
            start = *first;
        }
        if let Some((last, same)) = self.0.get(&end)
            && *same == value
        {
            let last = *last;
            self.0.remove(&end);
            end = last;
        }
        self.0.insert(start, (end, value));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_range_map_returns_the_last_value_set_for_each_offset(
            steps in prop::collection::vec((0..40_i64, 0..12_i64, prop::option::of(0..3_u8)), 0..40),
            cut in (0..40_i64, 0..20_i64),
        ) {
            let (mut ranges, mut plain) = (Ranges::default(), [None; 60]);
            for (start, length, value) in steps {
                let span = Span { start, end: start + length };
                match value {
                    Some(value) => ranges.set(span, value),
                    None => ranges.clear(span),
                }
                plain[start as usize..span.end as usize].fill(value);
            }
            let mut found = [None; 60];
            for (span, value) in ranges.iter() {
                found[span.start as usize..span.end as usize].fill(Some(*value));
            }
            prop_assert_eq!(found, plain);
            let changes = plain.windows(2).filter(|pair| pair[1].is_some() && pair[0] != pair[1]);
            prop_assert_eq!(ranges.count(), changes.count() + usize::from(plain[0].is_some()));

            let span = Span { start: cut.0, end: cut.0 + cut.1 };
            let mut expected = [None; 60];
            let within = span.start as usize..span.end as usize;
            expected[within.clone()].copy_from_slice(&plain[within]);
            let mut found = [None; 60];
            for (span, value) in ranges.within(span) {
                found[span.start as usize..span.end as usize].fill(Some(*value));
            }
            prop_assert_eq!(found, expected);
        }
    }
}
