//! The state that [`crate::background::retention`] keeps for each replica.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64};

/// Unless the disk is under pressure, retention by size tolerates an excess of this fraction of
/// `retention.bytes`.
const EXCESS_FRACTION: u64 = 32;
/// Upper limit of the tolerated excess, in bytes.
const EXCESS_MAX: u64 = 16 << 20;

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
    pub(crate) excess_max: u64,
}

impl SizeCheck {
    pub(crate) fn new(high_watermark: i64, bytes: u64, is_under_pressure: bool) -> SizeCheck {
        let tolerated = (bytes / EXCESS_FRACTION).min(EXCESS_MAX);
        SizeCheck {
            high_watermark,
            bytes,
            excess_max: if is_under_pressure { 0 } else { tolerated },
        }
    }
}
