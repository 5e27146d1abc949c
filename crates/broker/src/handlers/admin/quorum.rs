//! DescribeQuorum, AddRaftVoter, RemoveRaftVoter: the voters of the metadata group.
//! UnregisterBroker: the brokers of the cluster.

use std::sync::Arc;
use std::time::Duration;

use drave_base::utc::now_ms;
use drave_metadata::SUBMIT_TIMEOUT;
use drave_metadata::broker::log_end_offsets;
use drave_metadata::controller::request::MemberChange;
use drave_metadata::state::command::Refusal;
use drave_metadata::state::names::{METADATA_TOPIC, kafka_uuid};
use drave_raft::ReplicaId;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use kafka_protocol::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, BrokerId, DescribeQuorumRequest,
    DescribeQuorumResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
    UnregisterBrokerRequest, UnregisterBrokerResponse,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;
use crate::handlers::outcome::{done_or_refusal, error_fields};

/// Kafka's usual name for the listener of metadata voters.
const LISTENER: &str = "CONTROLLER";

/// Ignores the listeners in the request: the broker registered its peer address.
pub(crate) async fn add_raft_voter(
    broker: Arc<Broker>,
    _context: Context,
    request: AddRaftVoterRequest,
) -> AddRaftVoterResponse {
    let wanted = voter(request.voter_id, request.voter_directory_id);
    let wanted = wanted.map(|(broker, directory)| MemberChange::AddVoter { broker, directory });
    let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let cluster_id = request.cluster_id.as_ref();
    let outcome = change(&broker, cluster_id, wanted, timeout.min(SUBMIT_TIMEOUT)).await;
    let (code, message) = error_fields(outcome);
    AddRaftVoterResponse::default()
        .with_error_code(code)
        .with_error_message(message)
}

pub(crate) async fn remove_raft_voter(
    broker: Arc<Broker>,
    _context: Context,
    request: RemoveRaftVoterRequest,
) -> RemoveRaftVoterResponse {
    let wanted = voter(request.voter_id, request.voter_directory_id);
    let wanted = wanted.map(|(broker, directory)| MemberChange::RemoveVoter { broker, directory });
    let cluster_id = request.cluster_id.as_ref();
    let outcome = change(&broker, cluster_id, wanted, SUBMIT_TIMEOUT).await;
    let (code, message) = error_fields(outcome);
    RemoveRaftVoterResponse::default()
        .with_error_code(code)
        .with_error_message(message)
}

pub(crate) async fn unregister_broker(
    broker: Arc<Broker>,
    _context: Context,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let wanted = voter(*request.broker_id, Uuid::nil());
    let wanted = wanted.map(|(broker, _)| MemberChange::ForgetBroker { broker });
    let outcome = change(&broker, None, wanted, SUBMIT_TIMEOUT).await;
    let (code, message) = error_fields(outcome);
    UnregisterBrokerResponse::default()
        .with_error_code(code)
        .with_error_message(message)
}

/// Broker and directory id of a voter. `None` for an invalid broker id; a nil directory id means
/// the broker's current directory.
fn voter(id: i32, directory: Uuid) -> Option<(u32, Option<u128>)> {
    let directory = Some(directory.as_u128()).filter(|id| *id != 0);
    Some((u32::try_from(id).ok()?, directory))
}

async fn change(
    broker: &Broker,
    cluster_id: Option<&StrBytes>,
    change: Option<MemberChange>,
    timeout: Duration,
) -> Result<(), Refusal> {
    let here = kafka_uuid(broker.metadata.image().cluster_id);
    if cluster_id.is_some_and(|id| id.as_str() != here) {
        let message =
            format!("the cluster id in the request does not match this cluster's id {here}");
        return Err(Refusal::new(ResponseError::InconsistentClusterId, message));
    }
    let Some(change) = change else {
        let message = "the broker id must not be negative";
        return Err(Refusal::new(ResponseError::InvalidRequest, message));
    };
    done_or_refusal(broker.metadata.change_members(change, timeout).await)
}

/// Describes this broker's view of the metadata group, with the log end offsets from its leader.
pub(crate) async fn describe_quorum(
    broker: Arc<Broker>,
    context: Context,
    request: DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    let ends = log_end_offsets::fetch(&broker.metadata).await;
    let quorum = broker.metadata.quorum();
    let end = |last: Option<u64>| last.map_or(0, |index| index as i64 + 1);
    let leader_end = quorum.leadership.and_then(|known| ends.get(&known.leader));
    let (peers, now_ms) = (broker.raft.peers(), now_ms());
    let state = |replica: &ReplicaId| {
        // Versions below 2 have neither directory ids nor nodes.
        let directory = (context.version >= 2).then_some(replica.directory);
        let end = ends.get(replica).map_or(-1, |last| end(*last));
        // Followers do not fetch, and the leader does not record when a follower fell behind.
        let is_caught_up = leader_end.is_some()
            && ends.get(replica) >= leader_end
            && peers.iter().any(|peer| peer.has_live(*replica));
        let caught_up_ms = if is_caught_up { now_ms } else { -1 };
        ReplicaState::default()
            .with_replica_id(BrokerId(replica.broker as i32))
            .with_replica_directory_id(Uuid::from_u128(directory.unwrap_or(0)))
            .with_log_end_offset(end)
            .with_last_fetch_timestamp(caught_up_ms)
            .with_last_caught_up_timestamp(caught_up_ms)
    };
    let known = PartitionData::default()
        .with_error_message(None)
        .with_leader_id(BrokerId(
            (quorum.leadership).map_or(-1, |known| known.leader.broker as i32),
        ))
        .with_leader_epoch(quorum.leadership.map_or(-1, |known| known.term as i32))
        .with_high_watermark(end(quorum.applied))
        .with_current_voters(quorum.voters.iter().map(state).collect())
        .with_observers(quorum.learners.iter().map(state).collect());
    let topics = distinct_by(request.topics, |topic| topic.topic_name.clone());
    let topics = topics.into_iter().map(|topic| {
        let partitions = distinct_by(topic.partitions, |requested| requested.partition_index);
        let partitions = partitions.iter().map(|requested| {
            let index = requested.partition_index;
            if topic.topic_name.as_str() == METADATA_TOPIC && index == 0 {
                return known.clone();
            }
            PartitionData::default()
                .with_error_message(None)
                .with_partition_index(index)
                .with_error_code(ResponseError::UnknownTopicOrPartition.code())
        });
        TopicData::default()
            .with_partitions(partitions.collect())
            .with_topic_name(topic.topic_name.clone())
    });
    let image = broker.metadata.image();
    let nodes = image.brokers.values().filter(|_| context.version >= 2);
    let nodes = nodes.map(|known| {
        let listener = Listener::default()
            .with_name(StrBytes::from_static_str(LISTENER))
            .with_host(StrBytes::from_string(known.peer_address.host.clone()))
            .with_port(known.peer_address.port);
        Node::default()
            .with_node_id(BrokerId(known.replica.broker as i32))
            .with_listeners(vec![listener])
    });
    DescribeQuorumResponse::default()
        .with_error_message(None)
        .with_topics(topics.collect())
        .with_nodes(nodes.collect())
}
