//! The state that a partition's state machine publishes to readers.
//!
//! The state machine is the only writer of the replicated state. It takes the lock once per entry
//! and a reader takes it for one lookup, so waits are short.
//!
//! Every change of the published offsets must notify the waiters afterwards, because fetch sessions
//! do not read a partition again until then.

use std::ops::Range;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use drave_raft::Applied;
use drave_storage::Unpoisoned;

use super::compaction::permits::Permits;
use super::compaction::rounds::Rounds;
use super::conditions::Conditions;
use super::held_entries::{Ends, HeldEntries, HighWatermarkHold};
use super::import::state::Import;
use super::isolation::Isolation;
use super::log::state::LogState;
use super::producers::Producers;
use super::share::stored::{DiscardedLetters, SharePartitions};
use super::tiers::manifest::Manifest;
use super::waiters::Waiters;

/// The state that the lock protects.
#[derive(Debug, Default)]
pub struct Shared {
    /// The greatest timestamp of all appended entries: the state machine's clock.
    pub clock: i64,
    /// Offsets, leader epochs and the index.
    pub log: LogState,
    /// Idempotent producers and their transactions.
    pub producers: Producers,
    /// The remembered refusals of conditional appends.
    pub conditions: Conditions,
    /// Compaction from feature level 16 on.
    pub permits: Permits,
    /// Compaction below feature level 16.
    pub rounds: Rounds,
    /// Share groups.
    pub shares: SharePartitions,
    /// The hold on the high watermark, which every leader respects.
    pub withheld: Option<HighWatermarkHold>,
    /// Set if a mirror has written to this log.
    pub import: Option<Box<Import>>,
    /// Set once the partition has used remote storage.
    pub manifest: Option<Arc<Manifest>>,
    /// Bytes of the batches that this replica has applied. Not persisted.
    pub appended_bytes: u64,
    /// The number of checkpoints that this replica has restored. Not persisted.
    pub restores: u64,
    /// Dead letters that were discarded in the current leader epoch, and are not reported yet. Not
    /// persisted.
    pub discarded_letters: DiscardedLetters,
}

impl Shared {
    /// The earliest offset in either tier.
    pub fn log_start_offset(&self) -> i64 {
        (self.manifest.as_ref()).map_or(self.log.start_offset(), |it| it.start_offset)
    }

    /// Computes the partition's offsets from the log and the open transactions.
    pub fn offsets(&self) -> Offsets {
        let (log_start_offset, high_watermark) = (self.log_start_offset(), self.log.next_offset());
        let first_open = self.producers.first_open_offset();
        Offsets {
            log_start_offset,
            // Records of an open transaction may have been deleted.
            last_stable_offset: first_open.unwrap_or(high_watermark).max(log_start_offset),
            high_watermark,
        }
    }
}

/// The offsets of a partition that Fetch responses report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offsets {
    /// The earliest offset that can be fetched.
    pub log_start_offset: i64,
    /// Offset below which every transaction has ended.
    pub last_stable_offset: i64,
    /// Offset after the last record that is visible to readers.
    pub high_watermark: i64,
}

/// The state of a partition that its state machine publishes to readers.
#[derive(Debug, Default)]
pub struct PartitionView {
    shared: RwLock<Shared>,
    high_watermark: AtomicI64,
    last_stable_offset: AtomicI64,
    log_start_offset: AtomicI64,
    local_start_offset: AtomicI64,
    /// Committed entries that are not visible to readers yet.
    pub(crate) withheld: HeldEntries,
    /// The fetches and fetch sessions that watch this partition.
    pub waiters: Waiters,
}

impl PartitionView {
    /// Creates the view of an empty log whose current leader epoch is `term`.
    pub(crate) fn empty(term: u64) -> PartitionView {
        let view = PartitionView::default();
        view.write().log.observe(Applied {
            index: 0,
            term,
            stamp: 0,
        });
        view
    }

    /// Returns the offset after the last record that is visible to readers.
    pub fn high_watermark(&self) -> i64 {
        self.high_watermark.load(Ordering::SeqCst)
    }

    /// Offset below which every transaction has ended.
    pub fn last_stable_offset(&self) -> i64 {
        self.last_stable_offset.load(Ordering::SeqCst)
    }

    /// The earliest offset that can be fetched. Does not take the lock.
    pub fn log_start_offset(&self) -> i64 {
        self.log_start_offset.load(Ordering::SeqCst)
    }

    /// The earliest offset on local disks. Does not take the lock.
    pub fn local_start_offset(&self) -> i64 {
        self.local_start_offset.load(Ordering::SeqCst)
    }

