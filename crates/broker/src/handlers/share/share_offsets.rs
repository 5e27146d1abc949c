//! DescribeShareGroupOffsets, AlterShareGroupOffsets, DeleteShareGroupOffsets, and the share group
//! part of DeleteGroups. The group coordinator delegates the work to the partition leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drave_api::upgrade_fields::FORWARD_RESET;
use drave_groups::coordinator::JoinPause;
use drave_groups::group_type::GroupType;
use drave_metadata::state::image::Image;
use drave_partition::share::peers::Outcomes;
use drave_partition::share::sessions::TopicPartition;
use drave_partition::share::stored::ShareChange;
use drave_primitives::CollectTree;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup, DescribeShareGroupOffsetsResponsePartition,
    DescribeShareGroupOffsetsResponseTopic,
};
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteGroupsRequest,
    DeleteGroupsResponse, DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use tokio::time::{Instant, sleep};

use super::share_pause;
use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;
use crate::handlers::groups::group_admin::{self, deleted_group};
use crate::handlers::groups::group_members::{code, text};
use crate::handlers::outcome::nullable_text;
use crate::handlers::round_trips::{self, ITEMS_MAX};

/// Checks that the share group exists and has no members.
fn check_group(broker: &Broker, group: &str) -> Result<(), ResponseError> {
    let coordinator = broker.groups.coordinator(group)?;
    match coordinator.describe_assigned(group, GroupType::Share)? {
        None => Err(ResponseError::GroupIdNotFound),
        Some(found) if !found.group.members.is_empty() => Err(ResponseError::NonEmptyGroup),
        Some(_) => Ok(()),
    }
}

/// Like [`check_group`], and also keeps members from joining until the result is dropped.
fn keep_empty(broker: &Broker, group: &str) -> Result<JoinPause, ResponseError> {
    // Check first, so that joins to a non-empty or non-share group are never paused.
    check_group(broker, group)?;
    let pause = broker.groups.coordinator(group)?.pause_share_joins(group);
    check_group(broker, group).map(|()| pause)
}

/// Like [`check_group`], but also fails if another broker has become the coordinator. For a live
/// reset, the group must be drained instead of empty.
async fn confirm_idle(broker: &Broker, group: &str, is_live: bool) -> Result<(), ResponseError> {
    broker
        .groups
        .coordinator(group)?
        .confirm_leadership()
        .await?;
    if is_live && share_pause::status(broker, group).await?.allows_reset() {
        return Ok(());
    }
    check_group(broker, group)
}

/// The error message for offsets that [`change`] cannot alter or delete.
const DEAD_LETTERS_WAIT: &str = "Records are pending for the group's dead-letter queue, which is \
     not accepting them. To drop them, delete errors.deadletterqueue.topic.name from the group's \
     configs.";
/// Maximum time that the deletion of a share group or its offsets waits for leaderless partitions.
const LEADERS_WAIT: Duration = Duration::from_secs(3);

/// The maximum attempts of a change while former members still use the group's partitions.
const CHANGE_ATTEMPTS: usize = 5;

const NOTHING_TO_DELETE: &str = "There is no offset information to delete.";

pub(crate) async fn describe(
    broker: Arc<Broker>,
    _context: Context,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let broker = &broker;
    let groups = round_trips::each(request.groups, ITEMS_MAX, |group| async move {
        let response =
            DescribeShareGroupOffsetsResponseGroup::default().with_group_id(group.group_id.clone());
        match describe_group(broker, group).await {
            Ok(topics) => response.with_topics(topics),
            Err(error) => response
                .with_error_code(error.code())
                .with_error_message(None),
        }
    });
    DescribeShareGroupOffsetsResponse::default().with_groups(groups.await)
}

