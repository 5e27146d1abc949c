//! [`Table`]: a keyed partition whose live records are large compared with a small disk.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::cluster::Cluster;
use crate::cluster::corruption::noise;
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::keyed::{KeyedBatch, pair, read};
use crate::cluster::small_disk::MIB;
use crate::compaction::has_compacted;

pub(super) const TOPIC: &str = "table";
const VALUE_BYTES: usize = 64 << 10;
/// A batch is smaller than a piece on a disk of 128 MiB.
const BATCH_RECORDS: usize = 4;
const NOISE_STARTS: usize = 1 << 20;

/// The number of records whose values have `mib` in all.
pub(super) fn records_in(mib: u64) -> u64 {
    mib * MIB / VALUE_BYTES as u64
}

/// The value of a table's record with this number.
fn value(number: usize) -> &'static str {
    static NOISE: LazyLock<String> = LazyLock::new(|| noise(1, NOISE_STARTS + VALUE_BYTES));
    &NOISE[number * 7_919 % NOISE_STARTS..][..VALUE_BYTES]
}

/// The only producer of a partition of [`TOPIC`].
pub(super) struct Table {
    kafka: Kafka,
    partition: i32,
    /// The number of each key's latest record.
    latest: BTreeMap<String, usize>,
    written: usize,
    end_offset: i64,
}

impl Table {
    pub(super) fn new(cluster: &Cluster, partition: i32) -> Table {
        Table {
            kafka: cluster.kafka(),
            partition,
            latest: BTreeMap::new(),
            written: 0,
            end_offset: 0,
        }
    }

    /// Writes a record for each key. Waits while the disk is full.
    pub(super) fn write(&mut self, keys: impl Iterator<Item = u64>) {
        let keys: Vec<String> = keys.map(|key| key.to_string()).collect();
        for keys in keys.chunks(BATCH_RECORDS) {
            let mut pairs = Vec::new();
            for key in keys {
                pairs.push(pair(key, value(self.written)));
                self.latest.insert(key.clone(), self.written);
                self.written += 1;
            }
            let base_offset = self.append(&KeyedBatch::of(&pairs).encode());
            self.end_offset = base_offset + pairs.len() as i64;
        }
    }

    /// Writes `live_mib` of keys, each twice in a row. Compaction must then rewrite half of each
    /// batch before it frees that batch.
    pub(super) fn write_twice(&mut self, live_mib: u64) {
        self.write((0..2 * records_in(live_mib)).map(|number| number / 2));
    }

    fn append(&self, batch: &[u8]) -> i64 {
        eventually(&format!("space for record {}", self.written), || {
            let response = self.kafka.produce(TOPIC, self.partition, batch.to_vec());
            let error = response.error_code;
            assert!(
                error == code::NONE || code::RETRIABLE.contains(&error),
                "error {error}"
            );
            (error == code::NONE).then_some(response.base_offset)
        })
    }

    /// Waits until a broker has compacted all records.
    pub(super) fn wait_compacted(&self, cluster: &Cluster, id: i32) {
        eventually(
            &format!("broker {id} to compact partition {}", self.partition),
            || has_compacted(cluster, id, TOPIC, self.partition, self.end_offset).then_some(()),
        );
    }

    /// Checks that the leader serves the latest value of each key. Returns the number of records.
    pub(super) fn check(&self) -> u64 {
        let records = read(&self.kafka, TOPIC, self.partition);
        let mut served = BTreeMap::new();
        for (key, value) in records.iter().map(|it| &it.pair) {
            served.insert(key.as_deref().expect("a key"), value.as_deref());
        }
        assert_eq!(served.len(), self.latest.len());
        for (key, number) in &self.latest {
            let is_latest = served.get(key.as_str()) == Some(&Some(value(*number)));
            assert!(is_latest, "partition {}, key {key}", self.partition);
        }
        records.len() as u64
    }
}
