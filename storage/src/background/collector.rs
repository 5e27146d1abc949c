//! Garbage collection of the journal: frees the dead parts of segments that still have live
//! payloads. It runs on the housekeeping thread.
//!
//! Groups share segments, so a retained topic would otherwise pin the space of deleted topics.
//! While the disk has enough free space, the collector moves the live payloads of a segment with
//! enough garbage to the end of the journal, sorted by group. The whole file is then reused.
//!
//! Under disk pressure, the collector first punches holes in the dead ranges, which needs no free
//! space. It then moves payloads from the end of the file, and truncates the file after each chunk.
//! It therefore never needs more free space than one chunk, whatever the size of a segment.
//!
//! A range is freed only when the index no longer refers to it, and the record that removed the
//! reference is below the watermark. After a crash at any step, a payload is readable at either its
//! old or its new location.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;

use crate::background::rewrite::Rewrite;
use crate::engine::shared::Shared;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::change::PackChange;
use crate::index::damage::Repair;
use crate::index::entries::Collected;
use crate::index::piece::Piece;
use crate::index::reader::{Reader, check, io_error};
use crate::journal::{Need, Place, Victim};
use crate::limits::{ENTRY_DISK_OVERHEAD_BYTES, MOVED_BYTES, WRITE_BATCH_BYTES_MAX};
use crate::pack::{Pack, extent};
use crate::planted_bugs::last_step;
use crate::space::ledger::Pressure;

/// The collector is behind when one byte in this many of the journal is dead.
const DEAD_FRACTION_BEHIND: u64 = 3;

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The job has no work.
    Idle,
    /// Not even one payload fits on the disk.
    Blocked,
    Worked,
    /// The next step does nothing until this ticket is written.
    Waiting(u64),
}

/// A live payload or pack.
#[derive(Clone, Copy)]
struct Live {
    group: GroupId,
    first: u64,
    last: u64,
    offset: u32,
    bytes: u32,
}

impl Live {
    fn of(group: GroupId, piece: &Piece, place: Place) -> Live {
        Live {
            group,
            first: piece.first(),
            last: piece.last(),
            offset: place.offset,
            bytes: place.bytes,
        }
    }

    fn range(&self) -> Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.bytes)
    }

    fn cost(&self) -> u64 {
        u64::from(self.bytes) + ENTRY_DISK_OVERHEAD_BYTES
    }
}

/// The part of a chunk that belongs to one group.
struct Batch {
    rewrite: Rewrite,
    live: Vec<Live>,
}

enum Phase {
    /// The next step reads a chunk.
    Ready,
    Read(Vec<Batch>),
    /// The chunk is queued with this ticket.
    Queued(u64),
}

/// A segment whose payloads are being moved.
struct Evacuation {
    segment: u32,
    pressure: Pressure,
    /// Chunks are taken from the end. Under pressure, the payloads are sorted by offset.
    live: Vec<Live>,
    /// Payloads that cannot be moved before their repair.
    corrupt: Vec<Live>,
    /// Cost of both lists.
    live_bytes: u64,
    phase: Phase,
}

/// The state of garbage collection between its steps.
#[derive(Default)]
pub(crate) struct Collector {
    evacuation: Option<Evacuation>,
    is_behind: bool,
    /// A move has found no space, so only holes can help.
    is_blocked: bool,
}

impl Collector {
    /// Whether producers create garbage faster than the collector frees it with pauses.
    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Whether the next step queues a chunk. Another rewrite of its logs would outdate the chunk.
    pub(crate) fn has_chunk(&self) -> bool {
        (self.evacuation.as_ref()).is_some_and(|it| matches!(it.phase, Phase::Read(_)))
    }

