//! [`DirtyKeys`]: the first half of a pass, which finds the latest offset of each dirty key.

use std::ops::ControlFlow;

use super::input::{visit_log, visit_piece};
use super::key_map::KeyMap;
use crate::limits::{CLEANER_READ_BYTES, KEYS_STEP_BYTES};
use crate::replica::compaction::throttle::Meter;
use crate::state::log::position::{Offset, Position};
use crate::state::log::prefix::Prefix;
use crate::state::log::raft_log::RaftLog;
use crate::state::log::{PartitionLog, ReadError};

/// Consecutive entries of the Raft log, up to the next chunk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Chunk {
    pub start: Position,
    pub bytes: u64,
    /// Whether the cleaner has to see its batches. Otherwise all its records are replaced.
    pub is_needed: bool,
}

/// Reads the keys from a replica's clean point on, until the map is full or a limit is reached.
pub(super) struct DirtyKeys {
    pub map: KeyMap,
    /// The map has the keys of the records before this offset.
    pub end: Offset,
    /// The position after the `chunks`.
    pub log_end: Position,
    pub chunks: Vec<Chunk>,
    limit: Position,
    keys_max: usize,
}

impl DirtyKeys {
    pub(super) fn new(prefix: &Prefix, limit: Position, keys_max: usize) -> DirtyKeys {
        let end = Offset(prefix.status.clean_offset);
        let offsets = (limit.base_offset - end).max(0) as usize;
        DirtyKeys {
            map: KeyMap::new(offsets.min(keys_max), &rand::random()),
            end,
            log_end: prefix.end,
            chunks: Vec::new(),
            limit,
            keys_max,
        }
    }

    /// Like [`DirtyKeys::new`], but the map grows as far as the keys before `limit` need.
    pub(super) fn unlimited(prefix: &Prefix, limit: Position) -> DirtyKeys {
        DirtyKeys {
            keys_max: usize::MAX,
            ..DirtyKeys::new(prefix, limit, 0)
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.end >= self.limit.base_offset || self.map.keys() >= self.keys_max.max(1)
    }

    /// Reads further keys, and skips those before the log start offset `start`. Blocks.
    pub(super) fn read_more<R: RaftLog + Sync>(
        &mut self,
        log: &PartitionLog<R>,
        start: Offset,
        meter: &mut Meter<'_>,
    ) -> Result<(), ReadError> {
        if self.end < self.log_end.base_offset {
            self.read_piece(log, start, meter)
        } else {
            self.read_log(log, start, meter)
        }
    }

    /// The prefix has dirty records after a copy, or after a pass that was interrupted.
    fn read_piece<R: RaftLog>(
        &mut self,
        log: &PartitionLog<R>,
        start: Offset,
        meter: &mut Meter<'_>,
    ) -> Result<(), ReadError> {
        let prefix = log.prefix();
        let from = self.end.max(start);
        let limit = self.limit.base_offset.min(self.log_end.base_offset);
        let Some(piece) = prefix.pieces_from(from).first() else {
            self.end = limit;
            return Ok(());
        };
        let flow = visit_piece(log, piece, from..limit, |input| {
            if self.is_finished() {
                return Ok(ControlFlow::Break(()));
            }
            self.map.add(&input);
            self.end = Offset(input.end_offset());
            meter
                .add(input.batch.bytes.len())
                .map(ControlFlow::Continue)
        })?;
        if flow.is_continue() {
            self.end = piece.end.min(limit);
        }
        Ok(())
    }

    fn read_log<R: RaftLog + Sync>(
        &mut self,
        log: &PartitionLog<R>,
        start: Offset,
        meter: &mut Meter<'_>,
    ) -> Result<(), ReadError> {
        let limit = self.limit;
        // An earlier entry is deleted, and may be corrupt.
        let from = log.entry_at(start)?.max(self.log_end).min(limit);
        self.begin_chunk(from);
        let mut step_bytes = 0;
        let flow = visit_log(log, from..limit, |entry, input| {
            if let Some(entry) = entry {
                self.advance_to(entry);
                if step_bytes >= KEYS_STEP_BYTES || self.is_finished() {
                    return Ok(ControlFlow::Break(()));
                }
                if self
                    .chunks
                    .last()
                    .is_some_and(|it| it.bytes >= CLEANER_READ_BYTES as u64 / 4)
                {
                    self.begin_chunk(entry);
                }
            }
            let batch = input.batch;
            let is_readable = self.map.add(&input);
            if let Some(chunk) = self.chunks.last_mut() {
                chunk.bytes += batch.bytes.len() as u64;
                chunk.is_needed |= !is_readable || batch.is_transactional() || batch.is_control();
            }
            step_bytes += batch.bytes.len();
            meter.add(batch.bytes.len()).map(ControlFlow::Continue)
        })?;
        if flow.is_continue() {
            self.advance_to(limit);
        }
        Ok(())
    }

    fn begin_chunk(&mut self, start: Position) {
        self.chunks.push(Chunk {
            start,
            bytes: 0,
            is_needed: false,
        });
    }

    fn advance_to(&mut self, position: Position) {
        self.end = position.base_offset;
        self.log_end = position;
    }

    /// Marks the chunks with the latest record of a key, or with one of the `kept_offsets`.
    pub(super) fn mark_needed(&mut self, kept_offsets: &[i64]) {
        for offset in self
            .map
            .latest_offsets()
            .chain(kept_offsets.iter().copied())
        {
            let after = self
                .chunks
                .partition_point(|it| it.start.base_offset.0 <= offset);
            if let Some(place) = after.checked_sub(1) {
                self.chunks[place].is_needed = true;
            }
        }
    }
}
