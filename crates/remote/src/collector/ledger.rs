//! Chooses the objects that a search examines, with bounded memory. Pure.
//!
//! The ledger divides the objects, ordered by creation time (*stamp*), into *segments* of a few
//! dozen. For each segment it keeps only a digest of the listing and the next due time. A segment
//! is also due when its listing or a reference into it has changed. A mistake here can delay a
//! deletion, but never cause one.
//!
//! If more objects are due than fit into memory, consecutive searches each examine one range of
//! objects, a *window*.

use std::collections::BTreeMap;
use std::ops::Range;

use drave_partition::tiers::chain::ObjectId;
use uuid::Uuid;

use crate::waste::Usage;

const SEGMENT_OBJECTS: usize = drave_base::scaled!(64, 8);
/// The due time of a segment that waits for a change.
pub(super) const NEVER: u32 = u32::MAX;

/// An object id that sorts by its stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank(u64, u64, u64);

impl Rank {
    pub(super) const FIRST: Rank = Rank(0, 0, 0);
    pub(super) const END: Rank = Rank(u64::MAX, u64::MAX, u64::MAX);

    pub(super) fn of(object: ObjectId) -> Rank {
        let nonce = object.nonce.as_u128().rotate_right(32);
        Rank((nonce >> 64) as u64, nonce as u64, object.origin)
    }

    pub(super) fn object(self) -> ObjectId {
        let nonce = (u128::from(self.0) << 64 | u128::from(self.1)).rotate_left(32);
        ObjectId {
            origin: self.2,
            nonce: Uuid::from_u128(nonce),
        }
    }

    /// The ranks of all objects from the first stamp up to and including the last.
    pub(super) fn of_stamps((first, last): (u32, u32)) -> Range<Rank> {
        let start = |stamp: u32| Rank(u64::from(stamp) << 32, 0, 0);
        start(first)..last.max(first).checked_add(1).map_or(Rank::END, start)
    }
}

pub(super) struct Entry {
    pub rank: Rank,
    pub bytes: u32,
    pub usage: Usage,
    /// When the object is due for examination, in seconds since 1970.
    pub due_at: u32,
}

impl Entry {
    /// A segment's digest is the sum of its entries' digests.
    fn digest(&self) -> u64 {
        let (Rank(a, b, c), size) = (self.rank, self.bytes.into());
        let mix = |sum: u64, part: u64| {
            (sum ^ part)
                .wrapping_mul(0x9e37_79b9_7f4a_7c15)
                .rotate_left(29)
        };
        [a, b, c, size].into_iter().fold(1, mix)
    }
}

#[derive(Clone, Copy, Default)]
struct Segment {
    /// The number of objects in the segment when it was last examined.
    count: usize,
    digest: u64,
    due_at: u32,
    /// The digest of the current listing.
    listed: u64,
    /// Whether the current listing keeps this segment's objects in memory.
    is_kept: bool,
}

/// The part of a listing that is in memory.
pub(super) struct Window {
    ranks: Range<Rank>,
    entries: Vec<Entry>,
    capacity: usize,
}

/// The objects that a search examines.
pub(super) struct Batch {
    /// The examined ranges, ascending. Every listed object in them has an entry.
    ranges: Vec<Range<Rank>>,
    /// The listed objects, ascending by rank.
    pub entries: Vec<Entry>,
    /// The start of the next window.
    pub end: Rank,
}

impl Batch {
    pub(super) fn overlaps(&self, ranks: &Range<Rank>) -> bool {
        self.range_from(ranks.start)
            .is_some_and(|it| it.start < ranks.end)
    }

    pub(super) fn covers(&self, rank: Rank) -> bool {
        self.range_from(rank).is_some_and(|it| it.start <= rank)
    }

    fn range_from(&self, rank: Rank) -> Option<&Range<Rank>> {
        self.ranges
            .get(self.ranges.partition_point(|it| it.end <= rank))
    }

    pub(super) fn entry(&mut self, object: ObjectId) -> Option<&mut Entry> {
        let index = self
            .entries
            .binary_search_by_key(&Rank::of(object), |it| it.rank)
            .ok()?;
        Some(&mut self.entries[index])
    }

    pub(super) fn entries_in(&mut self, ranks: &Range<Rank>) -> &mut [Entry] {
        let [start, end] =
            [ranks.start, ranks.end].map(|rank| self.entries.partition_point(|it| it.rank < rank));
        &mut self.entries[start..end]
    }
}

