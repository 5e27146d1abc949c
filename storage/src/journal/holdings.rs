//! The index ranges in which each group has payloads in one segment, and their stored format.
//!
//! A moved or repaired entry can be far from the group's other entries in the segment. A group
//! therefore has several ranges, so that listing the segment does not scan the log between them.
//!
//! The stored value consists of records of four numbers: group, first index, last index and bytes.
//! Each group has one *summary* that spans all its ranges. One *gap* record between each two ranges
//! precedes the summary. It has the first index after the gap, the last index before the gap, and
//! the bytes of the range before the gap. A release without gap records reads them as empty ranges,
//! and keeps only the summary if it rewrites the value.

use std::collections::HashMap;

use crate::group_id::GroupId;
use crate::planted_bugs::GAP_INCLUDES_END;

const RECORD_BYTES: usize = 4 * 8;
/// Ranges are merged up to this distance in entries. The simulation has short logs.
const DISTANCE_MAX: u64 = if cfg!(test) { 2 } else { 256 };
/// Maximum gaps per segment. Beyond it, a new payload extends its group's nearest range.
const GAPS_MAX: usize = 32_768;

/// An inclusive range of one group's entries that has payloads in a segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// Bytes in the segment, with overhead.
    pub(super) bytes: u64,
}

impl Held {
    fn merge(self, other: &Held) -> Held {
        Held {
            first: self.first.min(other.first),
            last: self.last.max(other.last),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    fn distance(&self, other: &Held) -> u64 {
        (self.first.max(other.first)).saturating_sub(self.last.min(other.last))
    }
}

/// The ranges of a segment that can still change.
#[derive(Default)]
pub(super) struct Holdings {
    /// The ranges of a group are disjoint and ascending.
    groups: HashMap<GroupId, Vec<Held>>,
    gaps: usize,
}

impl Holdings {
    pub(super) fn from_stored(stored: &[u8]) -> Holdings {
        let mut holdings = Holdings::default();
        for (group, held) in decode(stored) {
            holdings.add(group, held);
        }
        holdings
    }

    pub(super) fn add(&mut self, group: GroupId, new: Held) {
        let ranges = self.groups.entry(group).or_default();
        let mut reach = DISTANCE_MAX;
        if self.gaps >= GAPS_MAX {
            let after = ranges.partition_point(|it| it.last < new.first);
            let neighbors = ranges[after.saturating_sub(1)..].iter().take(2);
            reach = reach.max(neighbors.map(|it| it.distance(&new)).min().unwrap_or(0));
        }
        let from = ranges.partition_point(|it| it.last.saturating_add(reach) < new.first);
        let to = ranges.partition_point(|it| it.first <= new.last.saturating_add(reach));
        let merged = ranges[from..to].iter().fold(new, Held::merge);
        self.gaps -= ranges.len().saturating_sub(1);
        ranges.splice(from..to, [merged]);
        self.gaps += ranges.len() - 1;
    }

    pub(super) fn remove(&mut self, group: GroupId) {
        self.gaps -= self.groups.remove(&group).map_or(0, |it| it.len() - 1);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (GroupId, Held)> + '_ {
        (self.groups.iter()).flat_map(|(group, ranges)| ranges.iter().map(|held| (*group, *held)))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity((self.groups.len() + self.gaps) * RECORD_BYTES);
        for (group, ranges) in &self.groups {
            let gaps = ranges.windows(2).map(|pair| Held {
                first: pair[1].first,
                ..pair[0]
            });
            for held in gaps.chain([ranges[1..].iter().fold(ranges[0], Held::merge)]) {
                for number in [group.0, held.first, held.last, held.bytes] {
                    bytes.extend(number.to_be_bytes());
                }
            }
        }
        bytes
    }
}

fn records(stored: &[u8]) -> impl Iterator<Item = (GroupId, Held)> + '_ {
    stored.as_chunks::<RECORD_BYTES>().0.iter().map(|record| {
        let (numbers, _) = record.as_chunks::<8>();
        let [group, first, last, bytes] = [0, 1, 2, 3].map(|at| u64::from_be_bytes(numbers[at]));
        (GroupId(group), Held { first, last, bytes })
    })
}

/// Decodes the ranges of a segment. The ranges of one group are adjacent and ascending.
pub(crate) fn decode(stored: &[u8]) -> Vec<(GroupId, Held)> {
    let (mut ranges, mut gaps) = (Vec::new(), Vec::new());
    for (group, mut rest) in records(stored) {
        if rest.first > rest.last {
            gaps.push((group, rest));
            continue;
        }
        for (owner, gap) in gaps.drain(..) {
            if owner == group && rest.first <= gap.last && gap.first <= rest.last {
                let first = rest.first;
                ranges.push((group, Held { first, ..gap }));
                rest.first = gap.first + u64::from(GAP_INCLUDES_END.is_planted());
                rest.bytes = rest.bytes.saturating_sub(gap.bytes);
            }
        }
        ranges.push((group, rest));
    }
    ranges
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const GROUP: GroupId = GroupId(7);

    fn holdings(ranges: impl IntoIterator<Item = (u64, u64)>) -> Holdings {
        let (mut holdings, bytes) = (Holdings::default(), 1);
        for (first, last) in ranges {
            holdings.add(GROUP, Held { first, last, bytes });
        }
        holdings
    }

    #[test]
    fn gaps_are_stored_as_empty_ranges_before_the_summary() {
        let stored = holdings([(90, 95), (10, 10), (50, 51), (12, 13)]).encode();
        let golden = [7, 50, 13, 2, 7, 90, 51, 1, 7, 10, 95, 4];
        assert_eq!(stored, golden.map(u64::to_be_bytes).concat());
    }

    #[test]
    fn the_number_of_gaps_is_limited() {
        let indexes = (0..GAPS_MAX as u64 + 100).map(|it| (10 * it, 10 * it));
        let ranges = decode(&holdings(indexes).encode());
        assert_eq!(ranges.len(), GAPS_MAX + 1);
        assert_eq!(ranges[GAPS_MAX].1.last, 10 * (GAPS_MAX as u64 + 99));
    }

    proptest! {
        #[test]
        fn each_added_range_is_within_exactly_one_stored_range(
            added in prop::collection::vec((0..200_u64, 0..12_u64), 1..30),
        ) {
            let added = added.iter().map(|(first, more)| (*first, first + more));
            let holdings = holdings(added.clone());
            let ranges = decode(&holdings.encode());
            prop_assert_eq!(&ranges, &holdings.iter().collect::<Vec<_>>());
            for (first, last) in added {
                let covering = ranges.iter().filter(|(_, it)| it.first <= first && last <= it.last);
                prop_assert_eq!(covering.count(), 1);
            }
        }
    }
}
