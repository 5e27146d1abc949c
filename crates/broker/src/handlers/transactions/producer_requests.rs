//! AddPartitionsToTxn, AddOffsetsToTxn and EndTxn: requests from transactional producers to their
//! coordinator.
//!
//! This module only translates between Kafka's messages and [`crate::transactions`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use drave_groups::transactions::{EndTransaction, Participants, Producer};
use drave_kafka_server::Connection;
use drave_metadata::protected_topics::is_protected;
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, EndTxnRequest, EndTxnResponse, ProducerId, TransactionalId,
};

use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::handlers::groups::group_members::code;
use crate::transactions::{TransactionalProducer, Transactions};

/// First version of these requests whose clients support PRODUCER_FENCED.
const PRODUCER_FENCED_SINCE: i16 = 2;
/// First version of EndTxn whose response has a new producer epoch (transaction version 2).
const BUMPS_EPOCH: i16 = 5;

/// Returns the error code. Clients that predate PRODUCER_FENCED get the older fencing error.
pub(crate) fn fenced_code<T>(result: Result<T, ResponseError>, knows_fenced: bool) -> i16 {
    match result {
        Err(ResponseError::ProducerFenced) if !knows_fenced => {
            ResponseError::InvalidProducerEpoch.code()
        }
        result => code(result),
    }
}

fn producer(id: &TransactionalId, producer: ProducerId, epoch: i16) -> TransactionalProducer {
    TransactionalProducer {
        transactional_id: id.to_string(),
        producer_id: producer.0,
        producer_epoch: epoch,
    }
}

/// Handles AddPartitionsToTxn. From version 4 on, which Kafka's brokers use, a request lists
/// several transactions and can be verify-only.
pub(crate) async fn add_partitions(
    broker: Arc<Broker>,
    context: Context,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let response = AddPartitionsToTxnResponse::default();
    if context.version < 4 {
        let producer = producer(
            &request.v3_and_below_transactional_id,
            request.v3_and_below_producer_id,
            request.v3_and_below_producer_epoch,
        );
        let topics = request.v3_and_below_topics;
        let results = add_topics(&broker, &context, &producer, topics, false).await;
        return response.with_results_by_topic_v3_and_below(results);
    }
    let results = request.transactions.into_iter().map(async |requested| {
        let id = requested.transactional_id;
        let producer = producer(&id, requested.producer_id, requested.producer_epoch);
        let only_checks = requested.verify_only;
        let topics = add_topics(&broker, &context, &producer, requested.topics, only_checks);
        AddPartitionsToTxnResult::default()
            .with_topic_results(topics.await)
            .with_transactional_id(id)
    });
    response.with_results_by_transaction(join_all(results).await)
}

/// Adds all partitions atomically. Adds nothing if any partition is unknown or internal.
async fn add_topics(
    broker: &Broker,
    context: &Context,
    producer: &TransactionalProducer,
    topics: Vec<AddPartitionsToTxnTopic>,
    only_checks: bool,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let image = broker.metadata.image();
    let mut participants = Participants::default();
    let check = |topic: &str, partition| match image.topic(topic) {
        Some(known) if !known.has_partition(partition) => Err(broker.groups.missing_partition()),
        Some(known) if known.is_internal() || is_protected(&broker.config, known) => {
            Err(ResponseError::TopicAuthorizationFailed)
        }
        Some(_) => Ok(()),
        None => Err(broker.groups.missing_partition()),
    };
    let mut all_can_be = true;
    for topic in &topics {
        for partition in &topic.partitions {
            all_can_be &= check(&topic.name, *partition).is_ok();
            participants.insert_partition(&topic.name, *partition);
        }
    }
    let added = match (all_can_be, only_checks) {
        (false, _) => Err(ResponseError::OperationNotAttempted),
        (true, false) => broker.transactions.add(producer, &participants).await,
        (true, true) => broker.transactions.check(producer, &participants).await,
    };
    let topics = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            let result = check(&topic.name, *partition).and(added);
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*partition)
                .with_partition_error_code(fenced_code(
                    result,
                    context.version >= PRODUCER_FENCED_SINCE,
                ))
        });
        AddPartitionsToTxnTopicResult::default()
            .with_results_by_partition(partitions.collect())
            .with_name(topic.name)
    });
    topics.collect()
}

/// Adds the offsets of a consumer group.
pub(crate) async fn add_offsets(
    transactions: Arc<Transactions>,
    connection: Arc<Connection>,
    context: Context,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let producer = producer(
        &request.transactional_id,
        request.producer_id,
        request.producer_epoch,
    );
    let group = Participants::of_group(&request.group_id);
    let added = transactions.add(&producer, &group).await;
    if added.is_ok() && connection.is_librdkafka.load(Ordering::Relaxed) {
        transactions
            .awaited_offsets
            .watch(producer.producer_id, connection);
    }
    let error_code = fenced_code(added, context.version >= PRODUCER_FENCED_SINCE);
    AddOffsetsToTxnResponse::default().with_error_code(error_code)
}

/// Commits or aborts a transaction.
pub(crate) async fn end(
    transactions: Arc<Transactions>,
    context: Context,
    request: EndTxnRequest,
) -> EndTxnResponse {
    let end = EndTransaction {
        producer: Producer {
            id: request.producer_id.0,
            epoch: request.producer_epoch,
        },
        committed: request.committed,
        bumps_epoch: context.version >= BUMPS_EPOCH,
    };
    let ended = transactions.end(&request.transactional_id, end).await;
    let next = ended.unwrap_or(Producer { id: -1, epoch: -1 });
    EndTxnResponse::default()
        .with_error_code(fenced_code(ended, context.version >= PRODUCER_FENCED_SINCE))
        .with_producer_id(ProducerId(next.id))
        .with_producer_epoch(next.epoch)
}
