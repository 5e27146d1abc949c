//! The delayed fetches that wait on one partition.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use drave_storage::Unpoisoned;
use tokio::sync::Notify;

use super::isolation::Isolation;

/// Bytes that readers can get since they were last notified; more than there are wake them too early.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NewBytes {
    /// Below the high watermark.
    pub committed: i64,
    /// Below the last stable offset.
    pub stable: i64,
}

/// A waiting fetch.
#[derive(Debug)]
pub struct Waiter {
    isolation: Isolation,
    bytes_missing: AtomicI64,
    woken: Notify,
}

impl Waiter {
    /// Waits for this many bytes.
    pub(crate) fn new(isolation: Isolation, bytes: i64) -> Arc<Waiter> {
        Arc::new(Waiter {
            isolation,
            bytes_missing: AtomicI64::new(bytes.max(1)),
            woken: Notify::new(),
        })
    }

    pub(crate) async fn woken(&self) {
        self.woken.notified().await;
    }

    fn notify(&self, new: NewBytes) -> bool {
        let bytes = match self.isolation {
            Isolation::ReadUncommitted => new.committed,
            Isolation::ReadCommitted => new.stable,
        };
        let enough = self.bytes_missing.fetch_sub(bytes, Ordering::AcqRel) <= bytes;
        if enough {
            self.woken.notify_one();
        }
        enough
    }

    pub(crate) fn wake(&self) {
        self.bytes_missing.store(0, Ordering::Release);
        self.woken.notify_one();
    }
}

/// The waiters of one partition.
#[derive(Debug, Default)]
pub struct Waiters(Mutex<Vec<Arc<Waiter>>>);

impl Waiters {
    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Waiter>>> {
        self.0.lock().unpoisoned()
    }

    /// Notifies the waiters of more bytes that they can get.
    pub(crate) fn notify(&self, new: NewBytes) {
        self.lock().retain(|waiter| !waiter.notify(new));
    }

    /// Wakes everybody, after a change such as that of the leader.
    pub(crate) fn wake_all(&self) {
        for waiter in self.lock().drain(..) {
            waiter.wake();
        }
    }

    pub fn add(&self, waiter: &Arc<Waiter>) {
        self.lock().push(Arc::clone(waiter));
    }

    pub fn remove(&self, waiter: &Arc<Waiter>) {
        let mut waiters = self.lock();
        if let Some(place) = waiters.iter().position(|other| Arc::ptr_eq(other, waiter)) {
            waiters.swap_remove(place);
        }
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.lock().len()
    }
}
