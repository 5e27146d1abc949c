//! Delays DeleteRecords and compaction on a leader while a backup uploads the records up to a
//! consistent restore point.
//!
//! A restore aborts the transactions that committed after the restore point. It therefore needs the
//! records that those transactions consumed and the values that they overwrote. A pin is not
//! persisted and expires, so the backup also checks whether such records were removed.

use std::sync::Mutex;
use std::time::Duration;

use drave_storage::Unpoisoned;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq)]
struct Pin {
    until: Instant,
    unconsumed_offset: i64,
}

/// A partition's pin.
#[derive(Default)]
pub struct BackupPin(Mutex<Option<Pin>>);

impl BackupPin {
    /// Delays compaction, and the deletion of the records from `unconsumed_offset` on.
    pub fn set(&self, unconsumed_offset: i64, limit: Duration) {
        *self.0.lock().unpoisoned() = Instant::now().checked_add(limit).map(|until| Pin {
            until,
            unconsumed_offset,
        });
    }

    /// Releases the pin, so that DeleteRecords and compaction can proceed.
    pub fn release(&self) {
        *self.0.lock().unpoisoned() = None;
    }

    /// Waits until the records before `offset` may be deleted.
    pub async fn wait_to_delete(&self, offset: i64) {
        if self.get().is_some_and(|it| offset > it.unconsumed_offset) {
            self.wait().await;
        }
    }

    /// Waits until the current pin ends, ignoring later pins so that callers never starve.
    pub(crate) async fn wait(&self) {
        let pin = self.get();
        while pin.is_some_and(|it| Instant::now() < it.until) && self.get() == pin {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn get(&self) -> Option<Pin> {
        *self.0.lock().unpoisoned()
    }
}
