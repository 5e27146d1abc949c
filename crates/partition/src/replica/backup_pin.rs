//! Delays retention, DeleteRecords and compaction on a leader while a backup uploads the records up
//! to a consistent restore point.
//!
//! A restore aborts the transactions that committed after the restore point. It therefore needs the
//! records that those transactions consumed and the values that they overwrote. A pin is not
//! persisted and expires, so the backup also checks whether such records were removed.

use std::sync::Mutex;
use std::time::Duration;

use drave_base::planted_bugs::EXPIRE_PINNED;
use drave_storage::Unpoisoned;
use tokio::sync::{RwLock, RwLockReadGuard};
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
    /// Each [`Expiry`] holds a read guard.
    expiries: RwLock<()>,
}

/// A deletion by retention that no pin can delay any more. Drop it when the deletion has ended.
pub type Expiry<'a> = RwLockReadGuard<'a, ()>;

impl BackupPin {
    /// Delays compaction, and the deletion of the records from `unconsumed_offset` on.
    pub fn set(&self, unconsumed_offset: i64, limit: Duration) {
        *self.pin.lock().unpoisoned() = Instant::now().checked_add(limit).map(|until| Pin {
            until,
            unconsumed_offset,
        });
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
        self.expiries.read().await
    }

    /// Waits for the deletions that retention had begun before the pin was set.
    pub async fn wait_for_expiries(&self) {
        drop(self.expiries.write().await);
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
    async fn a_backup_waits_for_the_deletions_that_precede_its_pin() {
        let pin = BackupPin::default();
        let earlier = pin.wait_to_expire(8, || false).await;
        pin.set(5, Duration::from_secs(3_600));
        let mut later = Box::pin(pin.wait_to_expire(9, || false));
        assert!((&mut later).now_or_never().is_none());
        assert_eq!(pin.wait_for_expiries().now_or_never(), None);
        drop(earlier);
        assert_eq!(pin.wait_for_expiries().now_or_never(), Some(()));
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
