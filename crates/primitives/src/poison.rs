//! Aborts the process when a lock is poisoned.
//!
//! A panic while the lock was held may have left the state partially updated. A process that
//! continued could acknowledge data that it does not have. The other replicas still have the
//! complete state.

use std::panic::Location;
use std::sync::LockResult;

use crate::fatal::abort;

/// Access to a lock that no panic has poisoned.
pub trait Unpoisoned {
    /// Guard of the lock.
    type Guard;

    /// Returns the guard; aborts the process if the lock is poisoned.
    #[track_caller]
    fn unpoisoned(self) -> Self::Guard;
}

impl<G> Unpoisoned for LockResult<G> {
    type Guard = G;

    #[inline]
    #[track_caller]
    fn unpoisoned(self) -> G {
        let at = Location::caller();
        self.unwrap_or_else(|_| abort_poisoned(at))
    }
}

#[cold]
fn abort_poisoned(at: &Location<'_>) -> ! {
    abort(&format_args!(
        "the lock acquired at {at} was poisoned by a panic"
    ))
}
