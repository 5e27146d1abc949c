//! [`Cleaner`]: decides which records of each batch survive compaction. Pure.
//!
//! The rules are those of Kafka's log cleaner. A record is retained unless a newer record has the
//! same key. A tombstone (a record with a null value) is removed after its delete horizon, which
//! gives consumers time to read it. The same applies to a transaction marker once all batches of
//! its transaction are removed. Both must also have [expired](Expired) for all replicas.

use std::collections::HashSet;
use std::io;

use drave_base::planted_bugs;
use drave_protocol::batch_layout::{BASE_OFFSET, LEADER_EPOCH};
use drave_protocol::filter::{self, Selection};
use siphasher::sip128::Hasher128;

use super::input::InputBatch;
use super::key_map::KeyMap;
use crate::state::compaction::permit::{Expired, Permit};

/// The inputs, besides the batches and their keys, that determine what is retained.
#[derive(Clone, Debug, Default)]
pub(super) struct Rules {
    pub permit: Permit,
    /// Log start offset. Earlier batches are removed.
    pub start_offset: i64,
    /// The last offsets of the batches that are retained even without records, ascending. They
    /// preserve a producer's sequence number, or lead a consumer to the end of the log.
    pub kept_offsets: Vec<i64>,
}

/// Cleans the batches of a log in offset order, from its start on.
pub(super) struct Cleaner {
    rules: Rules,
    /// The latest offset of each key in the dirty part of the log.
    keys: KeyMap,
    /// Producers whose transaction has a batch so far, but no marker yet.
    in_transaction: HashSet<i64>,
}

enum Left {
    /// All records are removed.
    Nothing,
    /// All records are retained.
    Unchanged,
    /// Some records are removed, or the batch has a new delete horizon.
    Rewritten(Vec<u8>),
}

impl Cleaner {
    pub(super) fn new(rules: Rules, keys: KeyMap) -> Cleaner {
        Cleaner {
            rules,
            keys,
            in_transaction: HashSet::new(),
        }
    }

    /// Compacts the next batch. Returns the batch to retain, if any.
    pub(super) fn clean(&mut self, input: &InputBatch<'_>) -> Option<Vec<u8>> {
        if input.end_offset() <= self.rules.start_offset {
            return None;
        }
        let left = if input.batch.is_control() {
            self.clean_marker(input)
        } else {
            self.clean_records(input)
        };
        let mut left = match left {
            Ok(Left::Nothing) if !self.keeps_empty(input) => return None,
            Ok(Left::Nothing) => filter::without_records(input.batch.bytes),
            Ok(Left::Rewritten(batch)) => batch,
            // The keys of a malformed batch are unknown, and no consumer can read it.
            Ok(Left::Unchanged) | Err(_) => input.batch.bytes.to_vec(),
        };
        BASE_OFFSET.put(&mut left, input.base_offset);
        LEADER_EPOCH.put(&mut left, input.leader_epoch);
        Some(left)
    }

    fn keeps_empty(&self, input: &InputBatch<'_>) -> bool {
        let last_offset = input.end_offset() - 1;
        self.rules.kept_offsets.binary_search(&last_offset).is_ok()
    }

    /// Whether the tombstones of a batch may be removed.
    fn has_expired(&self, input: &InputBatch<'_>) -> bool {
        let Permit {
            now_ms, expired, ..
        } = self.rules.permit;
        input.end_offset() <= expired.end_offset
            && input
                .delete_horizon()
                .is_some_and(|horizon| horizon <= now_ms)
    }

    fn clean_marker(&mut self, marker: &InputBatch<'_>) -> io::Result<Left> {
        let batch = marker.batch;
        let has_records = self.in_transaction.remove(&batch.producer_id());
        let horizon = marker.delete_horizon();
        let Expired { delete_horizon, .. } = self.rules.permit.expired;
        let is_due = !has_records && self.has_expired(marker) && horizon <= Some(delete_horizon);
        if is_due || batch.record_count() == 0 {
            return Ok(Left::Nothing);
        }
        if has_records || horizon.is_some() {
            return Ok(Left::Unchanged);
        }
        let horizon = self.rules.permit.delete_horizon;
        let all = Selection::of(batch.bytes, horizon, self.keys.hasher(), |_, _| true)?;
        Ok(Left::Rewritten(all.write(batch.bytes, true)?))
    }

    fn clean_records(&mut self, input: &InputBatch<'_>) -> io::Result<Left> {
        let batch = input.batch;
        if batch.is_transactional() {
            self.in_transaction.insert(batch.producer_id());
        }
        if input.is_aborted() {
            return Ok(Left::Nothing);
        }
        let tombstones_stay =
            !self.has_expired(input) && !planted_bugs::FORGET_DELETIONS.is_planted();
        let horizon = input.delete_horizon();
        let new_horizon = horizon.unwrap_or(self.rules.permit.delete_horizon);
        let keys = &self.keys;
        let selection = Selection::of(batch.bytes, new_horizon, keys.hasher(), |record, hash| {
            record.has_key
                && (record.has_value || tombstones_stay)
                && !keys.has_newer(hash.finish128(), input.base_offset + record.offset_delta)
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
