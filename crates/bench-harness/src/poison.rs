//! Propagates a panic that has poisoned a lock.
//!
//! A broker aborts in this case. The benchmark must unwind instead, because its destructors stop
//! the brokers and remove the mounts, network namespaces and directories.

use std::sync::LockResult;
use std::thread;

/// Access to a lock that no panic has poisoned.
pub(crate) trait Unpoisoned {
    type Guard;

    /// Returns the guard; panics if the lock is poisoned. A thread that is already unwinding gets
    /// the guard, because a panic in one of its destructors would abort the process.
    #[track_caller]
    fn unpoisoned(self) -> Self::Guard;
}

impl<G> Unpoisoned for LockResult<G> {
    type Guard = G;

    #[track_caller]
    fn unpoisoned(self) -> G {
        assert!(
            self.is_ok() || thread::panicking(),
            "the lock was poisoned by an earlier panic"
        );
        self.unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;
    use std::sync::Mutex;

    use super::Unpoisoned;

    struct Cleanup<'a>(&'a Mutex<bool>);

    impl Drop for Cleanup<'_> {
        fn drop(&mut self) {
            *self.0.lock().unpoisoned() = true;
        }
    }

    #[test]
    fn a_poisoned_lock_unwinds_through_destructors_that_take_it() {
        let is_clean = Mutex::new(false);
        let first = catch_unwind(|| {
            let _guard = is_clean.lock().unpoisoned();
            panic!("a bug in another task");
        });
        let second = catch_unwind(|| {
            let _cleanup = Cleanup(&is_clean);
            drop(is_clean.lock().unpoisoned());
        });
        assert!(first.is_err() && second.is_err());
        assert!(is_clean.into_inner().unwrap_err().into_inner());
    }
}
