//! [`RoundPrefix`]: the stored format of a compacted prefix below feature level 16.
//!
//! Such a prefix is one run, numbered by the round that wrote it. It is served as one piece. The
//! first pass converts the description, and then replaces that piece a part at a time.

use std::sync::Arc;

use bytes::Bytes;
use drave_raft::{FormatError, codec};
use drave_storage::Write;
use serde::{Deserialize, Serialize};

use super::keys::{self, Keys};
use super::piece::{Piece, Section};
use super::position::{Offset, Position};
use super::prefix::{Prefix, Status};
use super::prefix_store::write_durably;
use super::raft_log::RaftLog;
use super::{PartitionLog, ReadError};
use crate::state::compaction::permit::Permit;
use crate::state::compaction::round::Round;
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

    fn piece(&self) -> Option<Piece> {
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

impl<R: RaftLog> PartitionLog<R> {
    /// Loads the prefix of the last round that this replica has finished, if any. Blocks.
    pub(super) fn open_round_prefix(&self) -> Result<Prefix, ReadError> {
        let store = self.store();
        let mut pairs = Keys::new();
        for key in keys::COPY_KEYS {
            if store.get(key)?.is_some() {
                pairs.push((Bytes::from_static(key), None));
            }
        }
        if let Some(next) = store.get(keys::NEXT_PREFIX)? {
            pairs.push((Bytes::from_static(keys::NEXT_PREFIX), None));
            pairs.push((Bytes::from_static(keys::ROUND_PREFIX), Some(next)));
        }
        if !pairs.is_empty() {
            write_durably(store, Write::Keys(pairs))?;
        }
        let Some(stored) = store.get(keys::ROUND_PREFIX)? else {
            return Ok(Prefix::default());
        };
        let start_offset = match store.get(keys::ROUND_PREFIX_START)? {
            Some(stored) => codec::decode_fixed(VERSION, &stored)?,
            None => 0,
        };
        self.serve_round(RoundPrefix::decode(&stored)?, start_offset)
    }

    /// Replaces the prefix with the stored run of a round, which may lack the batches before
    /// `start_offset`. Blocks.
    pub(crate) fn install_round(
        &self,
        round: RoundPrefix,
        start_offset: i64,
    ) -> Result<(), ReadError> {
        self.change_prefix(|prefix| {
            assert!(!prefix.is_in_pieces(), "no round follows a pass");
            *prefix = Prefix {
                version: prefix.version,
                ..self.serve_round(round, start_offset)?
            };
            Ok(())
        })
    }

    fn serve_round(&self, round: RoundPrefix, start_offset: i64) -> Result<Prefix, ReadError> {
        let permit = Permit {
            number: round.round,
            end: round.end,
            now_ms: round.ordered_at,
            delete_horizon: round.ordered_at,
            ..Permit::default()
        };
        let mut prefix = Prefix {
            end: round.end,
            status: Status {
                start_offset,
                clean_offset: permit.end_offset(),
                completed: permit,
                begun: permit,
                expired_offset: permit.end_offset(),
            },
            pieces: Vec::from_iter(round.piece().map(Arc::new)),
            round: Some(Arc::new(round)),
            ..Prefix::default()
        };
        if let Some(end) = self.trim_end(&prefix, Offset(start_offset))? {
            self.remove_batches(&mut prefix, Offset(0)..end)?;
        }
        Ok(prefix)
    }

    /// The changes to the pairs of rounds when `next` replaces `former`. Blocks.
    pub(super) fn round_prefix_pairs(
        &self,
        former: &Prefix,
        next: &Prefix,
    ) -> Result<Keys, ReadError> {
        let mut pairs = Keys::new();
        if former.round.is_some() || next.round.is_some() {
            let round = next.round.as_deref();
            let start_offset = next.status.start_offset;
            let start = round.filter(|_| start_offset > 0);
            let start = start.map(|_| codec::encode_fixed(VERSION, &start_offset));
            pairs.push((
                Bytes::from_static(keys::ROUND_PREFIX),
                round.map(RoundPrefix::encode),
            ));
            pairs.push((Bytes::from_static(keys::ROUND_PREFIX_START), start));
        }
        if next.status.completed.number > former.status.completed.number {
            let end = keys::round_key(next.status.completed.number + 1);
            let finished = self.raft.keys(&keys::round_key(0), &end, usize::MAX)?;
            pairs.extend(finished.into_iter().map(|(key, _)| (key, None)));
        }
        Ok(pairs)
    }

    /// Returns the stored input of a round. Blocks.
    pub(crate) fn ordered_round(&self, round: u64) -> Result<Option<Round>, ReadError> {
        let found = self
            .raft
            .keys(&keys::round_key(round), &keys::round_key(round + 1), 1)?;
        let decoded = found.first().map(|(_, value)| Round::decode(value));
        Ok(decoded.transpose()?)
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
