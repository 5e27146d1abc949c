//! OffsetFetch and OffsetDelete: the committed offsets of consumer groups.
//!
//! Most request versions refer to topics by name, but coordinators store topic ids. The handlers
//! translate with this broker's metadata image, so a re-created topic does not inherit the offsets
//! of the deleted one.

mod retained;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use drave_groups::Groups;
use drave_groups::coordinator::ConfirmedCoordinator;
use drave_groups::offsets::CommittedOffset;
use drave_groups::stored_group::GroupState;
use drave_metadata::state::image::Image;
use drave_protocol::wire::TopicRef;
use drave_raft::GroupId;
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetFetchRequest, OffsetFetchResponse,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use self::retained::start_at_retained;
use super::group_members::{code, coordinator_of, text};
use super::topic_ids::{self, TOPIC_IDS, topic_ref};
use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;
use crate::handlers::round_trips::in_advance;

/// The offset of the partitions of [`to_retry`]: librdkafka's `RD_KAFKA_OFFSET_STORED`. With -1, it
/// would apply `auto.offset.reset` if its assignment has changed since the request.
const FETCH_AGAIN: i64 = -1000;

/// Requested partitions by topic.
type Partitions = Vec<(TopicRef, Vec<i32>)>;
#[derive(Clone)]
struct GroupRequest {
    /// The requested partitions; `None` selects all partitions that have a committed offset.
    partitions: Option<Partitions>,
    /// Whether topics are named by their ids.
    by_id: bool,
    /// Whether to withhold an offset that an open transaction may change.
    stable: bool,
}
/// The committed offset of a partition, or an error.
type Lookup = Result<Option<CommittedOffset>, ResponseError>;
/// Requested partitions by topic, with their committed offsets.
type Found = Vec<(TopicRef, Vec<(i32, Lookup)>)>;
/// The coordinators of the requested groups.
type Confirmations = BTreeMap<GroupId, Result<ConfirmedCoordinator, ResponseError>>;

/// Handles OffsetFetch. From version 8 on, one request can list several groups.
pub(crate) fn offset_fetch(
    broker: Arc<Broker>,
    context: Context,
    request: OffsetFetchRequest,
) -> impl Future<Output = OffsetFetchResponse> {
    fetch_offsets(broker.groups.clone(), Some(broker), context, request)
}

/// `broker` is `None` in the tests of coordinators that run without partitions.
pub(super) fn fetch_offsets(
    groups: Arc<Groups>,
    broker: Option<Arc<Broker>>,
    context: Context,
    request: OffsetFetchRequest,
) -> impl Future<Output = OffsetFetchResponse> {
    let listed = request.groups.iter().map(|it| &it.group_id);
    let ids = listed.chain((context.version < 8).then_some(&request.group_id));
    let coordinators = ids.filter_map(|id| groups.coordinator(id).ok());
    let coordinators = BTreeMap::from_iter(coordinators.map(|it| (it.id(), it)));
    let checks =
        (coordinators.into_iter()).map(|(id, it)| async move { (id, it.confirmed().await) });
    let confirmed = in_advance(join_all(checks));
    async move {
        let confirmed = Confirmations::from_iter(confirmed.await.unwrap_or_default());
        fetch_all(&groups, broker.as_deref(), &confirmed, context, request).await
    }
}

