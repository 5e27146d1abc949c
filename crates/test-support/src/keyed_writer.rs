//! A producer for one partition of a compacted topic that tracks which records must remain.

use std::collections::BTreeMap;

use super::kafka::{self, Kafka, code, eventually};
use super::keyed::{KeyedBatch, newest, read};

/// Writes to one partition, and tracks the latest value of each key.
pub struct KeyedWriter {
    kafka: Kafka,
    topic: String,
    partition: i32,
    newest: BTreeMap<String, Option<String>>,
}

impl KeyedWriter {
    /// Creates one writer for each partition.
    pub fn all(topic: &str, partitions: i32, kafka: impl Fn() -> Kafka) -> Vec<KeyedWriter> {
        let writer = |partition| KeyedWriter {
            kafka: kafka(),
            topic: topic.to_owned(),
            partition,
            newest: BTreeMap::new(),
        };
        (0..partitions).map(writer).collect()
    }

    /// Sends a record until it is acknowledged. Duplicates do not change the key's value.
    pub fn write(&mut self, key: String, value: Option<String>) {
        let (topic, partition) = (&self.topic, self.partition);
        let batch = KeyedBatch::of(&[(Some(key.clone()), value.clone())]).encode();
        eventually("a record to be acknowledged", || {
            let mut leader = self.kafka.leader(topic, partition).ok()?;
            let response = kafka::produce(&mut leader, topic, partition, batch.clone()).ok()?;
            (response.error_code == code::NONE).then_some(())
        });
        self.newest.insert(key, value);
    }

    /// Values of the keys that are not deleted.
    pub fn live(&self) -> BTreeMap<String, Option<String>> {
        live(self.newest.clone())
    }

    /// Waits until only the latest record of each key remains, and compares the records.
    pub fn check(&self, kafka: &Kafka) {
        let left = eventually("all of a log to be cleaned", || {
            let left = read(kafka, &self.topic, self.partition);
            (newest(&left).len() == left.len()).then_some(left)
        });
        let (left, expected) = (live(newest(&left)), self.live());
        let keys = |all: &BTreeMap<String, _>| all.keys().cloned().collect::<Vec<_>>();
        assert_eq!(keys(&left), keys(&expected), "partition {}", self.partition);
        assert!(left == expected, "partition {}: a value", self.partition);
    }
}

/// Removes deleted keys.
pub fn live(mut newest: BTreeMap<String, Option<String>>) -> BTreeMap<String, Option<String>> {
    newest.retain(|_, value| value.is_some());
    newest
}
