//! Tests of the cleaner on random logs, against the rules of Kafka's cleaner: the latest committed
//! record of each key is retained, and a tombstone only until its delete horizon.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use drave_corpus::config;
use drave_protocol::batches::Batch;
use kafka_protocol::records::Compression;
use proptest::prelude::*;

use super::batches::{
    First, PLAIN, Pair, batch_in, encoded, malformed, marker, records, tombstone, value,
};
use crate::background::compaction::cleaner::{Cleaner, Rules};
use crate::background::compaction::input::{InputBatch, Source};
use crate::background::compaction::key_map::KeyMap;
use crate::state::compaction::permit::{Expired, Permit};

const NOW: i64 = 1_700_000_000_000;
const DELETE_RETENTION_MS: i64 = 100;
/// Producers with this id or a higher one are transactional.
const TRANSACTIONAL_MIN: i64 = 2;
/// Leaves the decision to the delete horizons, as in Kafka.
const ALL_EXPIRED: Expired = Expired {
    end_offset: i64::MAX,
    delete_horizon: i64::MAX,
};

#[derive(Clone, Debug)]
enum Step {
    Append {
        /// Producer 0 is not idempotent.
        producer: i64,
        compression: Compression,
        pairs: Vec<Pair>,
    },
    /// Ends the producer's transaction, if it has one.
    End { producer: i64, committed: bool },
    /// Compacts this percentage of the cleanable part of the log.
    Clean { ms_later: i64, percent: i64 },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let pair = (
        prop::option::weighted(0.9, 0..6u16),
        prop::option::weighted(0.7, any::<u8>()),
    );
    let compression = prop::sample::select(vec![
        Compression::None,
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ]);
    let append = (0..5i64, compression, prop::collection::vec(pair, 1..5)).prop_map(
        |(producer, compression, pairs)| Step::Append {
            producer,
            compression,
            pairs,
        },
    );
    let end = (TRANSACTIONAL_MIN..5, any::<bool>()).prop_map(|(producer, committed)| Step::End {
        producer,
        committed,
    });
    let clean =
        (0..150i64, 1..=100i64).prop_map(|(ms_later, percent)| Step::Clean { ms_later, percent });
    prop::collection::vec(prop_oneof![6 => append, 2 => end, 2 => clean], 1..60)
}

struct Logged {
    base_offset: i64,
    bytes: Bytes,
    producer: i64,
    aborted: bool,
}

impl Logged {
    fn batch(&self) -> Batch<'_> {
        batch_in(&self.bytes)
    }

    fn end_offset(&self) -> i64 {
        self.base_offset + self.batch().offset_count()
    }
}

/// A log and the output of its cleaner.
#[derive(Default)]
struct Log {
    batches: Vec<Logged>,
    /// First offsets of open transactions by producer.
    open: BTreeMap<i64, i64>,
    sequences: BTreeMap<i64, i32>,
    now: i64,
    compacted: Vec<Vec<u8>>,
    compacted_end: i64,
    /// Delete horizons of the tombstones that the cleaner has processed.
    horizons: BTreeMap<i64, i64>,
}

impl Log {
    fn end_offset(&self) -> i64 {
        self.batches.last().map_or(0, Logged::end_offset)
    }

    fn append(&mut self, producer: i64, compression: Compression, pairs: &[Pair]) {
        let base_offset = self.end_offset();
        let transactional = producer >= TRANSACTIONAL_MIN;
        if transactional {
            self.open.entry(producer).or_insert(base_offset);
        }
        let sequence = self.sequences.entry(producer).or_default();
        let first = First {
            producer: if producer == 0 { -1 } else { producer },
            transactional,
            sequence: *sequence,
            timestamp: NOW + self.now,
            compression,
            ..PLAIN
        };
        *sequence += pairs.len() as i32;
        let bytes = encoded(first, pairs);
        self.batches.push(Logged {
            base_offset,
            bytes,
            producer,
            aborted: false,
        });
    }