async fn describe_group(
    broker: &Broker,
    requested: DescribeShareGroupOffsetsRequestGroup,
) -> Result<Vec<DescribeShareGroupOffsetsResponseTopic>, ResponseError> {
    // Only checks that this broker is the coordinator. A missing group has no offsets.
    let coordinator = broker.groups.coordinator(&requested.group_id)?;
    coordinator.describe_assigned(&requested.group_id, GroupType::Share)?;
    let known = broker.partitions.shared_offsets(&requested.group_id).await;
    let image = broker.metadata.image();
    let describe = |index: i32, at: TopicPartition| {
        let offset = known.by_partition.get(&at);
        DescribeShareGroupOffsetsResponsePartition::default()
            .with_partition_index(index)
            .with_start_offset(offset.map_or(-1, |offset| offset.start_offset))
            .with_leader_epoch(offset.map_or(0, |offset| offset.leader_epoch))
            .with_lag(offset.map_or(-1, |offset| offset.lag))
            .with_error_message(None)
    };
    let Some(topics) = requested.topics else {
        let ids: BTreeSet<_> = known
            .by_partition
            .keys()
            .map(|(topic, _)| *topic)
            .collect_tree();
        let named = ids
            .iter()
            .filter_map(|id| Some((id, image.topic_names.get(id)?)));
        let topics = named.map(|(id, name)| {
            let partitions = known.by_partition.keys().filter(|(topic, _)| topic == id);
            DescribeShareGroupOffsetsResponseTopic::default()
                .with_topic_name(TopicName(text(name.clone())))
                .with_topic_id(*id)
                .with_partitions(partitions.map(|at| describe(at.1, *at)).collect())
        });
        return Ok(topics.collect());
    };
    let topics = topics.into_iter().map(|topic| {
        let found = image.topics.get(topic.topic_name.as_str());
        let id = found.map(|found| found.id).unwrap_or_default();
        let partitions = topic.partitions.iter();
        DescribeShareGroupOffsetsResponseTopic::default()
            .with_partitions(partitions.map(|at| describe(*at, (id, *at))).collect())
            .with_topic_id(id)
            .with_topic_name(topic.topic_name)
    });
    Ok(topics.collect())
}

/// Like [`check_group`], but creates a missing group, which may get offsets before it has members.
async fn ensure_group(broker: &Broker, group: &str) -> Result<(), ResponseError> {
    broker.groups.check_caught_up()?;
    match check_group(broker, group) {
        Err(ResponseError::GroupIdNotFound) => {
            let coordinator = broker.groups.coordinator(group)?;
            coordinator.create_share_group(group).await
        }
        Err(ResponseError::NonEmptyGroup) if broker.partitions.is_group_paused(group) => Ok(()),
        checked => checked,
    }
}

pub(crate) async fn alter(
    broker: Arc<Broker>,
    _context: Context,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let refusal = AlterShareGroupOffsetsResponse::default().with_error_message(None);
    if let Err(error) = ensure_group(&broker, &request.group_id).await {
        return refusal.with_error_code(error.code());
    }
    let image = broker.metadata.image();
    let mut changes = BTreeMap::new();
    for topic in &request.topics {
        let Some(found) = image.topics.get(topic.topic_name.as_str()) else {
            continue;
        };
        for partition in &topic.partitions {
            let start_offset = partition.start_offset.max(0);
            let at = (found.id, partition.partition_index);
            if partition.unknown_tagged_fields.contains_key(&FORWARD_RESET) {
                changes.insert(at, ShareChange::Advance { start_offset });
            } else {
                changes.insert(at, ShareChange::Reset { start_offset });
            }
        }
    }
    let changed = match change(&broker, &request.group_id, changes, Scope::Available).await {
        Ok(changed) => changed,
        Err(error) => return refusal.with_error_code(error.code()),
    };
    let topics = request.topics.into_iter().map(|topic| {
        let found = image.topics.get(topic.topic_name.as_str());
        let id = found.map(|found| found.id).unwrap_or_default();
        let partitions = topic.partitions.iter().map(|partition| {
            let outcome = changed.get(&(id, partition.partition_index));
            let outcome = outcome.unwrap_or(&Err(ResponseError::UnknownTopicOrPartition));
            AlterShareGroupOffsetsResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code(*outcome))
                .with_error_message(outcome.err().and_then(message))
        });
        AlterShareGroupOffsetsResponseTopic::default()
            .with_partitions(partitions.collect())
            .with_topic_id(id)
            .with_topic_name(topic.topic_name)
    });
    AlterShareGroupOffsetsResponse::default().with_responses(topics.collect())
}