    pub(crate) fn step(
        &mut self,
        shared: &Shared,
        pressure: Pressure,
    ) -> Result<Progress, StorageError> {
        // The order of the payloads and the choice of the segment depend on the pressure.
        let is_current =
            |it: &Evacuation| it.pressure == pressure || !matches!(it.phase, Phase::Ready);
        let Some(mut evacuation) = self.evacuation.take().filter(is_current) else {
            return self.choose(shared, pressure);
        };
        let segment = evacuation.segment;
        let progress = match std::mem::replace(&mut evacuation.phase, Phase::Ready) {
            Phase::Ready if evacuation.live.is_empty() => {
                return pinned_on_error(shared, segment, evacuation.finish(shared));
            }
            Phase::Ready => evacuation.read(shared, self.is_behind || pressure > Pressure::None),
            Phase::Read(batches) => Ok(evacuation.queue(shared, batches)),
            Phase::Queued(ticket) => evacuation.release(shared, ticket),
        };
        let progress = pinned_on_error(shared, segment, progress)?;
        if progress == Progress::Blocked {
            self.is_blocked = true;
            return Ok(Progress::Worked);
        }
        self.evacuation = Some(evacuation);
        Ok(progress)
    }

    fn choose(&mut self, shared: &Shared, pressure: Pressure) -> Result<Progress, StorageError> {
        let (index, flushed) = (&shared.index, shared.index.flushed_segment());
        let bytes_of = |number| index.bytes_of(number);
        let (all, dead) = index.occupancy().dead_in_flushed(flushed, bytes_of);
        self.is_behind = all > 0 && dead * DEAD_FRACTION_BEHIND >= all;
        let Some(victim) = index
            .occupancy()
            .victim(flushed, pressure, !self.is_blocked, bytes_of)
        else {
            let was_blocked = std::mem::take(&mut self.is_blocked);
            return Ok(if was_blocked {
                Progress::Blocked
            } else {
                Progress::Idle
            });
        };
        let examined = Evacuation::examine(shared, victim, pressure);
        self.evacuation = pinned_on_error(shared, victim.segment, examined)?;
        Ok(Progress::Worked)
    }
}

/// Keeps one failing segment from blocking the others.
fn pinned_on_error<T>(
    shared: &Shared,
    segment: u32,
    result: Result<T, StorageError>,
) -> Result<T, StorageError> {
    result.inspect_err(|_| shared.index.occupancy().pin(segment))
}

/// Lists the payloads in a complete segment to which the index refers, by group and index.
fn list_live(shared: &Shared, segment: u32) -> Result<Vec<Live>, StorageError> {
    let index = &shared.index;
    let held = index.held_in(segment);
    let held = held.map_err(|error| io_error(index.db.path(), "reading the index", error))?;
    let (reader, mut live) = (Reader::new(index), Vec::new());
    for (group, held) in held {
        reader.visit_placed(segment, group, held.first..=held.last, |piece, place| {
            live.push(Live::of(group, &piece, place));
        })?;
    }
    (index.occupancy()).examined(segment, live.iter().map(Live::cost).sum());
    Ok(live)
}

/// Frees the pages of a segment from `from` on that none of `live` uses. It is sorted by offset.
fn release(shared: &Shared, segment: u32, from: u64, live: &[Live]) -> Result<(), StorageError> {
    let released = shared
        .housekeeper
        .write_watermark(&shared.index.db)
        .and_then(|()| {
            let segment = shared.index.segments.get(segment);
            segment.map_or(Ok(()), |it| it.release(from, live.iter().map(Live::range)))
        });
    released.map_err(freeing)
}

/// Adds the move of a pack, without its purged entries. The error names a corrupt entry.
fn add_pack(reader: &Reader<'_>, rewrite: &mut Rewrite, pack: &Pack) -> Result<(), (u64, String)> {
    let live = pack.first.max(rewrite.state.first_index())..pack.last + 1;
    if live.is_empty() {
        return Ok(());
    }
    let mut out = Collected::new(usize::MAX);
    (reader.read_pieces(&[Piece::Pack(*pack)], live, &mut out))
        .map_err(|failure| (failure.index, failure.reason))?;
    let encoded = extent::encode(pack.group, &out.entries, pack.end);
    assert_eq!(
        encoded.pack.last, pack.last,
        "a move keeps the key of a pack"
    );
    rewrite.packs.push(PackChange::Moved(encoded));
    Ok(())
}

