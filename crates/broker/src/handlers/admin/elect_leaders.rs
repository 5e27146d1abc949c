//! ElectLeaders: waits for the preferred leaders, which take over automatically once they have
//! caught up.

use std::sync::Arc;

use drave_metadata::state::command::Refusal;
use drave_metadata::state::image::{Image, Placement};
use drave_raft::{GroupId, ReplicaId};
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse};
use kafka_protocol::protocol::StrBytes;
use tokio::time::{Instant, timeout_at};

use super::topics::timeout;
use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;

/// Kafka's election type UNCLEAN. It has no meaning here, because a leader has every committed
/// record.
const UNCLEAN: i8 = 1;

/// A request for all partitions gets results only for partitions that had a non-preferred leader.
pub(crate) async fn elect_leaders(
    broker: Arc<Broker>,
    _context: Context,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    let deadline = Instant::now() + timeout(request.timeout_ms);
    let is_unclean = request.election_type == UNCLEAN;
    let image = broker.metadata.image();
    let are_named = request.topic_partitions.is_some();
    let topics = match request.topic_partitions {
        Some(topics) => distinct_by(topics, |topic| topic.topic.clone()),
        None => all_partitions(&image),
    };
    let results = topics.into_iter().map(async |requested| {
        let topic = image.topic(&requested.topic);
        let partitions = distinct_by(requested.partitions, |partition| *partition);
        let results = partitions.into_iter().map(async |partition| {
            let placed = topic.zip(usize::try_from(partition).ok());
            let placed = placed.and_then(|(topic, index)| topic.partitions.get(index));
            let elected = match placed {
                Some(placed) => elect(&broker, placed, is_unclean, deadline).await,
                None => Err(Refusal::new(
                    ResponseError::UnknownTopicOrPartition,
                    "No such topic or partition.",
                )),
            };
            let refusal = elected.err();
            PartitionResult::default()
                .with_partition_id(partition)
                .with_error_code(refusal.as_ref().map_or(0, |refusal| refusal.code))
                .with_error_message(refusal.map(|it| StrBytes::from_string(it.message)))
        });
        let mut results = join_all(results).await;
        let not_needed = ResponseError::ElectionNotNeeded.code();
        results.retain(|result| are_named || result.error_code != not_needed);
        ReplicaElectionResult::default()
            .with_topic(requested.topic)
            .with_partition_result(results)
    });
    let mut results = join_all(results).await;
    results.retain(|topic| are_named || !topic.partition_result.is_empty());
    ElectLeadersResponse::default().with_replica_election_results(results)
}

fn all_partitions(image: &Image) -> Vec<TopicPartitions> {
    let topics = image.all_topics().map(|topic| {
        TopicPartitions::default()
            .with_topic(StrBytes::from_string(topic.name.clone()).into())
            .with_partitions((0..topic.partitions.len() as i32).collect())
    });
    topics.collect()
}

/// Waits until the preferred leader of a partition leads it.
async fn elect(
    broker: &Broker,
    placed: &Placement,
    is_unclean: bool,
    deadline: Instant,
) -> Result<(), Refusal> {
    let group = GroupId(placed.group);
    let leader = broker.raft.leadership(group).map(|known| known.leader);
    let preferred = placed.replicas.first().copied();
    let is_elected = if is_unclean {
        leader.is_some()
    } else {
        leader
            .zip(preferred)
            .is_some_and(|(leader, preferred)| preferred.is_on(leader))
    };
    if is_elected {
        return Err(Refusal::new(
            ResponseError::ElectionNotNeeded,
            "Leader election is not needed for the partition.",
        ));
    }
    if is_unclean {
        let message =
            "A leader cannot be elected, because a majority of the replicas is unavailable.";
        return Err(Refusal::new(
            ResponseError::EligibleLeadersNotAvailable,
            message,
        ));
    }
    let is_alive = |replica: ReplicaId| {
        let known = broker.metadata.image();
        let known = known.brokers.get(&replica.broker);
        known.is_some_and(|known| !known.fenced)
    };
    let Some(preferred) = preferred.filter(|it| is_alive(*it)) else {
        return Err(Refusal::new(
            ResponseError::PreferredLeaderNotAvailable,
            "The broker of the preferred leader is down.",
        ));
    };
    if broker.raft.avoids_leadership_on(group, preferred.broker) {
        return Err(Refusal::new(
            ResponseError::PreferredLeaderNotAvailable,
            "The broker of the preferred leader lacks disk space.",
        ));
    }
    let elected = broker.raft.wait_for_leadership_of(group, preferred);
    timeout_at(deadline, elected).await.map_err(|_| {
        Refusal::new(
            ResponseError::RequestTimedOut,
            "The election timed out. The preferred leader takes over automatically once it has \
             caught up.",
        )
    })
}
