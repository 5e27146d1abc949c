//! AlterPartitionReassignments and ListPartitionReassignments: starts, cancels and lists
//! reassignments.

use std::collections::BTreeSet;
use std::sync::Arc;

use drave_api::upgrade_fields::reassignment_options::{self, ReassignmentOptions};
use drave_metadata::controller::planning::{ConditionalMove, RequestedMove};
use drave_metadata::state::command::{Command, Refusal, Reply};
use drave_metadata::state::expected::{Expected, outdated_plan};
use drave_metadata::state::image::{Image, Place, Placement, Topic};
use drave_primitives::CollectTree;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_request::ReassignablePartition;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, BrokerId,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use tracing::warn;

use super::topics::timeout;
use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;
use crate::handlers::lookup::{missing_topic, not_hosted};
use crate::handlers::outcome::nullable_text;

/// Client id of the balancer, which distinguishes its reassignments from an operator's.
pub(crate) const BALANCER_CLIENT_ID: &str = "drave-balancer";
/// First version with `allow_replication_factor_change`. Earlier versions always allow a change.
const ALLOW_FACTOR_CHANGE_SINCE: i16 = 1;

/// The requested partitions of a topic, with the errors found before the controller is called.
type RequestedTopic = (TopicName, Vec<(i32, Option<Refusal>)>);

/// Responds when the reassignments have started. Each partition is accepted or rejected separately.
pub(crate) async fn alter(
    broker: Arc<Broker>,
    context: Context,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let options = request
        .unknown_tagged_fields
        .get(&reassignment_options::TAG);
    let plan = match options.map(|field| ReassignmentOptions::decode(field)) {
        None => None,
        Some(Some(ReassignmentOptions::Planned(author, replicas))) => Some((author, replicas)),
        Some(Some(ReassignmentOptions::Drain(drained))) => {
            return drain(&broker, drained, request.timeout_ms).await;
        }
        Some(None) => {
            let message = "this broker does not support the options of the reassignment request: \
                           upgrade the broker";
            return AlterPartitionReassignmentsResponse::default()
                .with_error_code(ResponseError::InvalidRequest.code())
                .with_error_message(nullable_text(message));
        }
    };
    let changes_factor =
        context.version < ALLOW_FACTOR_CHANGE_SINCE || request.allow_replication_factor_change;
    let topics = distinct_by(request.topics, |topic| topic.name.clone());
    let image = broker.metadata.image();
    let mut moves = Vec::new();
    // The topics in request order. The partitions without an error are in `moves`.
    let mut named: Vec<RequestedTopic> = Vec::new();
    for topic in topics {
        let known = image.topic(&topic.name);
        let partitions = distinct_by(topic.partitions, |partition| partition.partition_index);
        let partitions = partitions.into_iter().map(|partition| {
            let index = partition.partition_index;
            let Some((topic, place)) = known.and_then(|it| Some((it, place(it, index)?))) else {
                return (index, Some(missing_topic(&broker, not_hosted())));
            };
            let mut expected = None;
            if let Some((author, replicas)) = &plan {
                let Some(replicas) = replicas.get(&(topic.id.as_u128(), index)).cloned() else {
                    return (index, Some(outdated_plan("the topic has another id")));
                };
                let author = *author;
                expected = Some(Expected { replicas, author });
            }
            moves.push((requested(place, partition, changes_factor), expected));
            (index, None)
        });
        named.push((topic.name, partitions.collect()));
    }
    let mut response = AlterPartitionReassignmentsResponse::default()
        .with_allow_replication_factor_change(request.allow_replication_factor_change)
        .with_error_message(None);
    let sources = sources(&image, &moves);
    let outcomes = if moves.is_empty() {
        Ok(Vec::new())
    } else {
        begin(&broker, moves, request.timeout_ms).await
    };
    let mut outcomes = match outcomes {
        Ok(outcomes) => outcomes.into_iter(),
        Err(refusal) => {
            response.error_code = refusal.code;
            response.error_message = nullable_text(refusal.message);
            return response;
        }
    };
    if context.client_id.as_str() != BALANCER_CLIENT_ID {
        record_emptied(&broker, sources).await;
    }
    let mut outcome = |(index, refusal): (i32, Option<Refusal>)| {
        let refusal = refusal.or_else(|| outcomes.next().and_then(Result::err));
        ReassignablePartitionResponse::default()
            .with_partition_index(index)
            .with_error_code(refusal.as_ref().map_or(0, |refusal| refusal.code))
            .with_error_message(refusal.map(|it| StrBytes::from_string(it.message)))
    };
    let topics = named.into_iter().map(|(name, partitions)| {
        ReassignableTopicResponse::default()
            .with_name(name)
            .with_partitions(partitions.into_iter().map(&mut outcome).collect())
    });
    response.responses = topics.collect();
    response
}

/// The brokers that host the partitions before the reassignments. Cancellations are ignored.
fn sources(image: &Image, moves: &[ConditionalMove]) -> BTreeSet<u32> {
    let reassigned = moves
        .iter()
        .map(|(moved, _)| moved)
        .filter(|it| it.brokers.is_some() && matches!(it.place, Place::Partition { .. }));
    let placements = reassigned.filter_map(|it| image.placement(it.place));
    let replicas = placements.flat_map(|placed| &placed.replicas);
    replicas.map(|replica| replica.broker).collect_tree()
}

