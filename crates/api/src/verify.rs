//! The query of `drave cluster verify`: the state of a replica, and digests of its records.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// Requests the state of one replica, and optionally a scan of its records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// Topic name.
    pub topic: String,
    /// Partition index.
    pub partition: i32,
    /// `None` requests only the replica's state.
    pub scan: Option<ScanRequest>,
}

/// The records to scan, and the level of detail of the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScanRequest {
    /// The broker limits the work of one request, so the scan may end earlier.
    pub offsets: Range<i64>,
    /// Whether [`Scan::spans`] lists every batch, or only the unreadable offsets.
    pub with_spans: bool,
}

/// A broker's response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The partition is not assigned to this broker.
    Unassigned {
        /// Whether the broker's former replica is not deleted yet.
        has_data: bool,
    },
    /// The replica can't be read at the moment, for example while it is being opened.
    NotReady,
    /// The replica's cleaner is behind, and the broker does not know yet which records it will
    /// remove. Each repetition of the request reads more of their keys.
    Compacting {
        /// The number of offsets whose keys remain to be read.
        offsets_left: i64,
        /// The offsets that keep the broker from reading further keys.
        unreadable: Vec<Span>,
    },
    /// The offsets in `state` were read after the scan.
    Replica {
        /// The replica's offsets and status.
        state: ReplicaState,
        /// `None` if no scan was requested.
        scan: Option<Scan>,
    },
}

/// The offsets and status of one replica, as seen by its broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaState {
    /// The Raft group id. A recreated topic has different group ids.
    pub group: u64,
    /// The number of applied Raft entries.
    pub applied: u64,
    /// The log start offset.
    pub log_start: i64,
    /// The offset after the last record of the applied entries.
    pub log_end: i64,
    /// The high watermark known to this replica.
    pub high_watermark: i64,
    /// The number of the last compaction permit or round when the request arrived, or 0.
    pub compaction_number: u64,
    /// The end of that permit. Before this offset, a scan covers only the records that compaction
    /// must keep, so its result depends on the permit.
    pub compaction_end: i64,
    /// Whether the broker refuses producers for lack of disk space.
    pub is_disk_full: bool,
}

/// The result of scanning a replica from the requested offset to `end`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    /// The offset at which the scan stopped, exclusive.
    pub end: i64,
    /// Bytes of the batches that were read.
    pub bytes: u64,
    /// The digest of all batches; `None` if some offsets are unreadable.
    pub digest: Option<u64>,
    /// Ascending and disjoint. Compaction or retention may remove the offsets between spans.
    pub spans: Vec<Span>,
}

/// One record batch or one unreadable range in a [`Scan`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The offsets that the span covers.
    pub offsets: Range<i64>,
    /// The result of reading these offsets.
    pub content: Content,
}

/// The result of reading a [`Span`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// The digest of one record batch.
    Batch(u64),
    /// The broker could not read the offsets.
    Unreadable {
        /// The error message, for the operator.
        reason: String,
        /// A log entry is corrupt, and the broker has started to repair it from another replica.
        is_being_repaired: bool,
    },
}
