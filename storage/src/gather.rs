//! Writes again what is alive in a segment that is mostly dead, so that its file can be used for other payloads.
//!
//! Groups share segments: one that is kept for ever would hold the room of busy ones that were purged long ago. What is written
//! again lies sorted by group, so that an old partition is read in large pieces.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::change::Change;
use crate::damage::Repair;
use crate::disk_space::DiskSpace;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::group_log::GroupLog;
use crate::group_state::Effects;
use crate::housekeeper::Left;
use crate::journal::Held;
use crate::keys;
use crate::limits::{
    GATHERED_BYTES, READ_AHEAD_BYTES, RECORD_OVERHEAD_BYTES, WRITE_BATCH_BYTES_MAX,
};
use crate::log::Write;
use crate::planted_bugs::last_step;
use crate::reader::{Reader, check, entry_key, place_of};
use crate::shared::Shared;

/// Time for it in each round of housekeeping, which begins a second after the last one …
const ROUND: Duration = Duration::from_millis(200);
/// … and when a third of the journal is dead, without a pause: producers fill files faster than that.
const ROUND_WHEN_BEHIND: Duration = Duration::from_secs(1);
const DEAD_FRACTION_BEHIND: u64 = 3;
/// Bytes that are moved at a time then, since each time waits behind all that producers have queued.
const BYTES_WHEN_BEHIND: usize = WRITE_BATCH_BYTES_MAX;

/// A segment that is being gathered, and who is still in it.
pub(crate) struct Gathered {
    segment: u32,
    left: VecDeque<(GroupId, Held)>,
}

impl Shared {
    /// Gathers for a while, and goes on with what was begun.
    pub(crate) fn gather(&self, begun: &mut Option<Gathered>) -> Left {
        let (all, dead) = self.index.dead();
        let is_behind = all > 0 && dead * DEAD_FRACTION_BEHIND >= all;
        let (round, bytes_max) = if is_behind {
            (ROUND_WHEN_BEHIND, BYTES_WHEN_BEHIND)
        } else {
            (ROUND, GATHERED_BYTES)
        };
        let until = Instant::now() + round;
        let mut is_emptied = false;
        let has_more = self.gather_until(until, bytes_max, begun, &mut is_emptied);
        if is_emptied && let Err(error) = self.index.flush() {
            tracing::warn!(%error, "can't use files of the journal again");
            return Left::Nothing;
        }
        match has_more {
            false => Left::Nothing,
            true if is_behind => Left::Much,
            true => Left::Some,
        }
    }

    /// The same; `is_emptied` tells whether a segment was finished, whose file can be used after a flush.
    fn gather_until(
        &self,
        until: Instant,
        bytes_max: usize,
        begun: &mut Option<Gathered>,
        is_emptied: &mut bool,
    ) -> bool {
        loop {
            let Some(gathered) = begun else {
                let Some(segment) = self.index.to_gather().filter(|it| self.has_room(*it)) else {
                    return false;
                };
                match self.index.held_in(segment) {
                    Ok(held) => {
                        let left = held.into();
                        *begun = Some(Gathered { segment, left });
                    }
                    Err(error) => {
                        tracing::warn!(segment, %error, "can't say what is in a file of the journal");
                        self.index.leave(segment);
                    }
                }
                continue;
            };
            let segment = gathered.segment;
            while !gathered.left.is_empty() {
                if Instant::now() > until {
                    return true;
                }
                if let Err(error) = self.move_some(segment, bytes_max, &mut gathered.left) {
                    tracing::warn!(segment, %error, "can't move payloads, their file stays");
                    self.index.leave(segment);
                    *begun = None;
                    return true;
                }
            }
            self.index.moved_out(segment);
            *is_emptied = true;
            *begun = None;
        }
    }

    /// Whether what lives in a segment can be written again and leave twice as much. Producers need that more.
    fn has_room(&self, segment: u32) -> bool {
        let segments = &self.index.segments;
        let bytes = segments.get(segment).map_or(0, |it| it.bytes());
        DiskSpace::at(self.index.db.path())
            .is_ok_and(|disk| disk.free + segments.free_bytes() >= 3 * bytes)
    }

