//! The log that holds the registry's state. In a broker it is the partition of `__schemas`.

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// A keyed record. Compaction keeps the last record of each key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Names the part of the state that the record replaces.
    pub key: Bytes,
    /// Never a tombstone, because a lagging broker can miss tombstones.
    pub value: Bytes,
}

/// The state of the log at a moment during the call of [`Log::head`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The topic id, or 0 if the topic does not exist. A different id means a different log.
    pub log_id: u128,
    /// Every append that was acknowledged before the call is below this offset.
    pub end_offset: i64,
    /// Changes whenever acknowledged appends may have been lost, as in a restore. The next
    /// registration then skips ids, because clients may have cached the lost ones.
    pub history: u128,
    /// Whether a mirror copies another registry into this one. Only that mirror may write.
    pub is_mirrored: bool,
}

/// The result of [`Log::read`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// As in [`Head`]. If the id differs from the requested id, the records start at the beginning
    /// of the log.
    pub log_id: u128,
    /// Committed records, in order. The last one ends its batch.
    pub records: Vec<Record>,
    /// The offset of the next read.
    pub next_offset: i64,
}

/// The result of [`Log::append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appended {
    /// The records are committed at the expected offset.
    Committed,
    /// The log has changed, and nothing was appended.
    Conflict,
}

/// Why the log cannot be used at present. After an append, the outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unavailable(pub String);

/// The total size of the keys and values that [`Log::append`] must accept.
pub const APPEND_BYTES_MAX: usize = 8 << 20;

/// A replicated log with a conditional append. Every call returns within seconds, except that
/// [`Log::read`] may wait for a change.
pub trait Log: Send + Sync + 'static {
    /// A linearizable read of the log's state.
    fn head(&self) -> BoxFuture<'_, Result<Head, Unavailable>>;

    /// Returns the records from `offset` on. If there are none, it waits for a change of the log,
    /// and may then return none.
    fn read(&self, log_id: u128, offset: i64) -> BoxFuture<'_, Result<Fetched, Unavailable>>;

    /// Whether the registry must do all its work on the caller's thread, so that a simulation is
    /// deterministic.
    fn never_blocks(&self) -> bool {
        false
    }

    /// Appends one batch if the log still has the id and the end offset of `head`. If the topic
    /// does not exist, it creates the topic and returns [`Appended::Conflict`].
    fn append(
        &self,
        head: Head,
        records: Vec<Record>,
    ) -> BoxFuture<'_, Result<Appended, Unavailable>>;
}
