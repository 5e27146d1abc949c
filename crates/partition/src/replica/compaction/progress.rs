//! [`Progress`]: the in-memory compaction state of one replica, including the prefixes that its log
//! does not serve yet or no longer serves.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_storage::Unpoisoned;
use tokio::time::Instant;

use super::dirty_stats::DirtyStats;
use super::lag::Lag;
use super::loans::Loans;
use crate::state::log::position::Position;
use crate::state::log::prefix::Prefix;

/// A replica logs at this interval that its compaction is postponed.
const POSTPONEMENT_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Result of a dry run.
#[derive(Clone, Debug)]
pub(crate) struct Estimate {
    pub prefix: Arc<Prefix>,
    /// From this time on, new records trigger another dry run.
    pub stale_at: Instant,
}

/// A period in which a replica's compaction is due or unfinished.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Behind {
    pub since: Instant,
    /// The dirty bytes at the start of the period.
    pub first_bytes: u64,
    /// The round of the prefix, and the dirty bytes that this round has left.
    pub left: (u64, u64),
}

#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// A complete prefix that a majority has not confirmed yet.
    next: Mutex<Option<Arc<Prefix>>>,
    /// Replaced prefixes, which are deleted once they have no readers.
    former: Mutex<Vec<Arc<Prefix>>>,
    pub(crate) loans: Mutex<Loans>,
    pub(crate) lag: Mutex<Lag>,
    /// The dirty part of the log at this replica's last check as the leader.
    dirty_stats: Mutex<DirtyStats>,
    /// Whether the leader is to check for a due round as soon as it has no other step.
    pub(crate) wants_check: AtomicBool,
    /// Whether the leader's last check found records that are due for compaction.
    pub(crate) is_due: AtomicBool,
    pub(crate) behind: Mutex<Option<Behind>>,
    /// The first request for a cleaner thread since the replica last had one.
    pub(crate) waiting_since: Mutex<Option<Instant>>,
    /// A position up to which the dirty keys fit into the key map, and when to look for a later one.
    pub(crate) round_end: Mutex<Option<(Position, Instant)>>,
    /// The earliest time at which to retry after a failed or interrupted step.
    retry_at: Mutex<Option<Instant>>,
    /// The estimated size of the next prefix, if the disk lacked space for the round's whole input.
    estimate: Mutex<Option<Estimate>>,
    /// When a postponement was last logged.
    postponement_logged_at: Mutex<Option<Instant>>,
    /// Brokers whose prefix was corrupt, each with the round of that prefix.
    corrupt_sources: Mutex<BTreeMap<u32, u64>>,
    /// The time since which all available sources have had a corrupt prefix.
    corrupt_since: Mutex<Option<Instant>>,
    /// The wait of a reassignment, and the confirmed round that it is for.
    pub(crate) awaited_round: Mutex<Option<(u64, u64)>>,
    /// A term and a round, and the time since which only an unreachable replica may have the round.
    pub(crate) absent_since: Mutex<Option<([u64; 2], Instant)>>,
    /// Held while prefixes are written or replaced.
    pub busy: tokio::sync::Mutex<()>,
    /// Held by the task that takes this replica's steps.
    pub driver: Arc<tokio::sync::Mutex<()>>,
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
        self.retry_at.lock().unpoisoned().take_if(|at| *at <= now);
        self.is_interrupted()
    }

    /// Whether a pause has begun since [`Progress::is_paused`] last returned `false`.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.retry_at.lock().unpoisoned().is_some()
    }

    /// Delays the next step, and ends a running round.
    pub(crate) fn pause_until(&self, until: Instant) {
        let mut retry_at = self.retry_at.lock().unpoisoned();
        *retry_at = Some(until).max(*retry_at);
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
    pub(crate) fn take_unread(&self) -> Vec<Arc<Prefix>> {
        let mut former = self.former.lock().unpoisoned();
        let is_unread = |prefix: &mut Arc<Prefix>| Arc::strong_count(prefix) == 1;
        former.extract_if(.., is_unread).collect()
    }

    /// The position from which the readers of former prefixes and the borrowers need the Raft log.
    pub(crate) fn held_from(&self) -> Option<Position> {
        // A lent prefix stays among the former ones for as long as its loan has it.
        let read = self
            .former
            .lock()
            .unpoisoned()
            .iter()
            .map(|it| it.end)
            .min();
        let lent = self.loans.lock().unpoisoned().log_start();
        read.into_iter().chain(lent).min()
    }
}
