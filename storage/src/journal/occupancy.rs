//! Tracks which groups have payloads in each segment, so that segments without live payloads can be
//! reused.
//!
//! A large broker has millions of pairs of group and segment, so only the pairs of recently written
//! segments are kept in memory. The database stores the other pairs as they were when the segment
//! was sealed. Later deletions are tracked per group. After a deletion, the live bytes of the
//! segments are estimated again, one segment at a time.
//!
//! A pack segment can be written while later journal segments are flushed. It is neither collected
//! nor freed until it is sealed and every record that refers to it is flushed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::content::end_of_pack;
use super::holdings::{Held, Holdings, decode};
use super::{Content, Position, RECORDS_START};
use crate::group_id::GroupId;
use crate::limits::ENTRY_DISK_OVERHEAD_BYTES;
use crate::planted_bugs::{FORGET_OPEN_PACKS, REUSE_SEGMENTS_EARLY};
use crate::space::ledger::Pressure;

/// Record length: segment number and byte count.
const DISPLACED_BYTES: usize = 4 + 8;
/// The payloads of a segment are moved only if at least 1/N of its file is dead.
const DEAD_FRACTION_MIN: u64 = 4;
/// While the disk has space, moves also require at least 1/N of all segments to be dead.
const ALL_DEAD_FRACTION_MIN: u64 = 6;
/// Dead bytes of 1/N of the free space also suffice. A well-filled large disk would otherwise reach
/// its reserve, which holds only seconds of writes, before the first move.
const FREE_FRACTION_MIN: u64 = 2;
/// A segment that is at most 1/N live after packing is always collected.
const LIVE_FRACTION_AFTER_PACKING: u64 = 8;
/// Under disk pressure, a segment is examined again when another 1/N of it may be dead. Under
/// critical pressure, its payloads are moved once 1/N is dead, and it is examined after any
/// deletion.
const DEAD_FRACTION_MIN_UNDER_PRESSURE: u64 = 50;

/// The deleted payloads of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Deleted {
    /// Entries before this index are deleted. `None` if the index must be read from the database.
    before: Option<u64>,
    /// Payloads in earlier segments are deleted: the group was dropped in this segment, and may
    /// have been recreated.
    segment: u32,
}

impl Deleted {
    /// The part of `held` that is not deleted. Its bytes are an estimate, but never zero.
    fn rest_of(self, segment: u32, held: Held) -> Option<Held> {
        let end = if REUSE_SEGMENTS_EARLY.is_planted() {
            held.first
        } else {
            held.last
        };
        let first = held.first.max(self.before.unwrap_or(0));
        if end < first || segment < self.segment {
            return None;
        }
        let count = |first: u64| u128::from(held.last - first) + 1;
        let bytes = u128::from(held.bytes) * count(first) / count(held.first);
        Some(Held {
            first,
            last: held.last,
            bytes: (bytes as u64).max(1),
        })
    }
}

/// The in-memory summary of a segment, without its list of groups.
#[derive(Clone, Copy, Debug, Default)]
struct SegmentSummary {
    /// Estimate of the live bytes, or `None` if not estimated since startup. An estimate of zero is
    /// exact.
    live: Option<u64>,
    /// Number of deletions at the time of the estimate.
    deletions: u64,
    /// Bytes that the packer has rewritten elsewhere. `live` still includes them.
    displaced: u64,
    examined: Option<Examined>,
    /// Garbage collection has found corruption in the segment and skips it for now.
    is_pinned: bool,
    /// The segment was just unpinned, and is examined next.
    is_unpinned: bool,
    /// Estimate of the bytes that were purged or dropped.
    deleted: u64,
    /// Garbage collection waits for the packer, unless the disk is under pressure.
    is_deferred: bool,
}

/// The estimates of a segment before its payloads are looked up.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Baseline {
    estimate: Option<u64>,
    displaced: u64,
    deferrals_ended: u64,
}

/// The result of looking up every payload of a segment in the index.
#[derive(Clone, Copy, Debug)]
struct Examined {
    live: u64,
    /// The estimate at that time.
    estimate: u64,
    /// The displaced bytes at that time.
    displaced: u64,
}

