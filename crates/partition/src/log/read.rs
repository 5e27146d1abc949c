//! Reads committed records from a given offset, in the form that a Fetch response needs.
//!
//! Batches in memory are served without blocking or copying, as two chunks. The first is the first
//! 16 bytes of the header, which contain the offset and the leader epoch. The second is a slice of
//! the batch as it was received. Small batches are copied into one buffer instead, because a chunk
//! costs more than the copy.

use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};
use drave_base::limits::FETCH_COPIED_BYTES_MAX;
use drave_base::scaled;
use drave_protocol::batch_layout::PATCHED_BYTES;
use drave_protocol::fetch::AbortedTransaction;
use drave_storage::StorageError;

use super::batch::LogBatch;
use super::position::{Offset, Position};
use super::prefix::Prefix;
use super::raft_log::RaftLog;
use super::scan::Reach;
use super::{PartitionLog, ReadError};
use crate::isolation::Isolation;

/// The buffer for small batches starts with this size, unless the read is smaller.
const PREALLOCATED_BYTES: usize = 1 << 20;

/// A read of at least this size ends with a read from disk that has filled half of it. Filling the
/// rest would load and verify a pack or a large entry that the next fetch needs again.
const ALIGNED_BYTES_MIN: usize = scaled!(512 << 10, 16 << 10);

/// The records to read.
#[derive(Clone, Copy, Debug)]
pub struct ReadRange {
    /// Begin with the batch that has this offset.
    pub offset: i64,
    /// Maximum total size of the returned batches.
    pub bytes_max: usize,
    /// Return the first batch even if it exceeds `bytes_max`.
    pub at_least_one: bool,
    /// Whether to stop at the last stable offset or at the high watermark.
    pub isolation: Isolation,
}

/// Whole batches, ready for the wire.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records {
    /// The encoded batches, in offset order.
    pub chunks: Vec<Bytes>,
    /// Total bytes of the chunks.
    pub bytes: usize,
    /// The rest of `bytes_max`, if the read has ended early although more records are available.
    pub deferred_bytes: usize,
    /// Whether the read has ended at a corrupt entry, and so has started its repair.
    pub ends_at_corruption: bool,
    /// Transactions whose records a read_committed reader leaves out; none for others.
    pub aborted: Vec<AbortedTransaction>,
}

impl<R: RaftLog> PartitionLog<R> {
    /// Reads from memory only, without waiting. After [`ReadError::NotInMemory`], use
    /// [`PartitionLog::read`].
    pub fn read_cached(&self, range: ReadRange) -> Result<Records, ReadError> {
        self.collect(range, Reach::Memory)
    }

    /// Reads from memory or disk. Blocks.
    pub fn read(&self, range: ReadRange) -> Result<Records, ReadError> {
        self.collect(range, Reach::Disk)
    }

    /// Called after a read from `offset`: a trim during the read may have deleted records, or the
    /// aborted transactions of records that were already collected.
    pub(super) fn check_retained(&self, prefix: &Prefix, offset: Offset) -> Result<(), ReadError> {
        let start = self.view.local_start_offset();
        if offset.0 < start {
            return Err(ReadError::OutOfRange {
                offset: offset.0,
                start,
                end: self.view.high_watermark(),
            });
        }
        self.check_untrimmed(prefix, offset)
    }

    fn collect(&self, range: ReadRange, reach: Reach) -> Result<Records, ReadError> {
        // Kept to the end: nothing that was replaced by a newer one is deleted before.
        let prefix = self.prefix();
        let mut collector = Collector {
            range,
            heads: BytesMut::new(),
            is_long: reach == Reach::Disk,
            records: Records::default(),
            end: Offset(range.offset),
            cursor: None,
        };
        let offset = Offset(range.offset);
        let (isolation, bytes_max) = (range.isolation, range.bytes_max);
        let read = self.scan_from(&prefix, offset, isolation, reach, bytes_max, |batch| {
            collector.take(&batch)
        });
        collector.records.ends_at_corruption =
            matches!(read, Err(ReadError::Storage(StorageError::Corrupt { .. })));
        let read = match read {
            // The batches before that are served.
            Err(
                ReadError::NotInMemory
                | ReadError::Missing { .. }
                | ReadError::Storage(StorageError::Corrupt { .. }),
            ) if collector.records.bytes > 0 => Ok(()),
            read => read,
        };
        if read.is_ok() && isolation == Isolation::ReadCommitted && collector.records.bytes > 0 {
            // Aborted records are cleaned away, and a reader that never meets their marker would leave out others.
            let from = offset.max(prefix.end.base_offset);
            if from < collector.end {
                collector.records.aborted = self.aborted_listed(from.0, collector.end.0, reach)?;
            }
        }
        self.check_retained(&prefix, offset)?;
        if let Some(cursor) = collector.cursor
            && cursor.base_offset.0 < self.view.end_offset(isolation)
        {
            self.cursors.add(cursor);
            collector.records.deferred_bytes = bytes_max.saturating_sub(collector.records.bytes);
        }
        read.map(|()| collector.finish())
    }
}

/// Collects batches until `range` is filled.
struct Collector {
    range: ReadRange,
    heads: BytesMut,
    /// Whether the read probably fills `range`.
    is_long: bool,
    records: Records,
    /// Offset after the last record.
    end: Offset,
    /// The position of `end`, if the read has ended there to stay aligned.
    cursor: Option<Position>,
}

impl Collector {
    fn take(&mut self, batch: &LogBatch<'_>) -> ControlFlow<()> {
        let (bytes, bytes_max) = (batch.batch.bytes.len(), self.range.bytes_max);
        let first = self.records.bytes == 0 && self.range.at_least_one;
        if !first && self.records.bytes + bytes > bytes_max {
            return ControlFlow::Break(());
        }
        self.push(batch);
        if let Some(index) = batch.next_read
            && bytes_max >= ALIGNED_BYTES_MIN
            && self.records.bytes >= bytes_max / 2
        {
            let base_offset = self.end;
            self.cursor = Some(Position { index, base_offset });
        }
        if self.records.bytes >= bytes_max || self.cursor.is_some() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    /// Adds a batch with its offset and leader epoch in the header.
    fn push(&mut self, batch: &LogBatch<'_>) {
        self.end = batch.end_offset();
        let bytes = batch.batch.bytes;
        let is_copied = bytes.len() <= FETCH_COPIED_BYTES_MAX;
        if is_copied && std::mem::take(&mut self.is_long) {
            // Growing the buffer step by step would copy the batches again.
            (self.heads).reserve(self.range.bytes_max.min(PREALLOCATED_BYTES));
        }
        self.records.bytes += bytes.len();
        (self.heads).reserve(if is_copied {
            bytes.len()
        } else {
            PATCHED_BYTES
        });
        let head = (batch.batch).patched_head(batch.base_offset.0, batch.leader_epoch);
        self.heads.extend_from_slice(&head);
        if is_copied {
            self.heads.extend_from_slice(&bytes[PATCHED_BYTES..]);
            return;
        }
        self.records.chunks.push(self.heads.split().freeze());
        self.records.chunks.push(batch.slice_from(PATCHED_BYTES));
    }

    fn finish(mut self) -> Records {
        if !self.heads.is_empty() {
            self.records.chunks.push(self.heads.freeze());
        }
        self.records
    }
}
