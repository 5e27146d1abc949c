//! [`RoundPrefix`]: the stored format of a compacted prefix below feature level 16.
//!
//! Such a prefix is one run, numbered by the round that wrote it. It is served as one piece. The
//! first pass converts the description, and then replaces that piece a part at a time.

use bytes::Bytes;
use drave_raft::{FormatError, codec};
use serde::{Deserialize, Serialize};

use super::piece::{Piece, Section};
use super::position::{Offset, Position};
use crate::state::list::List;

const VERSION: u8 = 1;

/// The result of a round. Persisted, and sent between brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RoundPrefix {
    /// The round that wrote the prefix, which is also its run; 0 if there is no prefix.
    pub round: u64,
    /// The position in the Raft log that follows the prefix.
    pub end: Position,
    /// Digest of the prefix's records.
    pub digest: u64,
    /// When the round was ordered, in ms since 1970.
    pub ordered_at: i64,
    /// Total size of the batches, including trimmed batches.
    pub bytes: u64,
    /// Maximum timestamp of the records, or -1 if they have no timestamps.
    pub timestamp_max: i64,
    /// Sparse index points, ascending.
    #[serde(with = "List::<u32>")]
    pub points: Vec<PrefixPoint>,
}

/// An index point: a batch of a prefix, with a summary of the batches before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PrefixPoint {
    pub base_offset: Offset,
    /// Bytes of the batches before this index point.
    pub bytes_before: u64,
    /// Maximum timestamp of the records before this index point, or -1 if there are none.
    pub timestamp_before: i64,
}

impl RoundPrefix {
    pub(crate) fn encode(&self) -> Bytes {
        codec::encode_fixed(VERSION, self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<RoundPrefix, FormatError> {
        codec::decode_fixed(VERSION, bytes)
    }

    /// Describes the run as one piece. Returns `None` if it has no batches.
    pub(super) fn piece(&self) -> Option<Piece> {
        let after_last = PrefixPoint {
            base_offset: self.end.base_offset,
            bytes_before: self.bytes,
            timestamp_before: self.timestamp_max,
        };
        let following = self.points.iter().skip(1).chain([&after_last]);
        let sections = self
            .points
            .iter()
            .zip(following)
            .map(|(point, next)| Section {
                start: point.base_offset,
                bytes: next.bytes_before.saturating_sub(point.bytes_before),
                timestamp_max: next.timestamp_before,
            });
        Piece::of_sections(self.round, sections.collect(), self.end.base_offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_of_the_prefix_of_a_round_never_changes() {
        let prefix = RoundPrefix {
            round: 3,
            end: Position::default(),
            digest: 7,
            ordered_at: 8,
            bytes: 100,
            timestamp_max: 9,
            points: vec![PrefixPoint {
                base_offset: Offset(5),
                bytes_before: 0,
                timestamp_before: -1,
            }],
        };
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
        assert_eq!(RoundPrefix::decode(&bytes), Ok(prefix));
    }
}
