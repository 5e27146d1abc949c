//! Creates the topics of a scenario, and describes their settings.

use std::time::Duration;

use anyhow::bail;
use drave_client::{ClientError, Cluster, check, str_bytes, topic_name};
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{BrokerId, CreateTopicsRequest, DescribeConfigsRequest};
use tokio::time::{Instant, sleep};

use crate::history::System;

/// Time limit for creating a topic and electing its leaders.
const TOPIC_TIMEOUT: Duration = Duration::from_secs(60);
const TOPIC_RESOURCE: i8 = 2;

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

/// The settings of a topic that decide whether it loses records.
pub(super) async fn durability_settings(
    cluster: &Cluster,
    topic: &str,
    system: System,
) -> Result<Vec<String>, ClientError> {
    let mut names = vec!["min.insync.replicas", "unclean.leader.election.enable"];
    // drave ignores these configs.
    if system == System::Kafka {
        names.extend(["flush.messages", "flush.ms"]);
    }
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(str_bytes(topic))
        .with_configuration_keys(Some(names.iter().map(|it| str_bytes(it)).collect()));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let attempt = || async {
        let mut configs = Vec::new();
        for result in cluster.call(&request).await?.results {
            check(result.error_code, || format!("topic {topic}"), None)?;
            configs.extend(result.configs);
        }
        Ok(configs)
    };
    let configs = cluster.retry(TOPIC_TIMEOUT, attempt).await?;
    let mut settings = Vec::new();
    for name in names {
        let config = configs.iter().find(|it| it.name.as_str() == name);
        let value = match config.and_then(|it| it.value.as_deref()) {
            Some(value) if value.parse() == Ok(i64::MAX) => "never",
            Some(value) => value,
            None => "unknown",
        };
        settings.push(format!("{name}={value}"));
    }
    if system == System::Drave {
        settings.push("a flush on a majority before each acknowledgement".to_owned());
    }
    Ok(settings)
}
