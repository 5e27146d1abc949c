//! The mailbox of the background threads ([`crate::background::housekeeping`],
//! [`crate::background::reclaim`], [`crate::background::deleter`]), and
//! the writer of the watermark.
//!
//! The watermark is a small separate file that records how far the journal is known to be synced.
//! If recovery ends below the watermark, synced data was lost, and the replica must not vote.
//!
//! A background thread sleeps until there is work, and then pauses so that more work can
//! accumulate.

use std::io;
use std::path::PathBuf;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use drave_primitives::Unpoisoned;
use rocksdb::DB;

use crate::engine::watermark::{self, Synced, Watermark};
use crate::index::change::Garbage;
use crate::index::manifest::{self, Manifest};
use crate::journal::Position;
use crate::space::ledger::Pressure;

#[derive(Default)]
struct Mailbox {
    /// The position up to which the journal is synced.
    synced: Position,
    /// Bytes that were synced since the last round of upkeep.
    synced_bytes: u64,
    /// Deletions that the reclaimer has not processed yet.
    garbage: Garbage,
    pressure: Pressure,
    is_upkeep_due: bool,
    /// The next round of upkeep begins without a pause.
    is_upkeep_urgent: bool,
    is_reclaim_due: bool,
    /// The reclaimer's next round begins without a pause.
    is_reclaim_urgent: bool,
    is_deletion_due: bool,
    closing: bool,
}

pub(crate) struct Housekeeper {
    mailbox: Mutex<Mailbox>,
    wake: Condvar,
    watermark_path: PathBuf,
    /// The last watermark written.
    watermark: Mutex<(Position, Manifest)>,
}