async fn fetch_all(
    groups: &Groups,
    broker: Option<&Broker>,
    confirmed: &Confirmations,
    context: Context,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    if context.version >= 8 {
        let mut responses = Vec::with_capacity(request.groups.len());
        for requested in distinct_by(request.groups, |requested| requested.group_id.clone()) {
            let by_id = context.version >= TOPIC_IDS;
            let topics: Option<Partitions> = requested.topics.map(|topics| {
                let topics = topics.into_iter();
                let topics = topics.map(|topic| {
                    let requested = topic_ref(by_id, topic.name, topic.topic_id);
                    (requested, topic.partition_indexes)
                });
                topics.collect()
            });
            let wanted = GroupRequest {
                partitions: topics.clone(),
                by_id,
                stable: request.require_stable,
            };
            let member_id = requested.member_id.as_deref();
            let allowed = groups
                .coordinator(&requested.group_id)
                .and_then(|coordinator| {
                    coordinator.check_fetch(&requested.group_id, member_id, requested.member_epoch)
                });
            let found = match allowed {
                Ok(()) => fetch(groups, broker, confirmed, &requested.group_id, wanted).await,
                Err(error) => Err(error),
            };
            responses.push(group_response(requested.group_id.0, found, topics));
        }
        return OffsetFetchResponse::default().with_groups(responses);
    }
    let topics: Option<Partitions> = request.topics.map(|topics| {
        let topics = topics.into_iter();
        let topics = topics.map(|topic| (TopicRef::Name(topic.name.0), topic.partition_indexes));
        topics.collect()
    });
    let wanted = GroupRequest {
        partitions: topics.clone(),
        by_id: false,
        stable: request.require_stable,
    };
    let found = fetch(groups, broker, confirmed, &request.group_id, wanted).await;
    let error_code = found.as_ref().map_or_else(|error| error.code(), |_| 0);
    // Version 1 has only partition-level error codes.
    let found = found.unwrap_or_else(|error| match context.version {
        1 => nothing_found(topics.unwrap_or_default()),
        7 => to_retry(error, topics),
        _ => Vec::new(),
    });
    let topics = found.into_iter().map(|(topic, partitions)| {
        let partitions = partitions.into_iter().map(|(partition, lookup)| {
            let (offset, partition_error) = in_response(lookup);
            OffsetFetchResponsePartition::default()
                .with_partition_index(partition)
                .with_committed_offset(offset.offset)
                .with_committed_leader_epoch(offset.served_epoch())
                .with_metadata(Some(text(offset.metadata)))
                .with_error_code(match context.version {
                    1 => error_code,
                    _ => partition_error,
                })
        });
        OffsetFetchResponseTopic::default()
            .with_name(topic_ids::name(&topic))
            .with_partitions(partitions.collect())
    });
    let response = OffsetFetchResponse::default().with_topics(topics.collect());
    if context.version == 1 {
        response
    } else {
        response.with_error_code(error_code)
    }
}

fn group_response(
    group: StrBytes,
    found: Result<Found, ResponseError>,
    requested: Option<Partitions>,
) -> OffsetFetchResponseGroup {
    let response = OffsetFetchResponseGroup::default().with_group_id(group.into());
    let (response, found) = match found {
        Ok(found) => (response, found),
        Err(error) => (
            response.with_error_code(error.code()),
            to_retry(error, requested),
        ),
    };
    let topics = found.into_iter().map(|(topic, partitions)| {
        let partitions = partitions.into_iter().map(|(partition, lookup)| {
            let (offset, error_code) = in_response(lookup);
            OffsetFetchResponsePartitions::default()
                .with_partition_index(partition)
                .with_committed_offset(offset.offset)
                .with_committed_leader_epoch(offset.served_epoch())
                .with_metadata(Some(text(offset.metadata)))
                .with_error_code(error_code)
        });
        OffsetFetchResponseTopics::default()
            .with_name(topic_ids::name(&topic))
            .with_topic_id(topic_ids::id(&topic))
            .with_partitions(partitions.collect())
    });
    response.with_topics(topics.collect())
}

/// The partitions to list beside a group-level error. Kafka lists none. After NOT_COORDINATOR,
/// librdkafka then never starts them, because it retries only if one has UNSTABLE_OFFSET_COMMIT.
fn to_retry(error: ResponseError, requested: Option<Partitions>) -> Found {
    let requested = requested.filter(|_| error == ResponseError::NotCoordinator);
    let topics = requested.into_iter().flatten().map(|(topic, partitions)| {
        let lookups: Vec<(i32, Lookup)> =
            partitions.into_iter().map(|at| (at, Err(error))).collect();
        (topic, lookups)
    });
    topics.collect()
}

