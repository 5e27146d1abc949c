//! Moves the live payloads out of a segment, one chunk at a time.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::background::pack_segment::PackSegment;
use crate::background::rewrite::Rewrite;
use crate::background::slices::Progress;
use crate::background::survey::{Live, SEEK_KEYS, Survey, freeing, release, write_watermark};
use crate::engine::shared::Shared;
use crate::error::{EntryError, StorageError};
use crate::group_id::GroupId;
use crate::index::change::PackChange;
use crate::index::entries::Collected;
use crate::index::piece::Piece;
use crate::index::reader::{Reader, check};
use crate::index::repair::Repair;
use crate::limits::{MOVED_BYTES, WRITE_BATCH_BYTES_MAX};
use crate::pack::{Pack, extent};
use crate::planted_bugs::last_step;
use crate::space::ledger::Pressure;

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
pub(super) struct Evacuation {
    segment: u32,
    pressure: Pressure,
    /// Chunks are taken from the end. Under pressure, the payloads are sorted by offset.
    live: Vec<Live>,
    /// Corrupt payloads, which cannot be moved until they are repaired.
    corrupt: Vec<Live>,
    /// Disk bytes of the payloads in `live` and `corrupt`, including overhead.
    live_bytes: u64,
    phase: Phase,
}

/// Adds the move of a pack, without its purged entries. The error identifies a corrupt entry.
fn add_pack(
    reader: &Reader<'_>,
    rewrite: &mut Rewrite,
    pack: &Pack,
) -> Result<(), (u64, EntryError)> {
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

impl Evacuation {
    /// Creates an evacuation from a finished survey that began under `pressure`.
    pub(super) fn new(survey: Survey, pressure: Pressure) -> Evacuation {
        Evacuation {
            segment: survey.segment,
            pressure,
            live: survey.live,
            corrupt: Vec::new(),
            live_bytes: survey.live_bytes,
            phase: Phase::Ready,
        }
    }

    pub(super) fn has_chunk(&self) -> bool {
        matches!(self.phase, Phase::Read(_))
    }

    pub(super) fn reads_chunk_next(&self) -> bool {
        matches!(self.phase, Phase::Ready) && !self.live.is_empty()
    }

    pub(super) fn is_finished(&self) -> bool {
        matches!(self.phase, Phase::Ready) && self.live.is_empty()
    }

    pub(super) fn has_corrupt(&self) -> bool {
        !self.corrupt.is_empty()
    }

    /// The groups of the payloads that are corrupt or have not been read.
    pub(super) fn remaining_groups(&self) -> impl Iterator<Item = GroupId> {
        self.live.iter().chain(&self.corrupt).map(|live| live.group)
    }

    /// Whether the disk pressure, which determines the segment and payload order, has changed.
    pub(super) fn is_outdated(&self, pressure: Pressure) -> bool {
        matches!(self.phase, Phase::Ready) && self.pressure != pressure
    }

    /// Runs the next phase. Writes chunks to the journal if `survivors` is `None`.
    pub(super) fn step(
        &mut self,
        shared: &Shared,
        survivors: Option<&mut PackSegment>,
        is_urgent: bool,
    ) -> Result<Progress, StorageError> {
        match std::mem::replace(&mut self.phase, Phase::Ready) {
            Phase::Ready => self.read(shared, is_urgent),
            Phase::Read(batches) => self.queue(shared, batches, survivors),
            Phase::Queued(ticket) => self.release(shared, ticket),
        }
    }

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
        let start = self.live.len() - fitting.take(shared.sizes.step_keys).count().max(1);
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

    /// Reads, in file order, the payloads that the index still locates in this segment.
    fn read_payloads(
        &mut self,
        shared: &Shared,
        batches: &mut [Batch],
    ) -> Result<(), StorageError> {
        let (reader, mut found) = (Reader::new(&shared.index), Vec::new());
        for (at, Batch { rewrite, live }) in batches.iter_mut().enumerate() {
            let (group, listed) = (rewrite.group.id, std::mem::take(live));
            self.live_bytes -= listed.iter().map(Live::cost).sum::<u64>();
            // A seek skips the log between distant payloads.
            for listed in listed.chunk_by(|a, b| b.first.saturating_sub(a.last) <= SEEK_KEYS as u64)
            {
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
        }
        found.sort_by_key(|(.., place)| place.offset);
        let segments = &shared.index.segments;
        segments.load(found.iter().map(|(.., place)| *place));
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
                    (read.map_err(EntryError::Journal))
                        .and_then(|payload| check(key, &payload).map(|_| payload))
                        .map(|payload| rewrite.moves.push(Repair { key: *key, payload }))
                        .map_err(|reason| (key.index, reason))
                }
            };
            let found = Live::of(rewrite.group.id, &piece, place);
            match moved {
                Ok(()) => live.push(found),
                // This may be the entry's only copy, so its corrupt bytes are kept.
                Err((index, reason)) => {
                    self.live_bytes += found.cost();
                    self.corrupt.push(found);
                    shared.report_corrupt(reader.entry_error(found.group, index, reason));
                }
            }
        }
        Ok(())
    }

    /// Queues the moves. A group's moves are retried if its entries may have been replaced.
    fn queue(
        &mut self,
        shared: &Shared,
        mut batches: Vec<Batch>,
        mut survivors: Option<&mut PackSegment>,
    ) -> Result<Progress, StorageError> {
        for Batch { rewrite, .. } in &mut batches {
            rewrite.moves.sort_unstable_by_key(|entry| entry.key.index);
        }
        let mut copy = None;
        if let Some(survivors) = &mut survivors {
            let groups: Vec<_> = batches.iter().map(|it| it.rewrite.group.id).collect();
            let moved: Vec<_> = batches.iter().flat_map(|it| it.rewrite.moved()).collect();
            copy = survivors.append(shared, &groups, &[&Bytes::from(moved.concat())])?;
        }
        let (mut ticket, unread) = (0, self.live.len());
        for Batch { mut rewrite, live } in batches {
            let bytes = rewrite.weight() as u64;
            if let Some(at) = &mut copy {
                rewrite.refer_to_copy(at);
            }
            let is_queued;
            (ticket, is_queued) = rewrite.queue(shared);
            if is_queued {
                shared.moved_bytes.fetch_add(bytes, Ordering::Relaxed);
            } else {
                self.live_bytes += live.iter().map(Live::cost).sum::<u64>();
                self.live.extend(live);
            }
        }
        if let Some(survivors) = survivors {
            survivors.last_ticket = ticket;
        }
        if self.pressure > Pressure::None {
            self.live[unread..].sort_by_key(|live| live.offset);
        }
        self.phase = Phase::Queued(ticket);
        Ok(Progress::Waiting(ticket))
    }

    /// Frees the end of the file under pressure, once the chunk is written.
    fn release(&mut self, shared: &Shared, ticket: u64) -> Result<Progress, StorageError> {
        if !shared.writer.is_written(ticket) {
            self.phase = Phase::Queued(ticket);
            return Ok(Progress::Waiting(ticket));
        }
        last_step::MOVED.crash_here();
        // Only the index can confirm that the segment is empty.
        (shared.index.occupancy()).examined(self.segment, self.live_bytes.max(1));
        if self.pressure > Pressure::None {
            let from = self.live.last().map_or(0, |live| live.range().end);
            self.corrupt.sort_unstable_by_key(|live| live.offset);
            write_watermark(shared)?;
            release(
                shared,
                self.segment,
                from,
                self.corrupt.iter().map(Live::range),
            )?;
            shared.index.segments.commit_frees(self.pressure);
        }
        Ok(Progress::Worked)
    }
}
