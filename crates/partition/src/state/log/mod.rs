//! The log of a partition: record batches in offset order.
//!
//! The layers above read, search and delete records by offset. Only this module knows that records
//! are stored in Raft log entries, whose indexes differ from offsets.
//!
//! [`scan`] reads compacted batches from the [`prefix`] and all other batches from the Raft log,
//! whose newest entries are in memory. The log begins at the *local* log start offset: see
//! [`crate::state::tiers`] for earlier records.

mod aborted;
pub(crate) mod batch;
mod collector;
mod cursors;
mod dead;
mod epochs;
pub(crate) mod expiry;
pub mod export;
mod in_place;
mod index;
pub(crate) mod keys;
mod locate;
pub(crate) mod piece;
pub(crate) mod position;
pub mod prefix;
mod prefix_reader;
pub(crate) mod prefix_store;
pub(crate) mod raft_log;
pub mod read;
mod records;
mod remnant;
pub mod retained;
pub(crate) mod round_prefix;
mod round_store;
pub(crate) mod salvage;
pub(crate) mod scan;
mod spans;
pub(crate) mod state;
pub mod stored;
pub mod times;
mod uncompacted;

#[cfg(test)]
pub(crate) mod tests;

use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex};

use arc_swap::{ArcSwap, ArcSwapOption};
use drave_raft::{FormatError, Replica};
use drave_storage::{SharedLog, StorageError};

use super::view::PartitionView;
use position::Position;
use prefix::Prefix;
use raft_log::RaftLog;

/// The log of one replica of a partition.
pub struct PartitionLog<R = Replica> {
    view: Arc<PartitionView>,
    raft: R,
    /// The index has no points before this offset.
    index_start: AtomicI64,
    /// The stored dead batches of entries before this index may be deleted.
    dead_start: AtomicU64,
    /// Position of the first retained entry, once it is known. Earlier entries may be purged.
    first: ArcSwapOption<Position>,
    /// Readers keep the prefix they started with. A replaced one is deleted after its last reader.
    prefix: ArcSwap<Prefix>,
    /// Held while the prefix is replaced.
    prefix_writer: Mutex<()>,
    formers: prefix_store::Formers,
    /// The run of the next piece.
    next_run: AtomicU64,
    searches: expiry::Searches,
    cursors: cursors::Cursors,
}

impl<R: RaftLog> PartitionLog<R> {
    /// The underlying log in the store, which holds the runs of compacted prefixes.
    pub fn store(&self) -> &SharedLog {
        self.raft.store()
    }
}

impl<R> PartitionLog<R> {
    /// Creates a log that reads the entries of `raft` up to the committed end in `view`.
    pub(crate) fn new(view: Arc<PartitionView>, raft: R) -> PartitionLog<R> {
        PartitionLog {
            view,
            raft,
            index_start: AtomicI64::new(0),
            dead_start: AtomicU64::new(0),
            first: ArcSwapOption::empty(),
            prefix: ArcSwap::default(),
            prefix_writer: Mutex::default(),
            formers: prefix_store::Formers::default(),
            next_run: AtomicU64::new(prefix_store::FIRST_RUN),
            searches: expiry::Searches::default(),
            cursors: cursors::Cursors::default(),
        }
    }

    /// The compacted prefix, which is empty if the log was never compacted.
    pub fn prefix(&self) -> Arc<Prefix> {
        self.prefix.load_full()
    }
}

/// Why reading a partition's log failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// A read from memory needs records that are on disk.
    #[error("the records are not in memory")]
    NotInMemory,
    /// The store returned an error.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// An index record can't be decoded.
    #[error("the partition's index is corrupt: {0}")]
    Index(#[from] FormatError),
    /// The offset is before the log start offset or after the high watermark.
    #[error("offset {offset} is not within {start}..={end}")]
    OutOfRange {
        /// The requested offset.
        offset: i64,
        /// Log start offset.
        start: i64,
        /// High watermark.
        end: i64,
    },
    /// Committed records are neither in the Raft log nor in the compacted prefix of this replica.
    #[error("this replica does not have the records at Raft index {index}")]
    Missing {
        /// Raft index of the missing records.
        index: u64,
    },
    /// The compacted prefix lacks batches that were written to it.
    #[error("the compacted log lacks records from offset {offset} on")]
    Incomplete {
        /// The first offset of the section that lacks batches.
        offset: i64,
    },
    /// The disk space for a piece of the compacted prefix can't be reserved.
    #[error("compaction needs {bytes} bytes of free disk space")]
    NoSpace {
        /// Disk space that is needed.
        bytes: u64,
    },
    /// The broker is stopping, or the compaction of the replica is interrupted.
    #[error("the broker is stopping")]
    Stopping,
}