/// Kafka's response for a partition without a committed offset.
fn no_offset() -> CommittedOffset {
    CommittedOffset {
        offset: -1,
        leader_epoch: -1,
        ..CommittedOffset::default()
    }
}

/// Offset and error code of a partition.
fn in_response(lookup: Lookup) -> (CommittedOffset, i16) {
    match lookup {
        Ok(offset) => (offset.unwrap_or_else(no_offset), 0),
        Err(ResponseError::NotCoordinator) => {
            let unknown = CommittedOffset {
                offset: FETCH_AGAIN,
                ..no_offset()
            };
            (unknown, ResponseError::UnstableOffsetCommit.code())
        }
        Err(error) => (no_offset(), error.code()),
    }
}

async fn fetch(
    groups: &Groups,
    broker: Option<&Broker>,
    confirmed: &Confirmations,
    group: &str,
    wanted: GroupRequest,
) -> Result<Found, ResponseError> {
    let coordinator = confirmed.get(&groups.coordinator(group)?.id());
    let coordinator = coordinator.ok_or(ResponseError::CoordinatorLoadInProgress)?;
    let coordinator = coordinator.as_ref().map_err(|error| match error {
        // The quorum is slow. librdkafka would not retry, and would never start the partitions.
        ResponseError::CoordinatorNotAvailable => ResponseError::CoordinatorLoadInProgress,
        other => *other,
    })?;
    loop {
        let image = groups.image();
        // Fail during a restore: a consumer that gets no offset resets without retrying.
        if let Some(restore) = image.remote.active_restore()
            && (wanted.partitions.iter().flatten()).any(|(topic, _)| match topic {
                TopicRef::Name(name) => restore.topics.contains_key(name.as_str()),
                TopicRef::Id(id) => restore.topics.values().any(|it| it.id == *id),
            })
        {
            return Err(ResponseError::CoordinatorLoadInProgress);
        }
        let missing = topic_ids::missing(groups, &TopicRef::Id(Uuid::nil()));
        let found = coordinator.read(group, |state| {
            let topics = state.into_iter().flat_map(GroupState::topics);
            let newest = topics.map(|(_, index)| index).max().unwrap_or(0);
            if newest <= image.applied_index {
                Ok(find(&image, state, &wanted, missing))
            } else {
                Err(newest)
            }
        });
        match found {
            Ok(mut found) => {
                if let Some(broker) = broker
                    && wanted.partitions.is_some()
                {
                    start_at_retained(broker, &image, group, &mut found).await?;
                }
                return Ok(found);
            }
            // An earlier coordinator stored offsets of topics that are newer than this image.
            Err(newest) => groups.wait_for_image(newest).await?,
        }
    }
}