/// Which partitions [`change`] updates if some partitions are not ready.
#[derive(Clone, Copy, PartialEq)]
enum Scope {
    Available,
    AllOrNone,
}

/// Changes the offsets of an empty group; see [`drave_partition::share::tickets`]. A partition is
/// not ready while it has pending dead letters, because the change would discard them. An error
/// means that no partition has changed. A paused group can be reset once it is drained.
async fn change(
    broker: &Broker,
    group: &str,
    mut changes: BTreeMap<TopicPartition, ShareChange>,
    scope: Scope,
) -> Result<Outcomes, ResponseError> {
    let (partitions, mut outcomes) = (&broker.partitions, Outcomes::new());
    let is_live =
        partitions.is_group_paused(group) && changes.values().all(|it| *it != ShareChange::Delete);
    let _pause = if is_live {
        None
    } else {
        Some(keep_empty(broker, group)?)
    };
    for attempt in 0..CHANGE_ATTEMPTS {
        let wanted = changes.keys().copied().collect();
        let prepared = partitions.prepare_share_change(group, wanted).await;
        match confirm_idle(broker, group, is_live).await {
            Ok(()) => {}
            Err(error) if attempt == 0 => return Err(error),
            Err(_) => break,
        }
        let mut ready = BTreeMap::new();
        for (at, ticket) in prepared {
            match ticket {
                Ok(ticket) => drop(ready.insert(at, (changes[&at].clone(), ticket))),
                Err(error) => drop(outcomes.insert(at, Err(error))),
            }
        }
        if scope == Scope::AllOrNone && ready.len() < changes.len() {
            break;
        }
        outcomes.extend(partitions.change_share_group(group, ready).await);
        changes.retain(|at, _| outcomes.get(at) == Some(&Err(ResponseError::FencedStateEpoch)));
        if changes.is_empty() {
            break;
        }
    }
    Ok(outcomes)
}

fn deletions(
    partitions: impl Iterator<Item = TopicPartition>,
) -> BTreeMap<TopicPartition, ShareChange> {
    partitions
        .map(|at| (at, ShareChange::Delete))
        .collect_tree()
}

/// Returns a message for partition and topic errors whose default text in clients is unhelpful.
fn message(error: ResponseError) -> Option<StrBytes> {
    match error {
        ResponseError::NonEmptyGroup => nullable_text(DEAD_LETTERS_WAIT),
        _ => None,
    }
}

pub(crate) async fn delete(
    broker: Arc<Broker>,
    _context: Context,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let refusal = DeleteShareGroupOffsetsResponse::default().with_error_message(None);
    if let Err(error) = check_group(&broker, &request.group_id) {
        return refusal.with_error_code(error.code());
    }
    wait_for_leaders(&broker).await;
    let image = broker.metadata.image();
    let known = broker.partitions.shared_offsets(&request.group_id).await;
    let ids = request
        .topics
        .iter()
        .filter_map(|topic| id_of(&image, &topic.topic_name));
    let ids: BTreeSet<_> = ids.collect_tree();
    let due = known
        .by_partition
        .into_keys()
        .filter(|(topic, _)| ids.contains(topic));
    let deleted = match change(&broker, &request.group_id, deletions(due), Scope::Available).await {
        Ok(deleted) => deleted,
        Err(error) => return refusal.with_error_code(error.code()),
    };
    let topics = request.topics.into_iter().map(|topic| {
        let id = id_of(&image, &topic.topic_name).unwrap_or_default();
        let mut outcomes = deleted.iter().filter(|((of, _), _)| *of == id).peekable();
        let is_known = outcomes.peek().is_some();
        let outcome = if is_known {
            outcomes.try_for_each(|(_, outcome)| *outcome)
        } else {
            Err(ResponseError::UnknownTopicOrPartition)
        };
        let why = if is_known {
            outcome.err().and_then(message)
        } else {
            nullable_text(NOTHING_TO_DELETE)
        };
        DeleteShareGroupOffsetsResponseTopic::default()
            .with_topic_id(id)
            .with_topic_name(topic.topic_name)
            .with_error_code(code(outcome))
            .with_error_message(why)
    });
    DeleteShareGroupOffsetsResponse::default().with_responses(topics.collect())
}

