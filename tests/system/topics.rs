//! Topics: creation, changes, deletion, and the effect of their configs on records.

pub(crate) mod configs;
mod first_leaders;
mod internal;

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    BrokerId, CreatePartitionsRequest, DescribeLogDirsRequest, FetchRequest, MetadataRequest,
    ProduceRequest, TopicName,
};
use uuid::Uuid;

use crate::cluster::batch::{self, Batch};
use crate::cluster::kafka::{Kafka, code, eventually, produce_request, topic_name};
use crate::cluster::wire::Wire;
use crate::cluster::{self, Cluster};
use crate::names::unique;
use crate::steps::ProduceOk;

fn shared() -> Kafka {
    cluster::shared().kafka()
}

fn one(value: &str) -> Vec<u8> {
    Batch::of(&[("k", value)]).encode()
}

#[test]
fn a_recreated_topic_has_a_new_id_and_no_old_state() {
    let kafka = shared();
    let topic = unique("again");
    let (producer_id, epoch) = kafka.producer_id().expect("a producer id");
    let batch = |sequence| {
        Batch::of(&[("a", "old"), ("b", "old")])
            .by(producer_id, epoch, sequence)
            .encode()
    };
    let old = kafka.create(&topic, 3, &[("max.message.bytes", "5000")]);
    assert_eq!(kafka.produce(&topic, 1, batch(0)).base_offset, 0);
    assert_eq!(kafka.produce(&topic, 1, batch(2)).base_offset, 2);
    assert_eq!(fetch_by_id(&kafka, old, &topic, 1), code::NONE);
    kafka.delete(&topic);

    let new = kafka.create(&topic, 2, &[]);
    assert_ne!(new, old);
    assert_ne!(new, Uuid::nil());
    assert_eq!((kafka.end(&topic, 0), kafka.end(&topic, 1)), (0, 0));
    assert_eq!(kafka.offset(&topic, 1, -2).offset, 0);
    assert_eq!(fetch_by_id(&kafka, new, &topic, 1), code::NONE);
    assert_eq!(fetch_by_id(&kafka, old, &topic, 1), code::UNKNOWN_TOPIC_ID);
    // The old limit does not apply, and the old producer's batches don't count as duplicates.
    assert_eq!(
        kafka
            .produce(&topic, 1, one(&"x".repeat(6_000)))
            .base_offset,
        0
    );
    assert_eq!(kafka.produce(&topic, 1, batch(0)).base_offset, 1);
    assert_eq!(kafka.read_all(&topic, 1).len(), 3);
}

/// A consumer that joins a group right after the topic was created requests its partitions only
/// once, from any broker.
#[test]
fn a_created_or_deleted_topic_is_reflected_on_every_broker_immediately() {
    let target = cluster::shared();
    let kafka = target.kafka();
    let brokers: Vec<Kafka> = target.bootstrap().split(',').map(Kafka::new).collect();
    let shown = |topic: &str| -> Vec<i16> {
        let metadata = brokers.iter().map(|broker| broker.metadata(&[topic]));
        metadata
            .map(|response| response.expect("metadata").topics[0].error_code)
            .collect()
    };
    for round in 0..30 {
        let topic = unique(&format!("at-once-{round}"));
        let (error, message) = kafka.try_create(&topic, 1, -1, &[]);
        assert_eq!(error, code::NONE, "{message}");
        assert_eq!(shown(&topic), vec![code::NONE; brokers.len()], "{topic}");
        kafka.delete(&topic);
        let gone = vec![code::UNKNOWN_TOPIC_OR_PARTITION; brokers.len()];
        assert_eq!(shown(&topic), gone, "{topic}");
    }
}

