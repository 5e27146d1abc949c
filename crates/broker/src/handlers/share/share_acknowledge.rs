//! ShareAcknowledge: applies the acknowledgements of a share group member.

use std::collections::BTreeMap;
use std::sync::Arc;

use drave_partition::Partitions;
use drave_partition::registry::Registry;
use drave_partition::share::Pending;
use drave_partition::share::acquisitions::{Acknowledgement, Verdict};
use drave_partition::share::ranges::Span;
use drave_partition::share::sessions::{FINAL, SessionKey, TopicPartition};
use drave_partition::share::settings::ShareSettings;
use drave_primitives::CollectTree;
use drave_protocol::wire::TopicRef;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::share_acknowledge_request::AcknowledgementBatch;
use kafka_protocol::messages::share_acknowledge_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeTopicResponse,
};
use kafka_protocol::messages::{
    BrokerId, GroupId, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
};
use kafka_protocol::protocol::StrBytes;

use crate::handlers::context::Context;
use crate::handlers::lookup;
use crate::handlers::records::leader_hints::LeaderHints;
use crate::handlers::unknown_leader::no_share_acknowledge_hint;
use crate::limits::SHARE_ID_LENGTH_MAX;

/// Kafka's types of acknowledgements.
const GAP: i8 = 0;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

/// A request's acknowledgements by partition, or the error if a partition's acknowledgements are
/// rejected.
pub(crate) type Acknowledgements =
    BTreeMap<TopicPartition, Result<Vec<Acknowledgement>, ResponseError>>;

/// Result of each partition's acknowledgements.
pub(crate) type Acknowledged = BTreeMap<TopicPartition, Result<(), ResponseError>>;

pub(crate) async fn share_acknowledge(
    partitions: Arc<Partitions>,
    context: Context,
    request: ShareAcknowledgeRequest,
) -> ShareAcknowledgeResponse {
    let group = request.group_id.clone().unwrap_or_default();
    let outcome = acknowledge_request(&partitions, request).await;
    let acknowledged = match outcome {
        Ok(acknowledged) => acknowledged,
        Err(error) => {
            return ShareAcknowledgeResponse::default()
                .with_error_code(error.code())
                .with_error_message(None);
        }
    };
    let registry = partitions.registry();
    let mut hints = LeaderHints::new(&partitions, &context.listener);
    let mut topics = Vec::<ShareAcknowledgeTopicResponse>::new();
    for ((topic, index), outcome) in acknowledged {
        let code = outcome.map_or_else(|error| error.code(), |()| 0);
        let mut data = PartitionData::default()
            .with_partition_index(index)
            .with_error_code(code);
        let slot = registry.by_id(&topic).and_then(|it| it.partition(index));
        if let Some(leader) = slot.and_then(|slot| hints.of(slot, code)) {
            data.current_leader = LeaderIdAndEpoch::default()
                .with_leader_id(leader.leader_id)
                .with_leader_epoch(leader.leader_epoch);
        } else if code != 0 {
            data.current_leader = no_share_acknowledge_hint();
        }
        match topics.last_mut().filter(|last| last.topic_id == topic) {
            Some(last) => last.partitions.push(data),
            None => topics.push(
                ShareAcknowledgeTopicResponse::default()
                    .with_topic_id(topic)
                    .with_partitions(vec![data]),
            ),
        }
    }
    let endpoints = hints.endpoints.into_iter().map(|endpoint| {
        NodeEndpoint::default()
            .with_node_id(BrokerId(endpoint.node_id))
            .with_host(StrBytes::from_string(endpoint.host))
            .with_port(endpoint.port)
            .with_rack(endpoint.rack.map(StrBytes::from_string))
    });
    ShareAcknowledgeResponse::default()
        .with_responses(topics)
        .with_node_endpoints(endpoints.collect())
        .with_acquisition_lock_timeout_ms(partitions.share_settings(&group).lock_ms())
}

async fn acknowledge_request(
    partitions: &Arc<Partitions>,
    request: ShareAcknowledgeRequest,
) -> Result<Acknowledged, ResponseError> {
    let (key, settings) = begin(partitions, &request.group_id, &request.member_id)?;
    let renews = request.is_renew_ack;
    let acknowledgements = request.topics.into_iter().flat_map(|topic| {
        let partitions = topic.partitions.into_iter();
        partitions.map(move |partition| {
            let batches = partition.acknowledgement_batches.iter().map(batch);
            let at = (topic.topic_id, partition.partition_index);
            (at, read_batches(batches, renews))
        })
    });
    let acknowledgements = acknowledgements.collect_tree();
    if request.share_session_epoch == FINAL {
        return end_session(partitions, &key, &settings, acknowledgements).await;
    }
    let sessions = &partitions.share_sessions;
    sessions.acknowledge(&key, request.share_session_epoch)?;
    Ok(acknowledge(partitions, &key, &settings, acknowledgements).await)
}