impl SegmentSummary {
    fn is_empty(&self) -> bool {
        self.live == Some(0) || self.examined.is_some_and(|it| it.live == 0)
    }

    /// Estimated bytes that were deleted or displaced since the segment was examined.
    fn unexamined(&self) -> Option<u64> {
        let examined = self.examined?;
        Some(examined.estimate.saturating_sub(self.live?) + (self.displaced - examined.displaced))
    }

    /// Returns the number of dead bytes in a segment file of size `bytes`.
    fn dead(&self, bytes: u64) -> u64 {
        let live = match (self.examined, self.live) {
            (Some(examined), _) => examined.live.saturating_sub(self.unexamined().unwrap_or(0)),
            (None, live) => live.unwrap_or(bytes).saturating_sub(self.displaced),
        };
        Victim::gain(bytes, live)
    }
}

/// A segment that garbage collection should work on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Victim {
    pub(crate) segment: u32,
    /// Whether the segment's payloads may be moved. Otherwise hole punching is tried first.
    pub(crate) may_move: bool,
}

impl Victim {
    /// Returns the bytes freed by moving `live` bytes out of a file of size `bytes`. The header and
    /// the last partial page do not count, because the destination has them too.
    pub(crate) fn gain(bytes: u64, live: u64) -> u64 {
        let unavoidable = if live == 0 {
            0
        } else {
            2 * u64::from(RECORDS_START)
        };
        bytes.saturating_sub(live + unavoidable)
    }

    /// Whether freeing `dead` out of `bytes` bytes justifies moving the live bytes.
    pub(crate) fn is_worth_moving(dead: u64, bytes: u64, pressure: Pressure) -> bool {
        match pressure {
            Pressure::None | Pressure::Tight => dead * DEAD_FRACTION_MIN >= bytes,
            Pressure::Critical => dead * DEAD_FRACTION_MIN_UNDER_PRESSURE >= bytes,
        }
    }
}

/// The occupancy changes that are not in the database yet.
pub(crate) struct Unstored {
    /// Changed segments, each with its encoded holdings.
    pub(crate) segments: Vec<(u32, Vec<u8>)>,
    /// Dropped groups, each with the segment that was current at the drop.
    pub(crate) dropped: Vec<(GroupId, u32)>,
    /// The displaced bytes of all segments, if they have changed.
    pub(crate) displaced: Option<Vec<u8>>,
}

/// The payloads in all segments.
#[derive(Default)]
pub(crate) struct Occupancy {
    segments: BTreeMap<u32, SegmentSummary>,
    /// The holdings of the newest segment, and of the segments that changed since they were last
    /// stored.
    written: BTreeMap<u32, Holdings>,
    /// The deletions of each group, loaded on demand.
    deleted: HashMap<GroupId, Deleted>,
    /// The number of deletions since startup.
    deletions: u64,
    /// Groups that were dropped since the occupancy was last stored.
    dropped: Vec<GroupId>,
    /// The pack segments that are being written.
    open_packs: BTreeSet<u32>,
    /// The search for an outdated estimate continues at this segment.
    next_estimate: u32,
    /// The open pack segments, and those that an unflushed record refers to, with the end of the
    /// last such record.
    unflushed_packs: BTreeMap<u32, Position>,
    has_new_displaced: bool,
    /// The number of calls of [`Occupancy::end_deferrals`].
    deferrals_ended: u64,
    /// All records up to this position are counted here and applied to the database.
    position: Position,
}

impl Occupancy {
    /// Adds a segment that is in use.
    pub(crate) fn add(&mut self, segment: u32) {
        self.segments.entry(segment).or_default();
    }

    /// Restores the stored holdings of a segment, for a replay that starts in its middle.
    pub(crate) fn resume(&mut self, segment: u32, stored: &[u8]) {
        self.written.insert(segment, Holdings::from_stored(stored));
    }

    /// Whether the groups of a segment are in memory.
    pub(crate) fn is_resumed(&self, segment: u32) -> bool {
        self.written.contains_key(&segment)
    }

