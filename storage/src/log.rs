//! The interface of one log: the storage operations that a Raft group needs.
//!
//! Writes are asynchronous. Appended entries are in the tail cache before `submit` returns, so they
//! are readable immediately. A write's completion callback runs on a thread of the store once the
//! write is durable. The callbacks of one group run in submission order.
//!
//! Besides its entries, a group has *runs*. A run is a sorted sequence of records that is
//! independent of the log. The group's owner appends to a run in order, and deletes either a prefix
//! or the whole run.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use crate::block::{Block, BlockEntry, Buffer};
use crate::error::StorageError;
use crate::limits::RECORD_OVERHEAD_BYTES;

/// One entry of a log.
///
/// `tag` and `stamp` belong to the proposer; the store does not interpret them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Position in the log; the first entry has index 0.
    pub index: u64,
    /// Term in which the entry was proposed.
    pub term: u64,
    /// Kind of the entry.
    pub tag: u8,
    /// Proposer's clock, ms since 1970.
    pub stamp: i64,
    /// CRC-32C of `payload`, computed where it was first received.
    pub checksum: u32,
    /// Content of the entry.
    pub payload: Bytes,
}

impl Entry {
    /// An entry with a valid checksum, and without tag and stamp.
    #[cfg(test)]
    pub(crate) fn of(index: u64, term: u64, payload: Bytes) -> Entry {
        Entry {
            index,
            term,
            tag: 0,
            stamp: 0,
            checksum: crc_fast::crc32_iscsi(&payload),
            payload,
        }
    }

    /// Returns the bytes that the entry counts against byte limits.
    pub fn weight(&self) -> usize {
        RECORD_OVERHEAD_BYTES + self.payload.len()
    }
}

impl Block {
    /// Copies consecutive entries.
    pub fn copy_of(entries: &[Entry]) -> Block {
        let bytes = entries.iter().map(|entry| entry.payload.len()).sum();
        let mut buffer = Vec::with_capacity(bytes);
        let entries = entries.iter().map(|entry| {
            let start = buffer.len();
            buffer.extend_from_slice(&entry.payload);
            BlockEntry {
                term: entry.term,
                tag: entry.tag,
                payload: start..buffer.len(),
            }
        });
        Block {
            entries: entries.collect(),
            buffer: Buffer::Heap(buffer),
            is_partial: false,
        }
    }
}

/// Where a term begins in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TermStart {
    /// The term.
    pub term: u64,
    /// Index of the term's first entry in this log.
    pub index: u64,
}

/// State of a group's state machine after applying everything up to `index`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// Last applied index in the state.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    /// The encoded state. It is opaque to the store, and versioned by its owner.
    pub bytes: Bytes,
}

/// The stored state of a group, excluding its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// Index and term of the last purged entry, if any was purged.
    pub purged: Option<(u64, u64)>,
    /// Index and term of the last entry; `purged` if the log is empty.
    pub last: Option<(u64, u64)>,
    /// Vote record as last submitted.
    pub vote: Option<Bytes>,
    /// First index of every term in the log, ascending. After a purge, the first remaining term
    /// starts at the first remaining entry.
    pub term_starts: Vec<TermStart>,
    /// Indexes of the stored checkpoints, ascending. A long log has many, so clones share them.
    pub checkpoints: Arc<Vec<u64>>,
}

/// Called once: when a write is durable, or with the store's fatal error.
pub type Completion = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A record of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunRecord {
    /// The record's position in the run. Positions ascend, with gaps.
    pub position: u64,
    /// Content of the record.
    pub bytes: Bytes,
}

/// One change to one group. Changes of a group take effect in the order of submission.
#[derive(Clone, Debug)]
pub enum Write {
    /// Appends entries. The first index must follow the last one in the log.
    Append(Vec<Entry>),
    /// Deletes every entry with an index above `last`; `None` deletes all.
    Truncate {
        /// Last index to keep.
        last: Option<u64>,
    },
    /// Replaces the vote record.
    Vote(Bytes),
    /// Deletes the entries up to and including `index`, and the checkpoints below it. An empty or
    /// shorter log then starts after `index`.
    Purge {
        /// Last index to delete.
        index: u64,
        /// Term of that entry.
        term: u64,
    },
    /// Stores a checkpoint and, atomically with it, key-value pairs. Every older checkpoint above
    /// the purge point is deleted unless its index is in `keep`.
    Checkpoint {
        /// The new checkpoint.
        checkpoint: Checkpoint,
        /// Indexes of older checkpoints that stay.
        keep: Vec<u64>,
        /// The same format as in [`Write::Keys`].
        keys: Vec<(Bytes, Option<Bytes>)>,
    },
    /// Puts (`Some`) and deletes (`None`) key-value pairs of the group's owner, which the store
    /// does not interpret.
    Keys(Vec<(Bytes, Option<Bytes>)>),
    /// Deletes the owner's pairs with `from <= key < to`, in constant time. Each such write slows
    /// down reads until the next flush, so [`Write::Keys`] is better for a few pairs.
    DeleteKeys {
        /// The first key to delete.
        from: Bytes,
        /// The first key to keep.
        to: Bytes,
    },
    /// Appends records to a run.
    Run {
        /// Number of the run.
        run: u64,
        /// The records, ascending.
        records: Vec<RunRecord>,
    },
    /// Deletes the records of a run that are before a position.
    TrimRun {
        /// Number of the run.
        run: u64,
        /// Position of the first record to keep; `u64::MAX` deletes the run.
        before: u64,
    },
    /// Replaces corrupt payloads with another replica's copies, matched by index and term. Entries
    /// that are intact, purged or of another term in this log are left unchanged.
    Repair(Vec<Entry>),
    /// Deletes the group with everything in it, and frees its space.
    Drop,
}

