//! Resolves and authorizes the topic or partition in a request, and finds the replica that can
//! serve it.

use std::sync::Arc;

use drave_auth::authorizer::{Permissions, Resource};
use drave_metadata::state::acls::Operation;
use drave_metadata::state::command::Refusal;
use drave_partition::registry::{PartitionSlot, Registry, TopicHandle};
use drave_partition::view::PartitionView;
use drave_partition::{Partition, Partitions};
use drave_protocol::wire::TopicRef;
use kafka_protocol::ResponseError;

use crate::broker::Broker;

/// Finds a topic that clients may write.
pub(super) fn topic<'a>(
    registry: &'a Registry,
    topic: &TopicRef,
) -> Result<&'a Arc<TopicHandle>, ResponseError> {
    let found = readable_topic(registry, topic)?;
    if found.is_protected {
        Err(ResponseError::InvalidTopicException)
    } else {
        Ok(found)
    }
}

/// Finds a topic that clients may read, including the internal topic.
pub(super) fn readable_topic<'a>(
    registry: &'a Registry,
    topic: &TopicRef,
) -> Result<&'a Arc<TopicHandle>, ResponseError> {
    let (found, unknown) = match topic {
        TopicRef::Name(name) => (
            by_name(registry, name),
            ResponseError::UnknownTopicOrPartition,
        ),
        TopicRef::Id(id) => {
            let internal = registry.internal().filter(|known| known.topic.id == *id);
            let found = registry.by_id(id).or(internal);
            (found, ResponseError::UnknownTopicId)
        }
    };
    found.ok_or_else(|| registry.missing(unknown))
}

/// Rejects a client that is not authorized for the operation, even if the topic does not exist.
pub(super) fn granted<'a>(
    permissions: &Permissions,
    operation: Operation,
    topic: &TopicRef,
    found: Result<&'a Arc<TopicHandle>, ResponseError>,
) -> Result<&'a Arc<TopicHandle>, ResponseError> {
    let name = match (&found, topic) {
        _ if permissions.is_unrestricted() => return found,
        (Ok(found), _) => &*found.topic.name,
        (Err(_), TopicRef::Name(name)) => name,
        (Err(_), TopicRef::Id(_)) => return found,
    };
    if permissions.authorize(operation, Resource::Topic(name)) {
        found
    } else {
        Err(ResponseError::TopicAuthorizationFailed)
    }
}

/// Finds a partition that clients may write.
pub(super) fn partition<'a>(
    registry: &'a Registry,
    topic: &str,
    index: i32,
) -> Result<&'a Arc<PartitionSlot>, ResponseError> {
    let found = readable_partition(registry, topic, index)?;
    let is_protected = |topic: &Arc<TopicHandle>| topic.is_protected;
    if found.is_coordinator() || registry.by_name(topic).is_some_and(is_protected) {
        Err(ResponseError::InvalidTopicException)
    } else {
        Ok(found)
    }
}

/// Finds a partition that clients may read, including those of the internal topic.
pub(super) fn readable_partition<'a>(
    registry: &'a Registry,
    topic: &str,
    index: i32,
) -> Result<&'a Arc<PartitionSlot>, ResponseError> {
    let unknown = || registry.missing(ResponseError::UnknownTopicOrPartition);
    slot(
        registry,
        by_name(registry, topic).ok_or_else(unknown)?,
        index,
    )
}

/// Finds a partition. Fails retriably during a restore, as a partial log would reset consumers.
pub(super) fn slot<'a>(
    registry: &Registry,
    topic: &'a TopicHandle,
    index: i32,
) -> Result<&'a Arc<PartitionSlot>, ResponseError> {
    if topic.is_restoring {
        return Err(ResponseError::NotLeaderOrFollower);
    }
    let slot = topic.partition(index);
    slot.ok_or_else(|| registry.missing(ResponseError::UnknownTopicOrPartition))
}

fn by_name<'a>(registry: &'a Registry, name: &str) -> Option<&'a Arc<TopicHandle>> {
    let internal = registry.internal().filter(|known| known.topic.name == name);
    registry.by_name(name).or(internal)
}

/// Returns the error for a topic that is not in the image: `unknown` if the image is current,
/// otherwise the retriable LEADER_NOT_AVAILABLE.
pub(super) fn missing_topic(broker: &Broker, unknown: Refusal) -> Refusal {
    if broker.metadata.is_current() {
        return unknown;
    }
    Refusal::new(
        ResponseError::LeaderNotAvailable,
        "this broker is behind the cluster's metadata, the topic may exist",
    )
}

/// UNKNOWN_TOPIC_OR_PARTITION with Kafka's message.
pub(super) fn not_hosted() -> Refusal {
    let message = "This server does not host this topic-partition.";
    Refusal::new(ResponseError::UnknownTopicOrPartition, message)
}

/// A reader's view of a partition that this broker serves.
#[derive(Clone)]
pub(super) struct Readable {
    pub view: Arc<PartitionView>,
    /// The local replica; `None` for a coordinator, which has no records.
    pub replica: Option<Arc<Partition>>,
    pub epoch: i32,
}

/// Finds a partition for reading, and rejects a client whose `current_leader_epoch` does not match.
/// A client without an epoch sends -1.
pub(super) fn readable(
    partitions: &Partitions,
    slot: &PartitionSlot,
    current_leader_epoch: i32,
) -> Result<Readable, ResponseError> {
    let found = if slot.is_coordinator() {
        let led = partitions.coordinator(slot.group);
        let (view, epoch) = led.ok_or(ResponseError::NotLeaderOrFollower)?;
        Readable {
            view,
            replica: None,
            epoch,
        }
    } else {
        let (replica, epoch) = slot.leader()?;
        Readable {
            view: Arc::clone(&replica.view),
            replica: Some(replica),
            epoch,
        }
    };
    in_epoch(found, current_leader_epoch)
}

/// Refuses a client whose `current_leader_epoch` is neither -1 nor the epoch of `found`.
pub(super) fn in_epoch(
    found: Readable,
    current_leader_epoch: i32,
) -> Result<Readable, ResponseError> {
    match current_leader_epoch {
        0.. if current_leader_epoch < found.epoch => Err(ResponseError::FencedLeaderEpoch),
        0.. if current_leader_epoch > found.epoch => Err(ResponseError::UnknownLeaderEpoch),
        _ => Ok(found),
    }
}