    /// Restores the stored displaced bytes. Must be called after the segments are added.
    pub(crate) fn add_displaced(&mut self, stored: &[u8]) {
        for [a, b, c, d, bytes @ ..] in stored.as_chunks::<DISPLACED_BYTES>().0 {
            if let Some(known) = self.segments.get_mut(&u32::from_be_bytes([*a, *b, *c, *d])) {
                known.displaced = u64::from_be_bytes(*bytes);
            }
        }
    }

    /// Registers a pack segment that is open for writing.
    pub(crate) fn open_packs(&mut self, segment: u32) {
        self.segments.entry(segment).or_default().live = Some(0);
        self.unflushed_packs.insert(segment, self.position);
        self.open_packs.insert(segment);
    }

    /// Notes that every record that refers to an open pack segment is applied.
    pub(crate) fn seal_packs(&mut self, segment: u32) {
        self.open_packs.remove(&segment);
    }

    /// Whether payloads of a group in a segment count as deleted, because the group was dropped
    /// after the segment began.
    pub(crate) fn ignores(&self, group: GroupId, segment: u32) -> bool {
        (self.deleted.get(&group)).is_some_and(|deleted| segment < deleted.segment)
    }

    /// Restores a stored drop of a group: its payloads before `segment` are deleted.
    pub(crate) fn add_dropped(&mut self, group: GroupId, segment: u32) {
        self.deleted.entry(group).or_default().segment = segment;
    }

    pub(crate) fn position(&self) -> Position {
        self.position
    }

    pub(crate) fn set_position(&mut self, position: Position) {
        self.position = position;
    }

    /// Accounts for a record that ends at `position`.
    pub(crate) fn apply(&mut self, contents: &[Content], position: Position) {
        self.position = position;
        let segment = position.segment;
        // Keeps an existing entry: a segment in which the replay resumes has earlier payloads.
        self.segments.entry(segment).or_insert(SegmentSummary {
            live: Some(0),
            ..SegmentSummary::default()
        });
        self.written.entry(segment).or_default();
        for (at, content) in contents.iter().enumerate() {
            match *content {
                Content::Payload {
                    group,
                    index,
                    place,
                    ..
                } => self.hold(
                    segment,
                    group,
                    [index, index],
                    u64::from(place.bytes) + ENTRY_DISK_OVERHEAD_BYTES,
                ),
                Content::Holds {
                    segment: holder,
                    group,
                    index,
                    bytes,
                } => {
                    let (last, bytes) = match bytes {
                        0 => (end_of_pack(contents, at, holder == segment).max(index), 0),
                        _ => (index, u64::from(bytes) + ENTRY_DISK_OVERHEAD_BYTES),
                    };
                    self.hold(holder, group, [index, last], bytes);
                    if holder != segment {
                        self.unflushed_packs.insert(holder, position);
                    }
                }
                Content::Displaced { segment, bytes } => {
                    if let Some(known) = self.segments.get_mut(&segment) {
                        known.displaced += bytes;
                        self.has_new_displaced = true;
                    }
                }
                Content::Purged(group, index) => {
                    let deleted = self.deleted.entry(group).or_default();
                    deleted.before = deleted.before.max(Some(index.saturating_add(1)));
                    self.deletions += 1;
                }
                Content::Dropped(group) => {
                    self.written.entry(segment).or_default().remove(group);
                    let before = Some(0);
                    self.deleted.insert(group, Deleted { before, segment });
                    self.dropped.push(group);
                    self.deletions += 1;
                }
            }
        }
    }

    fn hold(&mut self, segment: u32, group: GroupId, [first, last]: [u64; 2], bytes: u64) {
        let holdings = self.written.entry(segment).or_default();
        holdings.add(group, Held { first, last, bytes });
        if let Some(live) = &mut self.segments.entry(segment).or_default().live {
            *live += bytes;
        }
    }

    /// The segments from `from` on that are no longer written.
    fn complete(&self, from: u32) -> impl Iterator<Item = (&u32, &SegmentSummary)> {
        let end = self.position.segment;
        let segments = self.segments.range(from.min(end)..end);
        segments.filter(|(number, _)| !self.open_packs.contains(number))
    }

