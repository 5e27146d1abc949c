//! Authorization of requests from and about transactional and idempotent producers.

use drave_auth::authorizer::Resource;
use drave_metadata::state::acls::Operation;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, DescribeTransactionsRequest, DescribeTransactionsResponse,
    EndTxnRequest, EndTxnResponse, InitProducerIdRequest, InitProducerIdResponse,
    ListTransactionsRequest, ListTransactionsResponse, ProducerId,
};

use super::super::context::Context;
use super::{
    Authorize, CLUSTER_DENIED, GROUP_DENIED, TOPIC_DENIED, TRANSACTION_DENIED, Verdict, on_group,
    on_topic, on_transaction, take_denied,
};

/// From this version on, AddPartitionsToTxn is an inter-broker request.
const FOR_BROKERS: i16 = 4;

impl Authorize for InitProducerIdRequest {
    fn guard(&mut self, context: &Context) -> Verdict<InitProducerIdResponse> {
        let permissions = &context.permissions;
        let denied = |code| {
            let response = InitProducerIdResponse::default().with_error_code(code);
            Verdict::Denied(
                response
                    .with_producer_id(ProducerId(-1))
                    .with_producer_epoch(-1),
            )
        };
        if let Some(id) = &self.transactional_id {
            let is_allowed = on_transaction(permissions, Operation::Write, id)
                && (!self.enable_2_pc
                    || on_transaction(permissions, Operation::TwoPhaseCommit, id));
            return if is_allowed {
                Verdict::Allowed
            } else {
                denied(TRANSACTION_DENIED)
            };
        }
        // Write on any topic implies idempotent writes.
        if permissions.allows_any_topic(Operation::Write)
            || permissions.authorize(Operation::IdempotentWrite, Resource::Cluster)
        {
            Verdict::Allowed
        } else {
            denied(CLUSTER_DENIED)
        }
    }
}

/// Builds the error results for topics that are not added to the transaction.
fn not_added(
    topics: &[AddPartitionsToTxnTopic],
    code: impl Fn(&AddPartitionsToTxnTopic) -> i16,
) -> AddPartitionsToTxnResponse {
    let topics = topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|index| {
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*index)
                .with_partition_error_code(code(topic))
        });
        AddPartitionsToTxnTopicResult::default()
            .with_name(topic.name.clone())
            .with_results_by_partition(partitions.collect())
    });
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(topics.collect())
}

impl Authorize for AddPartitionsToTxnRequest {
    /// Either all topics are added, or none.
    fn guard(&mut self, context: &Context) -> Verdict<AddPartitionsToTxnResponse> {
        let permissions = &context.permissions;
        if context.version >= FOR_BROKERS {
            let is_allowed = permissions.authorize(Operation::ClusterAction, Resource::Cluster);
            return Verdict::of(is_allowed, || {
                AddPartitionsToTxnResponse::default().with_error_code(CLUSTER_DENIED)
            });
        }
        let topics = &self.v3_and_below_topics;
        if !on_transaction(
            permissions,
            Operation::Write,
            &self.v3_and_below_transactional_id,
        ) {
            return Verdict::Denied(not_added(topics, |_| TRANSACTION_DENIED));
        }
        let is_allowed =
            |topic: &AddPartitionsToTxnTopic| on_topic(permissions, Operation::Write, &topic.name);
        Verdict::of(topics.iter().all(is_allowed), || {
            not_added(topics, |topic| {
                if permissions.allows(Operation::Write, Resource::Topic(&topic.name)) {
                    ResponseError::OperationNotAttempted.code()
                } else {
                    TOPIC_DENIED
                }
            })
        })
    }
}

impl Authorize for AddOffsetsToTxnRequest {
    fn guard(&mut self, context: &Context) -> Verdict<AddOffsetsToTxnResponse> {
        let permissions = &context.permissions;
        let code = if !on_transaction(permissions, Operation::Write, &self.transactional_id) {
            TRANSACTION_DENIED
        } else if !on_group(permissions, Operation::Read, &self.group_id) {
            GROUP_DENIED
        } else {
            return Verdict::Allowed;
        };
        Verdict::Denied(AddOffsetsToTxnResponse::default().with_error_code(code))
    }
}

impl Authorize for EndTxnRequest {
    fn guard(&mut self, context: &Context) -> Verdict<EndTxnResponse> {
        let is_allowed = on_transaction(
            &context.permissions,
            Operation::Write,
            &self.transactional_id,
        );
        Verdict::of(is_allowed, || {
            EndTxnResponse::default().with_error_code(TRANSACTION_DENIED)
        })
    }
}

impl Authorize for DescribeTransactionsRequest {
    fn guard(&mut self, context: &Context) -> Verdict<DescribeTransactionsResponse> {
        let permissions = context.permissions.clone();
        let denied = take_denied(&mut self.transactional_ids, |id| {
            on_transaction(&permissions, Operation::Describe, id)
        });
        Verdict::partly(move |response: &mut DescribeTransactionsResponse| {
            for state in &mut response.transaction_states {
                (state.topics).retain(|it| {
                    permissions.allows(Operation::Describe, Resource::Topic(&it.topic))
                });
            }
            let denied = denied.into_iter().map(|id| {
                TransactionState::default()
                    .with_error_code(TRANSACTION_DENIED)
                    .with_transactional_id(id)
            });
            response.transaction_states.extend(denied);
        })
    }
}

impl Authorize for ListTransactionsRequest {
    fn guard(&mut self, context: &Context) -> Verdict<ListTransactionsResponse> {
        let permissions = context.permissions.clone();
        Verdict::partly(move |response: &mut ListTransactionsResponse| {
            response.transaction_states.retain(|it| {
                permissions.allows(
                    Operation::Describe,
                    Resource::TransactionalId(&it.transactional_id),
                )
            });
        })
    }
}
