//! Reads the batches of a compacted prefix from the store.

use std::ops::{ControlFlow, Range};

use super::batch::{LogBatch, read_size};
use super::piece::{Piece, batch_of};
use super::position::Offset;
use super::prefix::Prefix;
use super::raft_log::RaftLog;
use super::{PartitionLog, ReadError};
use crate::limits::CLEANER_READ_BYTES;

impl<R: RaftLog> PartitionLog<R> {
    /// The most bytes of the prefix that remain after a trim to the log start offset.
    pub(crate) fn prefix_bytes(&self) -> u64 {
        let start_offset = Offset(self.view.local_start_offset());
        self.prefix.load().bytes_from(start_offset)
    }

    /// Whether the prefix covers all entries up to and including `index`.
    pub(crate) fn has_prefix_to(&self, index: u64) -> bool {
        self.prefix.load().end.index.0 > index
    }

    /// Whether the prefix ends after the applied entries, as it can after a copy or a restart.
    pub(crate) fn is_prefix_ahead(&self) -> bool {
        let end = self.prefix.load().end;
        // The high watermark needs no lock.
        if end.base_offset.0 < self.view.high_watermark() || end.index.0 == 0 {
            return false;
        }
        let applied = self.applied_end();
        end.index > applied.index || end.base_offset > applied.base_offset
    }

    /// Fails if a trim has deleted batches of `prefix` from `offset` on.
    pub(crate) fn check_untrimmed(&self, prefix: &Prefix, offset: Offset) -> Result<(), ReadError> {
        if prefix.covers(offset) && offset.0 < prefix.status.start_offset {
            let index = prefix.end.index.0.saturating_sub(1);
            return Err(ReadError::Missing { index });
        }
        Ok(())
    }

    /// Visits the batches of a prefix, starting with the one that contains `offset`, until the
    /// visitor breaks. `bytes` is the expected size of the scan. Blocks.
    pub(crate) fn scan_prefix(
        &self,
        prefix: &Prefix,
        offset: Offset,
        bytes: usize,
        mut visitor: impl FnMut(LogBatch<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, ReadError> {
        for piece in prefix.pieces_from(offset) {
            if self
                .scan_piece(piece, offset..piece.end, bytes, &mut visitor)?
                .is_break()
            {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Like [`PartitionLog::scan_prefix`], for the batches of one piece that overlap `offsets`.
    pub(crate) fn scan_piece(
        &self,
        piece: &Piece,
        offsets: Range<Offset>,
        bytes: usize,
        mut visitor: impl FnMut(LogBatch<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, ReadError> {
        // The run of a shortened piece has further batches.
        let offsets = offsets.start..offsets.end.min(piece.end);
        let mut next = self.batch_at(piece, offsets.start)?.unwrap_or(piece.start);
        let mut scanned = 0;
        while next < offsets.end {
            let size = read_size(bytes, scanned);
            let records = self.store().read_run(piece.run, next.0 as u64, size)?;
            if records.is_empty() {
                break;
            }
            for record in &records {
                let batch = batch_of(record)?;
                let visited = LogBatch {
                    base_offset: Offset(record.position as i64),
                    leader_epoch: batch.leader_epoch(),
                    batch,
                    payload: &record.bytes,
                    next_read: None,
                };
                if visited.base_offset >= offsets.end {
                    return Ok(ControlFlow::Continue(()));
                }
                next = visited.end_offset().max(visited.base_offset + 1);
                if visited.end_offset() > offsets.start && visitor(visited).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
                scanned += record.bytes.len();
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Visits the batches of the one section that has the `offsets`. Blocks.
    pub(super) fn scan_section(
        &self,
        prefix: &Prefix,
        offsets: Range<Offset>,
        visitor: impl FnMut(LogBatch<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, ReadError> {
        match prefix.pieces_from(offsets.start).first() {
            Some(piece) => self.scan_piece(piece, offsets, CLEANER_READ_BYTES / 4, visitor),
            None => Ok(ControlFlow::Continue(())),
        }
    }

    /// Returns the base offset of the piece's last batch that begins at or before `offset`. Blocks.
    pub(super) fn batch_at(
        &self,
        piece: &Piece,
        offset: Offset,
    ) -> Result<Option<Offset>, ReadError> {
        if offset < piece.start {
            return Ok(None);
        }
        let position = self.store().run_position(piece.run, offset.0 as u64)?;
        Ok(position
            .map(|it| Offset(it as i64))
            .filter(|it| *it >= piece.start))
    }

    /// Returns the first batch of a piece in the `offsets` of a section, and the bytes of all.
    /// Blocks.
    pub(super) fn measure(
        &self,
        piece: &Piece,
        offsets: Range<Offset>,
    ) -> Result<(Option<Offset>, u64), ReadError> {
        let mut first = None;
        let mut bytes = 0;
        let count = |logged: LogBatch<'_>| {
            first.get_or_insert(logged.base_offset);
            bytes += logged.batch.bytes.len() as u64;
            ControlFlow::Continue(())
        };
        self.scan_piece(piece, offsets, CLEANER_READ_BYTES / 4, count)
            .map(drop)?;
        Ok((first, bytes))
    }

    /// Returns the offsets of the sections that begin in `offsets` and have lost a batch. A section
    /// that contains the log start offset counts as beginning there. Blocks.
    pub fn incomplete_sections(
        &self,
        prefix: &Prefix,
        offsets: Range<i64>,
    ) -> Result<Vec<Range<i64>>, ReadError> {
        let start = Offset(
            self.view
                .local_start_offset()
                .max(prefix.status.start_offset),
        );
        let from = Offset(offsets.start).max(start);
        let mut incomplete = Vec::new();
        for piece in prefix.pieces_from(from) {
            for place in piece.section_at(from)..piece.sections.len() {
                let section = piece.sections[place];
                let retained = section.start.max(start)..piece.section_end(place);
                if retained.start.0 >= offsets.end {
                    return Ok(incomplete);
                }
                if retained.start < from {
                    continue;
                }
                let (first, bytes) = self.measure(piece, section.start..retained.end)?;
                // A round omits deleted batches, but never the last one before the start.
                let is_omitted = prefix.round.is_some()
                    && first.is_some_and(|it| section.start < it && it <= start);
                let is_intact = bytes == section.bytes || is_omitted;
                if !is_intact {
                    incomplete.push(retained.start.0..retained.end.0);
                }
            }
        }
        Ok(incomplete)
    }
}