/// Error code of Fetch 13, which names topics by id.
fn fetch_by_id(kafka: &Kafka, id: Uuid, topic: &str, partition: i32) -> i16 {
    let wanted = FetchPartition::default()
        .with_partition(partition)
        .with_current_leader_epoch(-1)
        .with_partition_max_bytes(1 << 20);
    let request = FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_max_bytes(1 << 20)
        .with_session_epoch(-1)
        .with_topics(vec![
            FetchTopic::default()
                .with_topic_id(id)
                .with_partitions(vec![wanted]),
        ]);
    eventually("a response to a fetch by id", || {
        let response = kafka
            .leader(topic, partition)
            .ok()?
            .call(13, &request)
            .expect("Fetch");
        let error = match response.error_code {
            code::NONE => response.responses[0].partitions[0].error_code,
            error => error,
        };
        (error != code::NOT_LEADER_OR_FOLLOWER).then_some(error)
    })
}

#[test]
fn partitions_can_be_added_but_not_removed() {
    let kafka = shared();
    let topic = unique("grows");
    kafka.create(&topic, 2, &[]);
    kafka.produce(&topic, 1, one("kept"));
    assert_eq!(add_partitions(&kafka, &topic, 5), code::NONE);
    kafka.wait_leaders(&topic, 5);
    assert_eq!(kafka.produce(&topic, 4, one("new")).base_offset, 0);
    assert_eq!(kafka.read_all(&topic, 1)[0].value, b"kept");
    assert_eq!(add_partitions(&kafka, &topic, 5), code::INVALID_PARTITIONS);
    assert_eq!(add_partitions(&kafka, &topic, 3), code::INVALID_PARTITIONS);
    assert_eq!(
        add_partitions(&kafka, &unique("nobody"), 3),
        code::UNKNOWN_TOPIC_OR_PARTITION
    );
}

fn add_partitions(kafka: &Kafka, topic: &str, count: i32) -> i16 {
    let wanted = CreatePartitionsTopic::default()
        .with_name(topic_name(topic))
        .with_count(count)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![wanted])
        .with_timeout_ms(30_000);
    kafka.any(3, &request).expect("CreatePartitions").results[0].error_code
}

#[test]
fn invalid_topics_are_rejected() {
    let kafka = shared();
    let topic = unique("there");
    kafka.create(&topic, 1, &[]);
    let long = "x".repeat(250);
    let cases = [
        (topic.as_str(), 1, -1, code::TOPIC_ALREADY_EXISTS),
        (topic.as_str(), 0, -1, code::TOPIC_ALREADY_EXISTS),
        ("", 1, -1, code::INVALID_TOPIC_EXCEPTION),
        (".", 1, -1, code::INVALID_TOPIC_EXCEPTION),
        ("..", 1, -1, code::INVALID_TOPIC_EXCEPTION),
        ("a/b", 1, -1, code::INVALID_TOPIC_EXCEPTION),
        ("späť", 1, -1, code::INVALID_TOPIC_EXCEPTION),
        (long.as_str(), 1, -1, code::INVALID_TOPIC_EXCEPTION),
        ("__cluster_metadata", 1, -1, code::INVALID_REQUEST),
        ("no-partition", 0, -1, code::INVALID_PARTITIONS),
        ("minus-two", -2, -1, code::INVALID_PARTITIONS),
        ("no-replica", 1, 0, code::INVALID_REPLICATION_FACTOR),
        ("too-many-replicas", 1, 4, code::INVALID_REPLICATION_FACTOR),
    ];
    for (name, partitions, replicas, expected) in cases {
        let (error, message) = kafka.try_create(name, partitions, replicas, &[]);
        assert_eq!(
            error, expected,
            "{name:?}, {partitions} partitions, {replicas} replicas: {message}"
        );
        assert!(!message.is_empty(), "{name:?}: no error message");
    }
}

#[test]
fn an_empty_partition_reports_a_size_of_0() {
    let kafka = shared();
    let topic = unique("no-room");
    kafka.create(&topic, 30, &[]);
    assert_eq!(log_dir_bytes(&kafka, &topic), 0, "while replicas open");
    kafka.produce(&topic, 1, one("some"));
    eventually("the topic's size", || {
        (log_dir_bytes(&kafka, &topic) > 0).then_some(())
    });
}

