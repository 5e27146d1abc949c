//! [`Rewriter`]: the second half of a pass, which filters the pieces and then the Raft log.
//!
//! Its output is a series of [`Replacement`]s in offset order, each of about one piece. A piece
//! that loses no record stays as it is, unless it is small enough to join its neighbors.

use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};

use drave_storage::RunRecord;

use super::cleaner::{Cleaner, Rules};
use super::dirty_keys::{Chunk, DirtyKeys};
use super::input::{InputBatch, Visit, visit_log, visit_piece};
use crate::replica::compaction::throttle::Meter;
use crate::state::log::piece::Piece;
use crate::state::log::position::{Offset, Position};
use crate::state::log::raft_log::RaftLog;
use crate::state::log::{PartitionLog, ReadError};

/// A replacement frees at most about this many pieces of input, so that it does not free them late.
const INPUT_PIECES_MAX: u64 = 8;

/// The batches that remain of a range of offsets.
#[derive(Debug)]
pub(super) struct Replacement {
    pub offsets: Range<Offset>,
    pub records: Vec<RunRecord>,
    /// The size of the `records`.
    pub bytes: u64,
    /// The position after the input, if that includes entries of the Raft log.
    pub log_end: Option<Position>,
    input_bytes: u64,
    /// `false` if the records are exactly one stored piece.
    is_changed: bool,
}

impl Replacement {
    fn new(offsets: Range<Offset>) -> Replacement {
        Replacement {
            offsets,
            records: Vec::new(),
            bytes: 0,
            log_end: None,
            input_bytes: 0,
            is_changed: false,
        }
    }

    fn filter(
        &mut self,
        input: &InputBatch<'_>,
        cleaner: &mut Cleaner,
        meter: &mut Meter<'_>,
    ) -> Visit {
        let left = cleaner.clean(input);
        self.is_changed |= left.as_deref() != Some(input.batch.bytes);
        self.input_bytes += input.batch.bytes.len() as u64;
        if let Some(left) = left {
            self.bytes += left.len() as u64;
            self.records.push(RunRecord {
                position: input.base_offset as u64,
                bytes: left.into(),
            });
        }
        meter
            .add(input.batch.bytes.len())
            .map(ControlFlow::Continue)
    }

    fn append(&mut self, mut next: Replacement) {
        self.offsets.end = next.offsets.end;
        self.records.append(&mut next.records);
        self.bytes += next.bytes;
        self.log_end = next.log_end;
        self.input_bytes += next.input_bytes;
        self.is_changed = true;
    }
}

/// How a replica divides its prefix, and what it does about lost batches.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    pub piece_bytes: u64,
    /// Whether a piece that has lost batches is rewritten without them, instead of failing.
    pub accepts_losses: bool,
}

pub(super) struct Rewriter {
    cleaner: Cleaner,
    layout: Layout,
    /// The offset from which the input is still to be filtered.
    next: Offset,
    /// The pieces before this offset are filtered.
    pieces_end: Offset,
    chunks: VecDeque<Chunk>,
    /// The position after the `chunks`.
    log_end: Position,
    /// The output that may still grow.
    pending: Option<Replacement>,
    ready: VecDeque<Replacement>,
    /// The size of the input so far.
    pub input_bytes: u64,
}

impl Rewriter {
    /// Filters the log up to the end of the `keys`. The prefix ends at `prefix_end`.
    pub(super) fn new(
        mut keys: DirtyKeys,
        rules: Rules,
        prefix_end: Offset,
        layout: Layout,
    ) -> Rewriter {
        keys.mark_needed(&rules.kept_offsets);
        Rewriter {
            cleaner: Cleaner::new(rules, keys.map),
            layout,
            next: Offset(0),
            pieces_end: keys.end.min(prefix_end),
            chunks: keys.chunks.into(),
            log_end: keys.log_end,
            pending: None,
            ready: VecDeque::new(),
            input_bytes: 0,
        }
    }

    /// Returns the next replacement. All must be installed before [`Rewriter::read_more`].
    pub(super) fn take_ready(&mut self) -> Option<Replacement> {
        self.ready.pop_front()
    }

    pub(super) fn is_finished(&self) -> bool {
        self.next >= self.pieces_end && self.chunks.is_empty() && self.pending.is_none()
    }

