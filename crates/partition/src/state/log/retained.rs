//! Measures the size of the retained log, and purges the data before the log start offset.

use std::io;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use drave_base::limits::scaled;
use drave_metadata::limits::LOG_READ_BYTES_MIN;
use drave_raft::StateMachine;
use drave_storage::{SharedLog, Write};

use super::keys::{self, Point};
use super::position::{Offset, Position, RaftIndex};
use super::raft_log::RaftLog;
use super::scan::ReadSource;
use super::spans::SPAN_BYTES;
use super::uncompacted::first_append;
use super::{PartitionLog, ReadError};

/// Bytes that an entry takes in the store besides its payload, approximately.
const ENTRY_OVERHEAD_BYTES: u64 = 64;
/// Below this count, keys are deleted individually, because range deletions slow down reads.
const INDEX_RANGE_DELETION_KEYS_MIN: usize = scaled!(64, 3);

impl<R: RaftLog> PartitionLog<R> {
    /// Returns the size of the log from the index position at or before `offset`. Blocks.
    pub fn bytes_from(&self, offset: i64) -> Result<u64, ReadError> {
        let (prefix, offset) = (self.prefix(), Offset(offset));
        let position = self.position_after(&prefix, offset)?;
        Ok(prefix.bytes_from(offset) + self.raft.bytes_from(position.index)?)
    }

    /// Like [`PartitionLog::bytes_from`], but from the exact entry that contains `offset`. Blocks.
    pub fn bytes_after(&self, offset: i64) -> Result<u64, ReadError> {
        if offset >= self.view.log_end() {
            return Ok(0);
        } else if self.prefix().covers(Offset(offset)) {
            return self.bytes_from(offset);
        }
        Ok(self.raft.bytes_from(self.entry_at(Offset(offset))?.index)?)
    }

    /// Returns the offset from which the log has at least `bytes`, or else the log start offset.
    /// The log then exceeds `bytes` by at most `excess_max` or by less than one entry, unless the
    /// offset is in the compacted prefix. Blocks.
    pub(crate) fn start_of_newest(&self, bytes: u64, excess_max: u64) -> Result<i64, ReadError> {
        let (prefix, start_offset) = (self.prefix(), Offset(self.view.local_start_offset()));
        if prefix.covers(start_offset) {
            let uncompacted = self.raft.bytes_from(prefix.end.index)?;
            if uncompacted < bytes {
                let offset = prefix.offset_by_bytes(bytes - uncompacted);
                return Ok(offset.max(start_offset).0);
            }
        }
        let start = self.position_after(&prefix, start_offset)?;
        let (mut large_enough, mut too_small) =
            (start.base_offset, Offset(self.view.high_watermark()));
        while too_small - large_enough > 1 {
            let middle = large_enough + (too_small - large_enough) / 2;
            let position = self.position_after(&prefix, middle)?;
            if self.raft.bytes_from(position.index)? >= bytes {
                large_enough = middle
            } else {
                too_small = position.base_offset
            }
        }
        let found = self.position_after(&prefix, large_enough)?;
        let excess = self.raft.bytes_from(found.index)?.saturating_sub(bytes);
        if excess > excess_max {
            // The points of the index are too far apart: continue entry by entry.
            for later in self.entries_within(found, excess)?.into_iter().rev() {
                if self.raft.bytes_from(later.index)? >= bytes {
                    return Ok(later.base_offset.0);
                }
            }
        }
        Ok(found.base_offset.0)
    }