    /// The segments that a startup no longer needs if its replay starts in segment `flushed`.
    fn flushed(&self, flushed: u32) -> impl Iterator<Item = (&u32, &SegmentSummary)> {
        let segments = self.segments.range(..flushed);
        segments.filter(|(number, _)| !self.unflushed_packs.contains_key(number))
    }

    /// The next complete segment with an outdated estimate, in round-robin order.
    pub(crate) fn next_outdated(&mut self) -> Option<u32> {
        let is_outdated = |(_, known): &(&u32, &SegmentSummary)| {
            (known.live.is_none() || known.deletions != self.deletions) && !known.is_empty()
        };
        let (&number, _) =
            (self.complete(self.next_estimate).chain(self.complete(0))).find(is_outdated)?;
        self.next_estimate = number + 1;
        Some(number)
    }

    /// Returns the encoded holdings of a segment, unless they are already stored in the database.
    pub(crate) fn unstored(&self, segment: u32) -> Option<Vec<u8>> {
        self.written.get(&segment).map(Holdings::encode)
    }

    /// The number of deletions since startup.
    pub(crate) fn deletions(&self) -> u64 {
        self.deletions
    }

    /// The groups in a segment's `stored` holdings whose purge point must be read from the
    /// database.
    pub(crate) fn unknown(&self, stored: &[u8]) -> Vec<GroupId> {
        let is_known = |group: &GroupId| {
            self.deleted
                .get(group)
                .is_some_and(|it| it.before.is_some())
        };
        let groups = decode(stored).into_iter().map(|(group, _)| group);
        let mut groups: Vec<_> = groups.filter(|group| !is_known(group)).collect();
        groups.dedup();
        groups
    }

    /// Records a purge point from the database: the group's entries before `index` are deleted.
    pub(crate) fn set_purge_point(&mut self, group: GroupId, index: u64) {
        // A value that was set meanwhile is newer: the group may even have been recreated.
        (self.deleted.entry(group).or_default().before).get_or_insert(index);
    }

    /// Returns the `stored` ranges of a segment that are not deleted, by group and index. Updates
    /// the segment's estimate, and records `deletions` as the deletion count at which the estimate
    /// was made.
    pub(crate) fn estimate(
        &mut self,
        segment: u32,
        stored: &[u8],
        deletions: u64,
    ) -> Vec<(GroupId, Held)> {
        let all = decode(stored);
        let rest = |&(group, held): &_| Some((group, self.rest_of(group, segment, held)?));
        let mut live: Vec<_> = all.iter().filter_map(rest).collect();
        live.sort_unstable_by_key(|(group, held)| (*group, held.first));
        if let Some(known) = self.segments.get_mut(&segment) {
            let [all, live] = [&all, &live].map(|it| it.iter().map(|it| it.1.bytes).sum::<u64>());
            known.is_deferred &= known.live == Some(live);
            (known.live, known.deleted) = (Some(live), all.saturating_sub(live));
            known.deletions = deletions;
        }
        live
    }

    fn rest_of(&self, group: GroupId, segment: u32, held: Held) -> Option<Held> {
        let deleted = self.deleted.get(&group).copied().unwrap_or_default();
        deleted.rest_of(segment, held)
    }

    /// The segments before `number` without live payloads.
    pub(crate) fn empty_before(&self, number: u32) -> Vec<u32> {
        let empty = self.flushed(number).filter(|(_, known)| known.is_empty());
        empty.map(|(number, _)| *number).collect()
    }

    pub(crate) fn forget(&mut self, segment: u32) {
        self.segments.remove(&segment);
        self.written.remove(&segment);
    }

    /// Returns the total bytes and the dead bytes of the flushed segments. `bytes_of` returns the
    /// size of a segment's file.
    pub(crate) fn dead_in_flushed(
        &self,
        flushed: u32,
        bytes_of: impl Fn(u32) -> u64,
    ) -> (u64, u64) {
        (self.flushed(flushed)).fold((0, 0), |(all, all_dead), (number, known)| {
            let bytes = bytes_of(*number);
            (all + bytes, all_dead + known.dead(bytes))
        })
    }

