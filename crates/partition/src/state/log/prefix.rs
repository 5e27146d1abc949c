//! The compacted prefix of a log: the output of a compaction round, stored as a run in the store.
//!
//! A replica reads the records before [`Prefix::end`] from the prefix, and later records from the
//! Raft log. The batch headers in a prefix contain their final offsets and leader epochs. There can
//! be offset gaps between the batches.

use std::ops::ControlFlow;

use bytes::Bytes;
use drave_protocol::batches::Batches;
use drave_raft::{FormatError, codec};
use serde::{Deserialize, Serialize};

use super::batch::{LogBatch, read_size};
use super::position::{Offset, Position};
use super::raft_log::RaftLog;
use super::{PartitionLog, ReadError};
use crate::state::list::List;

const VERSION: u8 = 1;

/// A compacted prefix on this replica. Persisted. The default describes a never compacted log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prefix {
    /// The round that wrote the prefix, which is also its run number; 0 if there is no prefix.
    pub round: u64,
    /// The position in the Raft log that follows the prefix.
    pub end: Position,
    /// Digest of the prefix's records.
    pub digest: u64,
    /// When the round was ordered, in ms since 1970.
    pub ordered_at: i64,
    /// Total size of the batches, including trimmed batches; see [`Prefix::retained_bytes`].
    pub bytes: u64,
    /// Maximum timestamp of the records, or -1 if they have no timestamps.
    pub timestamp_max: i64,
    /// Sparse index points, ascending.
    #[serde(with = "List::<u32>")]
    pub points: Vec<PrefixPoint>,
}

/// An index point: a batch of a prefix, with a summary of the batches before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefixPoint {
    pub base_offset: Offset,
    /// Bytes of the batches before this index point.
    pub bytes_before: u64,
    /// Maximum timestamp of the records before this index point, or -1 if there are none.
    pub timestamp_before: i64,
}

impl Prefix {
    pub fn encode(&self) -> Bytes {
        codec::encode_fixed(VERSION, self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Prefix, FormatError> {
        codec::decode_fixed(VERSION, bytes)
    }

    /// Whether `offset` is in the prefix's range. Compaction may have removed its record.
    pub(super) fn covers(&self, offset: Offset) -> bool {
        offset < self.end.base_offset
    }

    /// Returns an offset before which all timestamps are less than `timestamp`.
    pub(super) fn offset_by_time(&self, timestamp: i64) -> Offset {
        let after = (self.points).partition_point(|point| point.timestamp_before < timestamp);
        self.offset_of_point(after)
    }

    /// Returns an offset from which the prefix holds at least `bytes`, or else the prefix's start.
    pub(super) fn offset_by_bytes(&self, bytes: u64) -> Offset {
        let is_enough = |point: &PrefixPoint| self.bytes - point.bytes_before >= bytes;
        self.offset_of_point(self.points.partition_point(is_enough))
    }

    /// Returns the offset of index point number `count - 1`, or 0 if `count` is 0.
    fn offset_of_point(&self, count: usize) -> Offset {
        let point = count.checked_sub(1).map(|place| self.points[place]);
        point.map_or(Offset(0), |point| point.base_offset)
    }

    /// Bytes of the batches that a trim to `start_offset` keeps, from the preceding index point on.
    pub(crate) fn retained_bytes(&self, start_offset: i64) -> u64 {
        if self.covers(Offset(start_offset)) {
            self.bytes_from(Offset(start_offset))
        } else {
            0
        }
    }

    /// Bytes of the batches from `offset` on, overestimated by at most the distance between two
    /// index points.
    pub(super) fn bytes_from(&self, offset: Offset) -> u64 {
        let after = (self.points).partition_point(|point| point.base_offset <= offset);
        let point = after.checked_sub(1).map(|place| self.points[place]);
        self.bytes - point.map_or(0, |point| point.bytes_before)
    }
}

impl<R: RaftLog> PartitionLog<R> {
    /// The most bytes of the prefix that remain after a trim to the log start offset.
    pub(crate) fn prefix_bytes(&self) -> u64 {
        let start_offset = self.view.local_start_offset();
        self.prefix.load().retained_bytes(start_offset)
    }

    /// Visits the batches of a prefix, starting with the one that contains `offset`, until the
    /// visitor breaks. `bytes` is the expected size of the scan. Blocks.
    pub(crate) fn scan_prefix(
        &self,
        prefix: &Prefix,
        offset: Offset,
        bytes: usize,
        mut visitor: impl FnMut(LogBatch<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, ReadError> {
        let (store, run) = (self.raft.store(), prefix.round);
        let mut next = store.run_position(run, offset.0 as u64)?.unwrap_or(0);
        let mut scanned = 0;
        loop {
            let records = store.read_run(run, next, read_size(bytes, scanned))?;
            let Some(last) = records.last() else {
                return Ok(ControlFlow::Continue(()));
            };
            next = last.position + 1;
            for record in &records {
                let Some(batch) = Batches::of(&record.bytes).next() else {
                    return Err(FormatError::Malformed("a compacted batch".to_owned()).into());
                };
                let visited = LogBatch {
                    base_offset: Offset(record.position as i64),
                    leader_epoch: batch.leader_epoch(),
                    batch,
                    payload: &record.bytes,
                    next_read: None,
                };
                if visited.end_offset() > offset && visitor(visited).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
                scanned += record.bytes.len();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefix() -> Prefix {
        let point = |base_offset, bytes_before, timestamp_before| PrefixPoint {
            base_offset: Offset(base_offset),
            bytes_before,
            timestamp_before,
        };
        Prefix {
            round: 3,
            end: Position::default(),
            digest: 7,
            ordered_at: 8,
            bytes: 100,
            timestamp_max: 9,
            points: vec![point(5, 0, -1), point(20, 40, 6), point(31, 80, 8)],
        }
    }

    #[test]
    fn the_encoding_of_a_prefix_never_changes() {
        let mut prefix = prefix();
        prefix.points.truncate(1);
        let golden = concat!(
            "01",
            "0000000000000003",
            "0000000000000000",
            "0000000000000000",
            "0000000000000007",
            "0000000000000008",
            "0000000000000064",
            "0000000000000009",
            "00000001",
            "0000000000000005",
            "0000000000000000",
            "ffffffffffffffff"
        );
        let bytes = prefix.encode();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, golden);
        assert_eq!(Prefix::decode(&bytes), Ok(prefix));
    }

    #[test]
    fn prefix_searches_start_at_the_last_index_point_before_the_target() {
        let prefix = prefix();
        let by_time = [0, 6, 7, 8, 9].map(|time| prefix.offset_by_time(time).0);
        assert_eq!(by_time, [5, 5, 20, 20, 31]);
        let by_bytes = [1, 20, 21, 60, 61, 100, 101].map(|bytes| prefix.offset_by_bytes(bytes).0);
        assert_eq!(by_bytes, [31, 31, 20, 20, 5, 5, 0]);
        let bytes = [0, 19, 20, 99].map(|offset| prefix.bytes_from(Offset(offset)));
        assert_eq!(bytes, [100, 100, 60, 20]);
    }
}
