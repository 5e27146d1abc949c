//! Shares a replica's leadership state machine between its tasks.
//!
//! The state machine is locked while it handles an event. The values that every request reads and
//! every append writes are kept outside the lock, in atomics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use drave_storage::Unpoisoned;
use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::replica::leadership::Record;
use crate::types::Leadership;

/// A leadership state machine, and the related state that is accessed without a lock.
pub(crate) struct LeadershipCell {
    record: Mutex<Record>,
    /// Term in which this replica serves, copied from the state machine; 0 if it is not serving.
    ready_term: AtomicU64,
    /// See [`crate::RaftNode::leaderships_lost`].
    lost: Arc<AtomicU64>,
    published: watch::Sender<Option<Leadership>>,
    lost_quorum: Arc<Notify>,
    epoch: Instant,
    /// When the last append of a leader arrived, in ms after `epoch`; 0: never.
    appended_ms: AtomicU64,
}

impl LeadershipCell {
    pub(crate) fn new(record: Record, lost: Arc<AtomicU64>) -> LeadershipCell {
        LeadershipCell {
            record: Mutex::new(record),
            ready_term: AtomicU64::new(0),
            lost,
            published: watch::Sender::new(None),
            lost_quorum: Arc::default(),
            epoch: Instant::now(),
            appended_ms: AtomicU64::new(0),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unpoisoned()
    }

    /// Copies the term from the state machine. The caller holds the leadership lock.
    pub(crate) fn set_ready_term(&self, term: Option<u64>) {
        assert!(term != Some(0), "term 0 has no leader");
        let before = self.ready_term.swap(term.unwrap_or(0), Ordering::AcqRel);
        if before != 0 && Some(before) != term {
            self.lost.fetch_add(1, Ordering::Release);
        }
    }

    /// Returns the term in which this replica leads, or `None` unless it may serve requests.
    pub(crate) fn ready_term(&self) -> Option<u64> {
        Some(self.ready_term.load(Ordering::Acquire)).filter(|term| *term > 0)
    }

    /// Publishes the state machine's leadership. The caller holds the leadership lock.
    pub(crate) fn publish(&self, known: Option<Leadership>) {
        self.published.send_replace(known);
    }

    /// The published leader and term. This replica is published only while it may serve.
    pub(crate) fn published(&self) -> Option<Leadership> {
        *self.published.borrow()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Option<Leadership>> {
        self.published.subscribe()
    }

    /// Resolves every [`LeadershipCell::lost_quorum`].
    pub(crate) fn end_commit_waits(&self) {
        self.lost_quorum.notify_waiters();
    }

    /// Resolves when this leader loses its quorum after this call, or cannot follow its successor.
    pub(crate) fn lost_quorum(&self) -> OwnedNotified {
        self.lost_quorum.clone().notified_owned()
    }

    fn since_epoch(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.epoch).as_millis() as u64 + 1
    }

    fn at(&self, ms: &AtomicU64) -> Option<Instant> {
        let ms = Some(ms.load(Ordering::Relaxed)).filter(|ms| *ms > 0);
        ms.map(|ms| self.epoch + Duration::from_millis(ms))
    }

    pub(crate) fn append_arrived(&self) {
        let now = self.since_epoch(Instant::now());
        self.appended_ms.store(now, Ordering::Relaxed);
    }

    /// When the last append of a leader arrived, rounded up to the next millisecond.
    pub(crate) fn appended(&self) -> Option<Instant> {
        self.at(&self.appended_ms)
    }
}