pub(super) struct Ledger {
    /// The segments by first rank, from [`Rank::FIRST`] on.
    segments: BTreeMap<Rank, Segment>,
    /// The objects in the last listing.
    listed: usize,
}

impl Default for Ledger {
    fn default() -> Ledger {
        Ledger {
            segments: [(Rank::FIRST, Segment::default())].into(),
            listed: 0,
        }
    }
}

impl Ledger {
    /// Begins a listing. If all objects fit in memory, keeps them all, since any may become due.
    pub(super) fn begin(&mut self, start: Rank, capacity: usize, now_seconds: u32) -> Window {
        let (listed, capacity) = (
            std::mem::take(&mut self.listed),
            capacity.max(SEGMENT_OBJECTS),
        );
        for segment in self.segments.values_mut() {
            (segment.listed, segment.is_kept) =
                (0, listed < capacity || segment.due_at <= now_seconds);
        }
        Window {
            ranks: start..Rank::END,
            entries: Vec::with_capacity(listed.min(capacity)),
            capacity,
        }
    }

    pub(super) fn list(&mut self, window: &mut Window, object: ObjectId, bytes: u64) {
        let entry = Entry {
            rank: Rank::of(object),
            bytes: bytes.try_into().unwrap_or(u32::MAX),
            usage: Usage::default(),
            due_at: 0,
        };
        self.listed += 1;
        let segment = self.segment(entry.rank);
        segment.listed = segment.listed.wrapping_add(entry.digest());
        if segment.is_kept && window.ranks.contains(&entry.rank) {
            window.entries.push(entry);
        }
        if window.entries.len() == window.capacity {
            let kept = window.capacity / 4 * 3;
            window.ranks.end = window
                .entries
                .select_nth_unstable_by_key(kept, |it| it.rank)
                .1
                .rank;
            window.entries.truncate(kept);
        }
    }

    /// Ends a listing, and returns the part of its window that is due.
    pub(super) fn select(&mut self, window: Window, now_seconds: u32) -> Batch {
        let (mut ranges, mut end) = (Vec::<Range<Rank>>::new(), Rank::END);
        for (first, segment) in self.segments.iter_mut().rev() {
            if segment.listed != segment.digest {
                segment.due_at = 0;
            }
            let range = window.ranks.start.max(*first)..window.ranks.end.min(end);
            end = *first;
            if segment.is_kept && segment.due_at <= now_seconds && !range.is_empty() {
                match ranges.last_mut() {
                    Some(next) if next.start == range.end => next.start = range.start,
                    _ => ranges.push(range),
                }
            }
        }
        ranges.reverse();
        let batch = Batch {
            ranges,
            entries: Vec::new(),
            end: window.ranks.end,
        };
        let mut entries = window.entries;
        entries.retain(|it| batch.covers(it.rank));
        entries.sort_unstable_by_key(|it| it.rank);
        // A duplicate entry for an object would appear to be unreferenced.
        entries.dedup_by_key(|it| it.rank);
        Batch { entries, ..batch }
    }

    /// Replaces the segments of an examined batch.
    pub(super) fn settle(&mut self, mut batch: Batch) {
        for range in std::mem::take(&mut batch.ranges) {
            if range.end != Rank::END {
                let rest = *self.segment(range.end);
                self.segments.entry(range.end).or_insert(Segment {
                    count: SEGMENT_OBJECTS,
                    ..rest
                });
            }
            while let Some((&first, _)) = self.segments.range(range.clone()).next() {
                self.segments.remove(&first);
            }
            self.segments.insert(range.start, summary(&[]));
            for entries in batch.entries_in(&range).chunks(SEGMENT_OBJECTS) {
                self.segments.insert(entries[0].rank, summary(entries));
            }
        }
        let mut all = Vec::from_iter(std::mem::take(&mut self.segments));
        all.dedup_by(|(_, next), (_, merged)| {
            let fits = merged.count + next.count <= SEGMENT_OBJECTS;
            if fits {
                merged.count += next.count;
                merged.digest = merged.digest.wrapping_add(next.digest);
                merged.due_at = merged.due_at.min(next.due_at);
            }
            fits
        });
        self.segments = all.into_iter().collect();
    }

    /// Marks an object as due.
    pub(super) fn touch(&mut self, object: ObjectId) {
        self.segment(Rank::of(object)).due_at = 0;
    }

