//! DescribeTransactions, ListTransactions and WriteTxnMarkers: transaction APIs for admin tools.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use drave_base::pattern::Pattern;
use drave_groups::Groups;
use drave_groups::transactions::{TransactionRecord, TransactionState};
use drave_metadata::state::internal_topic::OFFSETS_TOPIC;
use drave_partition::append::AppendError;
use drave_partition::producers::BatchRefusal;
use drave_partition::registry::Registry;
use drave_primitives::CollectTree;
use drave_protocol::marker::Marker;
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_transactions_response::{
    TopicData, TransactionState as DescribedTransaction,
};
use kafka_protocol::messages::list_transactions_response::TransactionState as ListedTransaction;
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, ListTransactionsRequest,
    ListTransactionsResponse, ProducerId, TopicName, TransactionalId, WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
};
use kafka_protocol::protocol::StrBytes;

use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;
use crate::handlers::groups::group_members::{code, text};
use crate::handlers::lookup;

pub(crate) async fn describe_transactions(
    groups: Arc<Groups>,
    _context: Context,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let ids = distinct_by(request.transactional_ids, TransactionalId::clone);
    let described = ids.into_iter().map(|id| {
        let found = find(&groups, &id);
        let response = DescribedTransaction::default().with_transactional_id(id);
        match found {
            Ok(record) => describe(response, record, groups.image().coordinators.len()),
            Err(error) => response.with_error_code(error.code()),
        }
    });
    DescribeTransactionsResponse::default().with_transaction_states(described.collect())
}

fn find(groups: &Groups, id: &str) -> Result<TransactionRecord, ResponseError> {
    if id.is_empty() {
        return Err(ResponseError::InvalidRequest);
    }
    let coordinator = groups.coordinator(id)?;
    let record = coordinator.read_transactions(|stored| stored.get(id).cloned())?;
    record.ok_or(ResponseError::TransactionalIdNotFound)
}

/// As in Kafka, the transaction's groups are listed as the partitions of their coordinators.
fn describe(
    response: DescribedTransaction,
    record: TransactionRecord,
    coordinators: usize,
) -> DescribedTransaction {
    let groups = record.participants.groups.iter();
    let positions = groups.filter_map(|group| drave_groups::position(group, coordinators));
    let positions: BTreeSet<i32> = positions.map(|position| position as i32).collect_tree();
    let of_groups = (!positions.is_empty()).then(|| (OFFSETS_TOPIC.to_owned(), positions));
    let topics = record.participants.partitions.into_iter().chain(of_groups);
    let topics = topics.map(|(topic, partitions)| {
        TopicData::default()
            .with_topic(TopicName(text(topic)))
            .with_partitions(partitions.into_iter().collect())
    });
    response
        .with_transaction_state(StrBytes::from_static_str(record.state.name()))
        .with_transaction_timeout_ms(record.timeout_ms)
        .with_transaction_start_time_ms(record.started_at.unwrap_or(-1))
        .with_producer_id(ProducerId(record.producer.id))
        .with_producer_epoch(record.producer.epoch)
        .with_topics(topics.collect())
}

/// Lists the transactional ids that this broker coordinates.
pub(crate) async fn list_transactions(
    broker: Arc<Broker>,
    _context: Context,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let is_known = |name: &StrBytes| {
        let mut states = TransactionState::ALL.iter();
        states.any(|state| state.name() == name.as_str())
    };
    let states: HashSet<&str> = request.state_filters.iter().map(StrBytes::as_str).collect();
    let producers: HashSet<i64> = request.producer_id_filters.iter().map(|id| id.0).collect();
    let response = ListTransactionsResponse::default();
    let pattern = request.transactional_id_pattern.as_deref();
    let Ok(pattern) = Pattern::parse_re2(pattern.unwrap_or_default()) else {
        return response.with_error_code(ResponseError::InvalidRegularExpression.code());
    };
    let now = broker.partitions.now_ms();
    let lasts = |record: &TransactionRecord| {
        let since = record.started_at;
        request.duration_filter < 0
            || since.is_some_and(|since| now.saturating_sub(since) > request.duration_filter)
    };
    let list = |(id, record): (&String, &TransactionRecord)| {
        let is_listed = (states.is_empty() || states.contains(record.state.name()))
            && (producers.is_empty() || producers.contains(&record.producer.id))
            && lasts(record)
            && pattern.matches(id);
        is_listed.then(|| {
            ListedTransaction::default()
                .with_transactional_id(TransactionalId(text(id.clone())))
                .with_producer_id(ProducerId(record.producer.id))
                .with_transaction_state(StrBytes::from_static_str(record.state.name()))
        })
    };
    let mut listed = Vec::new();
    for coordinator in broker.groups.coordinators() {
        let found = coordinator
            .read_transactions(|stored| stored.iter().filter_map(list).collect::<Vec<_>>());
        match found {
            Ok(found) => listed.extend(found),
            // Another broker coordinates these ids, and lists them.
            Err(ResponseError::NotCoordinator) => {}
            Err(error) => return response.with_error_code(error.code()),
        }
    }
    let unknown = request.state_filters.iter().filter(|name| !is_known(name));
    response
        .with_unknown_state_filters(unknown.cloned().collect())
        .with_transaction_states(listed)
}

