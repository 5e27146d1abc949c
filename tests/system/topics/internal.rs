//! `__consumer_offsets`: the group coordinators appear as the partitions of this topic, as in
//! Kafka, and are managed like partitions.

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{
    CreatePartitionsRequest, DeleteTopicsRequest, ElectLeadersRequest, MetadataRequest,
};
use uuid::Uuid;

use super::{one, shared, unique};
use crate::cluster::groups::{commit, committed, coordinator};
use crate::cluster::kafka::{Kafka, code, eventually, topic_name};
use crate::cluster::reassignments::{
    partitions, start_reassignment, stored_partitions, throttle, try_reassign, wait_reassigned,
};
use crate::cluster::{self, Cluster};

const OFFSETS: &str = "__consumer_offsets";
const PARTITIONS: i32 = 8;

/// The topic in a Metadata response.
fn shown(kafka: &Kafka, asked: Option<MetadataRequestTopic>) -> Option<MetadataResponseTopic> {
    let request = MetadataRequest::default()
        .with_topics(asked.map(|topic| vec![topic]))
        .with_allow_auto_topic_creation(false);
    let topics = kafka.any(12, &request).expect("Metadata").topics;
    let is_it = |topic: &MetadataResponseTopic| {
        topic
            .name
            .as_ref()
            .is_some_and(|name| name.as_str() == OFFSETS)
    };
    topics.into_iter().find(is_it)
}

/// The partition that keeps a group's offsets.
fn partition_of(group: &str) -> i32 {
    (crc_fast::crc32_iscsi(group.as_bytes()) % PARTITIONS as u32) as i32
}

fn wait_led(kafka: &Kafka) {
    eventually("the coordinators to be led", || {
        (kafka.leaders(OFFSETS).ok()?.len() == PARTITIONS as usize).then_some(())
    });
}

#[test]
fn coordinators_are_the_partitions_of_an_internal_topic() {
    if cluster::shared().is_external() {
        return; // another cluster has other coordinators
    }
    let kafka = shared();
    wait_led(&kafka);
    let by_name = MetadataRequestTopic::default().with_name(Some(topic_name(OFFSETS)));
    let named = shown(&kafka, Some(by_name)).expect("the topic by its name");
    assert_eq!(named.error_code, code::NONE);
    assert!(named.is_internal, "consumers of patterns would get it");
    assert_eq!(named.partitions.len(), PARTITIONS as usize);
    for partition in &named.partitions {
        assert_eq!(partition.replica_nodes.len(), 3, "{partition:?}");
    }
    assert_ne!(named.topic_id, Uuid::nil());
    let by_id = MetadataRequestTopic::default()
        .with_name(None)
        .with_topic_id(named.topic_id);
    let identified = shown(&kafka, Some(by_id)).expect("the topic by its id");
    let all = shown(&kafka, None).expect("the topic among all");
    for other in [identified, all] {
        assert_eq!((other.topic_id, other.is_internal), (named.topic_id, true));
        assert_eq!(other.partitions.len(), PARTITIONS as usize);
    }
    for group in ["readers", "writers", "others"] {
        eventually("the coordinator to lead its partition", || {
            let (broker, _) = coordinator(&kafka, group)?;
            let leaders = kafka.leaders(OFFSETS).ok()?;
            (leaders.get(&partition_of(group)) == Some(&broker)).then_some(())
        });
    }
}

#[test]
fn the_internal_topic_reads_as_an_empty_log_and_rejects_records() {
    if cluster::shared().is_external() {
        return;
    }
    let kafka = shared();
    wait_led(&kafka);
    for (timestamp, offset) in [(-1, 0), (-2, 0), (-3, -1), (0, -1)] {
        let found = kafka.offset(OFFSETS, 1, timestamp);
        assert_eq!((found.error_code, found.offset), (code::NONE, offset));
    }
    let read = kafka.fetch(OFFSETS, 1, 0);
    assert_eq!(read.error_code, code::NONE);
    assert_eq!((read.high_watermark, read.log_start_offset), (0, 0));
    assert!(read.records.is_none_or(|records| records.is_empty()));
    let beyond = kafka.fetch(OFFSETS, 1, 5);
    assert_eq!(beyond.error_code, code::OFFSET_OUT_OF_RANGE);

    let refused = code::INVALID_TOPIC_EXCEPTION;
    let written = kafka.produce(OFFSETS, 1, one("v"));
    assert_eq!(written.error_code, refused);
    assert_eq!(kafka.delete_before(OFFSETS, -1).0, refused);
    let (created, _) = kafka.try_create(OFFSETS, 1, 1, &[]);
    assert_eq!(created, code::TOPIC_ALREADY_EXISTS);
    let (created, _) = kafka.try_create("__consumer.offsets", 1, 1, &[]);
    assert_eq!(created, refused, "its metrics would have the same names");
    let doomed = DeleteTopicState::default().with_name(Some(topic_name(OFFSETS)));
    let delete = DeleteTopicsRequest::default()
        .with_topics(vec![doomed])
        .with_timeout_ms(10_000);
    let deleted = kafka.any(6, &delete).expect("DeleteTopics");
    assert_eq!(deleted.responses[0].error_code, refused);
    let grown = CreatePartitionsTopic::default()
        .with_name(topic_name(OFFSETS))
        .with_count(PARTITIONS + 1)
        .with_assignments(None);
    let grow = CreatePartitionsRequest::default()
        .with_topics(vec![grown])
        .with_timeout_ms(10_000);
    let grown = kafka.any(3, &grow).expect("CreatePartitions");
    assert_eq!(grown.results[0].error_code, refused);
    assert_eq!(partitions(&kafka, OFFSETS).len(), PARTITIONS as usize);
}

