//! Fetch: start offset, size, wait, leader epochs, and order of responses.

use std::time::{Duration, Instant};

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{FetchRequest, OffsetForLeaderEpochRequest};

use crate::cluster;
use crate::cluster::batch::{self, Batch};
use crate::cluster::kafka::{self, code, topic_name};
use crate::cluster::latency::report_at_most;
use crate::cluster::wire::Wire;
use crate::steps::ProduceOk;

fn one(value: &str) -> Vec<u8> {
    Batch::of(&[("k", value)]).encode()
}

#[test]
fn a_fetch_returns_whole_batches_and_at_least_one() {
    let target = cluster::shared();
    let kafka = target.kafka();
    let topic = format!("fetched-{}", batch::now_ms());
    kafka.create(&topic, 1, &[]);
    for _ in 0..10 {
        let value = "x".repeat(10_000);
        let records = [
            ("a", value.as_str()),
            ("b", value.as_str()),
            ("c", value.as_str()),
        ];
        kafka.produce_ok(&topic, 0, Batch::of(&records).encode());
    }
    let mut wire = kafka.leader(&topic, 0).expect("a leader");
    let mut bring = |offset, max_bytes| {
        let data = kafka::fetch(&mut wire, &topic, 0, offset, max_bytes).expect("Fetch");
        assert_eq!(
            (data.error_code, data.high_watermark, data.log_start_offset),
            (code::NONE, 30, 0)
        );
        let bytes = data.records.unwrap_or_default();
        batch::batches(&bytes)
            .iter()
            .map(|(header, _)| header.base_offset)
            .collect::<Vec<_>>()
    };
    assert_eq!(bring(0, 1), [0], "one batch, although it exceeds the limit");
    assert_eq!(bring(4, 1), [3], "the batch that the offset is in");
    assert_eq!(bring(0, 70_000), [0, 3], "as many as fit");
    assert_eq!(bring(27, 1 << 20), [27]);
    for (offset, expected) in [
        (31, code::OFFSET_OUT_OF_RANGE),
        (-5, code::OFFSET_OUT_OF_RANGE),
        (30, code::NONE),
    ] {
        let data = kafka::fetch(&mut wire, &topic, 0, offset, 1 << 20).expect("Fetch");
        assert_eq!(data.error_code, expected, "offset {offset}");
        assert!(data.records.unwrap_or_default().is_empty());
    }
}

#[test]
fn a_fetch_at_the_log_end_waits_only_until_records_arrive() {
    let target = cluster::shared();
    let kafka = target.kafka();
    let topic = format!("awaited-{}", batch::now_ms());
    kafka.create(&topic, 1, &[]);
    kafka.end(&topic, 0);
    let mut wire = kafka.leader(&topic, 0).expect("a leader");
    let started = Instant::now();
    let data = kafka::fetch(&mut wire, &topic, 0, 0, 1 << 20).expect("Fetch");
    assert!(data.records.unwrap_or_default().is_empty());
    let waited = started.elapsed();
    assert!(
        waited >= Duration::from_millis(900),
        "waited {waited:?} of 1 s"
    );
    report_at_most("an empty fetch", waited, Duration::from_secs(3));

    let started = Instant::now();
    let writer = std::thread::spawn({
        let (bootstrap, topic) = (target.bootstrap(), topic.clone());
        move || {
            std::thread::sleep(Duration::from_millis(300));
            kafka::Kafka::new(&bootstrap)
                .produce(&topic, 0, one("here"))
                .error_code
        }
    });
    let data = kafka::fetch_with_max_wait(&mut wire, &topic, 0, 0, 1 << 20, 25_000).expect("Fetch");
    assert_eq!(
        batch::records(&data.records.unwrap_or_default())[0].value,
        b"here"
    );
    let waited = started.elapsed();
    assert!(
        (Duration::from_millis(250)..Duration::from_secs(24)).contains(&waited),
        "waited {waited:?} of 25 s"
    );
    report_at_most(
        "a fetch of a new record",
        waited,
        Duration::from_millis(900),
    );
    assert_eq!(writer.join().expect("the writer"), code::NONE);
}

/// A request for partition 0 of a topic.
fn request(topic: &str, partition: FetchPartition) -> FetchRequest {
    let topic = FetchTopic::default()
        .with_topic(topic_name(topic))
        .with_partitions(vec![partition]);
    FetchRequest::default().with_topics(vec![topic])
}