    /// Marks the objects with these stamps as due.
    pub(super) fn touch_stamps(&mut self, stamps: (u32, u32)) {
        let ranks = Rank::of_stamps(stamps);
        self.segment(ranks.start).due_at = 0;
        self.segments
            .range_mut(ranks)
            .for_each(|(_, it)| it.due_at = 0);
    }

    /// Makes all objects with a due time due now.
    pub(super) fn touch_scheduled(&mut self) {
        let scheduled = self.segments.values_mut().filter(|it| it.due_at != NEVER);
        scheduled.for_each(|it| it.due_at = 0);
    }

    fn segment(&mut self, rank: Rank) -> &mut Segment {
        let found = self.segments.range_mut(..=rank).next_back();
        found.expect("a segment starts at the first rank").1
    }
}

fn summary(entries: &[Entry]) -> Segment {
    Segment {
        count: entries.len(),
        digest: entries.iter().map(Entry::digest).fold(0, u64::wrapping_add),
        due_at: entries.iter().map(|it| it.due_at).fold(NEVER, u32::min),
        ..Segment::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree_tests::object;

    const CAPACITY: usize = 512;

    /// Searches all windows, and returns the stamps of the examined objects. Object 70 is due at 9.
    fn sweep(ledger: &mut Ledger, objects: &[ObjectId], now_seconds: u32) -> Vec<u32> {
        let (mut start, mut examined) = (Rank::FIRST, Vec::new());
        while start != Rank::END {
            let mut window = ledger.begin(start, CAPACITY, now_seconds);
            objects
                .iter()
                .for_each(|it| ledger.list(&mut window, *it, 1));
            assert!(window.entries.capacity() <= CAPACITY);
            let mut batch = ledger.select(window, now_seconds);
            for it in objects {
                assert_eq!(batch.covers(Rank::of(*it)), batch.entry(*it).is_some());
            }
            for entry in &mut batch.entries {
                let stamp = entry.rank.object().stamp();
                entry.due_at = if stamp == 70 && now_seconds < 9 {
                    9
                } else {
                    NEVER
                };
                examined.push(stamp);
            }
            start = batch.end;
            ledger.settle(batch);
        }
        examined
    }

    #[test]
    fn a_large_bucket_is_examined_in_full_once_and_then_incrementally() {
        let mut objects = Vec::from_iter((0..4_000).map(|it| object(it * 1_237 % 4_000)));
        let ledger = &mut Ledger::default();
        assert_eq!(sweep(ledger, &objects, 0), Vec::from_iter(0..4_000));
        assert!(ledger.segments.len() <= 2 * objects.len() / SEGMENT_OBJECTS);
        assert!(sweep(ledger, &objects, 8).is_empty());
        let is_only_near = |examined: Vec<u32>, stamp: u32| {
            !examined.is_empty() && examined.iter().all(|it| it.abs_diff(stamp) < 64)
        };
        assert!(is_only_near(sweep(ledger, &objects, 9), 70));
        ledger.touch(object(2_000));
        assert!(is_only_near(sweep(ledger, &objects, 9), 2_000));
        objects.retain(|it| it.stamp() != 3_000);
        assert!(is_only_near(
            [0; 2].map(|_| sweep(ledger, &objects, 9)).concat(),
            3_000
        ));
        assert!(sweep(ledger, &objects, 9).is_empty());
    }

    #[test]
    fn objects_with_the_same_stamp_span_ledger_segments_and_duplicates_are_examined_once() {
        let objects = Vec::from_iter((0..2_000).flat_map(|_| [ObjectId::random(7, 5_000); 2]));
        assert_eq!(sweep(&mut Ledger::default(), &objects, 0), [5; 2_000]);
        assert!(objects.iter().all(|it| Rank::of(*it).object() == *it));
    }

    #[test]
    fn a_range_of_stamps_includes_both_ends() {
        let contains = |stamps, stamp: u32| {
            let random = ObjectId::random(u64::MAX, i64::from(stamp) * 1_000);
            [object(stamp), random].map(|it| Rank::of_stamps(stamps).contains(&Rank::of(it)))
        };
        assert_eq!(
            [4, 5, 6, 7].map(|it| contains((5, 6), it)),
            [false, true, true, false].map(|it| [it; 2])
        );
        assert_eq!(contains((0, u32::MAX), u32::MAX), [true; 2]);
    }
}
