//! The request and the result of a read.

use bytes::Bytes;
use drave_base::scaled;
use drave_protocol::fetch::AbortedTransaction;

use crate::state::isolation::Isolation;

/// See [`ReadRange::is_large`].
const LARGE_BYTES_MIN: usize = scaled!(512 << 10, 16 << 10);

/// The records to read.
#[derive(Clone, Copy, Debug)]
pub struct ReadRange {
    /// The read starts at the batch that contains this offset.
    pub offset: i64,
    /// Maximum total size of the returned batches.
    pub bytes_max: usize,
    /// Return the first batch even if it exceeds `bytes_max`.
    pub at_least_one: bool,
    /// Whether to stop at the last stable offset or at the high watermark.
    pub isolation: Isolation,
}

impl ReadRange {
    /// Whether the read is large. Such a read stops after the first disk read that returns records.
    /// The pack or entry that follows does not fit, so the next fetch would read it again.
    pub fn is_large(&self) -> bool {
        self.bytes_max >= LARGE_BYTES_MIN
    }
}

/// Whole batches, encoded for a response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records {
    /// The encoded batches, in offset order.
    pub chunks: Vec<Bytes>,
    /// Total bytes of the chunks.
    pub bytes: usize,
    /// The offset after the last batch, for records from the local log.
    pub next_offset: Option<i64>,
    /// Whether the read has ended at a corrupt entry, and so has started its repair.
    pub ends_at_corruption: bool,
    /// The aborted transactions that a `read_committed` consumer filters out; empty for other
    /// readers.
    pub aborted: Vec<AbortedTransaction>,
}