/// The write and its completion, returned when submitting them would block.
pub type WouldBlock = (Write, Option<Completion>);

/// The log of one group, with its state and key-value pairs. All handles of an open group share it,
/// and keep its store open.
///
/// `state` and `read_tail` never touch the disk, nor does `submit` while the queue has space. After
/// [`Write::Drop`], further writes have no effect; to use the group again, open it again.
pub trait Log: Send + Sync + 'static {
    /// Returns the state after the last submitted write, durable or not.
    fn state(&self) -> GroupState;

    /// Queues a write. Waits while the queue is full.
    fn submit(&self, write: Write, completion: Option<Completion>);

    /// Like [`Log::submit`], but returns the write instead of waiting for the queue or the disk.
    fn try_submit(&self, write: Write, completion: Option<Completion>) -> Result<(), WouldBlock> {
        self.submit(write, completion);
        Ok(())
    }

    /// Reads the entries in `from..to` from memory, up to a weight of `bytes_max` but at least one
    /// entry. Returns `None` if `from` is no longer in memory.
    fn read_tail(&self, from: u64, to: u64, bytes_max: usize) -> Option<Vec<Entry>>;

    /// Entries of `from..to`, from memory or disk: at most `bytes_max` of weight, but at least one.
    /// Ends early at the end of the log, at a purged index or before a corrupt entry; fails if the
    /// first entry is corrupt. May block.
    fn read(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<Entry>, StorageError>;

    /// Like [`Log::read`], but may return fewer entries, so that a following read needs none of the
    /// same bytes from the disk. Returns at least one entry if [`Log::read`] would.
    fn read_aligned(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        self.read(from, to, bytes_max)
    }

    /// As [`Log::read_aligned`], into one buffer. `bytes_max` is approximate. The store keeps no
    /// copy, so this suits only large reads that are used entirely.
    fn read_block(&self, from: u64, to: u64, bytes_max: usize) -> Result<Block, StorageError> {
        Ok(Block::copy_of(&self.read_aligned(from, to, bytes_max)?))
    }

    /// Returns the indexes of the entries from `from` on that have this tag, without reading
    /// payloads. The log must not be written concurrently. May block.
    fn tagged(&self, from: u64, tag: u8) -> Result<Vec<u64>, StorageError>;

    /// Returns the checkpoint at exactly `index`. May block.
    fn checkpoint(&self, index: u64) -> Result<Option<Checkpoint>, StorageError>;

    /// Returns the value of `key` among the owner's pairs. May block.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Returns the last pair with a key `<= key` that starts with `prefix`. May block.
    fn get_at_or_before(
        &self,
        prefix: &[u8],
        key: &[u8],
    ) -> Result<Option<(Bytes, Bytes)>, StorageError>;

    /// Returns the pairs with `from <= key < to`, ascending, at most `count_max`. May block.
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        count_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError>;

    /// Returns the numbers of all runs, ascending. May block.
    fn runs(&self) -> Result<Vec<u64>, StorageError>;

    /// Returns the position of the last record of a run that is not after `position`. May block.
    fn run_position(&self, run: u64, position: u64) -> Result<Option<u64>, StorageError>;

    /// Returns a run's records from `position` on: up to `bytes_max`, but at least one. May block.
    fn read_run(
        &self,
        run: u64,
        position: u64,
        bytes_max: usize,
    ) -> Result<Vec<RunRecord>, StorageError>;

    /// Returns the file with the payload of an entry, if a bounded search finds it. May block.
    fn file_of(&self, index: u64) -> Option<PathBuf>;

    /// Bytes of the entries on disk, approximately. May block.
    fn size_on_disk(&self) -> u64;

    /// Payload bytes of the entries from `index` on. May block.
    fn bytes_from(&self, index: u64) -> Result<u64, StorageError>;

    /// Same as [`crate::LogStore::never_blocks`].
    fn never_blocks(&self) -> bool {
        false
    }
}

/// A reference-counted log handle.
pub type SharedLog = Arc<dyn Log>;