#[test]
fn a_topic_is_auto_created_unless_the_client_or_the_broker_disallows_it() {
    let kafka = shared();
    let topic = unique("first-use");
    assert_eq!(
        kafka.metadata(&[&topic]).expect("metadata").topics[0].error_code,
        code::UNKNOWN_TOPIC_OR_PARTITION
    );
    eventually("the topic to be created", || {
        (auto_create(&kafka, &topic)? == code::NONE).then_some(())
    });
    kafka.wait_leaders(&topic, 1);
    kafka.produce_ok(&topic, 0, one("v"));
    assert_eq!(
        auto_create(&kafka, "not a name"),
        Some(code::INVALID_TOPIC_EXCEPTION)
    );
}

/// kafka-go's `Conn` does not retry NOT_LEADER_OR_FOLLOWER.
#[test]
fn the_leader_of_an_auto_created_topic_accepts_the_first_record() {
    let cluster = Cluster::start_with(1, &[]);
    cluster.kafka().create("started", 1, &[]);
    let mut wire = Wire::connect(&cluster.bootstrap()).expect("a connection");
    for number in 0..100 {
        let topic = format!("first-{number}");
        // The broker starts the Produce request as soon as it has completed the Metadata request.
        let created = wire.send(12, &auto_creation(&topic)).expect("Metadata");
        let request = produce_request(&topic, 0, -1, one("v"));
        let produced = wire.send(9, &request).expect("Produce");
        let created = wire.receive::<MetadataRequest>(12, created);
        assert_eq!(created.expect("Metadata").topics[0].error_code, code::NONE);
        let produced = wire.receive::<ProduceRequest>(9, produced);
        let partition = &produced.expect("Produce").responses[0].partition_responses[0];
        assert_eq!(partition.error_code, code::NONE, "{topic}");
    }
}

/// Tools that predate Kafka's Admin API read the coordinators' topics directly.
#[test]
fn kafkas_coordinator_topics_are_not_auto_created() {
    let kafka = shared();
    if cluster::shared().is_external() {
        return;
    }
    for topic in ["__share_group_state", "__transaction_state"] {
        for _ in 0..2 {
            let error = auto_create(&kafka, topic);
            assert_eq!(error, Some(code::UNKNOWN_TOPIC_OR_PARTITION));
        }
    }
}

#[test]
fn a_topic_with_fewer_replicas_than_min_insync_replicas_accepts_records() {
    let kafka = shared();
    let topic = unique("one-replica");
    let (error, message) = kafka.try_create(&topic, 1, 1, &[("min.insync.replicas", "2")]);
    assert_eq!(error, code::NONE, "{message}");
    kafka.wait_leaders(&topic, 1);
    kafka.produce_ok(&topic, 0, one("v"));
}

/// As with Kafka, aiokafka's `describe_topics` recreates a deleted topic; `list_topics` does not.
#[test]
fn a_deleted_topic_is_recreated_only_by_a_request_that_allows_auto_creation() {
    let kafka = shared();
    let topic = unique("gone");
    let old = kafka.create(&topic, 1, &[]);
    kafka.delete(&topic);
    let all = MetadataRequest::default()
        .with_topics(None)
        .with_allow_auto_topic_creation(true);
    for _ in 0..5 {
        let listed = kafka.any(12, &all).expect("Metadata").topics;
        let is_it = |name: &TopicName| name.as_str() == topic;
        assert!(!listed.iter().any(|it| it.name.as_ref().is_some_and(is_it)));
        let named = kafka.metadata(&[&topic]).expect("metadata");
        assert_eq!(named.topics[0].error_code, code::UNKNOWN_TOPIC_OR_PARTITION);
    }
    eventually("the topic to be created again", || {
        (auto_create(&kafka, &topic)? == code::NONE).then_some(())
    });
    assert_ne!(kafka.wait_leaders(&topic, 1), old);
}