fn freeing(source: io::Error) -> StorageError {
    StorageError::Io {
        doing: "freeing a part of a segment",
        source,
    }
}

impl Evacuation {
    /// Lists a segment's live payloads, and frees the rest under pressure. Returns an evacuation if
    /// moving them is worth it.
    fn examine(
        shared: &Shared,
        victim: Victim,
        pressure: Pressure,
    ) -> Result<Option<Evacuation>, StorageError> {
        let segment = victim.segment;
        let mut live = list_live(shared, segment)?;
        if pressure == Pressure::None {
            live.reverse();
        } else {
            live.sort_unstable_by_key(|live| live.offset);
            release(shared, segment, 0, &live)?;
        }
        let (bytes, live_bytes) = (
            shared.index.bytes_of(segment),
            live.iter().map(Live::cost).sum(),
        );
        let is_worth_it = Victim::is_worth_moving(Victim::gain(bytes, live_bytes), bytes, pressure);
        Ok((victim.may_move && is_worth_it).then_some(Evacuation {
            segment,
            pressure,
            live,
            corrupt: Vec::new(),
            live_bytes,
            phase: Phase::Ready,
        }))
    }

    /// Reads the next chunk.
    fn read(&mut self, shared: &Shared, is_urgent: bool) -> Result<Progress, StorageError> {
        let first = self.live.last().map_or(0, Live::cost);
        let space = shared.working_space(first).map_err(freeing)?;
        if space < first {
            return Ok(Progress::Blocked);
        }
        let wanted = if is_urgent {
            WRITE_BATCH_BYTES_MAX
        } else {
            MOVED_BYTES
        };
        let limit = (wanted as u64)
            .min(u64::from(shared.sizes.segment_bytes) / 8)
            .min(space / 2);
        let mut bytes = 0;
        let fitting = self.live.iter().rev().take_while(|live| {
            bytes += live.cost();
            bytes <= limit
        });
        let start = self.live.len() - fitting.count().max(1);
        let mut by_group = BTreeMap::<GroupId, Vec<Live>>::new();
        for live in &self.live[start..] {
            by_group.entry(live.group).or_default().push(*live);
        }
        let mut batches = Vec::new();
        for (id, mut live) in by_group {
            let rewrite = match Rewrite::begin(shared, shared.group(id)?) {
                Ok(rewrite) => rewrite,
                Err(ticket) => return Ok(Progress::Waiting(ticket)),
            };
            live.sort_unstable_by_key(|live| live.last);
            batches.push(Batch { rewrite, live });
        }
        self.live.truncate(start);
        self.read_payloads(shared, &mut batches)?;
        self.phase = Phase::Read(batches);
        Ok(Progress::Worked)
    }

