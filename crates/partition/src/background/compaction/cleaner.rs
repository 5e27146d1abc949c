//! [`Cleaner`]: decides which records of each batch survive compaction. Pure.
//!
//! The rules are those of Kafka's log cleaner. A record is retained unless a newer record has the
//! same key. A tombstone (a record with a null value) is removed after its delete horizon, which
//! gives consumers time to read it. The same applies to a transaction marker once all batches of
//! its transaction are removed.

use std::collections::HashSet;
use std::io;

use drave_base::planted_bugs;
use drave_protocol::batch_layout::{BASE_OFFSET, LEADER_EPOCH};
use drave_protocol::batches::Batch;
use drave_protocol::filter::{self, Selection};
use siphasher::sip128::Hasher128;

use super::digest::Digest;
use super::key_map::KeyMap;
use crate::state::compaction::round::{InputBatch, Round};

/// Cleans the batches of a log, from its start to the end of a round.
pub(crate) struct Cleaner<'a> {
    round: &'a Round,
    /// The latest offset of each key in the dirty part of the log.
    keys: &'a KeyMap,
    /// Producers whose transaction has a batch so far, but no marker yet.
    in_transaction: HashSet<i64>,
    next_offset: i64,
    digest: Digest,
}

enum Left {
    /// All records are removed.
    Nothing,
    /// All records are retained.
    Unchanged,
    /// Some records are removed, or the batch has a new delete horizon.
    Rewritten(Vec<u8>),
}

impl<'a> Cleaner<'a> {
    pub(crate) fn new(round: &'a Round, keys: &'a KeyMap) -> Cleaner<'a> {
        Cleaner {
            round,
            keys,
            in_transaction: HashSet::new(),
            next_offset: 0,
            digest: Digest::new(),
        }
    }

    /// Compacts the next batch. Returns the batch to retain, if any.
    pub(crate) fn clean(&mut self, uncleaned: &InputBatch<'_>) -> Option<Vec<u8>> {
        let (base_offset, end_offset) = (uncleaned.base_offset, uncleaned.end_offset());
        assert!(
            base_offset >= self.next_offset && end_offset <= self.round.end_offset(),
            "a batch is cleaned out of order"
        );
        self.next_offset = end_offset;
        if end_offset <= self.round.start_offset {
            return None;
        }
        let (bytes, mut digest) = (uncleaned.batch.bytes, self.digest.clone());
        let left = if uncleaned.batch.is_control() {
            self.clean_marker(uncleaned, &mut digest)
        } else {
            self.clean_records(uncleaned, &mut digest)
        };
        let mut left = match left {
            Ok(Left::Nothing) if !self.round.keeps_empty(end_offset) => return None,
            Ok(Left::Nothing) => filter::without_records(bytes),
            Ok(Left::Unchanged) => bytes.to_vec(),
            Ok(Left::Rewritten(batch)) => batch,
            // The keys of a malformed batch are unknown, and no consumer can read it.
            Err(_) => {
                digest = self.digest.clone();
                bytes.to_vec()
            }
        };
        BASE_OFFSET.put(&mut left, base_offset);
        LEADER_EPOCH.put(&mut left, uncleaned.leader_epoch);
        let written = Batch {
            start: 0,
            bytes: &left,
        };
        digest.batch(base_offset, end_offset, written.delete_horizon());
        self.digest = digest;
        Some(left)
    }

    pub(crate) fn digest(&self) -> u64 {
        self.digest.value()
    }

    fn clean_marker(&mut self, marker: &InputBatch<'_>, digest: &mut Digest) -> io::Result<Left> {
        let batch = marker.batch;
        let has_records = self.in_transaction.remove(&batch.producer_id());
        let horizon = marker.delete_horizon();
        let is_due =
            !has_records && horizon.is_some_and(|horizon| horizon <= self.round.order.now_ms);
        if is_due || batch.record_count() == 0 {
            return Ok(Left::Nothing);
        }
        digest.record(marker.base_offset);
        if has_records || horizon.is_some() {
            return Ok(Left::Unchanged);
        }
        let (horizon, hasher) = (self.round.order.delete_horizon, self.keys.hasher());
        let all = Selection::of(batch.bytes, horizon, hasher, |_, _| true)?;
        Ok(Left::Rewritten(all.write(batch.bytes, true)?))
    }

    fn clean_records(
        &mut self,
        uncleaned: &InputBatch<'_>,
        digest: &mut Digest,
    ) -> io::Result<Left> {
        let InputBatch {
            batch, base_offset, ..
        } = *uncleaned;
        if batch.is_transactional() {
            self.in_transaction.insert(batch.producer_id());
        }
        if uncleaned.is_aborted() {
            return Ok(Left::Nothing);
        }
        let horizon = uncleaned.delete_horizon();
        let tombstones_stay = horizon.is_none_or(|horizon| horizon > self.round.order.now_ms)
            && !planted_bugs::FORGET_DELETIONS.is_planted();
        let new_horizon = horizon.unwrap_or(self.round.order.delete_horizon);
        let keys = self.keys;
        let selection = Selection::of(batch.bytes, new_horizon, keys.hasher(), |record, hash| {
            let offset = base_offset + record.offset_delta;
            let stays = record.has_key
                && (record.has_value || tombstones_stay)
                && !keys.has_newer(hash.finish128(), offset);
            if stays {
                digest.record(offset);
            }
            stays
        })?;
        if selection.is_empty() {
            return Ok(Left::Nothing);
        }
        let needs_horizon = horizon.is_none() && selection.has_tombstone();
        if selection.is_whole() && !needs_horizon {
            return Ok(Left::Unchanged);
        }
        let with_horizon = horizon.is_some() || needs_horizon;
        Ok(Left::Rewritten(selection.write(batch.bytes, with_horizon)?))
    }
}
