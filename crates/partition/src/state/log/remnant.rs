//! Finds a *remnant*: deleted records in the first entry or compacted batch that a trim keeps.
//!
//! A trim cannot remove a remnant, because it deletes only whole entries and batches.

use std::ops::ControlFlow;

use drave_protocol::batches::Batch;

use super::piece::batch_of;
use super::position::Offset;
use super::prefix::Prefix;
use super::raft_log::RaftLog;
use super::retained::FirstEntry;
use super::scan::ReadSource;
use super::{PartitionLog, ReadError};

fn has_records(batch: &Batch<'_>) -> bool {
    !batch.is_control() && !batch.is_gap() && batch.record_count() > 0
}

impl<R: RaftLog> PartitionLog<R> {
    /// If the log start offset `start` leaves a remnant, returns the least log start offset that
    /// removes it. Blocks.
    pub(crate) fn remnant_end(
        &self,
        first: FirstEntry,
        start: i64,
    ) -> Result<Option<i64>, ReadError> {
        let prefix = self.prefix();
        if prefix.covers(Offset(start)) {
            return self.compacted_remnant_end(&prefix, Offset(start));
        }
        let (from, mut end, mut has_deleted) = (first.0, start, false);
        if from.base_offset.0 < start && start < self.view.log_end() {
            self.scan_entries(from, from.index.next(), ReadSource::Disk, 0, |_, logged| {
                has_deleted |= logged.base_offset.0 < start && has_records(&logged.batch);
                end = logged.end_offset().0;
                ControlFlow::Continue(())
            })?;
        }
        Ok(has_deleted.then_some(end))
    }

    fn compacted_remnant_end(
        &self,
        prefix: &Prefix,
        start: Offset,
    ) -> Result<Option<i64>, ReadError> {
        let Some(piece) = prefix.pieces_from(start).first() else {
            return Ok(None);
        };
        let Some(kept) = self.batch_at(piece, start)?.filter(|it| *it < start) else {
            return Ok(None);
        };
        let store = self.store();
        let records = store.read_run(piece.run, kept.0 as u64, 1)?;
        let batch = records.first().map(batch_of).transpose()?;
        let next = store.read_run(piece.run, kept.0 as u64 + 1, 1)?;
        let end = next.first().map_or(piece.end.0, |it| it.position as i64);
        Ok(batch.filter(has_records).map(|_| end))
    }
}
