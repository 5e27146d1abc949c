//! Creates the topics of a scenario.

use std::time::Duration;

use anyhow::bail;
use drave_client::{Cluster, check, str_bytes, topic_name};
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::{BrokerId, CreateTopicsRequest};
use tokio::time::{Instant, sleep};

/// Time limit for creating a topic and electing its leaders.
const TOPIC_TIMEOUT: Duration = Duration::from_secs(60);

/// Creates a topic and waits until all partitions have leaders.
pub(super) async fn create_topic(
    cluster: &Cluster,
    name: &str,
    partitions: u32,
    replicas: u32,
    configs: &[(&str, &str)],
) -> anyhow::Result<()> {
    let topic = CreatableTopic::default()
        .with_num_partitions(partitions as i32)
        .with_replication_factor(replicas as i16);
    create(cluster, name, partitions, topic, configs).await
}

/// Like [`create_topic`], with the only replica of each partition on `broker`.
pub(super) async fn create_topic_on(
    cluster: &Cluster,
    name: &str,
    partitions: u32,
    broker: u32,
) -> anyhow::Result<()> {
    let assignment = |partition| {
        CreatableReplicaAssignment::default()
            .with_partition_index(partition as i32)
            .with_broker_ids(vec![BrokerId(broker as i32)])
    };
    let topic = CreatableTopic::default()
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments((0..partitions).map(assignment).collect());
    let configs = [("min.insync.replicas", "1")];
    create(cluster, name, partitions, topic, &configs).await
}

async fn create(
    cluster: &Cluster,
    name: &str,
    partitions: u32,
    topic: CreatableTopic,
    configs: &[(&str, &str)],
) -> anyhow::Result<()> {
    let config = |(name, value): &(&str, &str)| {
        CreatableTopicConfig::default()
            .with_name(str_bytes(name))
            .with_value(Some(str_bytes(value)))
    };
    let topic = topic
        .with_name(topic_name(name))
        .with_configs(configs.iter().map(config).collect());
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    let answer = cluster
        .retry(TOPIC_TIMEOUT, || cluster.call(&request))
        .await?;
    for made in &answer.topics {
        check(
            made.error_code,
            || format!("topic {name}"),
            made.error_message.as_deref(),
        )?;
    }
    let deadline = Instant::now() + TOPIC_TIMEOUT;
    loop {
        if let Ok(leaders) = cluster.leaders(name, false).await
            && leaders.len() == partitions as usize
            && leaders.iter().all(|leader| *leader >= 0)
        {
            return Ok(());
        }
        if Instant::now() > deadline {
            bail!(
                "topic {name} has no leaders after {} s",
                TOPIC_TIMEOUT.as_secs()
            );
        }
        sleep(Duration::from_millis(50)).await;
    }
}
