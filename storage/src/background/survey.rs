//! Lists the live payloads of a complete segment, and frees its dead pages, in bounded steps.
//!
//! The index changes between steps, but a complete segment never gains a payload. The list may
//! therefore include dead payloads, but never omits a live payload. A slice that replaces a pack
//! has a lower key than the pack, so a step resumes right after the last key that was read, and not
//! at the next key.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;

use drave_primitives::Unpoisoned;

use crate::engine::shared::Shared;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::piece::Piece;
use crate::index::reader::{Reader, io_error};
use crate::journal::{Baseline, Held, Place, RECORDS_START};
use crate::limits::{ENTRY_DISK_OVERHEAD_BYTES, PUNCHED_BYTES_MAX};
use crate::planted_bugs::PUNCH_ACROSS_WINDOWS;

/// The cost of a seek, in keys.
pub(super) const SEEK_KEYS: usize = 8;

/// A live payload or pack.
#[derive(Clone, Copy)]
pub(super) struct Live {
    pub(super) group: GroupId,
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) offset: u32,
    pub(super) bytes: u32,
}

impl Live {
    pub(super) fn of(group: GroupId, piece: &Piece, place: Place) -> Live {
        Live {
            group,
            first: piece.first(),
            last: piece.last(),
            offset: place.offset,
            bytes: place.bytes,
        }
    }

    pub(super) fn range(&self) -> Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.bytes)
    }

    pub(super) fn cost(&self) -> u64 {
        u64::from(self.bytes) + ENTRY_DISK_OVERHEAD_BYTES
    }
}

/// The additional work of a survey, besides listing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// The payloads are sorted by group and index, in descending order.
    List,
    /// Like `List`, but the survey is abandoned at an entry that the packer has not visited yet.
    ListIfPacked,
    /// The dead pages are freed, and the payloads are sorted by offset.
    PunchHoles,
    /// Like `PunchHoles`, and the remaining dead bytes are overwritten with zeros. A segment
    /// without live payloads is left unchanged.
    Wipe { trusts_cache: bool },
}

pub(super) enum Outcome {
    Unfinished,
    AwaitsPacker,
    Finished,
}

pub(super) struct Survey {
    pub(super) segment: u32,
    mode: Mode,
    pub(super) baseline: Baseline,
    /// The ranges that are still to be read. `None` once all payloads are listed.
    unread: Option<VecDeque<(GroupId, Held)>>,
    /// The payloads that start in each window whose holes are still to be punched.
    windows: BTreeMap<u64, Vec<Live>>,
    next_window: u64,
    pub(super) live: Vec<Live>,
    /// The total cost of all live payloads.
    pub(super) live_bytes: u64,
    /// The greatest end of a payload in `live`.
    pub(super) live_end: u64,
}

impl Survey {
    pub(super) fn begin(shared: &Shared, segment: u32, mode: Mode) -> Result<Survey, StorageError> {
        let index = &shared.index;
        let held = index.held_in(segment);
        let held = held.map_err(|error| io_error(index.db.path(), "reading the index", error))?;
        Ok(Survey {
            segment,
            mode,
            baseline: index.occupancy().baseline(segment),
            unread: Some(held.into()),
            windows: BTreeMap::new(),
            next_window: 0,
            live: Vec::new(),
            live_bytes: 0,
            live_end: 0,
        })
    }

    pub(super) fn step(&mut self, shared: &Shared) -> Result<Outcome, StorageError> {
        match self.unread.take() {
            Some(unread) => self.list(shared, unread),
            None => self.punch_window(shared),
        }
    }

