//! The definition of consumer lag, for `/metrics`, the console and `drave group describe`.
//!
//! The lag in records is the number of [`unread_offsets`], which includes transaction markers as in
//! Kafka's tools. The lag in seconds is the age of the oldest unread record. Markers and aborted
//! records do not count for it, because a consumer that has processed every record may never commit
//! an offset beyond them.
//!
//! This module does no I/O. The caller performs the reads of a [`Search`]: in the local log, in
//! remote storage, or with Fetch requests.

use std::ops::Range;

use crate::batches::{Batch, Batches};
use crate::fetch::AbortedTransaction;
use crate::limits::LAG_READ_BYTES_MAX;
use crate::record_times;

/// The offsets of `log` that a consumer at `committed` has not read. The start exceeds the end if
/// `committed` is beyond the log.
pub fn unread_offsets(committed: i64, log: Range<i64>) -> Range<i64> {
    committed.max(log.start)..log.end
}

/// The number of offsets that were deleted before a consumer at `committed` had read them.
pub fn expired_offsets(committed: i64, log_start_offset: i64) -> i64 {
    if (0..log_start_offset).contains(&committed) {
        log_start_offset - committed
    } else {
        0
    }
}

/// A read that a [`Search`] needs. It must return at least one batch, as a Fetch does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    /// The read starts at the batch that contains this offset.
    pub offset: i64,
    /// Maximum total size of the batches.
    pub bytes_max: usize,
    /// Whether to stop at the last stable offset, and to list the aborted transactions.
    pub read_committed: bool,
}

/// A search for the oldest unread record. It can be kept, and resumed when the log has grown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Search {
    /// No unread record precedes this offset.
    offset: i64,
    skipped_bytes: usize,
    found: Option<Found>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Found {
    timestamp: i64,
    /// Whether the record's transaction can no longer be aborted.
    is_stable: bool,
}

impl Search {
    /// Starts at the first of the [`unread_offsets`].
    pub fn new(offset: i64) -> Search {
        Search {
            offset,
            skipped_bytes: 0,
            found: None,
        }
    }

    /// The next read, or `None` if the search is complete for a log with these offsets.
    pub fn next_read(&self, last_stable_offset: i64, high_watermark: i64) -> Option<Read> {
        let read_committed = self.offset < last_stable_offset;
        let is_found = self.found.is_some_and(|it| it.is_stable || !read_committed);
        (!is_found && self.offset < high_watermark).then(|| Read {
            offset: self.offset,
            // The first batch is usually enough, so reads grow only in a long aborted transaction.
            bytes_max: self.skipped_bytes.clamp(1, LAG_READ_BYTES_MAX),
            read_committed,
        })
    }

    /// Takes the result of `read`. Returns whether it has advanced the search.
    pub fn advance(&mut self, read: Read, batches: &[u8], aborted: &[AbortedTransaction]) -> bool {
        let mut aborted = aborted.to_vec();
        self.found = None;
        for batch in Batches::of(batches) {
            let includes_batch = |it: &AbortedTransaction| {
                it.producer_id == batch.producer_id() && it.first_offset <= batch.base_offset()
            };
            if batch.is_control() {
                aborted.retain(|it| !includes_batch(it));
            } else if !(batch.is_transactional() && aborted.iter().any(includes_batch))
                && let Some(timestamp) = first_timestamp(&batch, self.offset)
            {
                self.found = Some(Found {
                    timestamp,
                    is_stable: read.read_committed || !batch.is_transactional(),
                });
                return true;
            }
            let end_offset = batch.base_offset().saturating_add(batch.offset_count());
            self.offset = self.offset.max(end_offset);
            self.skipped_bytes = self.skipped_bytes.saturating_add(batch.bytes.len());
        }
        self.offset > read.offset
    }

    /// The lag in seconds: 0 if no record is unread, `None` if the search is incomplete or the
    /// record has no timestamp.
    pub fn seconds(&self, high_watermark: i64, now_ms: i64) -> Option<f64> {
        match self.found {
            _ if self.offset >= high_watermark => Some(0.0),
            found => age_seconds(found?.timestamp, now_ms),
        }
    }
}

/// The age of a record; `None` if it has no timestamp.
pub fn age_seconds(timestamp: i64, now_ms: i64) -> Option<f64> {
    (timestamp >= 0).then(|| now_ms.saturating_sub(timestamp).max(0) as f64 / 1_000.0)
}

/// The timestamp of the batch's first record at or after `offset`.
fn first_timestamp(batch: &Batch<'_>, offset: i64) -> Option<i64> {
    let delta = offset.saturating_sub(batch.base_offset());
    let is_uncompacted =
        i64::from(batch.record_count()) == batch.offset_count() && batch.delete_horizon().is_none();
    if batch.record_count() == 0 || delta >= batch.offset_count() {
        None
    } else if delta <= 0 && is_uncompacted && !batch.is_log_append_time() {
        // The common case needs no decompression.
        Some(batch.timestamp_first())
    } else {
        record_times::first_at(batch.bytes, i64::MIN, delta).map(|(_, timestamp)| timestamp)
    }
}
