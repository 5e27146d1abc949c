//! The persisted layout of a partition's index in the key-value pairs of its Raft group.
//!
//! The pairs hold index points by offset and by timestamp, spans and dead batches by entry, aborted
//! transactions by marker offset, compaction rounds by number, and the compacted prefix.

use bytes::Bytes;
use drave_raft::{FormatError, codec};

use super::dead::DeadBatches;
use super::position::{Offset, Position, RaftIndex};
use crate::state::transactions::Aborted;

pub(super) const VALUE_VERSION: u8 = 1;
/// Key prefix of the index points by offset.
pub(super) const BY_OFFSET: &[u8] = b"o";
/// Key prefix of the index points by timestamp.
pub(super) const BY_TIMESTAMP: &[u8] = b"t";
/// Prefix of the spans, by level and end.
const SPAN: &[u8] = b"m";
/// Prefix of the dead batches.
const DEAD: &[u8] = b"d";
/// Prefix of the aborted transactions.
const ABORTED: &[u8] = b"a";

/// Key of the status of the compacted prefix.
pub(super) const PREFIX_STATUS: &[u8] = b"s";
/// Prefix of the descriptions of the pieces, by run.
const PIECE: &[u8] = b"u";

/// Prefix of the compaction rounds that the replica has not run yet.
const ROUND: &[u8] = b"c";
/// Key of the compacted prefix that a round has written.
pub(super) const ROUND_PREFIX: &[u8] = b"p";
/// Key of the offset before which that prefix is trimmed.
pub(super) const ROUND_PREFIX_START: &[u8] = b"ps";
/// Key of a complete prefix that version 0.7 or earlier did not serve yet.
pub(super) const NEXT_PREFIX: &[u8] = b"q";
/// Keys with which version 0.7 or earlier has tracked the copy of a prefix.
pub(super) const COPY_KEYS: [&[u8]; 2] = [b"qc", b"r"];

/// Changes to the key-value pairs of the group.
pub(crate) type Keys = Vec<(Bytes, Option<Bytes>)>;

/// A position, with the timestamp that a search by timestamp needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Point {
    pub position: Position,
    /// Maximum timestamp of the records before this position, or -1 if there are none.
    pub timestamp_before: i64,
}

impl Point {
    /// Returns the index point's key-value pairs, one by offset and one by timestamp.
    pub(super) fn keys(&self) -> [(Bytes, Option<Bytes>); 2] {
        let Position { index, base_offset } = self.position;
        let by_offset = codec::encode_fixed(VALUE_VERSION, &(index, self.timestamp_before));
        let by_timestamp = codec::encode_fixed(VALUE_VERSION, &index);
        [
            (offset_key(base_offset), Some(by_offset)),
            (
                timestamp_key(self.timestamp_before, base_offset),
                Some(by_timestamp),
            ),
        ]
    }

    /// Decodes an index point from its pair under [`offset_key`].
    pub(super) fn of_pair(key: &[u8], value: &[u8]) -> Result<Point, FormatError> {
        let [base_offset] = numbers(key, BY_OFFSET)?;
        let (index, timestamp_before) = codec::decode_fixed(VALUE_VERSION, value)?;
        Ok(Point {
            position: Position {
                index,
                base_offset: Offset(unsorted(base_offset)),
            },
            timestamp_before,
        })
    }
}

/// Encodes a number so that bytes sort like numbers.
fn sorted(number: i64) -> [u8; 8] {
    ((number as u64) ^ (1 << 63)).to_be_bytes()
}

/// Inverse of [`sorted`].
fn unsorted(bytes: [u8; 8]) -> i64 {
    (u64::from_be_bytes(bytes) ^ (1 << 63)) as i64
}

pub(super) fn offset_key(base_offset: Offset) -> Bytes {
    [BY_OFFSET, &sorted(base_offset.0)].concat().into()
}

pub(super) fn timestamp_key(timestamp_before: i64, base_offset: Offset) -> Bytes {
    let (timestamp, offset) = (sorted(timestamp_before), sorted(base_offset.0));
    [BY_TIMESTAMP, &timestamp, &offset].concat().into()
}

pub(super) fn span_key(level: usize, end: RaftIndex) -> Bytes {
    [SPAN, &[level as u8], &end.0.to_be_bytes()].concat().into()
}

pub(super) fn dead_key(index: RaftIndex) -> Bytes {
    [DEAD, &index.0.to_be_bytes()].concat().into()
}

pub(super) fn aborted_key(marker_offset: i64) -> Bytes {
    [ABORTED, &sorted(marker_offset)].concat().into()
}

pub(super) fn piece_key(run: u64) -> Bytes {
    [PIECE, &run.to_be_bytes()].concat().into()
}

pub(crate) fn round_key(round: u64) -> Bytes {
    [ROUND, &round.to_be_bytes()].concat().into()
}

/// Encodes an aborted transaction as a key-value pair.
pub(super) fn aborted_pair(aborted: &Aborted) -> (Bytes, Option<Bytes>) {
    let Aborted {
        producer_id,
        first_offset,
        marker_offset,
        last_stable_offset,
    } = aborted;
    let value = (producer_id, first_offset, last_stable_offset);
    let value = codec::encode_fixed(VALUE_VERSION, &value);
    (aborted_key(*marker_offset), Some(value))
}

/// Decodes the 8-byte numbers that follow `prefix` in a key.
fn numbers<const N: usize>(key: &[u8], prefix: &[u8]) -> Result<[[u8; 8]; N], FormatError> {
    let numbers = key.strip_prefix(prefix).map(|numbers| numbers.as_chunks());
    let numbers = numbers.filter(|(_, rest)| rest.is_empty());
    let numbers = numbers.and_then(|(numbers, _)| numbers.try_into().ok());
    numbers.ok_or_else(|| FormatError::Malformed("a key of a partition's index".to_owned()))
}

/// Decodes a position from its pair under [`timestamp_key`].
pub(super) fn position_by_timestamp(key: &[u8], value: &[u8]) -> Result<Position, FormatError> {
    let [_, base_offset] = numbers(key, BY_TIMESTAMP)?;
    Ok(Position {
        index: codec::decode_fixed(VALUE_VERSION, value)?,
        base_offset: Offset(unsorted(base_offset)),
    })
}

/// Decodes dead batches from their pair under [`dead_key`].
pub(super) fn dead_of_pair(
    key: &[u8],
    value: &[u8],
) -> Result<(RaftIndex, DeadBatches), FormatError> {
    let [index] = numbers(key, DEAD)?;
    let dead = DeadBatches::decode(value)?;
    Ok((RaftIndex(u64::from_be_bytes(index)), dead))
}

/// Inverse of [`aborted_pair`].
pub(super) fn aborted_of_pair(key: &[u8], value: &[u8]) -> Result<Aborted, FormatError> {
    let [marker_offset] = numbers(key, ABORTED)?;
    let (producer_id, first_offset, last_stable_offset) =
        codec::decode_fixed(VALUE_VERSION, value)?;
    Ok(Aborted {
        producer_id,
        first_offset,
        marker_offset: unsorted(marker_offset),
        last_stable_offset,
    })
}