    /// Dead bytes in the complete segments that wait for a flush.
    pub(crate) fn dead_in_unflushed(&self, flushed: u32, bytes_of: impl Fn(u32) -> u64) -> u64 {
        let is_unflushed = |it: &u32| *it >= flushed || self.unflushed_packs.contains_key(it);
        let unflushed = self.complete(0).filter(|(number, _)| is_unflushed(number));
        (unflushed.map(|(number, known)| known.dead(bytes_of(*number)))).sum()
    }

    /// Dead bytes in the segment that is being written.
    pub(crate) fn dead_in_current(&self) -> u64 {
        let Position { segment, offset } = self.position;
        let (_, live) = self.bytes_in_open(segment);
        u64::from(offset.saturating_sub(RECORDS_START)).saturating_sub(live)
    }

    /// Returns the total payload bytes of an open segment, and the bytes of its undeleted payloads.
    pub(crate) fn bytes_in_open(&self, segment: u32) -> (u64, u64) {
        let ranges = self
            .written
            .get(&segment)
            .into_iter()
            .flat_map(Holdings::iter);
        ranges.fold((0, 0), |(all, live), (group, held)| {
            let rest = self.rest_of(group, segment, held);
            (all + held.bytes, live + rest.map_or(0, |rest| rest.bytes))
        })
    }

    /// The bytes of a complete segment that were purged or dropped, as of its last estimate.
    pub(crate) fn deleted_in(&self, segment: u32) -> u64 {
        self.segments.get(&segment).map_or(0, |known| known.deleted)
    }

    /// The segment before `number` that frees the most space for the least work.
    pub(crate) fn victim(
        &self,
        number: u32,
        pressure: Pressure,
        free_bytes: u64,
        can_move: bool,
        bytes_of: impl Fn(u32) -> u64,
    ) -> Option<Victim> {
        if let Some((&segment, _)) = self.segments.iter().find(|(_, known)| known.is_unpinned) {
            let may_move = true;
            return Some(Victim { segment, may_move });
        }
        let (all, all_dead) = self.dead_in_flushed(number, &bytes_of);
        let is_due = pressure > Pressure::None
            || all_dead * ALL_DEAD_FRACTION_MIN >= all
            || all_dead * FREE_FRACTION_MIN >= free_bytes;
        let segments = self.flushed(number);
        let segments = segments.filter(|(_, known)| is_due || known.displaced > 0);
        let segments = segments.filter(|(_, it)| !it.is_deferred || pressure > Pressure::None);
        let ranked = segments.filter_map(|(number, known)| {
            let bytes = bytes_of(*number);
            let dead = known.dead(bytes);
            if !is_due && (bytes - dead) * LIVE_FRACTION_AFTER_PACKING > bytes {
                return None;
            }
            let is_small = |part: u64| part * DEAD_FRACTION_MIN_UNDER_PRESSURE < bytes;
            let is_movable = can_move && Victim::is_worth_moving(dead, bytes, pressure);
            // On a large disk, a little dead space per segment can total many times the reserve.
            let needs_holes =
                pressure == Pressure::Critical && !is_movable && known.unexamined() > Some(0);
            let may_move = pressure == Pressure::None
                || known.unexamined().is_some_and(is_small) && !needs_holes;
            let is_candidate = if may_move {
                is_movable
            } else {
                // An estimate misses truncated entries, and those that an earlier process moved.
                !is_small(dead) || pressure == Pressure::Critical
            };
            // Punching holes may free no space. Halving the rank ensures that a segment is moved
            // before holes have been tried in every segment.
            let rank = dead * if may_move { 2_000 } else { 1_000 } / bytes.max(1);
            (is_candidate && !known.is_pinned && !known.is_empty()).then_some((
                rank,
                Reverse(*number),
                may_move,
            ))
        });
        let (_, Reverse(segment), may_move) = ranked.max()?;
        Some(Victim { segment, may_move })
    }

    /// Notes the exact live bytes of a complete segment.
    pub(crate) fn examined(&mut self, segment: u32, live: u64) {
        self.examined_since(segment, live, self.baseline(segment));
    }

