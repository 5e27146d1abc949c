//! Waits for the queued batches of a Produce request, and builds the response.

use std::time::Duration;

use drave_config::protocol::ClientListener;
use drave_kafka_server::CloseConnection;
use drave_partition::Partitions;
use drave_partition::batch_error::Refused;
use drave_partition::incoming::{Appended, Queued};
use drave_protocol::produce::{ProducePartitionResponse, ProduceResponse, ProduceTopicResponse};
use drave_protocol::wire::TopicRef;
use tokio::time::Instant;

use super::{PartitionBatch, TopicBatches};
use crate::handlers::lookup;
use crate::handlers::records::leader_hints::LeaderHints;
use crate::handlers::records::record_calls::Produced;

/// With acks=0 no response can carry an error: as in Kafka, the connection
/// is closed, so that the client looks for the leader.
pub(super) fn check_without_acks(topics: &[TopicBatches<Queued>]) -> Produced {
    let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
    match partitions.find_map(|requested| requested.batch.as_ref().err()) {
        Some(Refused { code, message, .. }) => Err(CloseConnection::because(format_args!(
            "a batch sent with acks=0 was refused with error {code}: {}",
            message
                .as_deref()
                .unwrap_or("this broker is not the leader of the partition"),
        ))),
        None => Ok(None),
    }
}

/// Waits for the last batch first. Batches usually commit in the order in which they were queued,
/// so the whole request costs one wake-up and one timer.
///
/// A batch times out only if its partition makes no progress for `timeout`, because a producer
/// resends it behind its later batches.
pub(super) async fn await_response(
    partitions: &Partitions,
    listener: &ClientListener,
    topics: Vec<TopicBatches<Queued>>,
    queued_at: Instant,
    timeout: Duration,
) -> ProduceResponse {
    let mut hints = LeaderHints::new(partitions, listener);
    let mut response = ProduceResponse::default();
    for topic in topics.into_iter().rev() {
        let mut responses = Vec::with_capacity(topic.partitions.len());
        for PartitionBatch {
            index, slot, batch, ..
        } in topic.partitions.into_iter().rev()
        {
            let appended = match batch {
                Ok(queued) => {
                    let topic = &topic.topic;
                    let lacks = || lacks_replicas(partitions, topic, index);
                    queued.appended(queued_at + timeout, timeout, lacks).await
                }
                Err(refused) => Err(refused),
            };
            responses.push(match appended {
                Ok(Appended {
                    base_offset,
                    log_append_time: time,
                    log_start_offset,
                }) => {
                    ProducePartitionResponse::appended(index, base_offset, time, log_start_offset)
                }
                Err(Refused {
                    code,
                    message,
                    records,
                    ..
                }) => {
                    let mut refused = ProducePartitionResponse::refused(index, code, message);
                    refused.record_errors = records;
                    refused.current_leader = slot.and_then(|slot| hints.of(&slot, code));
                    refused
                }
            });
        }
        responses.reverse();
        response.topics.push(ProduceTopicResponse {
            topic: topic.topic,
            partitions: responses,
        });
    }
    response.topics.reverse();
    response.node_endpoints = hints.endpoints;
    response
}

/// Whether too few replicas are now in sync for acks=all.
fn lacks_replicas(partitions: &Partitions, topic: &TopicRef, index: i32) -> bool {
    let registry = partitions.registry();
    let topic = lookup::topic(&registry, topic).ok();
    let slot = topic.and_then(|topic| Some((topic, topic.partition(index)?)));
    slot.is_some_and(|(topic, slot)| !partitions.has_enough_replicas(&topic.settings, slot, true))
}
