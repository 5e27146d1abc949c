//! [`IdLocks`]: one lock for each transactional id that is in use.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use drave_groups::transactions::TransactionRecord;
use drave_storage::Unpoisoned;
use tokio::sync::{OwnedMutexGuard, watch};

/// Locks by transactional id. A lock exists while a task holds it, waits for it or retains it.
#[derive(Default)]
pub(super) struct IdLocks(Mutex<HashMap<String, Entry>>);

#[derive(Default)]
struct Entry {
    lock: Arc<tokio::sync::Mutex<Option<InFlight>>>,
    /// The number of [`IdLock`]s of the id.
    users: usize,
}

/// The last record that was submitted for an id; see [`super::locked_id`].
pub(super) struct InFlight {
    pub(super) term: u64,
    pub(super) record: TransactionRecord,
    /// Closed when this record and all earlier records have settled.
    pub(super) unsettled: watch::Receiver<()>,
}

/// Holds the lock of an id until it is dropped.
pub(super) struct IdLock {
    locks: Arc<IdLocks>,
    pub(super) id: String,
    /// `None` while the lock is only awaited or retained.
    guard: Option<OwnedMutexGuard<Option<InFlight>>>,
}

impl IdLocks {
    /// Waits for the lock of an id, in FIFO order.
    pub(super) async fn lock(self: &Arc<Self>, id: &str) -> IdLock {
        let (mut waiting, lock) = self.enter(id);
        waiting.guard = Some(lock.lock_owned().await);
        waiting
    }

    /// Acquires the lock of a transactional id. Returns `None` if the lock is already held.
    pub(super) fn try_lock(self: &Arc<Self>, id: &str) -> Option<IdLock> {
        let (mut entered, lock) = self.enter(id);
        entered.guard = Some(lock.try_lock_owned().ok()?);
        Some(entered)
    }

    fn enter(self: &Arc<Self>, id: &str) -> (IdLock, Arc<tokio::sync::Mutex<Option<InFlight>>>) {
        let mut entries = self.0.lock().unpoisoned();
        let entry = entries.entry(id.to_owned()).or_default();
        entry.users += 1;
        let waiting = IdLock {
            locks: self.clone(),
            id: id.to_owned(),
            guard: None,
        };
        (waiting, entry.lock.clone())
    }
}

impl IdLock {
    pub(super) fn in_flight(&mut self) -> &mut Option<InFlight> {
        self.guard.as_mut().expect("the lock is held")
    }

    /// Keeps [`IdLock::in_flight`] for the next holder, until the result is dropped.
    pub(super) fn retain(&self) -> impl Send + use<> {
        self.locks.enter(&self.id).0
    }
}

impl Drop for IdLock {
    fn drop(&mut self) {
        self.guard = None;
        let mut entries = self.locks.0.lock().unpoisoned();
        let Some(entry) = entries.get_mut(&self.id) else {
            unreachable!("a lock in use is in the map");
        };
        entry.users -= 1;
        if entry.users == 0 {
            entries.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn an_id_lock_is_exclusive_and_is_removed_after_its_last_user() {
        let locks = Arc::new(IdLocks::default());
        let first = locks.lock("a").await;
        assert!(locks.try_lock("a").is_none());
        assert!(locks.try_lock("b").is_some(), "another id");
        let gives_up = timeout(Duration::from_millis(1), locks.lock("a"));
        assert!(gives_up.await.is_err());
        let (second, ()) = tokio::join!(locks.lock("a"), async { drop(first) });
        assert!(locks.try_lock("a").is_none());
        drop(second);
        assert!(locks.0.lock().unpoisoned().is_empty());
    }
}