    pub(crate) fn baseline(&self, segment: u32) -> Baseline {
        let known = self.segments.get(&segment).copied().unwrap_or_default();
        Baseline {
            estimate: known.live,
            displaced: known.displaced,
            deferrals_ended: self.deferrals_ended,
        }
    }

    /// Records an upper bound on the live bytes: it may include payloads deleted after `baseline`.
    pub(crate) fn examined_since(&mut self, segment: u32, live: u64, baseline: Baseline) {
        if let Some(known) = self.segments.get_mut(&segment) {
            let (estimate, displaced) = (baseline.estimate.unwrap_or(live), baseline.displaced);
            known.examined = Some(Examined {
                live,
                estimate,
                displaced,
            });
            known.is_unpinned = false;
        }
    }

    /// Leaves a segment to the packer until [`Occupancy::end_deferrals`] or a deletion in it. Does
    /// nothing if the packer may have finished since `baseline`.
    pub(crate) fn defer(&mut self, segment: u32, baseline: Baseline) {
        if baseline.deferrals_ended == self.deferrals_ended
            && let Some(known) = self.segments.get_mut(&segment)
        {
            (known.is_deferred, known.is_unpinned) = (true, false);
        }
    }

    pub(crate) fn end_deferrals(&mut self) {
        self.deferrals_ended += 1;
        (self.segments.values_mut()).for_each(|known| known.is_deferred = false);
    }

    /// Excludes a segment from garbage collection until [`Occupancy::unpin_all`].
    pub(crate) fn pin(&mut self, segment: u32) {
        if let Some(known) = self.segments.get_mut(&segment) {
            (known.is_pinned, known.is_unpinned) = (true, false);
        }
    }

    pub(crate) fn has_pinned(&self) -> bool {
        self.segments.values().any(|known| known.is_pinned)
    }

    pub(crate) fn unpin_all(&mut self) {
        for known in self.segments.values_mut().filter(|known| known.is_pinned) {
            (known.is_pinned, known.is_unpinned) = (false, true);
        }
    }

    /// Takes the changes to store: segments with their holdings, and dropped groups.
    pub(crate) fn take_written(&mut self) -> Unstored {
        let written = self.written.iter();
        let written = written.map(|(number, groups)| (*number, groups.encode()));
        let dropped = std::mem::take(&mut self.dropped).into_iter();
        let dropped = dropped.map(|group| (group, self.deleted[&group].segment));
        let displaced = self
            .segments
            .iter()
            .filter(|(_, known)| known.displaced > 0);
        let displaced = displaced.flat_map(|(number, known)| {
            (number.to_be_bytes().into_iter()).chain(known.displaced.to_be_bytes())
        });
        Unstored {
            segments: written.collect(),
            dropped: dropped.collect(),
            displaced: std::mem::take(&mut self.has_new_displaced).then(|| displaced.collect()),
        }
    }

    /// Records that the changes taken at `position` are stored.
    pub(crate) fn stored(&mut self, position: Position) {
        let is_open = |number: u32| self.open_packs.contains(&number);
        (self.unflushed_packs).retain(|number, last| *last > position || is_open(*number));
        // The newest journal segment and the unflushed pack segments can still change.
        self.written.retain(|number, _| {
            *number >= position.segment
                || self.unflushed_packs.contains_key(number) && !FORGET_OPEN_PACKS.is_planted()
        });
    }

    /// Takes the groups that were dropped before the first segment in use, and have no payloads in
    /// any segment.
    pub(crate) fn take_obsolete(&mut self) -> Vec<GroupId> {
        let oldest = self.segments.keys().next().copied().unwrap_or(0);
        let is_obsolete = |deleted: &Deleted| (1..=oldest).contains(&deleted.segment);
        let groups = self.deleted.iter().filter(|(_, it)| is_obsolete(it));
        let groups: Vec<GroupId> = groups.map(|(group, _)| *group).collect();
        for group in &groups {
            self.deleted.remove(group);
        }
        groups
    }
}

#[cfg(test)]
mod tests;
