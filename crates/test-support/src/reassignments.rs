//! Partition reassignments, with the requests that Kafka's tools send.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::list_partition_reassignments_response::OngoingPartitionReassignment;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, DescribeLogDirsRequest,
    IncrementalAlterConfigsRequest, ListPartitionReassignmentsRequest,
};

use super::kafka::{Kafka, code, text, topic_name};

/// Time limit for a reassignment while other tests keep the machine busy.
const MOVED_MAX: Duration = Duration::from_secs(120);

fn ids(brokers: &[i32]) -> Vec<BrokerId> {
    brokers.iter().copied().map(BrokerId).collect()
}

/// Sends AlterPartitionReassignments for partitions of a topic; `None` cancels. Returns the error
/// codes.
pub fn try_reassign(kafka: &Kafka, topic: &str, to: &[(i32, Option<&[i32]>)]) -> Vec<i16> {
    let partitions = to.iter().map(|(index, brokers)| {
        ReassignablePartition::default()
            .with_partition_index(*index)
            .with_replicas(brokers.map(ids))
    });
    let topic = ReassignableTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(partitions.collect());
    let request = AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(30_000)
        .with_topics(vec![topic]);
    let response = kafka.any(1, &request).expect("AlterPartitionReassignments");
    assert_eq!(
        response.error_code,
        code::NONE,
        "{:?}",
        response.error_message
    );
    let partitions = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions);
    partitions.map(|partition| partition.error_code).collect()
}

/// Starts reassigning partitions `0..partitions` of a topic to the brokers `to`.
pub fn start_reassignment(kafka: &Kafka, topic: &str, partitions: i32, to: &[i32]) {
    let all: Vec<_> = (0..partitions).map(|index| (index, Some(to))).collect();
    let codes = try_reassign(kafka, topic, &all);
    assert!(codes.iter().all(|error| *error == code::NONE), "{codes:?}");
}

/// Ongoing reassignments of a topic, by partition.
pub fn ongoing(kafka: &Kafka, topic: &str) -> BTreeMap<i32, OngoingPartitionReassignment> {
    let request = ListPartitionReassignmentsRequest::default()
        .with_timeout_ms(30_000)
        .with_topics(None);
    super::kafka::eventually("the moves", || {
        let response = kafka.any(0, &request).ok()?;
        let is_listed = response.error_code == code::NONE;
        let mut topics = response.topics.clone();
        topics.retain(|it| it.name.as_str() == topic);
        let partitions = topics.into_iter().flat_map(|topic| topic.partitions);
        is_listed.then(|| partitions.map(|it| (it.partition_index, it)).collect())
    })
}

/// Waits until a topic has no ongoing reassignment.
pub fn wait_reassigned(kafka: &Kafka, topic: &str) {
    wait_reassigned_within(kafka, topic, MOVED_MAX);
}

/// Like [`wait_reassigned`], with a custom time limit for large reassignments.
pub fn wait_reassigned_within(kafka: &Kafka, topic: &str, timeout: Duration) {
    let deadline = Instant::now() + timeout;
    loop {
        let left = ongoing(kafka, topic);
        if left.is_empty() {
            return;
        }
        assert!(Instant::now() < deadline, "still moving: {left:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Partitions of a topic that the broker at `address` stores.
pub fn stored_partitions(address: &str, topic: &str) -> Vec<i32> {
    partition_sizes(address, topic).into_keys().collect()
}

/// Size of each partition of a topic on the broker at `address`.
pub fn partition_sizes(address: &str, topic: &str) -> BTreeMap<i32, i64> {
    let request = DescribeLogDirsRequest::default().with_topics(None);
    let response = Kafka::new(address).any(4, &request);
    let results = response.expect("DescribeLogDirs").results;
    let topics = results.into_iter().flat_map(|directory| directory.topics);
    let ours = topics.filter(|it| it.name.as_str() == topic);
    let partitions = ours.flat_map(|topic| topic.partitions);
    partitions
        .map(|it| (it.partition_index, it.partition_size))
        .collect()
}

/// Returns the partitions of a topic from a Metadata response, by index.
pub fn partitions(kafka: &Kafka, topic: &str) -> BTreeMap<i32, MetadataResponsePartition> {
    let metadata = kafka.metadata(&[topic]).expect("Metadata");
    let partitions = metadata.topics[0].partitions.iter();
    partitions
        .map(|partition| (partition.partition_index, partition.clone()))
        .collect()
}

/// Throttles all replicas of a topic, and sets the rate on all brokers in bytes per second.
pub fn throttle(kafka: &Kafka, topic: &str, rate: u64) {
    let set = |kind: i8, name: &str, configs: [(&str, &str); 2]| {
        let configs = configs.map(|(name, value)| {
            AlterableConfig::default()
                .with_name(text(name))
                .with_value(Some(text(value)))
        });
        AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_configs(configs.to_vec())
    };
    let rate = rate.to_string();
    let brokers = [
        ("leader.replication.throttled.rate", rate.as_str()),
        ("follower.replication.throttled.rate", rate.as_str()),
    ];
    let replicas = [
        ("leader.replication.throttled.replicas", "*"),
        ("follower.replication.throttled.replicas", "*"),
    ];
    let resources = vec![set(4, "", brokers), set(2, topic, replicas)];
    let request = IncrementalAlterConfigsRequest::default().with_resources(resources);
    super::kafka::eventually("the throttle", || {
        let response = kafka.any(1, &request).ok()?;
        let mut outcomes = response.responses.iter();
        outcomes
            .all(|outcome| outcome.error_code == code::NONE)
            .then_some(())
    });
}
