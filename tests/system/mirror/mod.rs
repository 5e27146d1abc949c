//! Mirroring and promotion, from the view of clients and of an operator who runs `drave mirror`.
//!
//! The source is a single drave broker, or a [`mock`] where it has to misbehave.

mod account;
mod cutover;
mod erasure;
mod faults;
mod group_configs;
mod lifecycle;
mod lost_source;
mod manual;
mod mock;
mod offsets;
pub(crate) mod operator;
mod promotion;
mod readiness;
mod records;
mod resync;
mod schemas;
mod security;
mod share_groups;
mod tombstones;

use std::collections::BTreeMap;

use drave_metadata::state::topic_configs::Source;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;

use crate::cluster::Cluster;
use crate::cluster::batch::{self, Batch};
use crate::cluster::isolation::read_committed;
use crate::cluster::kafka::{Kafka, code, eventually, text};
use crate::cluster::keyed::StoredRecord;

const FLAGS: &[&str] = &[
    "--log-cleaner-backoff-ms=100",
    "--log-retention-check-interval-ms=200",
];
/// A transaction timeout that outlasts any test.
const TRANSACTION_TIMEOUT_MS: i32 = 600_000;

fn start(brokers: u16) -> (Cluster, Kafka) {
    let cluster = Cluster::start_with(brokers, FLAGS);
    let kafka = cluster.kafka();
    (cluster, kafka)
}

/// Appends a batch to partition 0. Returns its base offset.
#[track_caller]
pub(crate) fn append(kafka: &Kafka, topic: &str, batch: Vec<u8>) -> i64 {
    let response = kafka.produce(topic, 0, batch);
    assert_eq!(response.error_code, code::NONE, "{topic}: {response:?}");
    response.base_offset
}

/// Appends a batch of `count` records to partition 0. Returns its base offset.
#[track_caller]
fn write(kafka: &Kafka, topic: &str, count: usize) -> i64 {
    append(
        kafka,
        topic,
        Batch::of(&vec![("key", topic); count]).encode(),
    )
}

/// The error code that a producer gets from partition 0.
pub(crate) fn produce_error(kafka: &Kafka, topic: &str) -> i16 {
    kafka
        .produce(topic, 0, Batch::of(&[("key", "local")]).encode())
        .error_code
}

pub(crate) fn exists(kafka: &Kafka, topic: &str) -> bool {
    kafka.metadata(&[topic]).unwrap().topics[0].error_code != code::UNKNOWN_TOPIC_OR_PARTITION
}

/// The configs that are set for a topic or a group.
pub(crate) fn overrides(kafka: &Kafka, resource_type: i8, name: &str) -> BTreeMap<String, String> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(resource_type)
        .with_resource_name(text(name))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let described = kafka.any(4, &request).unwrap().results.remove(0);
    assert_eq!(described.error_code, code::NONE, "{name}");
    (described.configs.into_iter())
        .filter(|it| [Source::Topic as i8, Source::Group as i8].contains(&it.config_source))
        .map(|it| (it.name.to_string(), it.value.unwrap().to_string()))
        .collect()
}

fn wait_log_start(kafka: &Kafka, topic: &str, offset: i64) {
    eventually(&format!("{topic} to start at offset {offset}"), || {
        (kafka.offset(topic, 0, -2).offset == offset).then_some(())
    });
}

fn offsets_of(records: &[StoredRecord]) -> Vec<i64> {
    records.iter().map(|it| it.offset).collect()
}

/// Asserts that both clusters serve the same bytes, except for leader epochs.
#[track_caller]
fn assert_same(theirs: &Kafka, ours: &Kafka, topic: &str, partition: i32) {
    let [expected, found] = [theirs, ours].map(|kafka| {
        let (mut next, end) = (
            kafka.offset(topic, partition, -2).offset,
            kafka.end(topic, partition),
        );
        let mut log = Vec::new();
        while next < end {
            let data = kafka.fetch(topic, partition, next);
            assert_eq!(data.error_code, code::NONE, "{topic} at offset {next}");
            for (header, bytes) in batch::batches(&data.records.unwrap_or_default()) {
                log.push((
                    header.base_offset,
                    bytes.len(),
                    crc_fast::crc32_iscsi(&bytes[16..]),
                ));
                next = header.base_offset + i64::from(header.last_offset_delta) + 1;
            }
        }
        (end, log)
    });
    assert_eq!(found, expected, "{topic}-{partition}");
}

/// Asserts that a text has each of the words. A number does not match a part of another number.
#[track_caller]
pub(crate) fn assert_mentions(text: &str, words: &[&str]) {
    for word in words {
        let mut found = text.split(|it: char| !it.is_alphanumeric());
        assert!(
            found.any(|it| it == *word),
            "`{word}` is missing in: {text}"
        );
    }
}
