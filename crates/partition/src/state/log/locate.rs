//! Finds the entry of the Raft log from which an offset is read.
//!
//! The index is sparse, so the last index point before the log start offset may refer to a purged
//! entry. The position of the first retained entry therefore serves as an additional index point.
//! That position is set before every purge.
//!
//! After a restart, a stored index point at or before the log start offset is not trusted. Earlier
//! versions deleted that index point, or the dead batches that follow it. The first position is
//! instead counted backwards from the next index point, which reads only retained entries.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use drave_metadata::limits::LOG_READ_BYTES_MIN;
use drave_storage::StorageError;

use super::keys::{self, Point};
use super::position::{Offset, Position, RaftIndex};
use super::prefix::Prefix;
use super::raft_log::RaftLog;
use super::scan::ReadSource;
use super::{PartitionLog, ReadError};

impl<R: RaftLog> PartitionLog<R> {
    /// Returns a position at or before `offset`, or the end of the compacted prefix if the prefix
    /// covers `offset`. May block.
    pub fn position(&self, offset: Offset) -> Result<Position, ReadError> {
        self.position_after(&self.prefix(), offset)
    }

    /// Like [`PartitionLog::position`], but for a caller that holds `prefix`. Using the end of a
    /// newer prefix would make that caller skip records.
    pub(crate) fn position_after(
        &self,
        prefix: &Prefix,
        offset: Offset,
    ) -> Result<Position, ReadError> {
        let known = self.view.read().log.start(offset).position;
        self.locate(prefix, offset, known, ReadSource::Disk)
    }

    /// Like [`PartitionLog::position_after`]. `known` is the result from the in-memory index.
    pub(super) fn locate(
        &self,
        prefix: &Prefix,
        offset: Offset,
        known: Option<Position>,
        reach: ReadSource,
    ) -> Result<Position, ReadError> {
        if prefix.covers(offset) {
            return Ok(prefix.end);
        }
        let indexed = match known {
            Some(position) => position,
            None if reach == ReadSource::Memory => return Err(ReadError::NotInMemory),
            None => (self.stored_point(offset)?.map(|point| point.position)).unwrap_or_default(),
        };
        let indexed = indexed.max(prefix.end);
        if let Some(first) = self.first.load().as_deref()
            && first.base_offset <= offset
        {
            return Ok(indexed.max(*first));
        }
        let start = Offset(self.view.local_start_offset());
        if known.is_some() || start == Offset(0) || indexed.base_offset > start {
            return Ok(indexed);
        }
        // If the entry is purged, the read from `indexed` reports the error.
        let Some(counted) = self.count_back(offset.min(start), start)? else {
            return Ok(indexed);
        };
        if offset >= start {
            self.advance_first(counted);
        }
        Ok(counted.max(prefix.end))
    }

    /// Returns the position of the entry that contains `offset`: unlike [`PartitionLog::position`],
    /// no earlier record precedes that entry. Returns the log end for an offset at or after it. May
    /// block.
    pub(crate) fn entry_at(&self, offset: Offset) -> Result<Position, ReadError> {
        let end = self.view.read().log.end();
        if offset >= end.base_offset {
            return Ok(end.max(self.prefix.load().end));
        }
        let mut found = self.position(offset)?;
        if found.base_offset < offset {
            let scanned =
                self.scan_entries(found, end.index, ReadSource::Disk, 0, |entry, batch| {
                    if entry.index != found.index.0 {
                        found = Position {
                            index: RaftIndex(entry.index),
                            base_offset: batch.base_offset,
                        };
                    }
                    if batch.end_offset() > offset {
                        ControlFlow::Break(())
                    } else {
                        ControlFlow::Continue(())
                    }
                });
            match scanned {
                // The corrupt entry may precede the offset.
                Err(corrupt @ ReadError::Storage(StorageError::Corrupt { .. })) => {
                    return self.count_back(offset, offset)?.ok_or(corrupt);
                }
                scanned => scanned?,
            }
        }
        Ok(found)
    }

    /// Makes readers start at `first` or later.
    pub(super) fn advance_first(&self, first: Position) {
        self.first.rcu(|known| {
            let newest = known.as_deref().map_or(first, |known| first.max(*known));
            Some(Arc::new(newest))
        });
    }

    /// Returns the last stored index point at or before `offset`. Blocks.
    pub(super) fn stored_point(&self, offset: Offset) -> Result<Option<Point>, ReadError> {
        let key = keys::offset_key(offset);
        let pair = self.raft.key_at_or_before(keys::BY_OFFSET, &key)?;
        let point = pair.map(|(key, value)| Point::of_pair(&key, &value));
        Ok(point.transpose()?)
    }

    /// Finds the entry that contains `offset` by counting backwards from the first index point
    /// after `start`. Returns `None` if that entry is purged. Earlier entries may be corrupt.
    /// Blocks.
    fn count_back(&self, offset: Offset, start: Offset) -> Result<Option<Position>, ReadError> {
        let mut known = self.view.read().log.end();
        if offset >= known.base_offset {
            return Ok(Some(known));
        }
        let (after, end) = (start + 1, Offset(i64::MAX));
        let next = (self.raft).keys(&keys::offset_key(after), &keys::offset_key(end), 1)?;
        if let Some((key, value)) = next.first() {
            known = known.min(Point::of_pair(key, value)?.position);
        }
        let dead_start = RaftIndex(self.dead_start.load(Ordering::SeqCst));
        let lowest = self.raft.first_index().max(dead_start);
        // Entries may be large, so the first step reads only one.
        let mut step = 1;
        while known.index > lowest {
            let from = Position {
                index: RaftIndex(known.index.0.saturating_sub(step)).max(lowest),
                base_offset: Offset(0),
            };
            // The offsets of this scan are relative to `from`.
            let (mut entries, mut count) = (Vec::<(RaftIndex, i64)>::new(), 0);
            let bytes = LOG_READ_BYTES_MIN;
            let scanned = self.scan_entries(
                from,
                known.index,
                ReadSource::Disk,
                bytes,
                |entry, batch| {
                    if entries.last().is_none_or(|last| last.0.0 != entry.index) {
                        entries.push((RaftIndex(entry.index), batch.base_offset.0));
                    }
                    count = batch.end_offset().0;
                    ControlFlow::Continue(())
                },
            );
            if step > 1
                && matches!(
                    scanned,
                    Err(ReadError::Storage(StorageError::Corrupt { .. }))
                )
            {
                step = 1;
                continue;
            }
            scanned?;
            known = Position {
                index: from.index,
                base_offset: Offset(known.base_offset.0 - count),
            };
            let mut positions = entries.into_iter().map(|(index, relative)| Position {
                index,
                base_offset: known.base_offset + relative,
            });
            if let Some(found) = positions.rfind(|position| position.base_offset <= offset) {
                return Ok(Some(found));
            }
            step *= 2;
        }
        Ok(None)
    }
}
