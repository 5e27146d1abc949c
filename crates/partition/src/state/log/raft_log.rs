//! The Raft log with a partition's records, behind a trait for tests.

use bytes::Bytes;
use drave_raft::Replica;
use drave_storage::{Block, Entry, SharedLog, StorageError};

use super::position::RaftIndex;

/// Access to the Raft log of a group and to its key-value pairs.
pub trait RaftLog {
    /// The underlying log in the store, which holds the runs of compacted prefixes.
    fn store(&self) -> &SharedLog;

    /// Index of the first entry that is not purged.
    fn first_index(&self) -> RaftIndex;

    /// See [`drave_storage::Log::read_tail`].
    fn tail(&self, from: RaftIndex, to: RaftIndex, bytes_max: usize) -> Option<Vec<Entry>>;

    /// See [`drave_storage::Log::read_aligned`]. Blocks.
    fn entries(
        &self,
        from: RaftIndex,
        to: RaftIndex,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError>;

    /// See [`drave_storage::Log::read_block`]. Blocks.
    fn block(
        &self,
        from: RaftIndex,
        to: RaftIndex,
        bytes_max: usize,
    ) -> Result<Block, StorageError> {
        Ok(Block::copy_of(&self.entries(from, to, bytes_max)?))
    }

    /// See [`drave_storage::Log::bytes_from`]. Blocks.
    fn bytes_from(&self, index: RaftIndex) -> Result<u64, StorageError>;

    /// See [`drave_storage::Log::get_at_or_before`]. Blocks.
    fn key_at_or_before(
        &self,
        prefix: &[u8],
        key: &[u8],
    ) -> Result<Option<(Bytes, Bytes)>, StorageError>;

    /// See [`drave_storage::Log::scan`]. Blocks.
    fn keys(
        &self,
        from: &[u8],
        to: &[u8],
        count_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError>;
}

impl RaftLog for Replica {
    fn store(&self) -> &SharedLog {
        self.log()
    }

    fn first_index(&self) -> RaftIndex {
        RaftIndex(self.log().state().first_index())
    }

    fn tail(&self, from: RaftIndex, to: RaftIndex, bytes_max: usize) -> Option<Vec<Entry>> {
        self.read_tail(from.0, to.0, bytes_max)
    }

    fn entries(
        &self,
        from: RaftIndex,
        to: RaftIndex,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        self.read_blocking(from.0, to.0, bytes_max)
    }

    fn block(
        &self,
        from: RaftIndex,
        to: RaftIndex,
        bytes_max: usize,
    ) -> Result<Block, StorageError> {
        self.read_block(from.0, to.0, bytes_max)
    }

    fn bytes_from(&self, index: RaftIndex) -> Result<u64, StorageError> {
        self.bytes_from_blocking(index.0)
    }

    fn key_at_or_before(
        &self,
        prefix: &[u8],
        key: &[u8],
    ) -> Result<Option<(Bytes, Bytes)>, StorageError> {
        self.log().get_at_or_before(prefix, key)
    }

    fn keys(
        &self,
        from: &[u8],
        to: &[u8],
        count_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        self.log().scan(from, to, count_max)
    }
}
