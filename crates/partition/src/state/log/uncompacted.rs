//! Queries on the part of a log after its compacted prefix, for scheduling compaction.

use drave_metadata::limits::LOG_READ_BYTES_MIN;
use drave_storage::{Entry, StorageError};

use super::position::{Offset, Position, RaftIndex};
use super::raft_log::RaftLog;
use super::{PartitionLog, ReadError};
use crate::state::command::has_batches;

impl<R: RaftLog> PartitionLog<R> {
    /// Returns the offset up to which this replica has compacted its log, if it ever has.
    pub fn compacted_offset(&self) -> Option<i64> {
        let clean_offset = self.prefix.load().status.clean_offset;
        (clean_offset > 0).then_some(clean_offset)
    }

    /// Returns the start of the records that no permit covers yet. May block.
    pub(crate) fn uncompacted_start(&self) -> Result<Position, ReadError> {
        let permitted = self.view.read().compaction_end();
        let start = self.position(Offset(self.view.local_start_offset()))?;
        Ok(start.max(permitted))
    }

    /// Returns the last position that is preceded only by records before `limit`. May block.
    pub(crate) fn end_before(&self, limit: i64) -> Result<Position, ReadError> {
        self.entry_at(Offset(limit))
    }

    /// Returns the leader's append time of the first batch at or after a position. Blocks.
    pub(crate) fn appended_at(&self, from: Position) -> Result<Option<i64>, ReadError> {
        let end = self.view.read().log.applied_end();
        let read = |next| self.raft.entries(next, end, LOG_READ_BYTES_MIN);
        match first_append(from.index, read)? {
            None if from.index < self.raft.first_index() => Err(ReadError::Missing {
                index: from.index.0,
            }),
            first => Ok(first.map(|entry| entry.stamp)),
        }
    }

    /// Bytes of the Raft log after the prefix, or 0 if its index is unreadable. Blocks.
    pub(crate) fn dirty_bytes(&self) -> u64 {
        let start = self.prefix().end.index.max(self.raft.first_index());
        self.raft.bytes_from(start).unwrap_or(0)
    }

    /// Bytes of the Raft log that a permit covers, and this replica has yet to compact. Blocks.
    pub(crate) fn permitted_bytes(&self) -> Result<u64, ReadError> {
        let start = self.prefix().end.index.max(self.raft.first_index());
        let end = self.view.read().compaction_end().index.max(start);
        Ok(self
            .raft
            .bytes_from(start)?
            .saturating_sub(self.raft.bytes_from(end)?))
    }

    /// The last offset of each producer's last batch, if that is before `end`. Ascending.
    pub(crate) fn last_offsets_of_producers(&self, end: Offset) -> Vec<i64> {
        self.view.read().producers.last_offsets(end.0)
    }

    /// The position after the last applied entry.
    pub(crate) fn applied_end(&self) -> Position {
        self.view.read().log.end()
    }

    /// Bytes of the Raft log between two positions. Blocks.
    pub(crate) fn bytes_between(&self, from: Position, to: Position) -> Result<u64, ReadError> {
        let (all, rest) = (
            self.raft.bytes_from(from.index)?,
            self.raft.bytes_from(to.index)?,
        );
        Ok(all.saturating_sub(rest))
    }
}

/// Returns the first entry with records at or after `next`, using a function that reads entries
/// from a given index.
pub(super) fn first_append(
    mut next: RaftIndex,
    read: impl Fn(RaftIndex) -> Result<Vec<Entry>, StorageError>,
) -> Result<Option<Entry>, StorageError> {
    loop {
        let entries = read(next)?;
        let Some(last) = entries.last() else {
            return Ok(None);
        };
        next = RaftIndex(last.index).next();
        let found = entries.into_iter().find(has_batches);
        if found.is_some() {
            return Ok(found);
        }
    }
}
