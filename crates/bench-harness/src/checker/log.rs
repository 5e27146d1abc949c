//! Log of a partition, as one final read returned it.

use std::borrow::Cow;
use std::ops::Range;

use super::index::describe_record;
use super::kinds::FindingKind;
use super::sample::Sample;
use super::verdict::Findings;
use crate::history::Seen;

/// A log in ascending order of offsets.
pub(super) struct Log<'a> {
    /// Broker or brokers that served the read.
    pub(super) from: &'a str,
    pub(super) seen: Cow<'a, [Seen]>,
}

impl<'a> Log<'a> {
    /// Creates a log from a final read. Reports offsets that don't ascend.
    pub(super) fn new(
        from: &'a str,
        partition: u32,
        seen: &'a [Seen],
        findings: &mut Findings,
    ) -> Self {
        let mut ascending = true;
        for pair in seen.windows(2) {
            let (before, after) = (pair[0].offset, pair[1].offset);
            if after <= before {
                ascending = false;
                findings.violation(FindingKind::OffsetsBackwards, || {
                    let text = format!(
                        "partition {partition}: {from} returned offset {after} after {before}"
                    );
                    Sample::of_offset(partition, after, text)
                });
            }
        }
        let mut seen = Cow::Borrowed(seen);
        if !ascending {
            seen.to_mut().sort_by_key(|it| it.offset);
        }
        Self { from, seen }
    }

    /// Returns the position of `offset`, or its insertion point. The positions `near` and `near +
    /// 1` are tried first.
    pub(super) fn position(&self, offset: i64, near: usize) -> Result<usize, usize> {
        for position in near..=near.saturating_add(1) {
            if self
                .seen
                .get(position)
                .is_some_and(|it| it.offset == offset)
            {
                return Ok(position);
            }
        }
        self.seen.binary_search_by_key(&offset, |it| it.offset)
    }

    pub(super) fn at(&self, offset: i64) -> Option<&Seen> {
        self.position(offset, 0)
            .ok()
            .map(|position| &self.seen[position])
    }

    /// Whether the log has this record, or corrupted bytes, at the record's offset.
    pub(super) fn has(&self, seen: &Seen) -> bool {
        self.at(seen.offset).is_some_and(|it| is_same(it, seen))
    }

    /// Describes the log's content at an offset.
    pub(super) fn describe(&self, offset: i64) -> String {
        match self.at(offset).map(|it| &it.record) {
            Some(Ok(id)) => format!("{} has {} there", self.from, describe_record(*id)),
            Some(Err(why)) => format!("{} has {why} there", self.from),
            None => match self.seen.last() {
                Some(last) if last.offset < offset => {
                    format!("the log of {} ends with offset {}", self.from, last.offset)
                }
                Some(_) => format!("{} has nothing there", self.from),
                None => format!("the log of {} is empty", self.from),
            },
        }
    }
}

/// Whether a logged record is the one that was read. Corrupted bytes count as a match.
pub(super) fn is_same(logged: &Seen, seen: &Seen) -> bool {
    logged.offset == seen.offset && (logged.record == seen.record || logged.record.is_err())
}

/// Offsets in this range at which every replica has a record.
pub(super) fn held_by_all<'a>(
    logs: &'a [Log<'_>],
    range: Range<i64>,
) -> impl Iterator<Item = i64> + 'a {
    let from = logs.first().map_or(0, |first| {
        let found = first.position(range.start, 0);
        found.unwrap_or_else(|place| place)
    });
    let first = logs.first().map_or(&[][..], |first| &first.seen[from..]);
    let offsets = first.iter().map(|it| it.offset);
    let offsets = offsets.take_while(move |offset| *offset < range.end);
    offsets.filter(|offset| logs[1..].iter().all(|log| log.at(*offset).is_some()))
}

/// Describes the content of each replica's log at an offset.
pub(super) fn describe_all(logs: &[Log<'_>], offset: i64) -> String {
    let words: Vec<_> = logs.iter().map(|log| log.describe(offset)).collect();
    words.join(", ")
}
