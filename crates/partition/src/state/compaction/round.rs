//! The input of a compaction round, with which a cluster compacts below feature level 16.

use bytes::Bytes;
use drave_raft::{FormatError, codec};
use serde::{Deserialize, Serialize};

use super::permit::{Expired, Permit};
use crate::state::list::List;
use crate::state::log::position::Position;

const VERSION: u8 = 1;
/// In this format version, the encoded round is followed by its [`Order::keys_end`].
const VERSION_PARTIAL: u8 = 2;

/// A round as the leader orders it. Persisted in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Order {
    /// Rounds are numbered from 1.
    pub round: u64,
    /// The position after the round's last batch. Every transaction with records before it has
    /// ended.
    pub end: Position,
    /// Tombstones and markers are removed if their delete horizon is not after this time.
    pub now_ms: i64,
    /// Delete horizon for tombstones and markers that do not have one yet.
    pub delete_horizon: i64,
    /// Set in a partial round: records up to this position supersede older records, although the
    /// round ends earlier. Every transaction with records before this position has ended. Persisted
    /// as the last field.
    #[serde(skip)]
    pub keys_end: Option<Position>,
}

impl Order {
    /// The permit with the end and the times of this round, under which no tombstone expires.
    pub(crate) fn permit(&self) -> Permit {
        Permit {
            number: self.round,
            end: self.end,
            now_ms: self.now_ms,
            delete_horizon: self.delete_horizon,
            expired: Expired::default(),
        }
    }
}

/// The inputs, besides the batches, that determine which records are retained. Identical on all
/// replicas, and stored until the replica has run the round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Round {
    pub order: Order,
    /// Log start offset. Earlier batches are removed.
    pub start_offset: i64,
    /// Last offset of each batch that preserves the state of an idempotent producer, ascending.
    #[serde(with = "List::<u32>")]
    pub producer_offsets: Vec<i64>,
}

impl Round {
    pub(crate) fn encode(&self) -> Bytes {
        match self.order.keys_end {
            None => codec::encode_fixed(VERSION, self),
            Some(keys_end) => codec::encode_fixed(VERSION_PARTIAL, &(self, keys_end)),
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Round, FormatError> {
        if codec::version_of(bytes)? != VERSION_PARTIAL {
            return codec::decode_fixed(VERSION, bytes);
        }
        let (mut round, keys_end): (Round, Position) = codec::decode_fixed(VERSION_PARTIAL, bytes)?;
        round.order.keys_end = Some(keys_end);
        Ok(round)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_of_a_round_never_changes() {
        let round = Round {
            order: Order {
                round: 2,
                end: Position::default(),
                now_ms: 3,
                delete_horizon: 4,
                keys_end: None,
            },
            start_offset: 5,
            producer_offsets: vec![6, 7],
        };
        let golden = concat!(
            "01",
            "0000000000000002",
            "0000000000000000",
            "0000000000000000",
            "0000000000000003",
            "0000000000000004",
            "0000000000000005",
            "00000002",
            "0000000000000006",
            "0000000000000007"
        );
        let bytes = round.encode();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, golden);
        assert_eq!(Round::decode(&bytes), Ok(round));
        assert!(Round::decode(&bytes[..bytes.len() - 1]).is_err());

        let mut partial = Round::decode(&bytes).expect("our own");
        partial.order.keys_end = Some(Position::default());
        let encoded = partial.encode();
        assert_eq!(encoded, [&[2], &bytes[1..], &[0; 16]].concat());
        assert_eq!(Round::decode(&encoded), Ok(partial));
    }
}
