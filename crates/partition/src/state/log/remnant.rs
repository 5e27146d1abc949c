//! Finds a *remnant*: deleted records in the first entry or compacted batch that a trim keeps.
//!
//! A replica cannot remove a remnant, because all replicas must have identical entries and batches.

use std::ops::ControlFlow;

use drave_protocol::batches::{Batch, Batches};

use super::position::Offset;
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
        let (store, prefix) = (self.raft.store(), self.prefix());
        if prefix.covers(Offset(start)) {
            let position = store.run_position(prefix.round, start as u64)?;
            let Some(position) = position.filter(|it| *it < start as u64) else {
                return Ok(None);
            };
            let kept = store.read_run(prefix.round, position, 1)?;
            let next = store.read_run(prefix.round, position + 1, 1)?;
            let end = next
                .first()
                .map_or(prefix.end.base_offset.0, |it| it.position as i64);
            let batch = kept.first().and_then(|it| Batches::of(&it.bytes).next());
            return Ok(batch.filter(has_records).map(|_| end));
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
}
