//! DescribeProducers: returns the producer state of partitions, which reveals hanging transactions.

use std::sync::Arc;

use drave_partition::Partitions;
use drave_partition::producers::ProducerDescription;
use drave_partition::registry::Registry;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::{DescribeProducersRequest, DescribeProducersResponse, ProducerId};

use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;
use crate::handlers::lookup;

/// As in Kafka, every replica responds, not only the leader.
pub(crate) async fn describe_producers(
    partitions: Arc<Partitions>,
    _context: Context,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let registry = partitions.registry();
    let topics = distinct_by(request.topics, |topic| topic.name.clone());
    let topics = topics.into_iter().map(|topic| {
        let indexes = distinct_by(topic.partition_indexes, |index| *index);
        let described = indexes.into_iter().map(|index| {
            let response = PartitionResponse::default()
                .with_partition_index(index)
                .with_error_message(None);
            match producers(&registry, &topic.name, index) {
                Ok(producers) => response.with_active_producers(producers),
                Err(error) => response.with_error_code(error.code()),
            }
        });
        TopicResponse::default()
            .with_partitions(described.collect())
            .with_name(topic.name.clone())
    });
    DescribeProducersResponse::default().with_topics(topics.collect())
}

fn producers(
    registry: &Registry,
    topic: &str,
    index: i32,
) -> Result<Vec<ProducerState>, ResponseError> {
    let slot = lookup::readable_partition(registry, topic, index)?;
    if slot.is_coordinator() {
        return Ok(Vec::new());
    }
    let replica = slot.replica().ok_or(ResponseError::NotLeaderOrFollower)?;
    let producers = &replica.view.read().producers;
    Ok(producers.describe().map(state).collect())
}

fn state(producer: ProducerDescription) -> ProducerState {
    ProducerState::default()
        .with_producer_id(ProducerId(producer.id))
        .with_producer_epoch(producer.epoch.into())
        .with_last_sequence(producer.last_sequence)
        .with_last_timestamp(producer.active_at)
        .with_coordinator_epoch(producer.transactions.coordinator_epoch)
        .with_current_txn_start_offset(producer.transactions.first_offset)
}
