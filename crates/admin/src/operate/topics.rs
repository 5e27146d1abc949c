//! Creates topics, adds partitions and deletes topics.

use std::collections::BTreeMap;

use anyhow::Context;
use drave_client::{ClientError, Cluster, Needed, check_topic, str_bytes, topic_name};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::{CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest};
use serde::Deserialize;

use super::timeout_ms;

/// The settings of a new topic. Omitted values default to the broker's settings.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TopicSpec {
    /// Number of partitions; `None` for `num.partitions`.
    pub partitions: Option<i32>,
    /// Replicas of each partition; `None` for `default.replication.factor`.
    pub replication_factor: Option<i16>,
    /// Topic-level config overrides.
    pub configs: BTreeMap<String, String>,
}

/// Creates a topic, without waiting for leader elections.
pub async fn create(cluster: &Cluster, name: &str, wanted: &TopicSpec) -> Result<(), ClientError> {
    let configs = wanted.configs.iter().map(|(key, value)| {
        CreatableTopicConfig::default()
            .with_name(str_bytes(key))
            .with_value(Some(str_bytes(value)))
    });
    let topic = CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(wanted.partitions.unwrap_or(-1))
        .with_replication_factor(wanted.replication_factor.unwrap_or(-1))
        .with_configs(configs.collect());
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(timeout_ms(cluster));
    for made in cluster.wait_and_call(&request).await?.topics {
        let message = made.error_message.as_deref();
        check_topic(made.error_code, name, message)?;
    }
    Ok(())
}

/// Waits until all partitions of a new topic have leaders. Returns the partition count.
pub async fn wait_for_leaders(cluster: &Cluster, topic: &str) -> anyhow::Result<usize> {
    let all = cluster.all_leaders(topic, false).await;
    let leaders = all.with_context(|| format!("topic {topic} exists, but is not available yet"))?;
    Ok(leaders.len())
}

/// Increases the partition count to `partitions`, and waits for the new leaders.
pub async fn add_partitions(cluster: &Cluster, name: &str, partitions: i32) -> anyhow::Result<()> {
    let before = cluster.leaders_with_retry(name).await?.len();
    create_partitions(cluster, name, partitions, false).await?;
    let added = Needed::Only(before..partitions as usize);
    let elected = cluster.wait_for_leaders(name, false, added).await;
    elected.with_context(|| {
        format!("the new partitions of {name} exist, but are not available yet")
    })?;
    Ok(())
}

/// Validates an [`add_partitions`] without applying it.
pub async fn check_partitions(
    cluster: &Cluster,
    name: &str,
    partitions: i32,
) -> anyhow::Result<()> {
    create_partitions(cluster, name, partitions, true).await
}

async fn create_partitions(
    cluster: &Cluster,
    name: &str,
    partitions: i32,
    validate_only: bool,
) -> anyhow::Result<()> {
    let topic = CreatePartitionsTopic::default()
        .with_name(topic_name(name))
        .with_count(partitions)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![topic])
        .with_validate_only(validate_only)
        .with_timeout_ms(timeout_ms(cluster));
    for response in cluster.wait_and_call(&request).await?.results {
        let message = response.error_message.as_deref();
        check_topic(response.error_code, name, message)?;
    }
    Ok(())
}

/// Deletes a topic and its records.
pub async fn delete(cluster: &Cluster, name: &str) -> Result<(), ClientError> {
    // Versions up to 5 use `topic_names`, later ones `topics`.
    let connection = cluster.any_with_retry().await?;
    let request = if connection.version::<DeleteTopicsRequest>()? >= 6 {
        DeleteTopicsRequest::default().with_topics(vec![
            DeleteTopicState::default().with_name(Some(topic_name(name))),
        ])
    } else {
        DeleteTopicsRequest::default().with_topic_names(vec![topic_name(name)])
    };
    let request = request.with_timeout_ms(timeout_ms(cluster));
    for response in cluster.wait_and_call(&request).await?.responses {
        let message = response.error_message.as_deref();
        check_topic(response.error_code, name, message)?;
    }
    Ok(())
}
