//! Verifies that a prefix copied from another replica contains the batches that its description
//! claims.
//!
//! The digest covers the whole output of the compaction round, so it verifies a prefix that was
//! never trimmed. A trimmed prefix is verified from the sender's log start offset on, by the byte
//! counts of its index points.

use std::ops::ControlFlow;

use drave_base::limits::CLEANER_READ_BYTES;

use super::digest::Digest;
use crate::state::log::position::Offset;
use crate::state::log::prefix::Prefix;
use crate::state::log::raft_log::RaftLog;
use crate::state::log::{PartitionLog, ReadError};

/// Whether the stored batches of `copy` match its digest. Blocks.
pub(super) fn matches_digest<R: RaftLog>(
    log: &PartitionLog<R>,
    copy: &Prefix,
) -> Result<bool, ReadError> {
    let mut digest = Digest::new();
    let scanned = log.scan_prefix(copy, Offset(0), CLEANER_READ_BYTES, |stored| {
        digest.stored_batch(&stored.batch);
        ControlFlow::Continue(())
    });
    scanned.map(|_| digest.value() == copy.digest)
}

/// Whether a copy that fails [`matches_digest`] lacks only batches before the sender's log start
/// offset. If the sender's version can't report that offset, the copy's first batch counts as the
/// log start. Blocks.
pub(super) fn is_only_trimmed<R: RaftLog>(
    log: &PartitionLog<R>,
    copy: &Prefix,
    start_offset: Option<i64>,
) -> Result<bool, ReadError> {
    let start = match start_offset {
        Some(offset) => Offset(offset),
        None => match log.store().read_run(copy.round, 0, 1)?.first() {
            Some(first) => Offset(first.position as i64),
            // Versions that can't report the log start offset always keep at least one batch.
            None => return Ok(false),
        },
    };
    if start >= copy.end.base_offset {
        return Ok(true);
    }
    let passed = (copy.points).partition_point(|point| point.base_offset <= start);
    let Some(kept) = passed.checked_sub(1).map(|place| copy.points[place]) else {
        return Ok(false);
    };
    // A trim keeps the batches from the index point `kept` on, or at least from the last batch that
    // begins at or before `start`.
    let (mut first, mut end, mut counted_from, mut bytes) = (None, None, None, 0);
    let scanned = log.scan_prefix(copy, kept.base_offset, CLEANER_READ_BYTES, |stored| {
        if first.is_none() {
            first = Some(stored.base_offset);
            let is_at_point = stored.base_offset == kept.base_offset;
            counted_from = copy.points.get(passed - usize::from(is_at_point));
        }
        if counted_from.is_some_and(|point| stored.base_offset >= point.base_offset) {
            bytes += stored.batch.bytes.len() as u64;
        }
        end = Some(stored.base_offset + stored.batch.offset_count());
        ControlFlow::Continue(())
    });
    let expected_bytes = counted_from.map_or(0, |point| copy.bytes - point.bytes_before);
    let is_trimmed = |first: Offset| copy.points[0].base_offset < first && first <= start;
    scanned.map(|_| {
        first.is_some_and(is_trimmed)
            && end == Some(copy.end.base_offset)
            && bytes == expected_bytes
    })
}
