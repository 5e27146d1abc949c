//! Reads committed records from a given offset, in the form that a Fetch response needs.

use drave_storage::StorageError;

use super::collector::Collector;
use super::position::Offset;
use super::prefix::Prefix;
use super::raft_log::RaftLog;
pub use super::records::{ReadRange, Records};
use super::scan::ReadSource;
use super::{PartitionLog, ReadError};
use crate::state::isolation::Isolation;

impl<R: RaftLog> PartitionLog<R> {
    /// Reads from memory only, without waiting. After [`ReadError::NotInMemory`], use
    /// [`PartitionLog::read`].
    pub fn read_cached(&self, range: ReadRange) -> Result<Records, ReadError> {
        self.collect(&self.prefix(), range, ReadSource::Memory)
    }

    /// Reads from memory or disk. Blocks.
    pub fn read(&self, range: ReadRange) -> Result<Records, ReadError> {
        self.read_with(&self.prefix(), range)
    }

    /// Like [`PartitionLog::read`], but from a prefix that may have been replaced meanwhile.
    pub fn read_with(&self, prefix: &Prefix, range: ReadRange) -> Result<Records, ReadError> {
        self.collect(prefix, range, ReadSource::Disk)
    }

    /// Like [`PartitionLog::read`], but for a reader that continues after the returned records. A
    /// large read is cheaper this way, but the store may not cache it. Such a read ends early once
    /// `is_late` returns true.
    pub fn read_once(
        &self,
        range: ReadRange,
        is_late: impl Fn() -> bool,
    ) -> Result<Records, ReadError> {
        if range.is_large() {
            self.read_in_place(range, is_late)
        } else {
            self.read(range)
        }
    }

    pub(super) fn read_in_place(
        &self,
        range: ReadRange,
        is_late: impl Fn() -> bool,
    ) -> Result<Records, ReadError> {
        let prefix = self.prefix();
        if prefix.covers(Offset(range.offset)) {
            return self.read(range);
        }
        let mut collector = Collector::new(range, ReadSource::Disk);
        let read = self.collect_in_place(&prefix, &mut collector, is_late);
        self.complete(&prefix, collector, read, ReadSource::Disk)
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

    /// The data that a newer prefix replaces is not deleted while the caller holds `prefix`.
    fn collect(
        &self,
        prefix: &Prefix,
        range: ReadRange,
        reach: ReadSource,
    ) -> Result<Records, ReadError> {
        let mut collector = Collector::new(range, reach);
        let offset = Offset(range.offset);
        let (isolation, bytes_max) = (range.isolation, range.bytes_max);
        let read = self.scan_from(prefix, offset, isolation, reach, bytes_max, |batch| {
            collector.take(&batch)
        });
        self.complete(prefix, collector, read, reach)
    }

    /// Returns the records of a finished scan, whose result is `read`.
    fn complete(
        &self,
        prefix: &Prefix,
        mut collector: Collector,
        read: Result<(), ReadError>,
        reach: ReadSource,
    ) -> Result<Records, ReadError> {
        let range = collector.range;
        let (offset, isolation) = (Offset(range.offset), range.isolation);
        collector.records.ends_at_corruption =
            matches!(read, Err(ReadError::Storage(StorageError::Corrupt { .. })));
        let read = match read {
            // The batches before the error are served.
            Err(
                ReadError::NotInMemory
                | ReadError::Missing { .. }
                | ReadError::Storage(StorageError::Corrupt { .. }),
            ) if collector.records.bytes > 0 => Ok(()),
            read => read,
        };
        if read.is_ok() && isolation == Isolation::ReadCommitted && collector.records.bytes > 0 {
            // List no aborted transactions for the prefix, whose aborted records are already
            // removed. A consumer that never saw the abort marker would drop other records.
            let from = offset.max(prefix.end.base_offset);
            if from < collector.end {
                collector.records.aborted = self.aborted_listed(from.0, collector.end.0, reach)?;
            }
        }
        self.check_retained(prefix, offset)?;
        if let Some(cursor) = collector.cursor
            && cursor.base_offset.0 < self.view.end_offset(isolation)
        {
            self.cursors.add(cursor);
        }
        read.map(|()| collector.finish())
    }
}
