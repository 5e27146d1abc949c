//! The state that [`crate::background::obsolete`] keeps for each replica.

use std::sync::atomic::{AtomicI64, Ordering};

/// The offsets before which a replica's records are known to be obsolete.
#[derive(Debug, Default)]
pub(crate) struct Obsolete {
    /// The end of the deleted records, in both the Raft log and the compacted prefix.
    deleted_end: AtomicI64,
    /// The end of the compacted records, which are obsolete only in the Raft log.
    pub(crate) compacted_end: AtomicI64,
}

impl Obsolete {
    pub(crate) fn deleted_end(&self) -> i64 {
        self.deleted_end.load(Ordering::Relaxed)
    }

    pub(crate) fn compacted_end(&self) -> i64 {
        self.compacted_end.load(Ordering::Relaxed)
    }

    /// Advances the end of the deleted records. Returns whether it moved.
    pub(crate) fn extend_deleted(&self, end: i64) -> bool {
        self.deleted_end.fetch_max(end, Ordering::Relaxed) < end
    }
}
