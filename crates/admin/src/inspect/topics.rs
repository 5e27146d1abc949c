//! Lists and describes topics.

use anyhow::Context;
use drave_client::{ClientError, Cluster, EARLIEST, LATEST, available_offsets, check_topic};
use drave_metadata::state::names::kafka_uuid;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_response::{
    MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{BrokerId, MetadataResponse};
use serde::{Serialize, Serializer};

use super::compaction::{self, Cleaning};
use super::configs::{self, EffectiveConfig, Source};

/// One row of `drave topic list`.
#[derive(Clone, Serialize)]
pub struct TopicLine {
    /// The topic name.
    pub name: String,
    /// Number of partitions.
    pub partitions: usize,
    /// Number of replicas of the first listed partition.
    pub replication_factor: usize,
    /// Number of partitions without a leader.
    pub without_leader: usize,
    /// Number of partitions with a replica that is out of sync.
    pub under_replicated: usize,
    /// Whether the broker marks the topic as internal.
    pub internal: bool,
}

impl TopicLine {
    fn new(topic: &MetadataResponseTopic) -> TopicLine {
        let behind = |partition: &&MetadataResponsePartition| {
            partition.isr_nodes.len() < partition.replica_nodes.len()
        };
        let partitions = &topic.partitions;
        TopicLine {
            name: topic
                .name
                .as_ref()
                .map_or_else(String::new, |name| name.to_string()),
            partitions: partitions.len(),
            replication_factor: partitions
                .first()
                .map_or(0, |first| first.replica_nodes.len()),
            without_leader: partitions
                .iter()
                .filter(|partition| *partition.leader_id < 0)
                .count(),
            under_replicated: partitions.iter().filter(behind).count(),
            internal: topic.is_internal,
        }
    }
}

/// Returns all topics, sorted by name.
pub fn list(metadata: &MetadataResponse) -> Vec<TopicLine> {
    let mut lines: Vec<TopicLine> = metadata.topics.iter().map(TopicLine::new).collect();
    lines.sort_by(|a, b| a.name.cmp(&b.name));
    lines
}

/// One partition of a topic.
#[derive(Serialize)]
pub struct PartitionLine {
    /// The partition index.
    pub partition: i32,
    /// Id of the leader; `None` if there is none.
    pub leader: Option<i32>,
    /// The leader epoch from the Metadata response.
    pub leader_epoch: i32,
    /// Ids of the assigned brokers, the preferred leader first.
    pub replicas: Vec<i32>,
    /// Ids of the brokers with an in-sync replica.
    pub in_sync: Vec<i32>,
    /// The log start offset; `None` if the leader did not report it.
    pub first_offset: Option<i64>,
    /// The latest offset; `None` if the leader did not report it.
    pub next_offset: Option<i64>,
    /// Compaction status; `None` unless the leader reports one.
    #[serde(flatten)]
    pub cleaning: Option<Cleaning>,
}

/// The output of `drave topic describe`.
#[derive(Serialize)]
pub struct TopicDescription {
    /// The topic name.
    pub topic: String,
    /// The topic id, in Kafka's Base64 form.
    pub id: String,
    /// Whether the broker marks the topic as internal.
    pub internal: bool,
    /// Topic-level config overrides.
    #[serde(serialize_with = "by_name")]
    pub configs: Vec<EffectiveConfig>,
    /// Non-default configs that the topic inherits from the brokers.
    #[serde(serialize_with = "by_name")]
    pub defaults: Vec<EffectiveConfig>,
    /// The partitions, ordered by index.
    pub partitions: Vec<PartitionLine>,
    /// Negative if the cluster has no controller, in which case the description may be stale.
    #[serde(skip)]
    pub controller_id: i32,
}

fn by_name<S: Serializer>(configs: &[EffectiveConfig], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(configs.iter().map(|config| (&config.name, &config.value)))
}

/// Describes a topic from the metadata and from the leaders of its partitions.
pub async fn describe(cluster: &Cluster, name: &str) -> anyhow::Result<TopicDescription> {
    let metadata = cluster.metadata_with_retry(Some(&[name])).await?;
    let topic = metadata
        .topics
        .first()
        .context("the response contains no topic")?;
    check_topic(topic.error_code, name, None)?;
    let first = available_offsets(cluster, name, EARLIEST).await?;
    let next = available_offsets(cluster, name, LATEST).await?;
    let leaders: Vec<i32> = topic.partitions.iter().map(|it| *it.leader_id).collect();
    let cleaning = compaction::of_topic(cluster, name, &leaders).await;
    let ids = |ids: &[BrokerId]| ids.iter().map(|id| **id).collect();
    let lines = topic.partitions.iter().map(|partition| PartitionLine {
        partition: partition.partition_index,
        leader: Some(*partition.leader_id).filter(|leader| *leader >= 0),
        leader_epoch: partition.leader_epoch,
        replicas: ids(&partition.replica_nodes),
        in_sync: ids(&partition.isr_nodes),
        first_offset: first.get(&partition.partition_index).copied(),
        next_offset: next.get(&partition.partition_index).copied(),
        cleaning: cleaning.get(&partition.partition_index).copied(),
    });
    let mut partitions: Vec<PartitionLine> = lines.collect();
    partitions.sort_by_key(|line| line.partition);
    // A principal that may read a topic may lack the permission to describe its configs.
    let known = match configs::changed(cluster, configs::Owner::Topic(name)).await {
        Err(error) if is_denied(&error) => Vec::new(),
        known => known?,
    };
    let (own, defaults) =
        (known.into_iter()).partition(|config: &EffectiveConfig| config.source == Source::Topic);
    Ok(TopicDescription {
        topic: name.to_owned(),
        id: kafka_uuid(topic.topic_id),
        internal: topic.is_internal,
        configs: own,
        defaults,
        partitions,
        controller_id: *metadata.controller_id,
    })
}

fn is_denied(error: &anyhow::Error) -> bool {
    let code = error
        .downcast_ref::<ClientError>()
        .and_then(ClientError::code);
    code == Some(ResponseError::TopicAuthorizationFailed.code())
}