    /// Returns the entries with records after `from` that start within `bytes` of it. Only live
    /// batches are counted, so the distance in the store can be greater. Blocks.
    fn entries_within(&self, from: Position, bytes: u64) -> Result<Vec<Position>, ReadError> {
        let end = self.view.read().log.applied_end();
        let (mut entries, mut skipped) = (Vec::<Position>::new(), 0);
        self.scan_entries(from, end, ReadSource::Disk, 0, |entry, batch| {
            if entry.index != entries.last().unwrap_or(&from).index.0 {
                entries.push(Position {
                    index: RaftIndex(entry.index),
                    base_offset: batch.base_offset,
                });
            }
            skipped += batch.batch.bytes.len() as u64;
            if skipped > bytes {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        Ok(entries)
    }
}

/// Size of a partition's log from `index` on; 0 if it has only Raft's internal entries. Blocks.
pub fn records_size(log: &SharedLog, index: u64) -> u64 {
    let read = |next: RaftIndex| log.read(next.0, u64::MAX, LOG_READ_BYTES_MIN);
    match first_append(RaftIndex(index), read) {
        Ok(None) => 0,
        _ => log.bytes_from(index).unwrap_or(0),
    }
}

/// The entry with the first retained record. All earlier entries can be purged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FirstEntry(pub(super) Position);

impl PartitionLog {
    /// Approximate size on disk; 0 if the log has only Raft's internal entries. Blocks.
    pub fn size_on_disk(&self) -> u64 {
        let applied = self.raft.status().applied;
        if self.view.log_end() == self.view.local_start_offset() {
            // A follower stores records shortly before it learns that they are committed.
            let unapplied = applied.map_or(0, |index| index + 1);
            return records_size(self.raft.log(), unapplied);
        }
        self.prefix_bytes() + self.raft.log().size_on_disk()
    }

    /// Starts a background purge of the entries before `first`. Returns whether such entries exist.
    pub(crate) async fn purge_before(&self, first: FirstEntry) -> bool {
        self.raft.purge_before(first.0.index.0).await
    }

    /// The index of `first`, if the store still has earlier entries.
    pub(crate) fn unpurged_end(&self, first: FirstEntry) -> Option<u64> {
        (RaftLog::first_index(&self.raft) < first.0.index).then_some(first.0.index.0)
    }

    /// Whether the Raft log may have records that are compacted or before the offset `start`.
    pub(crate) fn may_have_slack(&self, start: i64) -> bool {
        let first = self.first.load().as_deref().copied().unwrap_or_default();
        let first = first.max(self.prefix().end);
        first.base_offset.0 < start || self.unpurged_end(FirstEntry(first)).is_some()
    }

    /// Bytes before `first` that cannot be purged, because no checkpoint follows them. Blocks.
    pub(crate) fn slack_bytes(&self, first: FirstEntry) -> Result<u64, ReadError> {
        let from = self.raft.purge_boundary().map_or(0, |index| index + 1);
        let entries = first.0.index.0.saturating_sub(from);
        if entries == 0 {
            return Ok(0);
        }
        let retained = self.raft.bytes_from(first.0.index)?;
        let all = self.raft.bytes_from(RaftIndex(from))?;
        Ok(all.saturating_sub(retained) + entries * ENTRY_OVERHEAD_BYTES)
    }

    /// Stores a checkpoint right before `first`, so that all earlier entries can be purged.
    /// `machine` is an empty state machine of a partition.
    pub(crate) async fn checkpoint_before(
        &self,
        first: FirstEntry,
        machine: impl StateMachine,
    ) -> io::Result<()> {
        match first.0.index.previous() {
            Some(last) => self.raft.rebuild_checkpoint(last.0, machine).await,
            None => Ok(()),
        }
    }
}

impl<R: RaftLog> PartitionLog<R> {
    /// Returns the entry at the end of a prefix, unless it is already purged.
    pub(crate) fn entry_after_prefix(&self, end: Position) -> Option<FirstEntry> {
        (end.index >= self.raft.first_index()).then_some(FirstEntry(end))
    }

    /// Returns the first entry that this replica needs if its log starts at `offset`, and makes
    /// readers start there. Returns `None` if that entry is already purged: a replica that restored
    /// a checkpoint has an old log start offset until it has applied the later entries. Blocks.
    pub(crate) fn first_entry(&self, offset: i64) -> Result<Option<FirstEntry>, ReadError> {
        let first = match self.entry_at(Offset(offset)) {
            Err(ReadError::Missing { .. }) => return Ok(None),
            first => first?,
        };
        // A copied prefix can end after the applied entries.
        if first.index < self.raft.first_index() || first.index > self.applied_end().index {
            return Ok(None);
        }
        self.advance_first(first);
        Ok(Some(FirstEntry(first)))
    }

    /// Deletes the index of the records before `first`, which becomes the first index point.
    /// Blocks.
    pub(crate) fn delete_index_before(&self, first: FirstEntry) -> Result<(), ReadError> {
        let Position { index, base_offset } = first.0;
        // The new index point needs no timestamp key, because searches by timestamp start at the
        // log start. Its timestamp is only used to delete the key of the index point it replaces.
        let before = self.stored_point(base_offset)?;
        let point = Point {
            position: first.0,
            timestamp_before: before.map_or(-1, |point| point.timestamp_before),
        };
        let [by_offset, _] = point.keys();
        self.raft.store().submit(Write::Keys(vec![by_offset]), None);
        self.dead_start.fetch_max(index.0, Ordering::SeqCst);
        let index_start = Offset(self.index_start.load(Ordering::Relaxed));
        let (from, end) = (keys::offset_key(index_start), keys::offset_key(base_offset));
        if let Some((key, value)) = self.raft.keys(&from, &end, 1)?.first() {
            // `timestamp_before` never decreases, so both kinds of keys have the same order.
            let [oldest, kept] = [Point::of_pair(key, value)?, point]
                .map(|it| keys::timestamp_key(it.timestamp_before, it.position.base_offset));
            self.delete_between(oldest, kept)?;
            self.delete_between(from, end)?;
        }
        let aborted_from = keys::aborted_key(index_start.0);
        self.delete_between(aborted_from, keys::aborted_key(base_offset.0))?;
        self.delete_between(keys::dead_key(RaftIndex(0)), keys::dead_key(index))?;
        for level in 0..SPAN_BYTES.len() {
            let [from, to] = [RaftIndex(0), index.next()].map(|end| keys::span_key(level, end));
            self.delete_between(from, to)?;
        }
        self.index_start.store(base_offset.0, Ordering::Relaxed);
        Ok(())
    }

    /// Deletes any number of keys in `from..to` with one write.
    fn delete_between(&self, from: Bytes, to: Bytes) -> Result<(), ReadError> {
        let pairs = self.raft.keys(&from, &to, INDEX_RANGE_DELETION_KEYS_MIN)?;
        let write = match pairs.len() {
            0 => return Ok(()),
            INDEX_RANGE_DELETION_KEYS_MIN => Write::DeleteKeys { from, to },
            _ => Write::Keys(pairs.into_iter().map(|(key, _)| (key, None)).collect()),
        };
        self.raft.store().submit(write, None);
        Ok(())
    }
}
