//! The import state of a partition. Persisted in its checkpoints.

use drave_api::mirror::OpenTransaction;
use drave_protocol::batch_layout::CRC;
use drave_protocol::batches::Batch;
use serde::{Deserialize, Serialize};

/// The state of a partition's import, present once the import has begun.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    /// The newest batch from the source.
    pub last: Option<Fingerprint>,
    /// The offset after the last batch with fewer records than offsets.
    pub sparse_end: i64,
    /// How the import ended; `None` while it is in progress and producers are rejected.
    pub ended: Option<Ended>,
}

/// Identifies a source batch, to detect that the source has replaced it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    /// The batch's first offset.
    pub base_offset: i64,
    /// The offset after the batch.
    pub end_offset: i64,
    /// The leader epoch in the source.
    pub leader_epoch: i32,
    /// The number of records, which compaction can reduce.
    pub record_count: i32,
    /// The greatest timestamp.
    pub timestamp: i64,
    /// The batch's checksum.
    pub crc: u32,
}

impl Fingerprint {
    /// Reads the header of a batch as the source has served it.
    pub fn of(batch: &Batch<'_>) -> Fingerprint {
        Fingerprint {
            base_offset: batch.base_offset(),
            end_offset: batch.base_offset().saturating_add(batch.offset_count()),
            leader_epoch: batch.leader_epoch(),
            record_count: batch.record_count(),
            timestamp: batch.timestamp_max(),
            crc: CRC.of(batch.bytes),
        }
    }
}

/// The end of an import.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    /// The offset after the last batch from the source.
    pub offset: i64,
    /// The time of the entry, in ms since 1970.
    pub at_ms: i64,
    /// The transactions that were aborted.
    pub aborted: Vec<OpenTransaction>,
}