/// Records which of these brokers the operator has emptied, so that the balancer does not refill
/// them.
async fn record_emptied(broker: &Broker, sources: BTreeSet<u32>) {
    let image = broker.metadata.image();
    for id in sources {
        if image.is_cordoned(id) || image.is_assigned_partitions(id) {
            continue;
        }
        let command = Command::set_fill(id, Some(false));
        if let Err(error) = broker.metadata.submit(command).await {
            warn!(broker = id, %error, "cannot record that a broker was emptied: drain it instead");
        }
    }
}

/// Starts reassigning all replicas of a broker to other brokers, for `drave cluster drain`.
async fn drain(
    broker: &Broker,
    drained: u32,
    timeout_ms: i32,
) -> AlterPartitionReassignmentsResponse {
    let begun = broker.metadata.drain(drained, timeout(timeout_ms)).await;
    let refusal = match begun {
        Ok(Reply::Moves(outcomes)) => outcomes.into_iter().find_map(Result::err),
        Ok(Reply::Refused(refusal)) => Some(refusal),
        Ok(other) => Some(Refusal::unexpected(&other)),
        Err(error) => Some(error.refusal()),
    };
    AlterPartitionReassignmentsResponse::default()
        .with_error_code(refusal.as_ref().map_or(0, |refusal| refusal.code))
        .with_error_message(refusal.map(|it| StrBytes::from_string(it.message)))
}

fn place(topic: &Topic, index: i32) -> Option<Place> {
    let index = u32::try_from(index).ok()?;
    ((index as usize) < topic.partitions.len()).then(|| topic.place(index))
}

fn requested(place: Place, wanted: ReassignablePartition, changes_factor: bool) -> RequestedMove {
    let ids = |brokers: Vec<BrokerId>| brokers.into_iter().map(|id| id.0).collect();
    RequestedMove {
        place,
        brokers: wanted.replicas.map(ids),
        changes_factor,
    }
}

/// Starts the reassignments through the controller. Returns one outcome for each, in order.
async fn begin(
    broker: &Broker,
    moves: Vec<ConditionalMove>,
    timeout_ms: i32,
) -> Result<Vec<Result<(), Refusal>>, Refusal> {
    let count = moves.len();
    let begun = broker.metadata.move_replicas(moves, timeout(timeout_ms));
    match begun.await {
        Ok(Reply::Moves(outcomes)) if outcomes.len() == count => Ok(outcomes),
        Ok(Reply::Refused(refusal)) => Err(refusal),
        Ok(other) => Err(Refusal::unexpected(&other)),
        Err(error) => Err(error.refusal()),
    }
}

/// Lists the ongoing reassignments of all partitions, or of the requested ones.
pub(crate) async fn list(
    broker: Arc<Broker>,
    _context: Context,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let response = ListPartitionReassignmentsResponse::default().with_error_message(None);
    if !broker.metadata.is_current() {
        let message = "this broker is behind the cluster's metadata";
        return response
            .with_error_code(ResponseError::NotController.code())
            .with_error_message(nullable_text(message));
    }
    let image = broker.metadata.image();
    let topics: Vec<OngoingTopicReassignment> = match request.topics {
        None => {
            // Include the coordinator groups even if another topic has their name, because a drain
            // waits for them.
            let topics = image.topics.values().chain(&image.offsets_topic);
            topics
                .filter_map(|topic| ongoing(topic, |_| true))
                .collect()
        }
        Some(topics) => {
            let topics = distinct_by(topics, |topic| topic.name.clone()).into_iter();
            let of = topics.filter_map(|named| {
                let topic = image.topic(&named.name)?;
                let asked: BTreeSet<i32> = named.partition_indexes.into_iter().collect_tree();
                ongoing(topic, |index| asked.contains(&index))
            });
            of.collect()
        }
    };
    response.with_topics(topics)
}

/// The ongoing reassignments of a topic; `None` if there are none.
fn ongoing(topic: &Topic, is_asked: impl Fn(i32) -> bool) -> Option<OngoingTopicReassignment> {
    let partitions = (0..).zip(&topic.partitions);
    let partitions = partitions.filter(|(index, _)| is_asked(*index));
    let partitions: Vec<_> = partitions
        .filter_map(|(index, placement)| describe(index, placement))
        .collect();
    let name = TopicName(StrBytes::from_string(topic.name.clone()));
    let topic = OngoingTopicReassignment::default().with_name(name);
    (!partitions.is_empty()).then(|| topic.with_partitions(partitions))
}

fn describe(index: i32, placement: &Placement) -> Option<OngoingPartitionReassignment> {
    let moving = placement.moving.as_ref()?;
    moving.origin.as_ref()?;
    let id = |replica: &drave_raft::ReplicaId| BrokerId(replica.broker as i32);
    Some(
        OngoingPartitionReassignment::default()
            .with_partition_index(index)
            .with_replicas(placement.holders().map(id).collect())
            .with_adding_replicas(placement.adding().map(id).collect())
            .with_removing_replicas(moving.leaving.iter().map(id).collect()),
    )
}
