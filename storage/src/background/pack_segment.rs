//! The pack segment to which a background job appends. The packer and the collector each have their
//! own.

use std::io;

use bytes::Bytes;

use crate::engine::shared::Shared;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::reader::io_error;
use crate::journal::{PackWriter, Position};
use crate::planted_bugs::{PACK_INTO_OLD_SEGMENT, SEAL_BEFORE_INDEX};
use crate::space::ledger::{Pressure, Priority};

#[derive(Default)]
pub(super) struct PackSegment {
    writer: Option<PackWriter>,
    has_format: bool,
    /// The ticket of the last change that refers to the segment. The caller sets it.
    pub(super) last_ticket: u64,
}

impl PackSegment {
    /// The number of the open segment.
    pub(super) fn number(&self) -> Option<u32> {
        self.writer.as_ref().map(PackWriter::segment)
    }

    /// The bytes that fit into the open segment, or into a new one if none is open.
    pub(super) fn free_bytes(&self, shared: &Shared) -> usize {
        let whole = shared.sizes.segment_bytes as usize;
        self.writer.as_ref().map_or(whole, PackWriter::free_bytes)
    }

    /// Whether a segment is open, or a new segment can be opened without causing the disk pressure
    /// that would seal it.
    pub(super) fn has_space(&self, shared: &Shared) -> bool {
        let bytes = 2 * u64::from(shared.sizes.segment_bytes);
        self.writer.is_some() || shared.ledger.pressure_after(bytes) == Pressure::None
    }

    /// Seals the open segment, so that it can be garbage-collected. Returns whether one was open.
    pub(super) fn seal(&mut self, shared: &Shared) -> bool {
        let Some(writer) = self.writer.take() else {
            return false;
        };
        // Until its changes are in the index, the segment's newest packs look like garbage.
        if !SEAL_BEFORE_INDEX.is_planted() {
            shared.writer.wait_written(self.last_ticket);
        }
        shared.index.occupancy().seal_packs(writer.segment());
        true
    }

    /// Writes and syncs a chunk with payloads of `groups`. Returns the chunk's start position,
    /// unless the chunk is empty.
    pub(super) fn append(
        &mut self,
        shared: &Shared,
        groups: &[GroupId],
        chunk: &[&Bytes],
    ) -> Result<Option<Position>, StorageError> {
        if !self.has_format {
            (shared.index.require_format_with_packs())
                .map_err(|it| io_error(shared.index.db.path(), "writing the format version", it))?;
            self.has_format = true;
        }
        if chunk.iter().all(|part| part.is_empty()) {
            return Ok(None);
        }
        self.write(shared, groups, chunk)
            .map(Some)
            .map_err(|source| {
                // A failed sync may have lost any of the new pages.
                self.seal(shared);
                let operation = "writing to a pack segment";
                StorageError::Io { operation, source }
            })
    }

    fn write(
        &mut self,
        shared: &Shared,
        groups: &[GroupId],
        chunk: &[&Bytes],
    ) -> io::Result<Position> {
        let bytes: usize = chunk.iter().map(|part| part.len()).sum();
        if !shared.ledger.take(Priority::Replication, bytes as u64) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        // The occupancy ignores a group in all segments that began before its deletion.
        let is_usable = |writer: &PackWriter| {
            let occupancy = shared.index.occupancy();
            let is_ignored = |group: &GroupId| occupancy.ignores(*group, writer.segment());
            writer.has_capacity(bytes)
                && (!groups.iter().any(is_ignored) || PACK_INTO_OLD_SEGMENT.is_planted())
        };
        if !self.writer.as_ref().is_some_and(is_usable) {
            self.seal(shared);
        }
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(begin(shared)?),
        };
        Ok(Position {
            segment: writer.segment(),
            offset: writer.append(chunk)?,
        })
    }
}

fn begin(shared: &Shared) -> io::Result<PackWriter> {
    let index = &shared.index;
    let after = index.end().segment;
    let writer = PackWriter::begin(&index.segments, after, shared.sizes.segment_bytes)?;
    index.occupancy().open_packs(writer.segment());
    // Every record that refers to a pack segment is in a journal segment with a higher number.
    shared.writer.roll();
    Ok(writer)
}
