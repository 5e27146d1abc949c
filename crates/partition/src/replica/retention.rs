//! The state that [`crate::background::retention`] keeps for each replica.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64};

/// Progress of retention on a replica.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Whether a trim is waiting for a quorum. At most one trim is in flight.
    pub(crate) trimming: AtomicBool,
    /// The last check by size that found nothing to delete.
    pub(crate) size_checked: Mutex<Option<SizeCheck>>,
    /// Whether a check by time is due, or the last check stopped at its byte limit.
    pub(crate) is_expiring: AtomicBool,
    /// The `deletion_mark` of the replica when the purger last reported its deletions to the store.
    pub(crate) reported_mark: AtomicI64,
    /// The index after the last entry when the replica was opened.
    pub(crate) opened_end: u64,
}

/// The inputs of a check by size. The same inputs give the same result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SizeCheck {
    pub(crate) high_watermark: i64,
    /// `retention.bytes`.
    pub(crate) bytes: u64,
    pub(crate) step_bytes: u64,
}