    fn list(
        &mut self,
        shared: &Shared,
        mut unread: VecDeque<(GroupId, Held)>,
    ) -> Result<Outcome, StorageError> {
        let (reader, mut keys) = (Reader::new(&shared.index), shared.sizes.step_keys);
        while keys > 0
            && let Some((group, mut held)) = unread.pop_front()
        {
            let (unvisited, mut awaits_packer) = (self.first_unvisited(shared, group), false);
            let (segment, indexes) = (self.segment, held.first..=held.last);
            let next = reader.visit_some_placed(segment, group, indexes, &mut keys, |piece, place| {
                awaits_packer |= matches!(piece, Piece::Placed(key, _) if key.index >= unvisited)
                    && piece.weight() < shared.sizes.small_piece_bytes();
                self.add(shared, Live::of(group, &piece, place));
            })?;
            if awaits_packer {
                return Ok(Outcome::AwaitsPacker);
            }
            if let Some(next) = next {
                held.first = next;
                unread.push_front((group, held));
            }
            keys = keys.saturating_sub(SEEK_KEYS);
        }
        if !unread.is_empty() {
            self.unread = Some(unread);
            return Ok(Outcome::Unfinished);
        }
        (shared.index.occupancy()).examined_since(self.segment, self.live_bytes, self.baseline);
        let wipes = matches!(self.mode, Mode::Wipe { .. }) && self.live_bytes > 0;
        if self.mode == Mode::PunchHoles || wipes {
            write_watermark(shared)?;
            return Ok(Outcome::Unfinished);
        }
        self.live.reverse();
        Ok(Outcome::Finished)
    }

    /// The first log index that the packer has not visited; `u64::MAX` if the survey need not wait.
    fn first_unvisited(&self, shared: &Shared, group: GroupId) -> u64 {
        let log = shared.groups.read().unpoisoned().get(&group).cloned();
        let log = log.filter(|_| self.mode == Mode::ListIfPacked);
        log.map_or(u64::MAX, |log| log.lock().packer_index)
    }

    fn add(&mut self, shared: &Shared, live: Live) {
        self.live_bytes += live.cost();
        if matches!(self.mode, Mode::PunchHoles | Mode::Wipe { .. }) {
            let window = u64::from(live.offset) / window_bytes(shared);
            self.windows.entry(window).or_default().push(live);
        } else {
            self.push(live);
        }
    }

    fn push(&mut self, live: Live) {
        self.live_end = self.live_end.max(live.range().end);
        self.live.push(live);
    }

    /// Frees the dead pages of the next window. The last step also truncates the file.
    fn punch_window(&mut self, shared: &Shared) -> Result<Outcome, StorageError> {
        let length = (shared.index.segments.get(self.segment)).map_or(0, |it| it.length());
        let [start, end] = [0, 1].map(|it| (self.next_window + it) * window_bytes(shared));
        let mut live = self.windows.remove(&self.next_window).unwrap_or_default();
        live.sort_unstable_by_key(|live| live.offset);
        self.next_window += 1;
        let is_last = end >= length && self.windows.is_empty();
        // A payload of an earlier window can extend into this window.
        let from = match self.live_end {
            _ if PUNCH_ACROSS_WINDOWS.is_planted() => start,
            live_end if is_last => live_end,
            live_end => live_end.max(start),
        };
        let rest = (!is_last).then_some(end..length.max(end));
        release(
            shared,
            self.segment,
            from,
            live.iter().map(Live::range).chain(rest),
        )?;
        if let Mode::Wipe { trusts_cache } = self.mode
            && let Some(segment) = shared.index.segments.get(self.segment)
        {
            let (window, ranges) = (self.live_end.max(start)..end, live.iter().map(Live::range));
            segment
                .wipe(window, ranges, trusts_cache)
                .map_err(freeing)?;
        }
        live.into_iter().for_each(|live| self.push(live));
        Ok(if is_last {
            Outcome::Finished
        } else {
            Outcome::Unfinished
        })
    }
}

/// Returns the size of the file range that one step frees. It is a multiple of the page size.
pub(super) fn window_bytes(shared: &Shared) -> u64 {
    let bytes = (shared.sizes.segment_bytes / 2).clamp(1, PUNCHED_BYTES_MAX);
    bytes.next_multiple_of(RECORDS_START).into()
}

/// Must be called between reading the index and freeing the pages that it no longer refers to.
pub(super) fn write_watermark(shared: &Shared) -> Result<(), StorageError> {
    (shared.housekeeper.write_watermark(&shared.index.db)).map_err(freeing)
}

/// Frees the pages of a segment, starting at offset `from`, that no range in `live` uses. The
/// ranges must be in ascending order.
pub(super) fn release(
    shared: &Shared,
    segment: u32,
    from: u64,
    live: impl Iterator<Item = Range<u64>>,
) -> Result<(), StorageError> {
    (shared.index.segments.release(segment, from, live)).map_err(freeing)
}

pub(super) fn freeing(source: io::Error) -> StorageError {
    StorageError::Io {
        operation: "freeing a part of a segment",
        source,
    }
}