#[test]
fn a_broker_with_auto_creation_off_creates_no_topics() {
    if cluster::shared().is_external() {
        return; // an external cluster has its own configuration
    }
    let cluster = Cluster::start_with(1, &["--auto-create-topics-enable=false"]);
    let kafka = cluster.kafka();
    assert_eq!(
        auto_create(&kafka, "nothing"),
        Some(code::UNKNOWN_TOPIC_OR_PARTITION)
    );
    std::thread::sleep(std::time::Duration::from_millis(300));
    assert_eq!(
        auto_create(&kafka, "nothing"),
        Some(code::UNKNOWN_TOPIC_OR_PARTITION)
    );
    kafka.create("something", 1, &[]);
    assert_eq!(
        kafka.produce("something", 0, one("v")).error_code,
        code::NONE,
        "one broker is a cluster too"
    );
}

/// A Metadata request that allows the topic's creation.
fn auto_creation(topic: &str) -> MetadataRequest {
    let wanted = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
    MetadataRequest::default()
        .with_topics(Some(vec![wanted]))
        .with_allow_auto_topic_creation(true)
}

/// Returns the error code of an [`auto_creation`] request.
fn auto_create(kafka: &Kafka, topic: &str) -> Option<i16> {
    Some(kafka.any(12, &auto_creation(topic)).ok()?.topics[0].error_code)
}

#[test]
fn log_append_time_overrides_the_producers_timestamps() {
    let kafka = shared();
    let topic = unique("append-time");
    kafka.create(&topic, 1, &[("message.timestamp.type", "LogAppendTime")]);
    let before = batch::now_ms();
    let mut old = Batch::of(&[("a", "1"), ("b", "2")]);
    old.base_timestamp = 1_000;
    let response = kafka.produce(&topic, 0, old.encode());
    assert_eq!(response.error_code, code::NONE);
    assert!(
        (before..=batch::now_ms()).contains(&response.log_append_time_ms),
        "{}",
        response.log_append_time_ms
    );
    let records = kafka.read_all(&topic, 0); // also verifies the checksum
    assert!(
        records
            .iter()
            .all(|record| record.timestamp == response.log_append_time_ms),
        "{records:?}"
    );
    assert_eq!(kafka.offset(&topic, 0, before).offset, 0);
    assert_eq!(kafka.offset(&topic, 0, batch::now_ms() + 1_000).offset, -1);

    let topic = unique("create-time");
    kafka.create(&topic, 1, &[]);
    old.base_timestamp = before - 5_000;
    assert_eq!(
        kafka.produce(&topic, 0, old.encode()).log_append_time_ms,
        -1
    );
    assert_eq!(kafka.read_all(&topic, 0)[1].timestamp, before - 4_999);
}

#[test]
fn list_offsets_finds_earliest_latest_and_timestamp_offsets() {
    let kafka = shared();
    let topic = unique("times");
    kafka.create(&topic, 1, &[]);
    let of = |timestamp| {
        let response = kafka.offset(&topic, 0, timestamp);
        assert_eq!(response.error_code, code::NONE);
        (response.offset, response.timestamp)
    };
    let (latest, earliest, max_timestamp) = (-1, -2, -3);
    assert_eq!(
        (of(latest), of(earliest), of(max_timestamp)),
        ((0, -1), (0, -1), (-1, -1))
    );
    let start = batch::now_ms() - 100_000;
    // Each batch has 3 records, 1 ms apart. The last batch is older than the one before.
    for base_timestamp in [start, start + 1_000, start + 2_000, start + 500] {
        let mut batch = Batch::of(&[("a", "1"), ("b", "2"), ("c", "3")]);
        batch.base_timestamp = base_timestamp;
        kafka.produce_ok(&topic, 0, batch.encode());
    }
    assert_eq!((of(latest).0, of(earliest).0), (12, 0));
    assert_eq!(of(max_timestamp), (8, start + 2_002));
    assert_eq!(of(0), (0, start));
    assert_eq!(of(start + 1), (1, start + 1), "in the middle of a batch");
    assert_eq!(of(start + 3), (3, start + 1_000), "between two batches");
    assert_eq!(of(start + 2_002), (8, start + 2_002));
    assert_eq!(of(start + 2_003), (-1, -1), "after the last");
}