    /// Filters up to about one piece of input, and skips the entries before the log start offset
    /// `start`. After an error, the call can be repeated with a later `start`. Blocks.
    pub(super) fn read_more<R: RaftLog + Sync>(
        &mut self,
        log: &PartitionLog<R>,
        start: Offset,
        meter: &mut Meter<'_>,
    ) -> Result<(), ReadError> {
        if self.next < self.pieces_end {
            let prefix = log.prefix();
            match prefix.pieces_from(self.next).first() {
                Some(piece) if piece.start < self.pieces_end => {
                    self.read_piece(log, piece, meter)?
                }
                _ => self.next = self.pieces_end,
            }
        } else if !self.chunks.is_empty() {
            self.read_chunks(log, start, meter)?;
        } else {
            self.flush();
        }
        Ok(())
    }

    fn read_piece<R: RaftLog>(
        &mut self,
        log: &PartitionLog<R>,
        piece: &Piece,
        meter: &mut Meter<'_>,
    ) -> Result<(), ReadError> {
        let places = self.sections_to_read(piece);
        let sections = &piece.sections[places.clone()];
        let offsets = sections[0].start.max(self.next)..piece.section_end(places.end - 1);
        let mut part = Replacement::new(offsets.clone());
        visit_piece(log, piece, offsets, |input| {
            part.filter(&input, &mut self.cleaner, meter)
        })
        .map(drop)?;
        let is_complete = part.input_bytes == sections.iter().map(|it| it.bytes).sum::<u64>();
        if !is_complete && !self.layout.accepts_losses {
            let offset = part.offsets.start.0;
            return Err(ReadError::Incomplete { offset });
        }
        part.is_changed |= !is_complete || sections.len() < piece.sections.len();
        self.add(part);
        Ok(())
    }

    /// Returns the places of the sections to read next. A piece is read in parts if it is much too
    /// large, as the result of a round can be.
    fn sections_to_read(&self, piece: &Piece) -> Range<usize> {
        let first = piece.section_at(self.next);
        if piece.bytes <= 2 * self.layout.piece_bytes {
            return first..piece.sections.len();
        }
        let mut bytes = 0;
        let taken = piece.sections[first..].iter().take_while(|section| {
            let has_room = bytes < self.layout.piece_bytes;
            bytes += section.bytes;
            has_room
        });
        first..first + taken.count()
    }

    /// Filters the next needed chunks that fit into the pending piece, or skips unneeded ones.
    fn read_chunks<R: RaftLog + Sync>(
        &mut self,
        log: &PartitionLog<R>,
        start: Offset,
        meter: &mut Meter<'_>,
    ) -> Result<(), ReadError> {
        let first = self.chunks[0];
        let pending_bytes = self.pending.as_ref().map_or(0, |it| it.bytes);
        let room = self.layout.piece_bytes.saturating_sub(pending_bytes);
        let mut bytes = first.bytes;
        let mut count = 1;
        while let Some(next) = self.chunks.get(count)
            && next.is_needed == first.is_needed
            && (!first.is_needed || bytes + next.bytes <= room)
        {
            bytes += next.bytes;
            count += 1;
        }
        let end = self.chunks.get(count).map_or(self.log_end, |it| it.start);
        let mut part = Replacement::new(self.next..end.base_offset);
        if first.is_needed {
            let from = log.entry_at(start)?.max(first.start);
            visit_log(log, from..end, |_, input| {
                part.filter(&input, &mut self.cleaner, meter)
            })
            .map(drop)?;
        }
        part.input_bytes = bytes;
        part.log_end = Some(end);
        part.is_changed = true;
        self.chunks.drain(..count);
        self.add(part);
        Ok(())
    }

    fn add(&mut self, part: Replacement) {
        let piece_bytes = self.layout.piece_bytes;
        self.next = part.offsets.end;
        self.input_bytes += part.input_bytes;
        let stays = !part.is_changed && part.bytes >= piece_bytes / 4;
        if stays
            || self
                .pending
                .as_ref()
                .is_some_and(|it| it.bytes + part.bytes > piece_bytes)
        {
            self.flush();
        }
        if stays {
            return;
        }
        match &mut self.pending {
            Some(pending) => pending.append(part),
            None => self.pending = Some(part),
        }
        let is_full = |it: &Replacement| {
            it.bytes >= piece_bytes || it.input_bytes >= INPUT_PIECES_MAX * piece_bytes
        };
        if self.pending.as_ref().is_some_and(is_full) {
            self.flush();
        }
    }

    fn flush(&mut self) {
        self.ready
            .extend(self.pending.take().filter(|it| it.is_changed));
    }
}