    /// Writes about `bytes_max` of the payloads in a segment again, at the end of the journal, and waits for them once: in
    /// a file that many groups share, each has little. What is `left` shrinks by them.
    fn move_some(
        &self,
        segment: u32,
        bytes_max: usize,
        left: &mut VecDeque<(GroupId, Held)>,
    ) -> Result<(), StorageError> {
        let (mut bytes, mut last_ticket) = (0, 0);
        while bytes < bytes_max
            && let Some((id, held)) = left.front_mut()
        {
            let group = self.group(*id)?;
            let (truncations, ticket) = {
                let inner = group.lock();
                (inner.truncations, inner.state_ticket)
            };
            // The index still has the entries of a queued truncation.
            self.writer.wait_written(ticket);
            let (reader, room) = (Reader::new(&self.index), bytes_max - bytes);
            let moved = reader.payloads_in(segment, *id, held.first, held.last, room)?;
            let Some(last) = moved.last().map(|entry| entry.key.index) else {
                left.pop_front();
                continue;
            };
            bytes += (moved.iter())
                .map(|entry| RECORD_OVERHEAD_BYTES + entry.payload.len())
                .sum::<usize>();
            let (ticket, is_done) = self.write_again(&group, moved, truncations);
            if is_done {
                held.first = last + 1;
                last_ticket = ticket;
            } else {
                // Entries were deleted meanwhile: look again when the database knows.
                self.writer.wait_written(ticket);
            }
        }
        self.writer.wait_written(last_ticket);
        last_step::MOVED.end_here();
        Ok(())
    }

    /// Queues entries of a group. Returns the ticket, and whether it was done: not if entries may have been replaced since
    /// `truncations` were counted.
    fn write_again(
        &self,
        group: &Arc<GroupLog>,
        mut moved: Vec<Repair>,
        truncations: u64,
    ) -> (u64, bool) {
        let bytes = (moved.iter())
            .map(|entry| RECORD_OVERHEAD_BYTES + entry.payload.len())
            .sum();
        self.writer.reserve(bytes);
        let mut inner = group.lock();
        let is_current = inner.truncations == truncations && !inner.dropped;
        // An entry that was purged must not come back.
        let first = inner.state.first_index();
        moved.retain(|entry| entry.key.index >= first);
        let change = is_current.then(|| {
            inner.submission += 1;
            Change {
                group: group.clone(),
                write: Write::Repair(Vec::new()),
                effects: Effects::default(),
                repairs: moved,
                end: inner.end,
                freed_bytes: 0,
                submission: inner.submission,
                table: None,
            }
        });
        if is_current {
            (self.gathered_bytes).fetch_add(bytes as u64, Ordering::Relaxed);
        }
        (self.writer.push(change, None, bytes), is_current)
    }
}

impl Reader<'_> {
    /// Reads entries of `first..=last` whose payloads lie in a segment: until they have `bytes_max`, but at least one. Fails if one
    /// is damaged: perhaps no other replica has it, and what is left of it is only there.
    fn payloads_in(
        &self,
        segment: u32,
        group: GroupId,
        first: u64,
        last: u64,
        bytes_max: usize,
    ) -> Result<Vec<Repair>, StorageError> {
        let lower = keys::entry_bound(group, first);
        let upper = keys::entry_bound(group, last.saturating_add(1));
        let mut iterator = self.iterate(&self.log, &lower, &upper, READ_AHEAD_BYTES);
        iterator.seek_to_first();
        let (mut found, mut bytes) = (Vec::new(), 0);
        while bytes < bytes_max
            && let Some((key, value)) = iterator.item()
        {
            let header = entry_key(group, key)?;
            if let Some(place) = place_of(key, value).filter(|place| place.segment == segment) {
                let payload = (self
                    .segments
                    .payload(place)
                    .map_err(|error| error.to_string()))
                .and_then(|payload| check(&header, &payload).map(|_| payload))
                .map_err(|reason| self.damaged(group, header.index, reason))?;
                bytes += payload.len();
                found.push(Repair {
                    key: header,
                    payload,
                });
            }
            iterator.next();
        }
        (iterator.status()).map_err(|error| self.failed("gathering entries", error))?;
        Ok(found)
    }
}
