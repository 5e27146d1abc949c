//! Delays retention, DeleteRecords and compaction on a leader while a backup uploads the records up
//! to a consistent restore point.
//!
//! A restore aborts the transactions that committed after the restore point. It therefore needs the
//! records that those transactions consumed and the values that they overwrote. A pin is not
//! persisted and expires, so the backup also checks whether such records were removed.

use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use drave_base::planted_bugs::EXPIRE_PINNED;
use drave_storage::Unpoisoned;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy)]
struct Pin {
    /// Also identifies the pin.
    until: Instant,
    unconsumed_offset: i64,
}

/// A partition's pin.
#[derive(Default)]
pub struct BackupPin {
    pin: Mutex<Option<Pin>>,
    /// The log start offset that retention is committing, or 0.
    expiring_end: AtomicI64,
}

/// A deletion by retention that no longer waits for a pin. Drop it when the deletion is complete.
#[must_use]
pub struct Expiry<'a>(&'a BackupPin);

impl Drop for Expiry<'_> {
    fn drop(&mut self) {
        self.0.expiring_end.store(0, Ordering::Relaxed);
    }
}

impl BackupPin {
    /// Delays compaction, and the deletion of the records from `unconsumed_offset` on. Returns the
    /// first pinned offset. Records that retention has begun to delete count as deleted.
    pub fn set(&self, unconsumed_offset: i64, limit: Duration) -> i64 {
        let unconsumed_offset = unconsumed_offset.max(self.expiring_end.load(Ordering::Relaxed));
        *self.pin.lock().unpoisoned() = Instant::now().checked_add(limit).map(|until| Pin {
            until,
            unconsumed_offset,
        });
        unconsumed_offset
    }

    /// Allows the deletion of the records before `offset`, which all groups have consumed.
    pub fn narrow(&self, offset: i64) {
        if let Some(pin) = &mut *self.pin.lock().unpoisoned() {
            pin.unconsumed_offset = pin.unconsumed_offset.max(offset);
        }
    }

    /// Releases the pin, so that deletions and compaction can proceed.
    pub fn release(&self) {
        *self.pin.lock().unpoisoned() = None;
    }

    /// Waits until the records before `offset` may be deleted.
    pub async fn wait_to_delete(&self, offset: i64) {
        self.wait_while(|it| offset > it.unconsumed_offset).await;
    }

    /// Like [`BackupPin::wait_to_delete`], for retention, which does not wait if a disk is low.
    pub async fn wait_to_expire(&self, offset: i64, is_disk_low: impl Fn() -> bool) -> Expiry<'_> {
        if !EXPIRE_PINNED.is_planted() {
            self.wait_while(|it| offset > it.unconsumed_offset && !is_disk_low())
                .await;
        }
        self.expiring_end.store(offset, Ordering::Relaxed);
        Expiry(self)
    }

    /// Waits until the current pin ends.
    pub(crate) async fn wait(&self) {
        self.wait_while(|_| true).await;
    }

    /// Ignores later pins, so that callers never starve.
    async fn wait_while(&self, applies: impl Fn(Pin) -> bool) {
        let until = self.get().map(|it| it.until);
        let holds = |it: Pin| Some(it.until) == until && Instant::now() < it.until && applies(it);
        while self.get().is_some_and(&holds) {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn get(&self) -> Option<Pin> {
        *self.pin.lock().unpoisoned()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_pin_begins_after_the_records_that_retention_is_deleting() {
        let pin = BackupPin::default();
        let expiry = pin.wait_to_expire(8, || false).await;
        assert_eq!([7, 8, 9].map(|it| pin.set(it, Duration::ZERO)), [8, 8, 9]);
        // The deletion has failed.
        drop(expiry);
        assert_eq!(pin.set(7, Duration::ZERO), 7);
    }

    #[tokio::test]
    async fn only_the_deletion_of_unconsumed_records_waits() {
        let pin = BackupPin::default();
        let waits = |offset, is_disk_low| {
            let expiry = pin.wait_to_expire(offset, move || is_disk_low);
            expiry.now_or_never().is_none()
        };
        pin.set(5, Duration::from_secs(3_600));
        assert_eq!(
            [waits(5, false), waits(6, false), waits(6, true)],
            [false, true, false]
        );

        let (mut low, mut high) = (
            Box::pin(pin.wait_to_delete(7)),
            Box::pin(pin.wait_to_delete(8)),
        );
        assert_eq!(
            [(&mut low).now_or_never(), (&mut high).now_or_never()],
            [None; 2]
        );
        pin.narrow(7);
        low.await;
        sleep(2 * POLL_INTERVAL).await;
        assert_eq!((&mut high).now_or_never(), None);
        pin.release();
        high.await;
    }
}
