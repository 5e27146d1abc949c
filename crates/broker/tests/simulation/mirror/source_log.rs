//! A model of one Kafka partition, with a history of all batches that it has served.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use drave_client::{BatchBuilder, Compression, Record};
use drave_protocol::batch_layout::{
    BASE_OFFSET, BATCH_LENGTH, CHECKED_FROM, CRC, HEADER_BYTES, LEADER_EPOCH, LENGTH_OVERHEAD,
    PATCHED_BYTES, RECORD_COUNT,
};
use drave_protocol::marker::Marker;

use crate::history::ID_HEADER;
use crate::nodes::Nodes;
use crate::trace::now_ms;

/// The first leader epoch, which is higher than any Raft term in a run, even after resyncs.
const FIRST_EPOCH: i32 = 570_000;
const KEYS: u64 = 12;
const CODECS: [Compression; 5] = [
    Compression::None,
    Compression::Gzip,
    Compression::Snappy,
    Compression::Lz4,
    Compression::Zstd,
];

/// A record that the source has accepted.
pub(super) struct Written {
    pub record: Record,
    /// The offset of the record's commit marker, or of the record if it is non-transactional.
    /// `None` if its transaction is open or aborted.
    pub committed_at: Option<i64>,
    pub is_compacted: bool,
}

struct Stored {
    bytes: Vec<u8>,
    /// The encoded records by offset. Empty if compaction does not change the batch.
    records: Vec<(i64, Bytes)>,
}

#[derive(Default)]
pub(super) struct SourceLog {
    pub start: i64,
    pub end: i64,
    /// The offset that the consumer group has committed.
    pub group_offset: i64,
    /// Responses omit the batches from this offset on, so that the mirror falls behind.
    pub withheld_from: Option<i64>,
    /// The high watermark, while the partition is below `min.insync.replicas`.
    pub held_at: Option<i64>,
    /// The partition has no leader until this time.
    pub offline_until_ms: Option<u64>,
    /// The accepted records by offset.
    pub written: BTreeMap<i64, Written>,
    /// Every version of every batch served: its base offset, and its bytes after the leader epoch.
    pub served: BTreeSet<(i64, Vec<u8>)>,
    /// The batches by last offset.
    batches: BTreeMap<i64, Stored>,
    /// The end offsets of past leader epochs.
    epoch_ends: Vec<i64>,
    /// The sequence numbers by producer id.
    sequences: BTreeMap<i64, i32>,
    /// The offsets in each open transaction, by producer id.
    open: BTreeMap<i64, Vec<i64>>,
}

impl SourceLog {
    pub(super) fn starting_at(start: i64) -> SourceLog {
        SourceLog {
            start,
            end: start,
            group_offset: start,
            ..SourceLog::default()
        }
    }

    pub(super) fn epoch(&self) -> i32 {
        FIRST_EPOCH + self.epoch_ends.len() as i32
    }

    pub(super) fn elect_leader(&mut self) {
        self.epoch_ends.push(self.end);
    }

    pub(super) fn end_of_epoch(&self, epoch: i32) -> i64 {
        let past = usize::try_from(epoch - FIRST_EPOCH).expect("an epoch of the source");
        self.epoch_ends.get(past).copied().unwrap_or(self.end)
    }

    pub(super) fn high_watermark(&self) -> i64 {
        self.held_at.unwrap_or(self.end)
    }

    pub(super) fn stable(&self) -> i64 {
        (self.open.values().map(|it| it[0])).fold(self.high_watermark(), i64::min)
    }

    /// Reads batches. As in Kafka, the first batch is whole, and the last one may be truncated.
    pub(super) fn read(&self, offset: i64, bytes_max: usize) -> Bytes {
        let end = self.withheld_from.or(self.held_at).unwrap_or(i64::MAX);
        let mut batches = self
            .batches
            .range(offset.min(end)..end)
            .map(|(_, it)| &it.bytes);
        let mut bytes = batches.next().cloned().unwrap_or_default();
        for batch in batches {
            let free = bytes_max.saturating_sub(bytes.len());
            bytes.extend_from_slice(&batch[..free.min(batch.len())]);
        }
        bytes.into()
    }

    /// Appends a batch, which is compressed unless `is_compactable` is set.
    pub(super) fn produce(
        &mut self,
        nodes: &Nodes,
        producer: i64,
        is_transactional: bool,
        is_compactable: bool,
    ) {
        let offsets = self.end..self.end + nodes.random(1..5) as i64;
        self.produce_ids(nodes, producer, offsets, (is_transactional, is_compactable));
    }