    /// Reads the payloads that the index still has in the segment, in the order of the file.
    fn read_payloads(
        &mut self,
        shared: &Shared,
        batches: &mut [Batch],
    ) -> Result<(), StorageError> {
        let (reader, mut found) = (Reader::new(&shared.index), Vec::new());
        for (at, Batch { rewrite, live }) in batches.iter_mut().enumerate() {
            let (group, listed) = (rewrite.group.id, std::mem::take(live));
            self.live_bytes -= listed.iter().map(Live::cost).sum::<u64>();
            let first = listed.iter().map(|live| live.first).min().unwrap_or(0);
            let indexes = first..=listed[listed.len() - 1].last;
            // Slices may have replaced a listed pack.
            reader.visit_placed(self.segment, group, indexes, |piece, place| {
                let later = &listed[listed.partition_point(|live| live.last < piece.last())..];
                let mut covering = later.iter().take_while(|live| live.first <= piece.last());
                if covering.any(|live| live.offset == place.offset) {
                    found.push((at, piece, place));
                }
            })?;
        }
        found.sort_by_key(|(.., place)| place.offset);
        let segments = &shared.index.segments;
        segments.load(found.iter().map(|(.., place)| *place), Need::Now);
        let singles = found
            .iter()
            .filter(|(_, it, _)| !matches!(it, Piece::Pack(_)));
        let mut payloads = segments.payloads(singles.map(|(.., place)| *place).collect());
        for (at, piece, place) in found {
            let Batch { rewrite, live } = &mut batches[at];
            let moved = match &piece {
                Piece::Pack(pack) => add_pack(&reader, rewrite, pack),
                Piece::Inline(key, _) | Piece::Placed(key, _) => {
                    let read = payloads.next().expect("each place is read");
                    (read.map_err(|error| error.to_string()))
                        .and_then(|payload| check(key, &payload).map(|_| payload))
                        .map(|payload| rewrite.moves.push(Repair { key: *key, payload }))
                        .map_err(|reason| (key.index, reason))
                }
            };
            let found = Live::of(rewrite.group.id, &piece, place);
            match moved {
                Ok(()) => live.push(found),
                // Perhaps no other replica has the entry, so what is left of it stays.
                Err((index, reason)) => {
                    self.live_bytes += found.cost();
                    self.corrupt.push(found);
                    shared.report_corrupt(reader.damaged(found.group, index, reason));
                }
            }
        }
        Ok(())
    }

    /// Queues the moves. Those of a group whose entries may have been replaced are tried again.
    fn queue(&mut self, shared: &Shared, batches: Vec<Batch>) -> Progress {
        let (mut ticket, mut has_leftovers) = (0, false);
        for Batch { mut rewrite, live } in batches {
            rewrite.moves.sort_unstable_by_key(|entry| entry.key.index);
            let bytes = rewrite.weight() as u64;
            let is_queued;
            (ticket, is_queued) = rewrite.queue(shared);
            if is_queued {
                shared.moved_bytes.fetch_add(bytes, Ordering::Relaxed);
            } else {
                self.live_bytes += live.iter().map(Live::cost).sum::<u64>();
                self.live.extend(live);
                has_leftovers = true;
            }
        }
        if has_leftovers && self.pressure > Pressure::None {
            self.live.sort_by_key(|live| live.offset);
        }
        self.phase = Phase::Queued(ticket);
        Progress::Waiting(ticket)
    }

    /// Frees the end of the file under pressure, once the chunk is written.
    fn release(&mut self, shared: &Shared, ticket: u64) -> Result<Progress, StorageError> {
        if !shared.writer.is_written(ticket) {
            self.phase = Phase::Queued(ticket);
            return Ok(Progress::Waiting(ticket));
        }
        last_step::MOVED.end_here();
        // Only the index can say that the segment is empty.
        (shared.index.occupancy()).examined(self.segment, self.live_bytes.max(1));
        if self.pressure > Pressure::None {
            let from = self.live.last().map_or(0, |live| live.range().end);
            self.corrupt.sort_unstable_by_key(|live| live.offset);
            release(shared, self.segment, from, &self.corrupt)?;
        }
        Ok(Progress::Worked)
    }

    /// Confirms that the segment is empty. Otherwise frees all but the corrupt payloads, and pins it.
    fn finish(self, shared: &Shared) -> Result<Progress, StorageError> {
        let mut live = list_live(shared, self.segment)?;
        if !live.is_empty() {
            tracing::warn!(
                segment = self.segment,
                entries = live.len(),
                "garbage collection keeps a segment until its corrupt entries are repaired"
            );
            shared.index.occupancy().pin(self.segment);
            live.sort_unstable_by_key(|live| live.offset);
            release(shared, self.segment, 0, &live)?;
        }
        Ok(Progress::Worked)
    }
}
