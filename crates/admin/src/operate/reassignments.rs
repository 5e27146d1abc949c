//! Partition reassignment and preferred leader election.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use drave_api::upgrade_fields::reassignment_options::{self, ReassignmentOptions};
pub use drave_api::upgrade_fields::reassignment_options::{Author, ExpectedReplicas};
use drave_client::{Cluster, check, check_topic, topic_name};
use drave_metadata::state::expected::OUTDATED_PLAN;
use drave_primitives::CollectTree;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, ElectLeadersRequest, MetadataResponse,
};

use super::timeout_ms;

const PREFERRED_LEADER_NOT_AVAILABLE: i16 = 80;
const ELECTION_NOT_NEEDED: i16 = 84;
/// The errors of a partition that has changed since a plan was made.
const OUTDATED: [ResponseError; 3] = [
    OUTDATED_PLAN,
    ResponseError::UnknownTopicOrPartition,
    ResponseError::NoReassignmentInProgress,
];

/// The target replicas of each partition, with the preferred leader first. `None` cancels the
/// partition's reassignment.
pub type Placements = BTreeMap<i32, Option<Vec<i32>>>;

/// Starts or cancels reassignments.
pub async fn begin(cluster: &Cluster, wanted: &BTreeMap<&str, Placements>) -> anyhow::Result<()> {
    send(cluster, wanted, None).await.map(drop)
}

/// Like [`begin`], but changes only the partitions that still have the `expected` replicas and that
/// `author` may change. Returns the reasons why the other partitions were left alone.
pub async fn begin_planned(
    cluster: &Cluster,
    wanted: &BTreeMap<&str, Placements>,
    author: Author,
    expected: ExpectedReplicas,
) -> anyhow::Result<BTreeMap<(String, i32), String>> {
    let plan = ReassignmentOptions::Planned(author, expected);
    send(cluster, wanted, Some(plan)).await
}

async fn send(
    cluster: &Cluster,
    wanted: &BTreeMap<&str, Placements>,
    plan: Option<ReassignmentOptions>,
) -> anyhow::Result<BTreeMap<(String, i32), String>> {
    let topics = wanted.iter().map(|(topic, placements)| {
        let partitions = placements.iter().map(|(partition, replicas)| {
            let replicas = replicas.as_ref();
            let replicas = replicas.map(|all| all.iter().copied().map(BrokerId).collect());
            ReassignablePartition::default()
                .with_partition_index(*partition)
                .with_replicas(replicas)
        });
        ReassignableTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(partitions.collect())
    });
    let mut request = AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(timeout_ms(cluster))
        .with_allow_replication_factor_change(true)
        .with_topics(topics.collect());
    let field = plan
        .as_ref()
        .map(|it| (reassignment_options::TAG, it.encode()));
    request.unknown_tagged_fields.extend(field);
    let response = cluster.wait_and_call(&request).await?;
    let message = response.error_message.as_deref();
    match wanted.keys().next() {
        Some(topic) if wanted.len() == 1 => check_topic(response.error_code, topic, message)?,
        _ => check(response.error_code, || "reassignments".to_owned(), message)?,
    }
    let mut outdated = BTreeMap::new();
    for topic in &response.responses {
        for partition in &topic.partitions {
            let (index, code) = (partition.partition_index, partition.error_code);
            let message = partition.error_message.as_deref();
            if plan.is_some() && OUTDATED.iter().any(|error| error.code() == code) {
                let reason = message.unwrap_or("The partition has changed.").to_owned();
                outdated.insert((topic.name.to_string(), index), reason);
                continue;
            }
            check(code, || format!("{}-{index}", topic.name.as_str()), message)?;
        }
    }
    Ok(outdated)
}

/// Converts Kafka's broker ids into those of [`ExpectedReplicas`].
pub fn broker_ids(ids: &[i32]) -> Vec<u32> {
    ids.iter()
        .filter_map(|id| u32::try_from(*id).ok())
        .collect()
}

/// Reads the replicas of each partition from the metadata of one topic.
pub fn replicas(
    metadata: &MetadataResponse,
    name: &str,
) -> anyhow::Result<BTreeMap<i32, Vec<i32>>> {
    let topic = metadata.topics.first();
    let topic = topic.context("the response contains no topic")?;
    check_topic(topic.error_code, name, None)?;
    let partitions = topic.partitions.iter().map(|partition| {
        let replicas = partition.replica_nodes.iter().map(|id| **id).collect();
        (partition.partition_index, replicas)
    });
    Ok(partitions.collect_tree())
}

/// Whether a partition has a replica on each of the `target` brokers.
pub fn has(assigned: &BTreeMap<i32, Vec<i32>>, partition: i32, target: &[i32]) -> bool {
    let replicas = assigned.get(&partition);
    replicas.is_some_and(|replicas| target.iter().all(|id| replicas.contains(id)))
}

/// Elects the preferred leader of each partition of a topic. Returns the number of partitions.
pub async fn elect_preferred(cluster: &Cluster, topic: &str) -> anyhow::Result<usize> {
    let metadata = cluster.metadata_with_retry(Some(&[topic])).await?;
    let partitions: Vec<i32> = replicas(&metadata, topic)?.into_keys().collect();
    let counted = partitions.len();
    elect(cluster, topic, partitions, &[ELECTION_NOT_NEEDED]).await?;
    Ok(counted)
}

/// Elects the preferred leaders of these partitions, skipping brokers that are down or full.
pub(crate) async fn elect_available(
    cluster: &Cluster,
    topic: &str,
    partitions: Vec<i32>,
) -> anyhow::Result<()> {
    let tolerated = [ELECTION_NOT_NEEDED, PREFERRED_LEADER_NOT_AVAILABLE];
    elect(cluster, topic, partitions, &tolerated).await
}

async fn elect(
    cluster: &Cluster,
    topic: &str,
    partitions: Vec<i32>,
    tolerated: &[i16],
) -> anyhow::Result<()> {
    let requested = TopicPartitions::default()
        .with_topic(topic_name(topic))
        .with_partitions(partitions);
    let request = ElectLeadersRequest::default()
        .with_topic_partitions(Some(vec![requested]))
        .with_timeout_ms(timeout_ms(cluster));
    let response = cluster.wait_and_call(&request).await?;
    check_topic(response.error_code, topic, None)?;
    let results = response.replica_election_results.iter();
    let results = results.flat_map(|topic| &topic.partition_result);
    let failed = results.filter(|it| it.error_code != 0 && !tolerated.contains(&it.error_code));
    let failed: Vec<String> = failed
        .map(|it| {
            let reason = it.error_message.as_deref();
            let reason = reason.unwrap_or("the election failed");
            format!("{topic}-{}: {reason}", it.partition_id)
        })
        .collect();
    if !failed.is_empty() {
        bail!("{}", failed.join("; "));
    }
    Ok(())
}
