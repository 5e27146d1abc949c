//! The interface of the store: many logs on one disk.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::durations::DurationCounts;
use crate::erasure::Erasures;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::log::SharedLog;
use crate::scrub::cursor::{ScrubCursor, ScrubStep};
use crate::space::ledger::Ledger;

/// Load of a store, for metrics.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StoreActivity {
    /// Durations of the syncs.
    pub syncs: DurationCounts,
    /// Bytes that are queued or waiting to be queued.
    pub queued_bytes: usize,
    /// Bytes that are written and not synced.
    pub unsynced_bytes: usize,
    /// Bytes in memtables, which are still to be written to tables.
    pub unflushed_bytes: u64,
    /// Bytes of the journal's files.
    pub journal_bytes: u64,
    /// Bytes that garbage collection has moved.
    pub gc_moved_bytes: u64,
    /// Bytes that were written as packs.
    pub packed_bytes: u64,
    /// The time for which writes have waited, because packing was behind.
    pub pack_wait: Duration,
}

/// Storage for many logs.
pub trait LogStore: Send + Sync + 'static {
    /// Returns a group's log, which is empty for a new group. Loads it if necessary. May block.
    fn log(&self, group: GroupId) -> Result<SharedLog, StorageError>;

    /// Returns every group that is not empty. May block.
    fn groups(&self) -> Result<Vec<GroupId>, StorageError>;

    /// Milliseconds since the last completed sync. Heartbeats carry it to the peers.
    fn last_sync_age_ms(&self) -> u64;

    /// Runs `work`, and lets the writes that it submits share a sync. The writes may be delayed
    /// until `work` returns, so `work` must not block, and must not write to another store.
    fn batch(&self, work: &mut dyn FnMut()) {
        work();
    }

    /// The duration of a sync without data. Zero unless slow syncs have made the store measure it.
    fn sync_floor(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns the current load.
    fn activity(&self) -> StoreActivity;

    /// The ledger of the store's disk. `None` for a store without a disk.
    fn ledger(&self) -> Option<&Arc<Ledger>> {
        None
    }

    /// Updates the ledger from the file system. May block.
    fn measure_space(&self) -> io::Result<()> {
        Ok(())
    }

    /// Describes a background job whose last attempt has failed. The store retries the job.
    fn housekeeping_failure(&self) -> Option<String> {
        None
    }

    /// Rewrites small entries as contiguous packs from now on, within `interval` of their write.
    /// The first pack raises the format version, so releases without packs refuse the store.
    fn start_packing(&self, _interval: Duration) {}

    /// The deletions whose bytes may still be in a file. `None` for a store without files.
    fn erasures(&self) -> Option<&Erasures> {
        None
    }

    /// Starts to erase in the background, if [`Erasures::is_due`].
    fn start_erasure(&self) {}

    /// The files that may have deleted records, but that the store never erases: journal files
    /// without a valid header, and the blob files of format version 1. May block.
    fn unerasable_files(&self) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    /// Takes the corrupt entries that background jobs have found. Each is a
    /// [`StorageError::Corrupt`], and keeps its segment in use until [`crate::Write::Repair`].
    fn take_corrupt_entries(&self) -> Vec<StorageError> {
        Vec::new()
    }

    /// Retries reading the tables for which the device has returned an I/O error. Returns a
    /// [`StorageError::DatabaseCorrupt`] for each one that is still unreadable. May block.
    fn unreadable_tables(&self) -> Vec<StorageError> {
        Vec::new()
    }

    /// Whether no call ever waits for a device or another thread. Callers then need no separate
    /// thread for the methods that may block.
    fn never_blocks(&self) -> bool {
        false
    }

    /// Reads a few MiB from the device at `cursor` and verifies them. Corruption is part of the
    /// result, and the store stays open. A store without a device has nothing to read. May block.
    fn scrub(&self, _cursor: &ScrubCursor) -> Result<ScrubStep, StorageError> {
        Ok(ScrubStep::default())
    }

    /// Waits until all submitted writes are durable.
    fn flush(&self) -> Result<(), StorageError>;

    /// Flushes the memtables before a shutdown, so that the next startup replays nothing.
    fn flush_tables(&self) -> Result<(), StorageError> {
        Ok(())
    }
}

/// A reference-counted store handle.
pub type SharedStore = Arc<dyn LogStore>;