#[test]
fn deleting_a_topic_frees_its_space() {
    if cluster::shared().is_external() {
        return; // an external cluster's directories are not accessible
    }
    // Write more than the spare journal files that are kept for reuse.
    const CHUNKS: i32 = 300;
    const WRITTEN_BYTES: u64 = 3 * CHUNKS as u64 * 900_000;
    let cluster = Cluster::start();
    let kafka = cluster.kafka();
    let topic = unique("large");
    kafka.create(&topic, 3, &[]);
    let chunk = one(&cluster::corruption::noise(1, 900_000));
    for n in 0..CHUNKS {
        kafka.produce_ok(&topic, n % 3, chunk.clone());
    }
    let full = eventually("the records to be on all three disks", || {
        Some(used_bytes(&cluster)).filter(|used| *used > WRITTEN_BYTES)
    });
    let shown = eventually("the size to be shown", || {
        Some(log_dir_bytes(&kafka, &topic) as u64).filter(|size| *size > WRITTEN_BYTES / 3)
    });
    assert!(
        shown < WRITTEN_BYTES / 2,
        "DescribeLogDirs of one broker shows {shown}"
    );
    kafka.delete(&topic);
    assert_eq!(log_dir_bytes(&kafka, &topic), 0);
    eventually("most of the space to be freed", || {
        (used_bytes(&cluster) < full - WRITTEN_BYTES / 10 * 7).then_some(())
    });
}

/// Bytes in the data directories of all brokers.
fn used_bytes(cluster: &Cluster) -> u64 {
    fn under(path: &std::path::Path) -> u64 {
        let Ok(entries) = std::fs::read_dir(path) else {
            return 0;
        };
        let size = |entry: std::fs::DirEntry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => under(&entry.path()),
            Ok(metadata) => metadata
                .len()
                .min(std::os::unix::fs::MetadataExt::blocks(&metadata) * 512),
            Err(_) => 0, // deleted just now
        };
        entries.flatten().map(size).sum()
    }
    (1..=3).map(|id| under(&cluster.node(id).data())).sum()
}

/// Size of a topic in DescribeLogDirs of the first broker.
pub(crate) fn log_dir_bytes(kafka: &Kafka, topic: &str) -> i64 {
    let response = kafka
        .any(4, &DescribeLogDirsRequest::default().with_topics(None))
        .expect("DescribeLogDirs");
    let topics = response.results.iter().flat_map(|dir| &dir.topics);
    let partitions = topics
        .filter(|found| found.name.as_str() == topic)
        .flat_map(|found| &found.partitions);
    partitions.map(|partition| partition.partition_size).sum()
}

#[test]
fn metadata_version_0_omits_offline_replicas() {
    let mut cluster = Cluster::start();
    cluster.kafka().create("orders", 1, &[]);
    cluster.node_mut(3).kill();
    let kafka = Kafka::new(&cluster.address(1));
    let topic = MetadataRequestTopic::default().with_name(Some(topic_name("orders")));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    let unavailable = kafka_protocol::ResponseError::ReplicaNotAvailable.code();
    for (version, expected) in [(0, (unavailable, 2)), (1, (code::NONE, 3))] {
        eventually("the replicas of the version", || {
            let partition = kafka
                .any(version, &request)
                .ok()?
                .topics
                .pop()?
                .partitions
                .pop()?;
            ((partition.error_code, partition.replica_nodes.len()) == expected).then_some(())
        });
    }
}
