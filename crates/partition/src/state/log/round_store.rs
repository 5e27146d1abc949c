//! Stores the inputs of rounds, and the [prefix](super::round_prefix) that the last one has written.

use std::sync::Arc;

use bytes::Bytes;
use drave_raft::codec;
use drave_storage::Write;

use super::keys::{self, Keys};
use super::position::Offset;
use super::prefix::{Prefix, Status};
use super::prefix_store::write_durably;
use super::raft_log::RaftLog;
use super::round_prefix::RoundPrefix;
use super::{PartitionLog, ReadError};
use crate::state::compaction::permit::Permit;
use crate::state::compaction::round::Round;

/// The format version of the offset before which the prefix is trimmed.
const START_VERSION: u8 = 1;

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
            Some(stored) => codec::decode_fixed(START_VERSION, &stored)?,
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
            let start = start.map(|_| codec::encode_fixed(START_VERSION, &start_offset));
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
