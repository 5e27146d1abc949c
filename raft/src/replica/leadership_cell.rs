//! Shares a replica's leadership record between its tasks.
//!
//! The record is locked to handle a leadership event. The values that every request reads and every
//! append writes are kept outside the lock, in atomics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use drave_storage::Unpoisoned;
use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::replica::leadership::{Record, is_fresh};
use crate::types::Leadership;

/// A leadership record, and the state around it that needs no lock.
pub(crate) struct LeadershipCell {
    record: Mutex<Record>,
    /// Term in which this replica serves, copied from the record; 0 if it does not.
    ready_term: AtomicU64,
    published: watch::Sender<Option<Leadership>>,
    lost_quorum: Arc<Notify>,
    /// Held while a quorum is asked, so that one question serves all that wait.
    asking: tokio::sync::Mutex<()>,
    epoch: Instant,
    /// When the last append of a leader arrived, in ms after `epoch`; 0: never.
    appended_ms: AtomicU64,
    /// When a quorum is last known to have followed this leader, in ms after `epoch`; 0: unknown.
    confirmed_ms: AtomicU64,
}

impl LeadershipCell {
    pub(crate) fn new(record: Record) -> LeadershipCell {
        LeadershipCell {
            record: Mutex::new(record),
            ready_term: AtomicU64::new(0),
            published: watch::Sender::new(None),
            lost_quorum: Arc::default(),
            asking: tokio::sync::Mutex::default(),
            epoch: Instant::now(),
            appended_ms: AtomicU64::new(0),
            confirmed_ms: AtomicU64::new(0),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unpoisoned()
    }

    /// Copies the term from the record, whose lock the caller holds.
    pub(crate) fn set_ready_term(&self, term: Option<u64>) {
        assert!(term != Some(0), "term 0 has no leader");
        self.ready_term.store(term.unwrap_or(0), Ordering::Release);
    }

    /// The term that this replica leads, while it may serve.
    pub(crate) fn ready_term(&self) -> Option<u64> {
        Some(self.ready_term.load(Ordering::Acquire)).filter(|term| *term > 0)
    }

    /// Publishes the leadership of the record, whose lock the caller holds.
    pub(crate) fn publish(&self, known: Option<Leadership>) {
        self.published.send_replace(known);
    }

    /// The leadership that others are told of: this replica only while it may serve.
    pub(crate) fn published(&self) -> Option<Leadership> {
        *self.published.borrow()
    }

    /// Follows the published leadership.
    pub(crate) fn watch(&self) -> watch::Receiver<Option<Leadership>> {
        self.published.subscribe()
    }

    /// Resolves every [`LeadershipCell::lost_quorum`].
    pub(crate) fn end_commit_waits(&self) {
        self.expire_quorum();
        self.lost_quorum.notify_waiters();
    }

    /// Resolves when this leader loses its quorum after this call.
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

    /// Notes that an append of a leader has arrived.
    pub(crate) fn append_arrived(&self) {
        let now = self.since_epoch(Instant::now());
        self.appended_ms.store(now, Ordering::Relaxed);
    }

    /// When the last append of a leader arrived, rounded up to the next millisecond.
    pub(crate) fn appended(&self) -> Option<Instant> {
        self.at(&self.appended_ms)
    }

    /// Notes that a quorum followed this leader at `at`.
    pub(crate) fn quorum_confirmed(&self, at: Instant) {
        let at = self.since_epoch(at);
        self.confirmed_ms.fetch_max(at, Ordering::Relaxed);
    }

    /// Forgets the last confirmation: openraft says that the lease has expired, or may be wrong in
    /// saying that it has not.
    pub(crate) fn expire_quorum(&self) {
        self.confirmed_ms.store(0, Ordering::Relaxed);
    }

    /// When a quorum last followed this leader, to the millisecond.
    pub(crate) fn confirmed(&self) -> Option<Instant> {
        self.at(&self.confirmed_ms)
    }

    fn is_confirmed(&self) -> bool {
        let confirmed = self.confirmed();
        confirmed.is_some_and(|at| is_fresh(at, Instant::now()))
    }

    /// Returns whether a write can go ahead without asking the record.
    pub(crate) fn may_write(&self) -> bool {
        self.ready_term().is_some() && self.is_confirmed()
    }

    /// Returns whether a quorum has followed this leader lately. If that is not known, `ask_quorum`
    /// finds out.
    pub(crate) async fn confirm(&self, ask_quorum: impl Future<Output = bool>) -> bool {
        if self.is_confirmed() {
            return true;
        }
        let _one_at_a_time = self.asking.lock().await;
        if self.is_confirmed() {
            return true;
        }
        let began = Instant::now();
        let follows = ask_quorum.await;
        if follows {
            self.quorum_confirmed(began);
        }
        follows
    }
}
