//! Presents the group and transaction coordinators to clients as Kafka's topic
//! `__consumer_offsets`, with one partition per coordinator.
//!
//! The topic is not stored; it is derived for each published image. [`Image::topics`] contains only
//! the topics that hold records. Code that must see the internal topic too uses [`Image::topic`],
//! [`Image::topic_by_id`] and [`Image::all_topics`]. If a client created a topic with this name on
//! an earlier version, that topic hides the internal one.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use uuid::Uuid;

use crate::state::command::{ConfigResource, Refusal};
use crate::state::image::{Image, Place, Topic};

/// Name of the internal topic.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The topic id, which is the same in every cluster and therefore not stored. Random ids are never
/// this small.
pub(crate) const OFFSETS_TOPIC_ID: Uuid = Uuid::from_u128(2);

/// Position of the coordinator of a group or transactional id. The mapping must never change.
pub fn coordinator_position(id: &str, count: usize) -> Option<usize> {
    usize::try_from(crc_fast::crc32_iscsi(id.as_bytes()))
        .ok()?
        .checked_rem(count)
}

/// Derives the topic for the image that follows `before`; `None` while there are no coordinators.
pub(crate) fn derive(image: &Image, before: &Image) -> Option<Arc<Topic>> {
    let own = image.broker_configs.get(OFFSETS_TOPIC);
    let is_same = Arc::ptr_eq(&image.coordinators, &before.coordinators);
    if is_same && own == before.broker_configs.get(OFFSETS_TOPIC) {
        return before.offsets_topic.clone();
    }
    let mut configs = BTreeMap::from([("cleanup.policy".to_owned(), "compact".to_owned())]);
    configs.extend(own.cloned().unwrap_or_default());
    let topic = Topic {
        id: OFFSETS_TOPIC_ID,
        name: OFFSETS_TOPIC.to_owned(),
        partitions: image.coordinators.to_vec(),
        configs,
    };
    (!topic.partitions.is_empty()).then(|| Arc::new(topic))
}

impl Image {
    /// Finds a topic by name, including the internal topic.
    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        let internal = self.offsets_topic.as_ref();
        (self.topics.get(name)).or_else(|| internal.filter(|topic| topic.name == name))
    }

    /// Like [`Image::topic`], but looks up the topic by id.
    pub fn topic_by_id(&self, id: &Uuid) -> Option<&Arc<Topic>> {
        match self.topic_names.get(id) {
            Some(name) => self.topics.get(name),
            None => self.offsets_topic.as_ref().filter(|topic| topic.id == *id),
        }
    }

    /// Returns all topics that are visible to clients, with the internal topic last.
    pub fn all_topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        let internal = self.offsets_topic.iter();
        let internal = internal.filter(|topic| !self.topics.contains_key(&topic.name));
        self.topics.values().chain(internal)
    }

    /// Returns the topic and partition index that represent a Raft group to clients.
    pub(crate) fn seen_as(&self, place: Place) -> Option<(&Arc<Topic>, u32)> {
        match place {
            Place::Partition { topic, index } => Some((self.topic_by_id(&topic)?, index)),
            Place::Coordinator(position) => Some((self.offsets_topic.as_ref()?, position)),
        }
    }
}

impl Topic {
    /// Whether the topic's partitions are coordinators, which clients can't write to.
    pub fn is_internal(&self) -> bool {
        self.id == OFFSETS_TOPIC_ID
    }

    /// Maps a partition index to the partition or coordinator whose Raft group backs it.
    pub fn place(&self, index: u32) -> Place {
        if self.is_internal() {
            Place::Coordinator(index)
        } else {
            Place::Partition {
                topic: self.id,
                index,
            }
        }
    }

    /// The topic's config resource in a command. The internal topic's configs are stored as broker
    /// configs under a name that no broker has, so they work at every feature level.
    pub fn config_resource(&self) -> ConfigResource {
        if self.is_internal() {
            ConfigResource::Broker(self.name.clone())
        } else {
            ConfigResource::Topic(self.id)
        }
    }
}

/// The error, with Kafka's code, for a request that writes to the topic, deletes it or adds
/// partitions to it.
pub fn not_writable(what: &str) -> Refusal {
    Refusal::new(
        ResponseError::InvalidTopicException,
        format!(
            "{OFFSETS_TOPIC} is an internal topic that represents the group coordinators: {what}."
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::replacement::tests::{new_topic, replica};
    use crate::state::image::Placement;

    const THROTTLED: &str = "leader.replication.throttled.replicas";

    fn image() -> Image {
        let placements = (16..19).map(|group| Placement::new(group, vec![replica(1, 1)]));
        let mut image = Image {
            coordinators: Arc::new(placements.collect()),
            ..Image::default()
        };
        image.offsets_topic = derive(&image, &Image::default());
        image
    }

    #[test]
    fn coordinators_are_partitions_of_one_topic() {
        let image = image();
        let topic = image.topic(OFFSETS_TOPIC).expect("the topic");
        assert_eq!(topic.partitions, *image.coordinators);
        assert_eq!(image.topic_by_id(&topic.id), Some(topic));
        assert!(image.all_topics().eq([topic]));
        assert!(image.topics.is_empty(), "the topic is not stored");
        assert_eq!(topic.place(2), Place::Coordinator(2));
        assert_eq!(image.seen_as(Place::Coordinator(2)), Some((topic, 2)));
        let none = derive(&Image::default(), &Image::default());
        assert_eq!(none, None, "a cluster that is not formed");
    }

    #[test]
    fn the_topic_is_rebuilt_only_when_it_has_changed() {
        let before = image();
        let mut image = before.clone();
        image.applied_index += 1;
        let same = derive(&image, &before).expect("the topic");
        assert!(before.offsets_topic.iter().all(|it| Arc::ptr_eq(it, &same)));
        let throttled = (THROTTLED.to_owned(), "*".to_owned());
        let configs = BTreeMap::from([throttled]);
        image.broker_configs.insert(OFFSETS_TOPIC.into(), configs);
        let altered = derive(&image, &before).expect("the topic");
        assert_eq!(altered.configs[THROTTLED], "*");
        assert_eq!(altered.configs["cleanup.policy"], "compact");
    }

    #[test]
    fn a_client_topic_with_the_same_name_hides_the_internal_topic() {
        let mut image = image();
        let own = new_topic(Uuid::from_u128(77), OFFSETS_TOPIC, vec![]);
        let own = Arc::new(own);
        image.topics.insert(own.name.clone(), own.clone());
        image.topic_names.insert(own.id, own.name.clone());
        assert_eq!(image.topic(OFFSETS_TOPIC), Some(&own));
        assert!(image.all_topics().eq([&own]));
        assert!(!own.is_internal());
    }
}
