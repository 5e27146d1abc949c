//! [`History`]: all records that were written to a log, and the check of a replica against them.

use std::collections::{BTreeMap, BTreeSet};

use drave_protocol::batches::Batches;

use super::batches::{Decoded, First, Pair, decoded};
use super::read_bytes;
use super::reads::{by_time, latest};
use super::store::section_starts;
use crate::state::isolation::Isolation;
use crate::state::log::read::ReadRange;
use crate::state::log::tests::replica::Replica;

#[derive(Default)]
pub(super) struct History {
    /// The records that are outside of transactions or committed.
    committed: BTreeMap<i64, Decoded>,
    /// The records of the open transactions, by producer.
    open: BTreeMap<i64, Vec<Decoded>>,
    /// The offset of the marker of each record in an ended transaction.
    marker_offsets: BTreeMap<i64, i64>,
    abort_markers: BTreeSet<i64>,
    /// The base offset of the last batch of each idempotent producer.
    last_batches: BTreeMap<i64, i64>,
}

impl History {
    pub(super) fn append(&mut self, base_offset: i64, first: First, pairs: &[Pair]) {
        let records = (0..).zip(pairs).map(|(delta, pair)| Decoded {
            offset: base_offset + delta,
            timestamp: first.timestamp + delta,
            pair: *pair,
        });
        if first.transactional {
            self.open.entry(first.producer).or_default().extend(records);
        } else {
            self.committed.extend(records.map(|it| (it.offset, it)));
        }
        if first.producer >= 0 {
            self.last_batches.insert(first.producer, base_offset);
        }
    }

    pub(super) fn is_open(&self, producer: i64) -> bool {
        self.open.contains_key(&producer)
    }

    pub(super) fn end(&mut self, producer: i64, marker_offset: i64, committed: bool) {
        for record in self.open.remove(&producer).expect("an open transaction") {
            self.marker_offsets.insert(record.offset, marker_offset);
            if committed {
                self.committed.insert(record.offset, record);
            }
        }
        if !committed {
            self.abort_markers.insert(marker_offset);
        }
    }

    /// Checks what a replica serves. A consumer fetches up to `fetch_bytes` at a time.
    pub(super) fn check(&self, replica: &Replica, fetch_bytes: usize) {
        self.check_committed(replica, &self.consume(replica, fetch_bytes));
        let bytes = read_bytes(replica, replica.view.log_start_offset());
        let records = self.check_batches(replica, &bytes);
        check_searches(replica, &records);
        check_sizes(replica, &bytes);
    }

    /// Reads the log as Kafka's consumer does with `read_committed`.
    fn consume(&self, replica: &Replica, fetch_bytes: usize) -> Vec<Decoded> {
        let mut next = replica.view.log_start_offset();
        let mut consumed = Vec::new();
        while next < replica.view.last_stable_offset() {
            let (bytes, mut aborted) = replica.read(ReadRange {
                isolation: Isolation::ReadCommitted,
                ..Replica::range(next, fetch_bytes)
            });
            assert!(!bytes.is_empty(), "the consumer stalls at offset {next}");
            let mut aborting = BTreeSet::new();
            for batch in Batches::of(&bytes) {
                let end = batch.base_offset() + batch.offset_count();
                let begun = aborted.extract_if(.., |it| it.first_offset < end);
                aborting.extend(begun.map(|it| it.producer_id));
                if self.abort_markers.contains(&batch.base_offset()) {
                    aborting.remove(&batch.producer_id());
                }
                if !batch.is_control() && !aborting.contains(&batch.producer_id()) {
                    let records = decoded(batch.bytes).into_iter();
                    consumed.extend(records.filter(|it| it.offset >= next));
                }
                assert!(end > next, "the offsets do not ascend");
                next = end;
            }
        }
        consumed
    }

