//! Admin requests of the scenario. Each is retried until it succeeds or [`STALL_LIMIT`] passes.
//!
//! A request waits for its response for longer than any broker is paused. Otherwise a paused
//! broker could apply an old config change after the next one was acknowledged.

use drave_client::{ClientError, Cluster, check, str_bytes, topic_name};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, CreateTopicsRequest, DeleteRecordsRequest,
    DeleteTopicsRequest, ElectLeadersRequest, IncrementalAlterConfigsRequest,
};

use super::STALL_LIMIT;
use super::topics::{Cleanup, Workload};
use crate::durability::brokers::BROKERS;

/// `timeout_ms` of the requests.
const TIMEOUT_MS: i32 = 15_000;
/// Kafka's resource type of topics.
const TOPIC_RESOURCE: i8 = 2;

/// Like [`check`], but accepts the error that a retry gets if an earlier attempt succeeded.
fn check_repeated(code: i16, done: ResponseError, topic: &str) -> Result<(), ClientError> {
    let code = if code == done.code() { 0 } else { code };
    check(code, || format!("topic {topic}"), None)
}

pub(super) async fn create(
    cluster: &Cluster,
    topic: &str,
    workload: &Workload,
) -> Result<(), ClientError> {
    let configs = workload.configs().into_iter().map(|(name, value)| {
        CreatableTopicConfig::default()
            .with_name(str_bytes(name))
            .with_value(Some(str_bytes(&value)))
    });
    let created = CreatableTopic::default()
        .with_name(topic_name(topic))
        .with_num_partitions(workload.partitions as i32)
        .with_replication_factor(BROKERS as i16)
        .with_configs(configs.collect());
    let request = CreateTopicsRequest::default()
        .with_topics(vec![created])
        .with_timeout_ms(TIMEOUT_MS);
    let attempt = || async {
        for result in cluster.call(&request).await?.topics {
            // Three replicas can't be placed while a broker is down.
            if result.error_code == ResponseError::InvalidReplicationFactor.code() {
                return Err(ClientError::NotReady(format!("a replica of {topic}")));
            }
            check_repeated(result.error_code, ResponseError::TopicAlreadyExists, topic)?;
        }
        Ok(())
    };
    cluster.retry(STALL_LIMIT, attempt).await
}

pub(super) async fn delete(cluster: &Cluster, topic: &str) -> Result<(), ClientError> {
    let request = DeleteTopicsRequest::default()
        .with_topics(vec![
            DeleteTopicState::default().with_name(Some(topic_name(topic))),
        ])
        .with_topic_names(vec![topic_name(topic)])
        .with_timeout_ms(TIMEOUT_MS);
    let attempt = || async {
        for result in cluster.call(&request).await?.responses {
            check_repeated(
                result.error_code,
                ResponseError::UnknownTopicOrPartition,
                topic,
            )?;
        }
        Ok(())
    };
    cluster.retry(STALL_LIMIT, attempt).await
}

pub(super) async fn configure(
    cluster: &Cluster,
    topic: &str,
    cleanup: Cleanup,
) -> Result<(), ClientError> {
    let configs = cleanup.configs().into_iter().map(|(name, value)| {
        AlterableConfig::default()
            .with_name(str_bytes(name))
            .with_value(Some(str_bytes(&value)))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(str_bytes(topic))
        .with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let attempt = || async {
        for result in cluster.call(&request).await?.responses {
            let message = result.error_message.as_deref();
            check(result.error_code, || format!("configs of {topic}"), message)?;
        }
        Ok(())
    };
    cluster.retry(STALL_LIMIT, attempt).await
}

pub(super) async fn delete_records(
    cluster: &Cluster,
    topic: &str,
    partition: usize,
    offset: i64,
) -> Result<(), ClientError> {
    let deleted = DeleteRecordsPartition::default()
        .with_partition_index(partition as i32)
        .with_offset(offset);
    let deleted = DeleteRecordsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![deleted]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![deleted])
        .with_timeout_ms(TIMEOUT_MS);
    let attempt = || async {
        let leaders = cluster.leaders(topic, false).await?;
        let leader = cluster
            .broker(leaders.get(partition).copied().unwrap_or(-1))
            .await?;
        let response = leader.call(&request, STALL_LIMIT).await?;
        for result in response.topics.iter().flat_map(|topic| &topic.partitions) {
            let about = || format!("DeleteRecords of {topic}-{partition} before offset {offset}");
            check(result.error_code, about, None)?;
        }
        Ok(())
    };
    cluster.retry(STALL_LIMIT, attempt).await
}

/// Makes `broker` the leader of all partitions of a topic, by putting it first in their replica
/// lists. No data moves.
pub(super) async fn elect(
    cluster: &Cluster,
    topic: &str,
    partitions: u32,
    broker: i32,
) -> Result<(), ClientError> {
    let mut replicas: Vec<BrokerId> = (1..=BROKERS as i32).map(BrokerId).collect();
    replicas.rotate_left(broker as usize - 1);
    let indexes = 0..partitions as i32;
    let reordered = indexes.clone().map(|index| {
        ReassignablePartition::default()
            .with_partition_index(index)
            .with_replicas(Some(replicas.clone()))
    });
    let reordered = ReassignableTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(reordered.collect());
    let reorder = AlterPartitionReassignmentsRequest::default()
        .with_topics(vec![reordered])
        .with_timeout_ms(TIMEOUT_MS);
    let elected = TopicPartitions::default()
        .with_topic(topic_name(topic))
        .with_partitions(indexes.collect());
    let elect = ElectLeadersRequest::default()
        .with_topic_partitions(Some(vec![elected]))
        .with_timeout_ms(TIMEOUT_MS);
    let about = || format!("election of broker {broker} in {topic}");
    let attempt = || async {
        let response = cluster.call(&reorder).await?;
        check(
            response.error_code,
            about,
            response.error_message.as_deref(),
        )?;
        for result in response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions)
        {
            check(result.error_code, about, result.error_message.as_deref())?;
        }
        // The result of the election is read from the metadata.
        cluster.call(&elect).await?;
        if cluster
            .leaders(topic, false)
            .await?
            .iter()
            .all(|leader| *leader == broker)
        {
            return Ok(());
        }
        check(
            ResponseError::PreferredLeaderNotAvailable.code(),
            about,
            None,
        )
    };
    cluster.retry(STALL_LIMIT, attempt).await
}
