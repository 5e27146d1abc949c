//! [`Progress`]: the in-memory compaction state of one replica.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_storage::Unpoisoned;
use tokio::sync::MutexGuard;
use tokio::time::Instant;

use super::dirty_stats::DirtyStats;
use crate::state::log::ReadError;

/// A replica logs at this interval that its compaction is postponed.
const POSTPONEMENT_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A period in which a replica's compaction is due or unfinished.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Behind {
    pub since: Instant,
    /// The dirty bytes at the start of the period.
    pub first_bytes: u64,
    /// The last completed permit, and the dirty bytes that it has left.
    pub left: (u64, u64),
}

#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The dirty part of the log at this replica's last check as the leader.
    dirty_stats: Mutex<DirtyStats>,
    /// Whether the leader's last check found records that are due for compaction.
    pub(crate) is_due: AtomicBool,
    pub(crate) behind: Mutex<Option<Behind>>,
    /// The first request for a cleaner thread since the replica last had one.
    pub(crate) waiting_since: Mutex<Option<Instant>>,
    /// The earliest time at which to retry after a failed or interrupted pass.
    retry_at: Mutex<Option<Instant>>,
    /// When a postponement was last logged.
    postponement_logged_at: Mutex<Option<Instant>>,
    /// Set for the lifetime of a [`Copying`].
    pub(crate) is_copying: AtomicBool,
    /// Whether the last attempt to install the leader's checkpoint lacked disk space.
    pub(crate) lacks_space_for_copy: AtomicBool,
    /// The brokers whose prefix has lost batches.
    incomplete_sources: Mutex<BTreeSet<u32>>,
    /// The time since which no source of a copy has had an intact prefix.
    without_source_since: Mutex<Option<Instant>>,
    /// Held by a pass or a copy.
    busy: tokio::sync::Mutex<()>,
    /// Held by the task that runs this replica's passes.
    pub driver: Arc<tokio::sync::Mutex<()>>,
    /// Held by the task that takes the leader's steps.
    pub leading: Arc<tokio::sync::Mutex<()>>,
}

/// A replica's attempt to copy a prefix, which ends on drop.
pub(crate) struct Copying<'a>(&'a AtomicBool);

impl Drop for Copying<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

impl Progress {
    /// Takes the *compaction lock*, so that no other pass or copy changes the prefix.
    pub(crate) fn try_lock(&self) -> Result<MutexGuard<'_, ()>, ReadError> {
        self.busy.try_lock().map_err(|_| ReadError::Stopping)
    }

    /// The caller holds the compaction lock.
    pub(crate) fn begin_copy(&self) -> Copying<'_> {
        self.is_copying.store(true, Ordering::SeqCst);
        Copying(&self.is_copying)
    }

    pub(crate) fn is_paused(&self, now: Instant) -> bool {
        self.retry_at.lock().unpoisoned().take_if(|at| *at <= now);
        self.is_interrupted()
    }

    /// Whether a pause has begun since [`Progress::is_paused`] last returned `false`.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.retry_at.lock().unpoisoned().is_some()
    }

    /// Delays the next step, and ends a running pass.
    pub(crate) fn pause_until(&self, until: Instant) {
        let mut retry_at = self.retry_at.lock().unpoisoned();
        *retry_at = Some(until).max(*retry_at);
    }

    /// Returns whether to log a postponement now, and if so records it as logged.
    pub(crate) fn should_log_postponement(&self, now: Instant) -> bool {
        let mut logged_at = self.postponement_logged_at.lock().unpoisoned();
        let is_due = logged_at.is_none_or(|at| now >= at + POSTPONEMENT_LOG_INTERVAL);
        if is_due {
            *logged_at = Some(now);
        }
        is_due
    }

    pub(crate) fn is_incomplete_source(&self, broker: u32) -> bool {
        self.incomplete_sources
            .lock()
            .unpoisoned()
            .contains(&broker)
    }

    pub(crate) fn add_incomplete_source(&self, broker: u32) {
        self.incomplete_sources.lock().unpoisoned().insert(broker);
    }

    /// Records that no source has an intact prefix. Returns how long this has been the case.
    pub(crate) fn without_source_for(&self, now: Instant) -> Duration {
        now - *self
            .without_source_since
            .lock()
            .unpoisoned()
            .get_or_insert(now)
    }

    /// Ends the search for a source.
    pub(crate) fn forget_sources(&self) {
        self.incomplete_sources.lock().unpoisoned().clear();
        *self.without_source_since.lock().unpoisoned() = None;
    }

    pub(crate) fn dirty_stats(&self) -> DirtyStats {
        *self.dirty_stats.lock().unpoisoned()
    }

    pub(crate) fn set_dirty_stats(&self, dirty_stats: DirtyStats) {
        *self.dirty_stats.lock().unpoisoned() = dirty_stats;
    }
}
