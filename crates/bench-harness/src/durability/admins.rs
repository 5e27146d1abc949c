//! Admin clients that concurrently create, delete and look up the same few topics.

use std::time::Duration;

use crate::operation::{Object, Operation, OperationKind, OperationResult};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{CreateTopicsRequest, DeleteTopicsRequest, MetadataRequest};
use rand::RngExt;

use super::operation_client::{OperationClient, first_result};
use drave_client::{ClientError, Cluster, Connection, check, topic_name};

/// Number of topic names that clients contend for.
const NAMES: usize = 3;
/// Topics with two replicas can be created while a broker is down.
const REPLICAS: i16 = 2;
/// `timeout_ms` of CreateTopics and DeleteTopics.
const TIMEOUT_MS: i32 = 2_000;
/// Time limit for deleting the topic after the scenario.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Topic names, derived from the topic that records are written to.
fn names(topic: &str) -> Vec<String> {
    (1..=NAMES).map(|n| format!("{topic}-made-{n}")).collect()
}

/// Creates, deletes and looks up random topics until the scenario stops.
pub(super) async fn administer(mut caller: OperationClient, topic: String) -> Vec<Operation> {
    let names = names(&topic);
    while caller.next_turn().await {
        let name = &names[caller.rng.random_range(0..names.len())];
        let what = caller.rng.random_range(0..3);
        // Without a connection no request was sent, so there is nothing to record.
        let Some((broker, connection)) = caller.any().await else {
            continue;
        };
        match what {
            0 => create(&mut caller, &connection, name).await,
            1 => delete(&mut caller, &connection, name).await,
            _ => look_up(&mut caller, &connection, name, broker).await,
        };
    }
    caller.operations()
}

async fn create(
    caller: &mut OperationClient,
    connection: &Connection,
    name: &str,
) -> OperationResult {
    let topic = CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(1)
        .with_replication_factor(REPLICAS);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(TIMEOUT_MS);
    let object = Object::Topic(name.to_owned());
    let exists = ResponseError::TopicAlreadyExists.code();
    let interpret = |answer: kafka_protocol::messages::CreateTopicsResponse| {
        let made = first_result(connection, &answer.topics)?;
        match made.error_code {
            code if code == exists => Ok(OperationResult::AlreadyExists),
            code => check(code, || name.to_owned(), None).map(|()| OperationResult::Done),
        }
    };
    caller
        .execute(
            connection,
            &request,
            &object,
            OperationKind::CreateTopic,
            interpret,
        )
        .await
}

async fn delete(
    caller: &mut OperationClient,
    connection: &Connection,
    name: &str,
) -> OperationResult {
    let request = deletion(&[name.to_owned()]);
    let object = Object::Topic(name.to_owned());
    let interpret = |answer: kafka_protocol::messages::DeleteTopicsResponse| {
        let gone = first_result(connection, &answer.responses)?;
        match gone.error_code {
            code if is_unknown(code) => Ok(OperationResult::UnknownTopic),
            code => check(code, || name.to_owned(), None).map(|()| OperationResult::Done),
        }
    };
    caller
        .execute(
            connection,
            &request,
            &object,
            OperationKind::DeleteTopic,
            interpret,
        )
        .await
}

async fn look_up(
    caller: &mut OperationClient,
    connection: &Connection,
    name: &str,
    broker: i32,
) -> OperationResult {
    let topic = MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![topic]))
        .with_allow_auto_topic_creation(false);
    let object = Object::Topic(name.to_owned());
    let interpret = |answer: kafka_protocol::messages::MetadataResponse| {
        let found = first_result(connection, &answer.topics)?;
        match found.error_code {
            code if is_unknown(code) => Ok(OperationResult::Exists(false)),
            // The topic exists, but has no leader at the moment.
            code if code == ResponseError::LeaderNotAvailable.code() => {
                Ok(OperationResult::Exists(true))
            }
            code => check(code, || name.to_owned(), None).map(|()| OperationResult::Exists(true)),
        }
    };
    let asked = OperationKind::TopicExists { broker };
    caller
        .execute(connection, &request, &object, asked, interpret)
        .await
}

fn deletion(names: &[String]) -> DeleteTopicsRequest {
    let by_name = |name: &String| DeleteTopicState::default().with_name(Some(topic_name(name)));
    DeleteTopicsRequest::default()
        .with_topics(names.iter().map(by_name).collect())
        .with_topic_names(names.iter().map(|name| topic_name(name)).collect())
        .with_timeout_ms(TIMEOUT_MS)
}

fn is_unknown(code: i16) -> bool {
    code == ResponseError::UnknownTopicOrPartition.code()
        || code == ResponseError::UnknownTopicId.code()
}

/// Deletes a scenario's topic, and the topics that its admin clients have left.
pub(super) async fn remove(cluster: &Cluster, topic: &str) -> Result<(), ClientError> {
    let mut all = names(topic);
    all.push(topic.to_owned());
    let request = deletion(&all);
    let attempt = || async {
        let answer = cluster.call(&request).await?;
        for gone in answer.responses {
            if !is_unknown(gone.error_code) {
                check(gone.error_code, || "topic deletion".to_owned(), None)?;
            }
        }
        Ok(())
    };
    cluster.retry(REMOVE_TIMEOUT, attempt).await
}