/// Ends transactions in partitions and group coordinators that this broker leads, regardless of the
/// transaction coordinator. Operators use it for hanging transactions.
pub(crate) async fn write_markers(
    broker: Arc<Broker>,
    _context: Context,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let registry = broker.partitions.registry();
    let mut markers = Vec::with_capacity(request.markers.len());
    for requested in request.markers {
        let marker = Marker {
            producer_id: requested.producer_id.0,
            producer_epoch: requested.producer_epoch,
            coordinator_epoch: requested.coordinator_epoch,
            committed: requested.transaction_result,
        };
        let mut topics = Vec::with_capacity(requested.topics.len());
        for topic in requested.topics {
            let results = topic.partition_indexes.iter().map(async |index| {
                let written = if topic.name.as_str() == OFFSETS_TOPIC {
                    end_offsets(&broker.groups, *index, marker).await
                } else {
                    write_marker(&registry, &topic.name, *index, marker).await
                };
                WritableTxnMarkerPartitionResult::default()
                    .with_partition_index(*index)
                    .with_error_code(code(written))
            });
            let results = join_all(results).await;
            topics.push(
                WritableTxnMarkerTopicResult::default()
                    .with_name(topic.name)
                    .with_partitions(results),
            );
        }
        markers.push(
            WritableTxnMarkerResult::default()
                .with_producer_id(requested.producer_id)
                .with_topics(topics),
        );
    }
    WriteTxnMarkersResponse::default().with_markers(markers)
}

/// Ends a transaction in all groups of the coordinator that `partition` represents.
async fn end_offsets(groups: &Groups, partition: i32, marker: Marker) -> Result<(), ResponseError> {
    let image = groups.image();
    let placed = usize::try_from(partition)
        .ok()
        .and_then(|it| image.coordinators.get(it));
    let placed = placed.ok_or(ResponseError::UnknownTopicOrPartition)?;
    let coordinator = groups
        .coordinators()
        .into_iter()
        .find(|it| it.id().0 == placed.group);
    // The highest revision ends any transaction up to the marker's producer epoch.
    let revision = Some(u64::MAX);
    let ended = async {
        let coordinator = coordinator.ok_or(ResponseError::NotCoordinator)?;
        for group in coordinator.groups_in_transaction(marker.producer_id)? {
            coordinator.end_offsets(&group, marker, revision).await?;
        }
        Ok(())
    };
    ended.await.map_err(|error: ResponseError| {
        if error.is_retriable() {
            ResponseError::NotLeaderOrFollower
        } else {
            error
        }
    })
}

async fn write_marker(
    registry: &Registry,
    topic: &str,
    partition: i32,
    marker: Marker,
) -> Result<(), ResponseError> {
    let slot = lookup::partition(registry, topic, partition)?;
    let (replica, _) = slot.leader()?;
    if registry.is_importing(&replica) {
        return Err(ResponseError::PolicyViolation);
    }
    let written = replica.end_transaction(marker, None).await;
    written.map_err(|error| match error {
        AppendError::NotLeader => ResponseError::NotLeaderOrFollower,
        AppendError::LacksVoters => ResponseError::NotEnoughReplicas,
        AppendError::TimedOut | AppendError::Overloaded | AppendError::Resend => {
            ResponseError::RequestTimedOut
        }
        AppendError::Refused(BatchRefusal::InvalidProducerEpoch) => {
            ResponseError::InvalidProducerEpoch
        }
        AppendError::Refused(_) => ResponseError::TransactionCoordinatorFenced,
    })
}