    /// Like [`SourceLog::produce`], but the records have these ids instead of their offsets.
    pub(super) fn produce_ids(
        &mut self,
        nodes: &Nodes,
        producer: i64,
        ids: Range<i64>,
        (is_transactional, is_compactable): (bool, bool),
    ) {
        let (mut builder, mut ranges) = (BatchBuilder::with_capacity(0), Vec::new());
        let offsets = self.end..self.end + (ids.end - ids.start);
        if is_transactional {
            builder.set_transactional();
            self.open
                .entry(producer)
                .or_default()
                .extend(offsets.clone());
        }
        for (offset, id) in offsets.zip(ids) {
            let value = vec![offset as u8; nodes.random(0..300) as usize];
            let id = Bytes::copy_from_slice(&id.to_be_bytes());
            // Some keys are never written again, so that old batches keep a part of their records.
            let key = match nodes.random(0..KEYS) {
                0 => format!("unique{offset}"),
                key => format!("key{key}"),
            };
            let record = Record {
                offset,
                timestamp: now_ms() as i64,
                key: Some(key.into()),
                value: (nodes.random(0..8) > 0).then(|| value.into()),
                headers: vec![(ID_HEADER.to_owned(), Some(id))],
            };
            let (from, key, value) = (
                builder.bytes(),
                record.key.as_deref(),
                record.value.as_deref(),
            );
            builder.push_with_headers(record.timestamp, key, value, &record.headers);
            ranges.push((offset, from..builder.bytes()));
            let committed_at = (!is_transactional).then_some(offset);
            self.written.insert(
                offset,
                Written {
                    record,
                    committed_at,
                    is_compacted: false,
                },
            );
        }
        let codec = if is_compactable {
            Compression::None
        } else {
            ranges.clear();
            CODECS[nodes.random(0..CODECS.len() as u64) as usize]
        };
        let (count, sequence) = (
            builder.records(),
            self.sequences.entry(producer).or_default(),
        );
        let batch = builder.finish(codec, producer, 0, *sequence).unwrap();
        *sequence += count;
        let records = ranges
            .into_iter()
            .map(|(offset, range)| (offset, batch.slice(range)));
        self.append(&batch, records.collect());
    }

    /// Does nothing if the producer has no open transaction.
    pub(super) fn end_transaction(&mut self, producer_id: i64, committed: bool) {
        let Some(offsets) = self.open.remove(&producer_id) else {
            return;
        };
        for offset in offsets {
            self.written.get_mut(&offset).unwrap().committed_at = committed.then_some(self.end);
        }
        let marker = Marker {
            producer_id,
            producer_epoch: 0,
            coordinator_epoch: FIRST_EPOCH,
            committed,
        };
        self.append(&marker.encode(now_ms() as i64), Vec::new());
    }

    fn append(&mut self, batch: &[u8], records: Vec<(i64, Bytes)>) {
        let mut bytes = batch.to_vec();
        BASE_OFFSET.put(&mut bytes, self.end);
        LEADER_EPOCH.put(&mut bytes, self.epoch());
        self.served
            .insert((self.end, bytes[PATCHED_BYTES..].to_vec()));
        self.end += i64::from(RECORD_COUNT.of(batch));
        self.batches.insert(self.end - 1, Stored { bytes, records });
    }

    /// Removes aborted and superseded records below the last stable offset. Markers, tombstones,
    /// the last batch and some empty batches remain.
    pub(super) fn compact(&mut self, nodes: &Nodes) {
        let end = self.stable().min(self.end - 1);
        let committed = self
            .written
            .range(..end)
            .filter(|(_, it)| it.committed_at.is_some());
        let mut latest = BTreeMap::new();
        latest.extend(committed.map(|(offset, it)| (it.record.key.as_deref(), *offset)));
        let kept: BTreeSet<i64> = latest.into_values().collect();
        self.batches.retain(|last, Stored { bytes, records }| {
            if *last >= end || records.iter().all(|it| kept.contains(&it.0)) {
                return true;
            }
            bytes.truncate(HEADER_BYTES);
            for (offset, record) in std::mem::take(records) {
                if kept.contains(&offset) {
                    bytes.extend_from_slice(&record);
                    records.push((offset, record));
                } else {
                    self.written.get_mut(&offset).unwrap().is_compacted = true;
                }
            }
            RECORD_COUNT.put(bytes, records.len() as i32);
            let (length, crc) = (
                bytes.len() - LENGTH_OVERHEAD,
                crc_fast::crc32_iscsi(&bytes[CHECKED_FROM..]),
            );
            BATCH_LENGTH.put(bytes, length as i32);
            CRC.put(bytes, crc);
            self.served
                .insert((BASE_OFFSET.of(bytes), bytes[PATCHED_BYTES..].to_vec()));
            !records.is_empty() || nodes.random(0..5) == 0
        });
    }
}