fn batch(batch: &AcknowledgementBatch) -> (i64, i64, &[i8]) {
    (
        batch.first_offset,
        batch.last_offset,
        &batch.acknowledge_types,
    )
}

/// Validates the group id and member id, which every share request contains.
pub(crate) fn begin(
    partitions: &Partitions,
    group: &Option<GroupId>,
    member: &Option<StrBytes>,
) -> Result<(SessionKey, ShareSettings), ResponseError> {
    if !partitions.image().is_formed() {
        return Err(ResponseError::NotLeaderOrFollower);
    }
    let lengths = 1..=SHARE_ID_LENGTH_MAX;
    let group = group
        .as_ref()
        .filter(|group| lengths.contains(&group.len()));
    let member = member
        .as_ref()
        .filter(|member| lengths.contains(&member.len()));
    let (Some(group), Some(member)) = (group, member) else {
        return Err(ResponseError::InvalidRequest);
    };
    let settings = partitions.share_settings(group);
    Ok(((group.to_string(), member.to_string()), settings))
}

/// Parses a partition's acknowledgement batches: first and last offset, and one type for all
/// records or one per record. The renew type is valid only if the request `renews` locks.
pub(crate) fn read_batches<'a>(
    batches: impl Iterator<Item = (i64, i64, &'a [i8])>,
    renews: bool,
) -> Result<Vec<Acknowledgement>, ResponseError> {
    let mut next = 0_i64;
    let read = batches.map(|(first, last, types)| {
        let count = last.checked_sub(first).and_then(|it| it.checked_add(1));
        let count = count.filter(|count| *count > 0 && first >= (next - 1).max(0));
        let count = count.ok_or(ResponseError::InvalidRequest)?;
        if first < next {
            // The first offset repeats the last offset of the previous batch.
            return Err(ResponseError::InvalidRecordState);
        }
        if types.is_empty() || (types.len() > 1 && types.len() as i64 != count) {
            return Err(ResponseError::InvalidRequest);
        }
        next = first.saturating_add(count);
        let verdicts = types.iter().map(|kind| match *kind {
            GAP | ACCEPT => Ok(Verdict::Settle),
            REJECT => Ok(Verdict::Reject),
            RELEASE => Ok(Verdict::Release),
            RENEW if renews => Ok(Verdict::Renew),
            _ => Err(ResponseError::InvalidRequest),
        });
        Ok(Acknowledgement {
            span: Span {
                start: first,
                end: next,
            },
            verdicts: verdicts.collect::<Result<_, _>>()?,
        })
    });
    read.collect()
}

/// Applies a member's acknowledgements. The commits of all partitions run concurrently, and start
/// before the returned future is awaited.
pub(crate) fn acknowledge(
    partitions: &Partitions,
    (group, member): &SessionKey,
    settings: &ShareSettings,
    acknowledgements: Acknowledgements,
) -> impl Future<Output = Acknowledged> + use<> {
    let registry = partitions.registry();
    let begun = acknowledgements.into_iter().map(|(at, batches)| {
        let begin = || -> Result<Pending, ResponseError> {
            let (replica, epoch) = find(&registry, at)?.leader()?;
            let sharing = replica.shares.get(group, epoch);
            let sharing = sharing.ok_or(ResponseError::UnknownTopicOrPartition)?;
            let (shares, batches) = (&replica.shares, batches?);
            let renews = |batch: &Acknowledgement| batch.verdicts.contains(&Verdict::Renew);
            if !settings.allows_renewal && batches.iter().any(renews) {
                return Err(ResponseError::InvalidRecordState);
            }
            Ok(shares.acknowledge(&sharing, member, &batches, settings)?)
        };
        (at, begin())
    });
    committed(begun.collect())
}

async fn committed(begun: Vec<(TopicPartition, Result<Pending, ResponseError>)>) -> Acknowledged {
    let mut acknowledged = Acknowledged::new();
    for (at, pending) in begun {
        let outcome = match pending {
            Ok(pending) => pending.wait().await.map_err(ResponseError::from),
            Err(error) => Err(error),
        };
        acknowledged.insert(at, outcome);
    }
    acknowledged
}

/// Applies a session's final acknowledgements, and releases its unacknowledged records.
pub(crate) async fn end_session(
    partitions: &Partitions,
    key: &SessionKey,
    settings: &ShareSettings,
    acknowledgements: Acknowledgements,
) -> Result<Acknowledged, ResponseError> {
    let held = partitions.share_sessions.end(key)?;
    let acknowledged = acknowledge(partitions, key, settings, acknowledgements);
    // Release the session's records before the await. After the await, the member may hold records
    // of a new session.
    partitions.abandon_shared(key, &held);
    Ok(acknowledged.await)
}

pub(crate) fn find(
    registry: &Registry,
    (topic, index): TopicPartition,
) -> Result<&drave_partition::registry::PartitionSlot, ResponseError> {
    let topic = lookup::topic(registry, &TopicRef::Id(topic))?;
    Ok(lookup::slot(registry, topic, index)?)
}