/// Returns the committed offsets of the topics in `image`. Unknown topic ids get `missing`.
fn find(
    image: &Image,
    state: Option<&GroupState>,
    wanted: &GroupRequest,
    missing: ResponseError,
) -> Found {
    let lookup = |topic: &Uuid, partition: i32| -> Lookup {
        let Some(state) = state else { return Ok(None) };
        if wanted.stable && state.pending.contains(topic, partition) {
            return Err(ResponseError::UnstableOffsetCommit);
        }
        let topic = state.offsets.topics.get(topic);
        Ok(topic.and_then(|topic| topic.partitions.get(&partition).cloned()))
    };
    let Some(partitions) = &wanted.partitions else {
        let topics = state.into_iter().flat_map(|state| &state.offsets.topics);
        let existing = topics.filter_map(|(id, topic)| {
            let known = image.topic_by_id(id)?;
            let named = if wanted.by_id {
                TopicRef::Id(*id)
            } else {
                TopicRef::Name(text(known.name.clone()))
            };
            let partitions = topic.partitions.keys();
            let offsets = partitions.map(|partition| (*partition, lookup(id, *partition)));
            Some((named, offsets.collect()))
        });
        return existing.collect();
    };
    let mut seen = HashSet::new();
    let with_offsets = |(topic, partitions): &(TopicRef, Vec<i32>)| {
        let known = topic_ids::find(image, topic);
        let offset = |partition| match (known, topic) {
            (Some(known), _) => lookup(&known.id, partition),
            (None, TopicRef::Name(_)) => Ok(None),
            (None, TopicRef::Id(_)) => Err(missing),
        };
        let partitions = partitions.iter().copied();
        let partitions = partitions.filter(|partition| seen.insert((topic.clone(), *partition)));
        let offsets = partitions.map(|partition| (partition, offset(partition)));
        (topic.clone(), offsets.collect())
    };
    let mut found: Found = partitions.iter().map(with_offsets).collect();
    // Kafka lists unknown topic ids last.
    found.sort_by_key(|(topic, _)| wanted.by_id && topic_ids::find(image, topic).is_none());
    found
}

fn nothing_found(wanted: Partitions) -> Found {
    let nothing = |(name, partitions): (TopicRef, Vec<i32>)| {
        (
            name,
            partitions
                .into_iter()
                .map(|partition| (partition, Ok(None)))
                .collect(),
        )
    };
    wanted.into_iter().map(nothing).collect()
}