impl Housekeeper {
    /// Creates the state for a journal that is synced up to `synced`.
    pub(crate) fn new(watermark_path: PathBuf, synced: Position) -> Housekeeper {
        Housekeeper {
            mailbox: Mutex::new(Mailbox {
                synced,
                ..Mailbox::default()
            }),
            wake: Condvar::new(),
            watermark_path,
            watermark: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Mailbox> {
        self.mailbox.lock().unpoisoned()
    }

    /// Writes the watermark with the synced positions of the journal and the manifest.
    pub(crate) fn write_watermark(&self, db: &DB) -> io::Result<()> {
        let mut watermark = self.watermark.lock().unpoisoned();
        let position = self.lock().synced;
        assert!(position >= watermark.0, "the watermark must not decrease");
        let manifest = match manifest::sync(db.path(), watermark.1) {
            Ok(manifest) => manifest,
            // RocksDB is replacing the manifest: the next watermark will cover the new manifest.
            Err(error) if error.kind() == io::ErrorKind::NotFound => watermark.1,
            Err(error) => return Err(error),
        };
        if *watermark != (position, manifest) {
            let synced = Synced::Journal(position);
            watermark::write(&self.watermark_path, Watermark { synced, manifest })?;
            *watermark = (position, manifest);
        }
        Ok(())
    }

    /// Notes that the journal is synced up to `position`, `bytes` more than before.
    pub(crate) fn synced(&self, position: Position, bytes: usize) {
        let mut mailbox = self.lock();
        mailbox.synced = position;
        mailbox.synced_bytes += bytes as u64;
        if !std::mem::replace(&mut mailbox.is_upkeep_due, true) {
            self.wake.notify_all();
        }
    }

    /// Notes that the index should be flushed without delay, or that an erasure is due.
    pub(crate) fn request_flush(&self) {
        if !std::mem::replace(&mut self.lock().is_upkeep_urgent, true) {
            self.wake.notify_all();
        }
    }

    /// Records a deletion that is applied to the database.
    pub(crate) fn add_garbage(&self, garbage: Garbage) {
        let mut mailbox = self.lock();
        mailbox.garbage.add(garbage);
        let were_due = mailbox.is_upkeep_due && mailbox.is_reclaim_due;
        (mailbox.is_upkeep_due, mailbox.is_reclaim_due) = (true, true);
        if !were_due {
            self.wake.notify_all();
        }
    }

    /// Starts a round of the reclaimer. Its pause could otherwise outlast a short erasure lag.
    pub(crate) fn request_reclaim(&self) {
        self.lock().is_reclaim_urgent = true;
        self.wake.notify_all();
    }

    pub(crate) fn take_garbage(&self) -> Garbage {
        std::mem::take(&mut self.lock().garbage)
    }

    pub(crate) fn set_pressure(&self, pressure: Pressure) {
        let mut mailbox = self.lock();
        let before = std::mem::replace(&mut mailbox.pressure, pressure);
        if before != pressure {
            (mailbox.is_upkeep_due, mailbox.is_reclaim_due) = (true, true);
            mailbox.is_upkeep_urgent |= before < pressure;
            self.wake.notify_all();
        }
    }

    /// Notes that garbage collection may have work, although nothing was written.
    pub(super) fn request_upkeep(&self) {
        if !std::mem::replace(&mut self.lock().is_upkeep_due, true) {
            self.wake.notify_all();
        }
    }

    pub(crate) fn close(&self) {
        self.lock().closing = true;
        self.wake.notify_all();
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.lock().closing
    }

    /// Waits for the next housekeeping round: until there is work or `deadline` passes, and then
    /// for `pause`. Returns the bytes synced since the last round, or `None` when the store closes.
    pub(crate) fn wait_for_upkeep(
        &self,
        deadline: Option<Instant>,
        pause: Duration,
    ) -> Option<u64> {
        drop(self.wait(deadline, |it| it.is_upkeep_due || it.is_upkeep_urgent));
        let mut mailbox = self.wait(Some(Instant::now() + pause), |it| it.is_upkeep_urgent);
        (mailbox.is_upkeep_due, mailbox.is_upkeep_urgent) = (false, false);
        (!mailbox.closing).then(|| std::mem::take(&mut mailbox.synced_bytes))
    }

    /// Waits for the reclaimer's next round. Returns `false` when the store closes.
    pub(crate) fn wait_for_garbage(&self, deadline: Option<Instant>, pause: Duration) -> bool {
        drop(self.wait(deadline, |it| it.is_reclaim_due || it.is_reclaim_urgent));
        let mut mailbox = self.wait(Some(Instant::now() + pause), |it| it.is_reclaim_urgent);
        (mailbox.is_reclaim_due, mailbox.is_reclaim_urgent) = (false, false);
        !mailbox.closing
    }

    /// Records that spare journal files may be surplus.
    pub(crate) fn request_deletion(&self) {
        if !std::mem::replace(&mut self.lock().is_deletion_due, true) {
            self.wake.notify_all();
        }
    }

    /// Waits for [`Housekeeper::request_deletion`]. Returns `false` when the store closes.
    pub(crate) fn wait_for_surplus(&self) -> bool {
        let mut mailbox = self.wait(None, |it| it.is_deletion_due);
        mailbox.is_deletion_due = false;
        !mailbox.closing
    }

    fn wait(
        &self,
        deadline: Option<Instant>,
        is_due: fn(&Mailbox) -> bool,
    ) -> MutexGuard<'_, Mailbox> {
        let waits = |mailbox: &mut Mailbox| !mailbox.closing && !is_due(mailbox);
        match deadline.map(|deadline| deadline.saturating_duration_since(Instant::now())) {
            Some(left) => {
                self.wake
                    .wait_timeout_while(self.lock(), left, waits)
                    .unpoisoned()
                    .0
            }
            None => self.wake.wait_while(self.lock(), waits).unpoisoned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_erasure_does_not_wait_for_the_pause_of_the_reclaimer() {
        let housekeeper = Housekeeper::new(PathBuf::new(), Position::default());
        let (began, pause) = (Instant::now(), Duration::from_secs(60));
        housekeeper.request_reclaim();
        assert!(housekeeper.wait_for_garbage(None, pause));
        assert!(began.elapsed() < pause);
    }
}