    fn end(&mut self, producer: i64, committed: bool) {
        let Some(first_offset) = self.open.remove(&producer) else {
            return;
        };
        let ended = self.batches.iter_mut().filter(|it| it.producer == producer);
        for batch in ended.filter(|it| it.base_offset >= first_offset) {
            batch.aborted = !committed;
        }
        let base_offset = self.end_offset();
        self.batches.push(Logged {
            base_offset,
            bytes: marker(producer, committed).encode(NOW + self.now),
            producer,
            aborted: false,
        });
    }

    /// Cleans twice, with different secrets, if the log has a cleanable part.
    fn clean(&mut self, ms_later: i64, percent: i64) {
        self.now += ms_later;
        let stable = self
            .open
            .values()
            .min()
            .copied()
            .unwrap_or(self.end_offset());
        let wanted = self.compacted_end + (stable - self.compacted_end) * percent / 100;
        let ends = self.batches.iter().map(Logged::end_offset);
        let Some(end_offset) = ends.filter(|end| *end <= wanted).max() else {
            return;
        };
        if end_offset <= self.compacted_end {
            return;
        }
        let mut last_of_producers = BTreeMap::new();
        for batch in self.batches.iter().filter(|it| !it.batch().is_control()) {
            last_of_producers.insert(batch.producer, batch.end_offset() - 1);
        }
        last_of_producers.remove(&0);
        let mut kept_offsets: Vec<i64> = last_of_producers.into_values().collect();
        kept_offsets.push(end_offset - 1);
        kept_offsets.retain(|last| *last < end_offset);
        kept_offsets.sort_unstable();
        let mut permit = Permit {
            now_ms: NOW + self.now,
            delete_horizon: NOW + self.now + DELETE_RETENTION_MS,
            expired: ALL_EXPIRED,
            ..Permit::default()
        };
        permit.end.base_offset.0 = end_offset;
        let rules = Rules {
            permit,
            start_offset: 0,
            kept_offsets,
        };
        let cleaned = self.run(&rules, &[1; 16]);
        assert_eq!(cleaned, self.run(&rules, &[2; 16]), "the secret matters");
        self.compacted = cleaned;
        self.check(&rules);
        self.compacted_end = end_offset;
    }

    fn run(&self, rules: &Rules, secret: &[u8; 16]) -> Vec<Vec<u8>> {
        let end_offset = rules.permit.end_offset();
        let compacted = self.compacted.iter().map(|bytes| {
            let batch = batch_in(bytes);
            InputBatch {
                base_offset: batch.base_offset(),
                leader_epoch: 7,
                batch,
                source: Source::Compacted,
            }
        });
        let from_log = self.batches.iter().filter(|batch| {
            batch.base_offset >= self.compacted_end && batch.base_offset < end_offset
        });
        let from_log: Vec<_> = from_log
            .map(|logged| InputBatch {
                base_offset: logged.base_offset,
                leader_epoch: 7,
                batch: logged.batch(),
                source: Source::Log {
                    aborted: logged.aborted,
                },
            })
            .collect();
        let mut keys = KeyMap::new((end_offset - self.compacted_end) as usize, secret);
        for batch in &from_log {
            keys.add(batch);
        }
        let mut cleaner = Cleaner::new(rules.clone(), keys);
        let batches = compacted.chain(from_log);
        batches.filter_map(|batch| cleaner.clean(&batch)).collect()
    }

    /// The records that the cleaner must retain, by offset.
    fn expected(&mut self, permit: Permit) -> BTreeMap<i64, Pair> {
        let mut newest = BTreeMap::new();
        let committed = self.batches.iter().filter(|it| !it.aborted);
        let committed = committed.filter(|it| it.end_offset() <= permit.end_offset());
        for batch in committed.filter(|it| !it.batch().is_control()) {
            for record in records(&batch.bytes) {
                let offset = batch.base_offset + record.0;
                if let (Some(key), value) = record.1 {
                    newest.insert(key, (offset, value));
                }
            }
        }
        let mut expected = BTreeMap::new();
        for (key, (offset, value)) in newest {
            if value.is_none() {
                let horizon = self.horizons.entry(offset).or_insert(permit.delete_horizon);
                if *horizon <= permit.now_ms {
                    continue;
                }
            }
            expected.insert(offset, (Some(key), value));
        }
        expected
    }

