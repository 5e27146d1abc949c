//! Resolves the topics in offset requests, whose newer versions use topic ids. In those versions,
//! the name field holds the id as text ([`drave_protocol::newer_versions`]).

use std::sync::Arc;

use drave_groups::Groups;
use drave_metadata::state::image::{Image, Topic};
use drave_protocol::wire::TopicRef;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

/// First version of OffsetCommit and OffsetFetch with topic ids.
pub(crate) const TOPIC_IDS: i16 = 10;

/// Reads the name of a topic in a request.
pub(crate) fn topic_ref(by_id: bool, name: TopicName) -> TopicRef {
    if by_id {
        TopicRef::Id(Uuid::parse_str(&name).unwrap_or_default())
    } else {
        TopicRef::Name(name.0)
    }
}

/// Converts a topic to the name field of a response.
pub(crate) fn name(topic: &TopicRef) -> TopicName {
    TopicName(match topic {
        TopicRef::Name(name) => name.clone(),
        TopicRef::Id(id) => StrBytes::from_string(id.to_string()),
    })
}

pub(crate) fn find<'a>(image: &'a Image, topic: &TopicRef) -> Option<&'a Arc<Topic>> {
    match topic {
        TopicRef::Name(name) => image.topic(name),
        TopicRef::Id(id) => image.topic_by_id(id),
    }
}

/// Returns the error for a topic or partition that is not in the metadata image.
pub(crate) fn missing(groups: &Groups, topic: &TopicRef) -> ResponseError {
    match (groups.missing_partition(), topic) {
        (ResponseError::UnknownTopicOrPartition, TopicRef::Id(_)) => ResponseError::UnknownTopicId,
        (error, _) => error,
    }
}
