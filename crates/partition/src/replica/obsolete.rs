//! The state that [`crate::background::obsolete`] keeps for each replica.

use std::sync::atomic::{AtomicI64, Ordering};

/// The offset before which the leader has deleted a replica's records.
#[derive(Debug, Default)]
pub(crate) struct Obsolete(AtomicI64);

impl Obsolete {
    pub(crate) fn deleted_end(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Advances the end of the deleted records. Returns whether it moved.
    pub(crate) fn extend_deleted(&self, end: i64) -> bool {
        self.0.fetch_max(end, Ordering::Relaxed) < end
    }
}