/// Deletes offsets of topics that no member of the group is subscribed to.
pub(crate) async fn offset_delete(
    groups: Arc<Groups>,
    _context: Context,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let refused =
        |error: ResponseError| OffsetDeleteResponse::default().with_error_code(error.code());
    let coordinator = match coordinator_of(&groups, &request.group_id) {
        Ok(coordinator) => coordinator,
        Err(error) => return refused(error),
    };
    let image = groups.image();
    let mut existing = Vec::new();
    for topic in &request.topics {
        if let Some(known) = image.topic(&topic.name) {
            let partitions = topic.partitions.iter().map(|it| it.partition_index);
            let partitions = partitions.filter(|it| known.has_partition(*it));
            existing.push((known.id, known.name.as_str(), partitions.collect()));
        }
    }
    let deleted = coordinator.delete_unsubscribed_offsets(&request.group_id, existing);
    let subscribed = match deleted.await {
        Ok(subscribed) => subscribed,
        Err(error) => return refused(error),
    };
    let topics = request.topics.into_iter().map(|topic| {
        let known = image.topic(&topic.name);
        let partitions = topic.partitions.iter().map(|partition| {
            let result = match known.filter(|it| it.has_partition(partition.partition_index)) {
                Some(known) if subscribed.contains(&known.id) => {
                    Err(ResponseError::GroupSubscribedToTopic)
                }
                Some(_) => Ok(()),
                None => Err(groups.missing_partition()),
            };
            OffsetDeleteResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code(result))
        });
        OffsetDeleteResponseTopic::default()
            .with_partitions(partitions.collect())
            .with_name(topic.name)
    });
    OffsetDeleteResponse::default().with_topics(topics.collect())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use drave_groups::command::{PartitionCommit, TopicCommit};
    use drave_groups::offsets::{GroupOffsets, TopicOffsets};
    use drave_metadata::state::image::Topic;

    use super::*;

    fn image(topic: &str, id: u128) -> Image {
        let id = Uuid::from_u128(id);
        let mut image = Image::default();
        let topic = Topic {
            id,
            name: topic.into(),
            partitions: Vec::new(),
            configs: BTreeMap::default(),
        };
        image.topic_names.insert(id, topic.name.clone());
        image.topics.insert(topic.name.clone(), Arc::new(topic));
        image
    }

    fn committed(topic: u128) -> GroupState {
        let offset = CommittedOffset {
            offset: 42,
            metadata: "mine".into(),
            ..no_offset()
        };
        let topic_offsets = TopicOffsets {
            partitions: [(0, offset)].into(),
            ..TopicOffsets::default()
        };
        GroupState {
            offsets: GroupOffsets {
                topics: [(Uuid::from_u128(topic), topic_offsets)].into(),
            },
            ..GroupState::default()
        }
    }

    fn orders() -> TopicRef {
        TopicRef::Name(StrBytes::from_static_str("orders"))
    }

    fn all(stable: bool) -> GroupRequest {
        GroupRequest {
            partitions: None,
            by_id: false,
            stable,
        }
    }

    fn find(image: &Image, state: Option<&GroupState>, wanted: &GroupRequest) -> Found {
        super::find(image, state, wanted, ResponseError::UnknownTopicId)
    }

    /// Returns the committed offset (or -1) and the error code of partitions 0 and 1 of `orders`.
    fn look_up(image: &Image, state: &GroupState, stable: bool) -> Vec<(i64, i16)> {
        let wanted = GroupRequest {
            partitions: Some(vec![(orders(), vec![0, 1])]),
            ..all(stable)
        };
        let found = find(image, Some(state), &wanted).remove(0).1;
        let found = found.into_iter().map(|(_, lookup)| in_response(lookup));
        found
            .map(|(offset, error)| (offset.offset, error))
            .collect()
    }

    #[test]
    fn a_recreated_topic_does_not_inherit_committed_offsets() {
        let state = committed(1);
        let found = look_up(&image("orders", 1), &state, false);
        assert_eq!(found, [(42, 0), (-1, 0)]);
        let found = look_up(&image("orders", 2), &state, false);
        assert_eq!(found, [(-1, 0), (-1, 0)]);
        assert!(find(&image("orders", 2), Some(&state), &all(false)).is_empty());
        let by_id = GroupRequest {
            partitions: Some(vec![(TopicRef::Id(Uuid::from_u128(1)), vec![0])]),
            by_id: true,
            stable: false,
        };
        let found = find(&image("orders", 2), Some(&state), &by_id);
        assert_eq!(found[0].1[0].1, Err(ResponseError::UnknownTopicId));
    }

    #[test]
    fn unknown_topic_ids_are_listed_last() {
        let [unknown, known] = [1, 2].map(|id| TopicRef::Id(Uuid::from_u128(id)));
        let wanted = GroupRequest {
            partitions: Some(vec![(unknown, vec![0]), (known.clone(), vec![0])]),
            by_id: true,
            stable: false,
        };
        assert_eq!(find(&image("orders", 2), None, &wanted)[0].0, known);
    }

    #[test]
    fn all_committed_offsets_are_returned_when_no_topic_is_named() {
        let found = find(&image("orders", 1), Some(&committed(1)), &all(false));
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].0, orders());
        let (offset, error) = in_response(found[0].1[0].1.clone());
        assert_eq!((&offset.metadata[..], error), ("mine", 0));
        assert!(find(&image("orders", 1), None, &all(false)).is_empty());
    }

    #[test]
    fn an_offset_with_a_pending_transactional_commit_is_unstable() {
        let mut state = committed(1);
        let partition = PartitionCommit {
            partition: 0,
            offset: 50,
            leader_epoch: -1,
            metadata: String::new(),
        };
        let topic = TopicCommit {
            id: Uuid::from_u128(1),
            name: "orders".into(),
            metadata_index: 0,
            partitions: vec![partition],
        };
        state.pending.commit(7, 0, vec![topic]);
        let image = image("orders", 1);
        let unstable = ResponseError::UnstableOffsetCommit.code();
        assert_eq!(look_up(&image, &state, true), [(-1, unstable), (-1, 0)]);
        assert_eq!(look_up(&image, &state, false), [(42, 0), (-1, 0)]);
        let all = find(&image, Some(&state), &all(true)).remove(0).1;
        assert_eq!(in_response(all[0].1.clone()).1, unstable);
    }
}
