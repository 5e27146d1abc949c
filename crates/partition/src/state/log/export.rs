//! Copies a range of the log for remote storage, with final offsets and leader epochs.

use std::ops::{ControlFlow, Range};

use drave_protocol::batch_layout::PATCHED_BYTES;
use serde::{Deserialize, Serialize};

use super::position::Offset;
use super::prefix::Status;
use super::raft_log::RaftLog;
use super::scan::ReadSource;
use super::{PartitionLog, ReadError};
use crate::state::isolation::Isolation;

/// An aborted transaction with records or its marker in an exported range. Persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortedRange {
    /// The producer id.
    pub producer_id: i64,
    /// The offset of its first record.
    pub first_offset: i64,
    /// The offset of its abort marker.
    pub marker_offset: i64,
}

/// Describes exported batches.
#[derive(Debug)]
pub struct Exported {
    /// The offset after the last batch.
    pub end_offset: i64,
    /// Empty unless the export was `read_committed`.
    pub aborted: Vec<AbortedRange>,
    /// The number of the last permit or round of compaction after the export.
    pub compaction_number: u64,
    /// The end of the compacted prefix that was read.
    pub prefix_end: i64,
    /// The status of that prefix.
    pub prefix_status: Status,
}

impl<R: RaftLog> PartitionLog<R> {
    /// Appends the batches of `offsets` to `out`: up to `bytes_max`, and at least one unless the
    /// reader's end offset is reached. Blocks.
    pub fn export(
        &self,
        offsets: Range<i64>,
        isolation: Isolation,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> Result<Exported, ReadError> {
        let (prefix, from, before) = (self.prefix(), Offset(offsets.start), out.len());
        let mut end = from;
        self.scan_from(
            &prefix,
            from,
            isolation,
            ReadSource::Disk,
            bytes_max,
            |logged| {
                let bytes = logged.batch.bytes;
                let is_full = out.len() - before + bytes.len() > bytes_max;
                if end > from && (is_full || logged.base_offset.0 >= offsets.end) {
                    return ControlFlow::Break(());
                }
                out.extend((logged.batch).patched_head(logged.base_offset.0, logged.leader_epoch));
                out.extend_from_slice(&bytes[PATCHED_BYTES..]);
                end = logged.end_offset();
                ControlFlow::Continue(())
            },
        )?;
        // Compaction removes aborted records.
        let uncompacted = from.max(prefix.end.base_offset);
        let aborted = if isolation == Isolation::ReadCommitted && uncompacted < end {
            self.aborted_between(uncompacted.0, end.0, ReadSource::Disk)?
        } else {
            Vec::new()
        };
        self.check_retained(&prefix, from)?;
        let aborted = aborted.into_iter().map(|it| AbortedRange {
            producer_id: it.producer_id,
            first_offset: it.first_offset,
            marker_offset: it.marker_offset,
        });
        Ok(Exported {
            end_offset: end.0,
            aborted: aborted.collect(),
            compaction_number: self.view.read().compaction_number(),
            prefix_end: prefix.end.base_offset.0,
            prefix_status: prefix.status,
        })
    }
}