fn id_of(image: &Image, name: &str) -> Option<uuid::Uuid> {
    image.topics.get(name).map(|topic| topic.id)
}

/// Deletes empty groups. A share group is deleted after all partitions have dropped its state.
pub(crate) async fn delete_groups(
    broker: Arc<Broker>,
    context: Context,
    mut request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let (mut refused, mut pauses) = (Vec::new(), Vec::new());
    let names = distinct_by(std::mem::take(&mut request.groups_names), Clone::clone);
    for group in names {
        let forgotten = async {
            pauses.push(keep_empty(&broker, &group)?);
            delete_state(&broker, &group).await
        };
        let (error, why) = match forgotten.await {
            Ok(errors) if errors.contains(&ResponseError::NonEmptyGroup) => {
                (ResponseError::NonEmptyGroup, Some(DEAD_LETTERS_WAIT))
            }
            Ok(errors) if !errors.is_empty() => (ResponseError::CoordinatorNotAvailable, None),
            // Groups of other types are handled below.
            Ok(_) | Err(ResponseError::GroupIdNotFound) => {
                request.groups_names.push(group);
                continue;
            }
            Err(error) => (error, None),
        };
        refused.push(deleted_group(group, Err(error), why));
    }
    let mut response = group_admin::delete_groups(broker.groups.clone(), context, request).await;
    drop(pauses);
    response.results.extend(refused);
    response
}

/// Whether every partition has a leader that has loaded its share groups. A replica that is still
/// opening reports no groups, and would keep the state of a deleted group.
fn are_all_partitions_led(broker: &Broker) -> bool {
    let (image, partitions) = (broker.metadata.image(), &broker.partitions);
    let registry = partitions.registry();
    broker.metadata.has_caught_up()
        && image.topics.values().all(|topic| {
            registry.by_id(&topic.id).is_some_and(|topic| {
                topic.partitions.iter().all(|slot| {
                    let leader = partitions.leadership(slot.group).map(|it| it.leader.broker);
                    leader.is_some_and(|it| it != partitions.broker() || slot.leader().is_ok())
                })
            })
        })
}

async fn wait_for_leaders(broker: &Broker) {
    // An offline partition must not block the deletion: its other replicas report the group.
    let deadline = Instant::now() + LEADERS_WAIT;
    while !are_all_partitions_led(broker) && Instant::now() < deadline {
        sleep(LEADERS_WAIT / 100).await;
    }
}

/// Deletes a share group's state in all partitions. Returns the errors of the partitions.
async fn delete_state(broker: &Broker, group: &str) -> Result<Vec<ResponseError>, ResponseError> {
    wait_for_leaders(broker).await;
    let known = broker.partitions.shared_offsets(group).await;
    if !known.are_complete {
        return Err(ResponseError::CoordinatorNotAvailable);
    }
    let changes = deletions(known.by_partition.into_keys());
    let outcomes = change(broker, group, changes, Scope::AllOrNone).await?;
    Ok(outcomes.into_values().filter_map(Result::err).collect())
}