    /// Returns the offsets that exist only in remote storage.
    pub fn remote_offsets(&self) -> Range<i64> {
        // A trim updates the log start offset before the local one. With this read order, a
        // concurrent trim never looks like an eviction.
        let end = self.local_start_offset();
        self.log_start_offset()..end
    }

    /// Reads the offsets without taking the lock, so they may stem from different entries.
    pub fn offsets(&self) -> Offsets {
        // Read the highest offset last, so that it stays the highest even if entries are applied
        // concurrently.
        Offsets {
            log_start_offset: self.log_start_offset(),
            last_stable_offset: self.last_stable_offset(),
            high_watermark: self.high_watermark(),
        }
    }

    /// Returns the offset after the last record that is visible at this isolation level.
    pub fn end_offset(&self, isolation: Isolation) -> i64 {
        match isolation {
            Isolation::ReadUncommitted => self.high_watermark(),
            Isolation::ReadCommitted => self.last_stable_offset(),
        }
    }

    /// Locks the state for reading. The guard must never be held across a wait.
    pub fn read(&self) -> RwLockReadGuard<'_, Shared> {
        self.shared.read().unpoisoned()
    }

    /// Locks the state for the state machine.
    pub fn write(&self) -> RwLockWriteGuard<'_, Shared> {
        self.shared.write().unpoisoned()
    }

    /// Offset after the last committed record, even if it is above the high watermark.
    pub fn log_end(&self) -> i64 {
        self.read().log.next_offset()
    }

    /// Publishes the offsets in `shared` after `entry` was applied.
    pub(crate) fn publish(&self, shared: &Shared, entry: Applied) {
        let (before, now) = (self.offsets(), shared.offsets());
        assert!(
            now.high_watermark >= before.high_watermark
                && now.last_stable_offset >= before.last_stable_offset
                && now.log_start_offset >= before.log_start_offset,
            "offsets never decrease"
        );
        let ends = Ends {
            high_watermark: now.high_watermark,
            last_stable_offset: now.last_stable_offset,
        };
        if !self.withheld.add(entry, ends) {
            return self.reset(shared);
        }
        // Deleted records are never held back.
        self.show(Ends {
            high_watermark: shared.log.start_offset(),
            last_stable_offset: shared.log.start_offset(),
        });
        self.publish_starts(shared);
    }

    /// Publishes the start offsets. This is the last step of publishing offsets.
    fn publish_starts(&self, shared: &Shared) {
        (self.log_start_offset).store(shared.log_start_offset(), Ordering::SeqCst);
        (self.local_start_offset).store(shared.log.start_offset(), Ordering::SeqCst);
        self.waiters.mark_changed();
    }

    /// Holds back the committed records from `offset` on, while this replica leads `term` and too
    /// few replicas have synced them.
    pub fn take_back(&self, term: u64, offset: i64) {
        // No entry can be applied while the lock is held.
        let shared = self.read();
        if shared.log.has_term_after(term) {
            return;
        }
        let now = shared.offsets();
        let last = Applied {
            index: shared.log.applied_end().0 - 1,
            term,
            stamp: 0,
        };
        self.withheld.begin(term);
        let ends = Ends {
            high_watermark: now.high_watermark,
            last_stable_offset: now.last_stable_offset,
        };
        if self.withheld.add(last, ends) {
            // Deleted records are never held back.
            let offset = offset.max(shared.log.start_offset());
            (self.high_watermark).store(offset, Ordering::SeqCst);
            (self.last_stable_offset).fetch_min(offset, Ordering::SeqCst);
            self.waiters.mark_changed();
        }
    }

    /// Advances the high watermark and the last stable offset to `ends`.
    fn show(&self, ends: Ends) {
        (self.high_watermark).fetch_max(ends.high_watermark, Ordering::SeqCst);
        (self.last_stable_offset).fetch_max(ends.last_stable_offset, Ordering::SeqCst);
    }

    /// Exposes the entries of `term` before `synced_end` to readers.
    pub(crate) fn release(&self, term: u64, synced_end: u64) {
        if (self.withheld).release(term, synced_end, |ends| self.show(ends)) {
            self.waiters.wake_all();
        }
    }

    /// Exposes all entries to readers, and stops holding back entries of `term`.
    pub(crate) fn release_all(&self, term: u64) {
        if self.withheld.end(term, |ends| self.show(ends)) {
            self.waiters.wake_all();
        }
    }

    /// Publishes the offsets in `shared` after a checkpoint was restored.
    pub(crate) fn reset(&self, shared: &Shared) {
        let now = shared.offsets();
        (self.high_watermark).store(now.high_watermark, Ordering::SeqCst);
        (self.last_stable_offset).store(now.last_stable_offset, Ordering::SeqCst);
        self.publish_starts(shared);
    }
}