    fn check(&mut self, rules: &Rules) {
        let end_offset = rules.permit.end_offset();
        let expected = self.expected(rules.permit);
        let mut found = BTreeMap::new();
        let mut ends = BTreeSet::new();
        for bytes in &self.compacted {
            let batch = batch_in(bytes);
            assert_eq!(batch.bytes.len(), bytes.len());
            let original = self
                .batches
                .iter()
                .find(|it| it.base_offset == batch.base_offset());
            let original = original.expect("a batch of the log").batch();
            assert_eq!(batch.offset_count(), original.offset_count());
            assert_eq!(batch.sequence_last(), original.sequence_last());
            assert_eq!(batch.is_control(), original.is_control());
            ends.insert(batch.base_offset() + batch.offset_count());
            if batch.is_control() {
                continue;
            }
            found.extend(records(bytes));
            let marker = self.batches.iter().find(|it| {
                let is_later = it.base_offset > batch.base_offset();
                is_later && it.producer == batch.producer_id() && it.batch().is_control()
            });
            if let Some(marker) = marker.filter(|_| batch.is_transactional()) {
                let mut left = self.compacted.iter().map(|bytes| batch_in(bytes));
                let is_left =
                    left.any(|it| it.base_offset() == marker.base_offset && it.record_count() == 1);
                let is_cleaned = marker.base_offset < end_offset;
                assert!(!is_cleaned || is_left, "a marker is missing");
            }
        }
        assert_eq!(found, expected);
        for last in &rules.kept_offsets {
            let is_kept = ends.contains(&(last + 1));
            assert!(
                is_kept,
                "the last batch of the log or of a producer is missing"
            );
        }
    }

    fn compacted_offsets(&self) -> Vec<i64> {
        let batches = self.compacted.iter().map(|bytes| batch_in(bytes));
        batches.map(|batch| batch.base_offset()).collect()
    }
}

proptest! {
    #![proptest_config(config(256))]

    #[test]
    fn the_latest_committed_record_of_each_key_is_retained(steps in steps()) {
        let mut log = Log::default();
        for step in steps {
            match step {
                Step::Append { producer, compression, pairs } => {
                    log.append(producer, compression, &pairs);
                }
                Step::End { producer, committed } => log.end(producer, committed),
                Step::Clean { ms_later, percent } => log.clean(ms_later, percent),
            }
        }
    }
}

#[test]
fn markers_and_tombstones_are_removed_after_their_retention() {
    let mut log = Log::default();
    log.append(2, Compression::Zstd, &[value(1, 5), value(2, 5)]);
    log.end(2, true);
    log.append(0, Compression::None, &[tombstone(1), value(2, 6)]);
    log.append(2, Compression::None, &[value(3, 1)]);
    log.end(2, false);
    log.append(0, Compression::None, &[value(4, 1)]);
    log.clean(0, 100);
    assert_eq!(log.compacted_offsets(), [2, 3, 5, 6, 7]);
    // The first marker's retention begins once its transaction has no records left.
    log.append(0, Compression::None, &[value(4, 1)]);
    log.clean(1, 100);
    assert_eq!(log.compacted_offsets(), [2, 3, 5, 6, 8]);
    log.append(0, Compression::None, &[value(4, 1)]);
    log.clean(DELETE_RETENTION_MS, 100);
    // Batch 5 is empty but holds its producer's last sequence number, and batch 6 is its marker.
    assert_eq!(log.compacted_offsets(), [3, 5, 6, 9]);
    assert_eq!(records(&log.compacted[0]), [(4, value(2, 6))]);
    assert_eq!(records(&log.compacted[1]), []);
}

#[test]
fn an_unreadable_batch_is_retained_and_supersedes_no_record() {
    let mut log = Log::default();
    log.append(0, Compression::None, &[value(1, 5)]);
    log.append(0, Compression::Zstd, &[value(1, 6), value(1, 7)]);
    let corrupt = malformed(&[value(1, 6), value(1, 7)]);
    log.batches[1].bytes = corrupt.clone();
    let mut rules = Rules::default();
    rules.permit.end.base_offset.0 = 3;
    let left = log.run(&rules, &[1; 16]);
    assert_eq!(left.len(), 2);
    assert_eq!(records(&left[0]), [(0, value(1, 5))]);
    assert_eq!(left[1][16..], corrupt[16..]);
}