/// A consumer that is assigned this topic commits its position, as for any other topic.
#[test]
fn a_group_commits_offsets_of_the_internal_topic() {
    if cluster::shared().is_external() {
        return;
    }
    let kafka = shared();
    wait_led(&kafka);
    let group = unique("reads-offsets");
    commit(&kafka, OFFSETS, &group, 0, "here");
    assert_eq!(committed(&kafka, OFFSETS, &group), (0, "here".to_owned()));
}

#[test]
fn coordinators_are_reassigned_and_elected_like_partitions() {
    // Coordinators keep three replicas, so a reassignment needs a fourth broker.
    let mut cluster = Cluster::start_with(4, &[]);
    let kafka = cluster.kafka();
    wait_led(&kafka);
    kafka.create("read", 1, &[]);
    let group = "mover";
    let partition = partition_of(group);
    commit(&kafka, "read", group, 7, "before");
    let placed = || -> Vec<i32> {
        let shown = partitions(&kafka, OFFSETS);
        let replicas = shown[&partition].replica_nodes.iter();
        replicas.map(|broker| broker.0).collect()
    };
    // Set a throttle, as kafka-reassign-partitions does with --throttle.
    throttle(&kafka, OFFSETS, 10_000_000);
    for to in [[4, 2, 3], [1, 4, 2], [1, 2, 3]] {
        let codes = try_reassign(&kafka, OFFSETS, &[(partition, Some(&to))]);
        assert_eq!(codes, [code::NONE]);
        wait_reassigned(&kafka, OFFSETS);
        assert_eq!(placed(), to);
        for broker in 1..=4 {
            eventually("its data to be there, or to be deleted", || {
                let is_held =
                    stored_partitions(&cluster.address(broker), OFFSETS).contains(&partition);
                (is_held == to.contains(&broker)).then_some(())
            });
        }
        assert_eq!(committed(&kafka, "read", group).0, 7, "on {to:?}");
    }
    start_reassignment(&kafka, OFFSETS, PARTITIONS, &[1, 2, 3]);
    wait_reassigned(&kafka, OFFSETS);

    cluster.node_mut(1).kill();
    let others = Kafka::new(&cluster.bootstrap_without(1));
    eventually("the others to lead, and to miss a replica", || {
        let shown = partitions(&others, OFFSETS);
        let is_taken_over =
            |it: &kafka_protocol::messages::metadata_response::MetadataResponsePartition| {
                it.leader_id.0 > 1 && !it.isr_nodes.iter().any(|broker| broker.0 == 1)
            };
        shown.values().all(is_taken_over).then_some(())
    });
    cluster.node_mut(1).start();
    let asked = TopicPartitions::default()
        .with_topic(topic_name(OFFSETS))
        .with_partitions((0..PARTITIONS).collect());
    let elect = ElectLeadersRequest::default()
        .with_topic_partitions(Some(vec![asked]))
        .with_timeout_ms(30_000);
    eventually("the preferred leaders to be elected", || {
        let response = others.any(2, &elect).ok()?;
        let results = response.replica_election_results.iter();
        let mut results = results.flat_map(|topic| &topic.partition_result);
        let is_led = |code| [code::NONE, code::ELECTION_NOT_NEEDED].contains(&code);
        results.all(|it| is_led(it.error_code)).then_some(())
    });
    eventually("every broker to know of them", || {
        let leaders = kafka.leaders(OFFSETS).ok()?;
        leaders.values().all(|leader| *leader == 1).then_some(())
    });
    assert_eq!(committed(&kafka, "read", group).0, 7);
}