    /// Checks the `consumed` records against the bounds in the status of the replica's prefix.
    fn check_committed(&self, replica: &Replica, consumed: &[Decoded]) {
        let status = replica.log.prefix().status;
        let permitted_end = status.begun.end_offset();
        assert!(status.expired_offset <= status.clean_offset, "{status:?}");
        for record in consumed {
            let written = self.committed.get(&record.offset);
            assert_eq!(written, Some(record), "a record that is not committed");
        }
        let start = replica.view.log_start_offset();
        let end = replica.view.last_stable_offset().max(start);
        let mut next_offsets = BTreeMap::new();
        for (&offset, record) in self.committed.range(start..end).rev() {
            let (key, value) = record.pair;
            // A record without a key counts as its own successor.
            let successor = match key {
                Some(key) => next_offsets.insert(key, offset).unwrap_or(i64::MAX),
                None => offset,
            };
            if consumed
                .binary_search_by_key(&offset, |it| it.offset)
                .is_ok()
            {
                let is_dirty = successor >= status.clean_offset;
                assert!(is_dirty, "{record:?} is replaced, but served: {status:?}");
            } else {
                let has_expired = value.is_none() && offset < status.expired_offset;
                let is_replaced = successor < permitted_end;
                assert!(is_replaced || has_expired, "{record:?} is lost: {status:?}");
            }
        }
    }

    /// Checks the batches that a consumer with `read_uncommitted` gets. Returns their records,
    /// including the markers.
    fn check_batches(&self, replica: &Replica, bytes: &[u8]) -> Vec<Decoded> {
        let start = replica.view.log_start_offset();
        let prefix_end = replica.log.prefix().end.base_offset.0;
        let mut records = Vec::from_iter(Batches::of(bytes).flat_map(|it| decoded(it.bytes)));
        records.retain(|it| it.offset >= start);
        let offsets = BTreeSet::from_iter(records.iter().map(|it| it.offset));
        for offset in &offsets {
            if let Some(marker) = self.marker_offsets.get(offset) {
                assert!(offsets.contains(marker), "record {offset} has no marker");
                let is_aborted = self.abort_markers.contains(marker);
                assert!(!is_aborted || *offset >= prefix_end, "{offset} is aborted");
            }
        }
        for offset in self.last_batches.values().filter(|it| **it >= start) {
            let is_kept = Batches::of(bytes).any(|it| it.base_offset() == *offset);
            assert!(is_kept, "the last batch of a producer is lost: {offset}");
        }
        records
    }
}

fn check_searches(replica: &Replica, records: &[Decoded]) {
    let greatest = records.iter().map(|it| it.timestamp).max();
    let expected = greatest.and_then(|timestamp| first_at(records, timestamp));
    assert_eq!(latest(replica), expected);
    let samples = records.iter().step_by(records.len() / 4 + 1);
    let timestamps = samples.map(|it| it.timestamp).chain(greatest);
    for timestamp in timestamps.flat_map(|it| [it, it + 1]) {
        assert_eq!(by_time(replica, timestamp), first_at(records, timestamp));
    }
}

fn first_at(records: &[Decoded], timestamp: i64) -> Option<(i64, i64)> {
    let found = records.iter().find(|it| it.timestamp >= timestamp);
    found.map(|it| (it.offset, it.timestamp))
}

/// The size of the log is exact from the start of a section, and too large from within one.
fn check_sizes(replica: &Replica, bytes: &[u8]) {
    let prefix_end = replica.log.prefix().end.base_offset.0;
    let section_starts = section_starts(replica);
    let batches = Vec::from_iter(Batches::of(bytes).filter(|it| it.base_offset() < prefix_end));
    let mut expected = replica.log.dirty_bytes();
    for batch in batches.iter().rev() {
        expected += batch.bytes.len() as u64;
        let offset = batch.base_offset();
        let found = replica.log.bytes_from(offset).expect("readable");
        assert!(found >= expected, "from {offset}");
        assert_eq!(found == expected, section_starts.contains(&offset));
    }
}
