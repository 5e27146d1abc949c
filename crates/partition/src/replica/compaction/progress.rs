//! [`Progress`]: the in-memory compaction state of one replica, including the prefixes that its log
//! does not serve yet or no longer serves.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_storage::Unpoisoned;
use tokio::time::Instant;

use super::dirty_stats::DirtyStats;
use crate::state::log::prefix::Prefix;

/// A replica that copies a prefix must request the next part within this time.
const COPY_PIN_TIMEOUT: Duration = Duration::from_secs(60);
/// A replica logs at this interval that its compaction is postponed.
const POSTPONEMENT_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Result of a dry run.
#[derive(Clone, Debug)]
pub(crate) struct Estimate {
    pub prefix: Arc<Prefix>,
    /// From this time on, new records trigger another dry run.
    pub stale_at: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// A complete prefix that a majority has not confirmed yet.
    next: Mutex<Option<Arc<Prefix>>>,
    /// Replaced prefixes, which are deleted once they have no readers.
    former: Mutex<Vec<Arc<Prefix>>>,
    /// Prefixes that other replicas are copying, possibly of different rounds, each with the time
    /// of the last request.
    lent: Mutex<Vec<(Arc<Prefix>, Instant)>>,
    /// The dirty part of the log at this replica's last check as the leader.
    dirty_stats: Mutex<DirtyStats>,
    /// When the last round started.
    ran_at: Mutex<Option<Instant>>,
    /// The earliest time at which to retry after a failed step.
    retry_at: Mutex<Option<Instant>>,
    /// The estimated size of the next prefix, if the disk lacked space for the round's whole input.
    estimate: Mutex<Option<Estimate>>,
    /// Whether the leader is waiting for a permit to make a dry run.
    pub(crate) wants_dry_run: AtomicBool,
    /// When a postponement was last logged.
    postponement_logged_at: Mutex<Option<Instant>>,
    /// Brokers whose prefix was corrupt, each with the round of that prefix.
    corrupt_sources: Mutex<BTreeMap<u32, u64>>,
    /// The time since which all available sources have had a corrupt prefix.
    corrupt_since: Mutex<Option<Instant>>,
    /// Held while prefixes are written or replaced.
    pub busy: Arc<tokio::sync::Mutex<()>>,
}

impl Progress {
    pub(crate) fn next(&self) -> Option<Arc<Prefix>> {
        self.next.lock().unpoisoned().clone()
    }

    pub(crate) fn set_next(&self, next: Option<Arc<Prefix>>) {
        if next.is_some() {
            *self.retry_at.lock().unpoisoned() = None;
            *self.estimate.lock().unpoisoned() = None;
            self.corrupt_sources.lock().unpoisoned().clear();
            *self.corrupt_since.lock().unpoisoned() = None;
        }
        *self.next.lock().unpoisoned() = next;
    }

    pub(crate) fn is_paused(&self, now: Instant) -> bool {
        self.retry_at.lock().unpoisoned().is_some_and(|at| now < at)
    }

    pub(crate) fn pause_until(&self, retry_at: Instant) {
        *self.retry_at.lock().unpoisoned() = Some(retry_at);
    }

    /// Returns the last estimate if it is for `round`.
    pub(crate) fn estimate(&self, round: u64) -> Option<Estimate> {
        let estimate = self.estimate.lock().unpoisoned().clone();
        estimate.filter(|estimate| estimate.prefix.round == round)
    }

