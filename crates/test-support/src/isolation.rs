//! Reads partition 0 as a `read_committed` consumer does.

use std::collections::BTreeSet;

use bytes::Buf;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};

use super::batch;
use super::kafka::{Kafka, code, eventually, topic_name};
use super::keyed::decoded;

/// Attribute of a control batch.
const CONTROL: i16 = 0x20;

/// The committed values from the log start offset to the last stable offset.
pub fn read_committed(kafka: &Kafka, topic: &str) -> Vec<String> {
    read_committed_from(kafka, topic, kafka.offset(topic, 0, -2).offset, 1 << 20)
}

/// The committed values from the batch at `next` on, in responses of up to `bytes_max`.
pub fn read_committed_from(
    kafka: &Kafka,
    topic: &str,
    mut next: i64,
    bytes_max: i32,
) -> Vec<String> {
    let mut values = Vec::new();
    loop {
        let partition = FetchPartition::default()
            .with_fetch_offset(next)
            .with_partition_max_bytes(bytes_max);
        let wanted = FetchTopic::default()
            .with_topic(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_isolation_level(1)
            .with_topics(vec![wanted]);
        let data = eventually("records below the last stable offset", || {
            let mut response = kafka.leader(topic, 0).ok()?.call(12, &request).ok()?;
            let data = response.responses.pop()?.partitions.pop()?;
            let has_records = data.records.as_ref().is_some_and(|it| !it.is_empty());
            (data.error_code == code::NONE && (has_records || next >= data.last_stable_offset))
                .then_some(data)
        });
        let mut aborted = data.aborted_transactions.unwrap_or_default();
        let mut skipped = BTreeSet::new();
        for (header, bytes) in batch::batches(&data.records.unwrap_or_default()) {
            next = header.base_offset + i64::from(header.last_offset_delta) + 1;
            let begun = aborted.extract_if(.., |it| it.first_offset < next);
            skipped.extend(begun.map(|it| it.producer_id.0));
            let producer_id = (&bytes[43..]).get_i64();
            if header.attributes & CONTROL != 0 {
                skipped.remove(&producer_id);
            } else if !skipped.contains(&producer_id) {
                values.extend(decoded(bytes).into_iter().filter_map(|it| it.pair.1));
            }
        }
        if next >= data.last_stable_offset {
            return values;
        }
    }
}