#[test]
fn a_fetch_waits_for_min_bytes_only_at_the_log_end() {
    let target = cluster::shared();
    if target.is_external() {
        return;
    }
    let kafka = target.kafka();
    let topic = format!("backlog-{}", batch::now_ms());
    kafka.create(&topic, 1, &[]);
    for _ in 0..10 {
        kafka.produce_ok(&topic, 0, one(&"x".repeat(10_000)));
    }
    let mut wire = kafka.leader(&topic, 0).expect("a leader");
    let mut fetch = |offset, (partition_bytes, max_bytes, min_bytes), wait: Duration| {
        let partition = FetchPartition::default()
            .with_fetch_offset(offset)
            .with_partition_max_bytes(partition_bytes);
        let request = request(&topic, partition)
            .with_max_bytes(max_bytes)
            .with_min_bytes(min_bytes)
            .with_max_wait_ms(wait.as_millis() as i32);
        let started = Instant::now();
        let mut response = wire.call(12, &request).expect("Fetch");
        let records = response.responses.remove(0).partitions.remove(0).records;
        let batches = batch::batches(&records.unwrap_or_default()).len();
        (batches, started.elapsed() >= wait)
    };
    let (long, short) = (Duration::from_secs(20), Duration::from_millis(300));
    // No number of whole batches fills these limits.
    for limits in [
        (35_000, 1 << 20, 35_000),
        (35_000, 1 << 20, 500_000),
        (1 << 20, 35_000, 35_000),
    ] {
        assert_eq!(fetch(0, limits, long), (3, false), "{limits:?}");
        assert_eq!(fetch(7, limits, short), (3, true), "{limits:?}");
    }
}

/// A consumer validates a committed offset against the end of its epoch, and rewinds to that end.
#[test]
fn an_offset_with_leader_epoch_0_is_not_taken_for_a_truncation() {
    let kafka = cluster::shared().kafka();
    let topic = format!("epoch-zero-{}", batch::now_ms());
    kafka.create(&topic, 1, &[]);
    for value in ["a", "b", "c"] {
        kafka.produce_ok(&topic, 0, one(value));
    }
    let mut wire = kafka.leader(&topic, 0).expect("a leader");
    let wanted = OffsetForLeaderTopic::default()
        .with_topic(topic_name(&topic))
        .with_partitions(vec![
            OffsetForLeaderPartition::default().with_leader_epoch(0),
        ]);
    let validation = OffsetForLeaderEpochRequest::default().with_topics(vec![wanted]);
    let response = wire.call(4, &validation).expect("OffsetForLeaderEpoch");
    let end = &response.topics[0].partitions[0];
    assert_eq!(
        (end.error_code, end.leader_epoch, end.end_offset),
        (code::NONE, 0, 3)
    );

    let partition = FetchPartition::default()
        .with_fetch_offset(2)
        .with_last_fetched_epoch(0)
        .with_partition_max_bytes(1 << 20);
    let mut response = wire.call(12, &request(&topic, partition)).expect("Fetch");
    let data = response.responses.remove(0).partitions.remove(0);
    assert_eq!(data.diverging_epoch.end_offset, -1);
    assert_eq!(
        batch::records(&data.records.unwrap_or_default())[0].value,
        b"c"
    );
}

#[test]
fn responses_are_in_request_order_and_acks_0_gets_no_response() {
    let target = cluster::shared();
    let kafka = target.kafka();
    let topic = format!("ordered-{}", batch::now_ms());
    kafka.create(&topic, 1, &[]);
    kafka.end(&topic, 0);
    let mut wire: Wire = kafka.leader(&topic, 0).expect("a leader");
    let silent = kafka::produce_request(&topic, 0, 0, one("silent"));
    let requests: Vec<_> = [1, -1, 1, -1]
        .map(|acks| kafka::produce_request(&topic, 0, acks, one("spoken")))
        .into();
    let mut sent = Vec::new();
    for request in &requests {
        wire.send(9, &silent).expect("sent");
        sent.push(wire.send(9, request).expect("sent"));
    }
    // `receive` checks the correlation id, so a response to an acks=0 request would fail here.
    for (expected, correlation_id) in [1, 3, 5, 7].into_iter().zip(sent) {
        let mut response = wire
            .receive::<kafka_protocol::messages::ProduceRequest>(9, correlation_id)
            .expect("a response");
        let reply = response.responses.remove(0).partition_responses.remove(0);
        assert_eq!(
            (reply.error_code, reply.base_offset),
            (code::NONE, expected)
        );
    }
    assert_eq!(kafka.read_all(&topic, 0).len(), 8);
}