    pub(crate) fn set_estimate(&self, estimate: Estimate) {
        *self.estimate.lock().unpoisoned() = Some(estimate);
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

    pub(crate) fn is_corrupt_source(&self, broker: u32, round: u64) -> bool {
        self.corrupt_sources.lock().unpoisoned().get(&broker) == Some(&round)
    }

    pub(crate) fn add_corrupt_source(&self, broker: u32, round: u64) {
        (self.corrupt_sources.lock().unpoisoned()).insert(broker, round);
    }

    /// Records that all available prefixes are corrupt. Returns how long this has been the case.
    pub(crate) fn corrupt_for(&self, now: Instant) -> Duration {
        now - *self.corrupt_since.lock().unpoisoned().get_or_insert(now)
    }

    pub(crate) fn ran_at(&self) -> Option<Instant> {
        *self.ran_at.lock().unpoisoned()
    }

    pub(crate) fn set_ran_at(&self, now: Instant) {
        *self.ran_at.lock().unpoisoned() = Some(now);
    }

    pub(crate) fn dirty_stats(&self) -> DirtyStats {
        *self.dirty_stats.lock().unpoisoned()
    }

    pub(crate) fn set_dirty_stats(&self, dirty_stats: DirtyStats) {
        *self.dirty_stats.lock().unpoisoned() = dirty_stats;
    }

    /// Adds a prefix that is being replaced. The prefix of a never compacted log is empty, but
    /// readers of the Raft log still hold it.
    pub(crate) fn add_former(&self, former: Arc<Prefix>) {
        let mut all = self.former.lock().unpoisoned();
        // An earlier attempt to replace the prefix may have failed.
        if !all.iter().any(|known| Arc::ptr_eq(known, &former)) {
            all.push(former);
        }
    }

    /// Removes and returns the replaced prefixes that no longer have readers.
    pub(crate) fn take_unread(&self, now: Instant) -> Vec<Arc<Prefix>> {
        let mut lent = self.lent.lock().unpoisoned();
        lent.retain(|(_, requested_at)| now.duration_since(*requested_at) <= COPY_PIN_TIMEOUT);
        drop(lent);
        let mut former = self.former.lock().unpoisoned();
        let is_unread = |prefix: &mut Arc<Prefix>| Arc::strong_count(prefix) == 1;
        former.extract_if(.., is_unread).collect()
    }

    /// Keeps a prefix while another replica copies it.
    pub(crate) fn lend(&self, prefix: Arc<Prefix>, now: Instant) {
        let mut lent = self.lent.lock().unpoisoned();
        lent.retain(|(known, _)| known.round != prefix.round);
        lent.push((prefix, now));
    }

    /// Returns the lent prefix if it belongs to `round`.
    pub(crate) fn lent(&self, round: u64, now: Instant) -> Option<Arc<Prefix>> {
        let mut lent = self.lent.lock().unpoisoned();
        let (prefix, requested_at) = lent.iter_mut().find(|(prefix, _)| prefix.round == round)?;
        *requested_at = now;
        Some(Arc::clone(prefix))
    }

    /// Whether a reader or a copy may need Raft entries that the current prefix replaces.
    pub(crate) fn holds_log(&self) -> bool {
        !self.former.lock().unpoisoned().is_empty() || !self.lent.lock().unpoisoned().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefix(round: u64) -> Arc<Prefix> {
        Arc::new(Prefix {
            round,
            ..Prefix::default()
        })
    }

    #[test]
    fn a_former_prefix_is_kept_while_it_is_read_or_copied() {
        let (progress, start) = (Progress::default(), Instant::now());
        let read = prefix(1);
        progress.add_former(Arc::clone(&read));
        assert!(progress.take_unread(start).is_empty() && progress.holds_log());
        drop(read);
        assert_eq!(progress.take_unread(start), [prefix(1)]);
        assert!(!progress.holds_log());

        let copied = prefix(2);
        progress.lend(Arc::clone(&copied), start);
        // Another replica begins with a later round.
        progress.lend(prefix(4), start);
        progress.add_former(copied);
        let requested_at = start + COPY_PIN_TIMEOUT / 2;
        assert!(
            progress.lent(3, requested_at).is_none() && progress.lent(2, requested_at).is_some()
        );
        assert!(
            progress
                .take_unread(requested_at + COPY_PIN_TIMEOUT)
                .is_empty()
        );
        let late = requested_at + COPY_PIN_TIMEOUT + Duration::from_secs(1);
        assert_eq!(progress.take_unread(late), [prefix(2)]);
    }
}
