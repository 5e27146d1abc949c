//! The admin requests that several scenarios send.

use std::time::Duration;

use anyhow::{Result, ensure};
use drave_api::mirror::{Action, AlterMirror, DescribeMirrors, Description};
use drave_api::{Query, Question};
use drave_client::str_bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    CreateTopicsRequest, DeleteRecordsRequest, DescribeClusterResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use kafka_protocol::protocol::Request;
use tokio::time::sleep;

use super::client::{Client, FinalResponse, To, topic_name};
use super::cluster::TopicPartition;

pub(crate) const TOPIC_RESOURCE: i8 = 2;
pub(crate) const BROKER_RESOURCE: i8 = 4;
pub(crate) const GROUP_RESOURCE: i8 = 32;
pub(crate) const TIMEOUT_MS: i32 = 3_000;
const MIRROR_NAME: &str = "old";
const SET: i8 = 0;
const DELETE: i8 = 1;

/// Repeats a request until it succeeds, or until the topic that it creates exists.
pub(crate) async fn until_accepted<R: Request>(
    client: &mut Client,
    version: i16,
    request: &R,
    code: fn(&R::Response) -> i16,
) {
    loop {
        let error = client.request(To::Any, version, request, code).await.error;
        match error {
            None | Some(ResponseError::TopicAlreadyExists) => return,
            Some(_) => sleep(Duration::from_millis(50)).await,
        }
    }
}

pub(crate) fn create_request(
    topic: &'static str,
    (partitions, replicas): (i32, i16),
    configs: &[(&str, &str)],
) -> CreateTopicsRequest {
    let configs = configs.iter().map(|(name, value)| {
        CreatableTopicConfig::default()
            .with_name(str_bytes(name))
            .with_value(Some(str_bytes(value)))
    });
    let topic = CreatableTopic::default()
        .with_name(topic_name(topic))
        .with_num_partitions(partitions)
        .with_replication_factor(replicas)
        .with_configs(configs.collect());
    CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(TIMEOUT_MS)
}

/// Builds a request that sets the configs of a resource. A value of `None` deletes the config.
pub(crate) fn alter_request<'a>(
    (kind, name): (i8, &str),
    configs: &[(&str, impl Into<Option<&'a str>> + Copy)],
) -> IncrementalAlterConfigsRequest {
    let configs = configs.iter().map(|&(name, value)| {
        let value: Option<&str> = value.into();
        AlterableConfig::default()
            .with_name(str_bytes(name))
            .with_config_operation(value.map_or(DELETE, |_| SET))
            .with_value(value.map(str_bytes))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(str_bytes(name))
        .with_configs(configs.collect());
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

pub(crate) fn alter_code(response: &IncrementalAlterConfigsResponse) -> i16 {
    response.responses[0].error_code
}

/// Sends a config change once. Returns whether the change was acknowledged.
pub(crate) async fn try_alter(
    client: &mut Client,
    request: &IncrementalAlterConfigsRequest,
) -> bool {
    let response = client.try_once(&To::Any, 1, request).await;
    response.is_some_and(|it| alter_code(&it) == 0)
}

/// Deletes the records before `offset`. Returns the new log start offset, and the error.
pub(crate) async fn delete_records(
    client: &mut Client,
    place: TopicPartition,
    offset: i64,
) -> (i64, Option<ResponseError>) {
    let request = delete_records_request(place, offset);
    let reply = client.request(To::Leader(place), 2, &request, |it| {
        it.topics[0].partitions[0].error_code
    });
    let reply = reply.await;
    let start = reply.response.topics[0].partitions[0].low_watermark;
    (start, reply.error)
}

pub(crate) fn delete_records_request(place: TopicPartition, offset: i64) -> DeleteRecordsRequest {
    let partition = DeleteRecordsPartition::default()
        .with_partition_index(place.1)
        .with_offset(offset);
    let topic = DeleteRecordsTopic::default()
        .with_name(topic_name(place.0))
        .with_partitions(vec![partition]);
    DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(TIMEOUT_MS)
}

/// Sends a query of drave's tools to any broker, until the response is final.
pub(crate) async fn send(
    client: &mut Client,
    query: impl Into<Query>,
) -> FinalResponse<DescribeClusterResponse> {
    let query: Query = query.into();
    client
        .request(To::Any, 1, &query.to_request(), |it| it.error_code)
        .await
}

/// Returns the answer to a query. The error of a refusal is the broker's message.
pub(crate) async fn ask<Q: Question>(client: &mut Client, question: Q) -> Result<Q::Answer> {
    let reply = send(client, question).await;
    let message = reply.response.error_message.as_deref();
    ensure!(reply.error.is_none(), "{}", message.unwrap_or_default());
    let json = &reply.response.unknown_tagged_fields[&drave_api::TAG];
    Ok(serde_json::from_slice(json)?)
}

/// Changes the mirror. A repeated request may find the mirror that its first attempt has created.
pub(crate) async fn alter_mirror(client: &mut Client, action: &Action) -> Result<()> {
    let query = AlterMirror {
        name: MIRROR_NAME.to_owned(),
        action: action.clone(),
    };
    let reply = send(client, query).await;
    let was_created = reply.is_repeated && reply.error == Some(ResponseError::DuplicateResource);
    ensure!(
        reply.error.is_none() || was_created,
        "{action:?} was refused: {:?}",
        reply.response
    );
    Ok(())
}

/// Describes the mirror, if it exists.
pub(crate) async fn describe_mirror(client: &mut Client) -> Result<Option<Description>> {
    let all = DescribeMirrors {
        name: String::new(),
    };
    Ok(ask(client, all).await?.pop())
}
