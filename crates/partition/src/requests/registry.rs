//! The topic registry: non-blocking lookup by name and by id, for request handlers.
//!
//! A registry is immutable, except that a partition's slot is filled when its replica opens. The
//! manager builds a new registry when the metadata changes. Unchanged topics are shared with the
//! old registry without being visited.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use drave_config::Config;
use drave_metadata::protected_topics::is_protected;
use drave_metadata::state::image::{Image, PARTITION_GROUP_MIN, Topic};
use drave_metadata::state::mirrors::Phase;
use drave_metadata::state::topic_configs::TopicSettings;
use drave_raft::{GroupId, ReplicaId, Selection, VoterShortage};
use imbl::ordmap::DiffItem;
use kafka_protocol::ResponseError;
use uuid::Uuid;

use crate::replica::Partition;

/// A topic with its effective settings and its partitions.
pub struct TopicHandle {
    /// The topic's metadata.
    pub topic: Arc<Topic>,
    /// Whether only brokers may write to the topic.
    pub is_protected: bool,
    /// Set if a mirror has created the topic. An armed topic counts as draining.
    pub mirror_phase: Option<Phase>,
    /// Whether the topic is being restored. Only the restore may then write to it.
    pub is_restoring: bool,
    /// Effective configs. A topic has no retention while it is mirrored or being restored.
    pub settings: TopicSettings,
    /// The topic's partitions, by index.
    pub partitions: Vec<Arc<PartitionSlot>>,
}

impl TopicHandle {
    /// Returns the partition, or `None` if `index` is out of range.
    pub fn partition(&self, index: i32) -> Option<&Arc<PartitionSlot>> {
        self.partitions.get(usize::try_from(index).ok()?)
    }

    /// The topic's open local replicas among `groups`. Does not visit the other partitions.
    pub(crate) fn replicas_among(
        &self,
        groups: &Selection,
    ) -> impl Iterator<Item = Arc<Partition>> {
        let slots = self.topic.partitions.iter().zip(&self.partitions);
        let selected = slots.filter(|(placed, _)| groups.contains(GroupId(placed.group)));
        selected.filter_map(|(_, slot)| slot.replica())
    }

    /// Checks that the `leader` of a recovered partition can store the promised copies.
    pub(crate) fn voter_shortage(
        &self,
        slot: &PartitionSlot,
        leader: &Partition,
        acks_all: bool,
    ) -> Option<VoterShortage> {
        let synced_min = if acks_all {
            self.settings.min_insync_replicas
        } else {
            1
        };
        leader
            .group
            .voter_shortage(slot.promised_replicas(), synced_min)
    }

    /// Applies `min.insync.replicas` and the placement to the replica of a partition, if it is open.
    pub(crate) fn configure_replica(&self, slot: &PartitionSlot) {
        if let Some(replica) = slot.replica() {
            let awaited = slot
                .replica_counts
                .map(|replicas| self.settings.replicas_awaited(replicas));
            replica.set_min_insync(awaited[0].max(awaited[1]));
            replica.group.promise_replicas(slot.promised_replicas());
        }
    }
}

/// A partition, whether or not this broker hosts a replica of it.
pub struct PartitionSlot {
    /// Id of the partition's Raft group.
    pub group: GroupId,
    /// The voting replicas. During a reassignment, these are the original replicas.
    pub replicas: Vec<ReplicaId>,
    /// Whether a reassignment is in progress, so that the voters may differ from
    /// [`PartitionSlot::replicas`].
    pub is_moving: bool,
    /// The replicas that the reassignment in progress removes.
    pub(crate) leaving: Box<[ReplicaId]>,
    /// Numbers of replicas before and after the reassignment in progress, if any.
    replica_counts: [usize; 2],
    /// This broker's replica, while it is open.
    pub replica: ArcSwapOption<Partition>,
}

impl PartitionSlot {
    /// With a reassignment to fewer replicas, the operator has accepted that number.
    pub(crate) fn promised_replicas(&self) -> usize {
        self.replica_counts[0].min(self.replica_counts[1])
    }

    /// Whether this partition represents a coordinator, and so has no records.
    pub fn is_coordinator(&self) -> bool {
        self.group.0 < PARTITION_GROUP_MIN
    }

    /// Returns the replica on this broker, if it is open.
    pub fn replica(&self) -> Option<Arc<Partition>> {
        self.replica.load_full()
    }

    /// Returns the local replica and its leader epoch, if it leads and may serve clients.
    pub fn leader(&self) -> Result<(Arc<Partition>, i32), ResponseError> {
        let replica = self.replica();
        let led = replica.and_then(|replica| {
            let epoch = replica.serving_epoch()?;
            Some((replica, epoch))
        });
        led.ok_or(ResponseError::NotLeaderOrFollower)
    }
}

/// A partition that this broker leads, with its topic.
pub type Led = (Arc<TopicHandle>, Arc<Partition>);

/// A snapshot of all topics, for lookups by name or id.
#[derive(Default)]
pub struct Registry {
    image: Arc<Image>,
    by_name: imbl::HashMap<String, Arc<TopicHandle>>,
    by_id: imbl::HashMap<Uuid, Arc<TopicHandle>>,
    /// The topic id and the partition index of each group.
    by_group: imbl::HashMap<GroupId, (Uuid, u32)>,
    internal: Option<Arc<TopicHandle>>,
    /// Whether the image has every topic that existed when this broker started.
    caught_up: bool,
}

impl Registry {
    /// Looks up a topic by name, excluding [`Registry::internal()`].
    pub fn by_name(&self, name: &str) -> Option<&Arc<TopicHandle>> {
        self.by_name.get(name)
    }

    /// Looks up a topic by id, excluding [`Registry::internal()`].
    pub fn by_id(&self, id: &Uuid) -> Option<&Arc<TopicHandle>> {
        self.by_id.get(id)
    }

    /// The internal topic whose partitions are coordinators. All other topics have records.
    pub fn internal(&self) -> Option<&Arc<TopicHandle>> {
        self.internal.as_ref()
    }

    /// Returns the error for a missing topic or partition: `unknown`, or a retriable error while
    /// this broker has not caught up with the metadata, since the topic may exist.
    pub fn missing(&self, unknown: ResponseError) -> ResponseError {
        if self.caught_up {
            unknown
        } else {
            ResponseError::NotLeaderOrFollower
        }
    }

    /// Iterates over the topics in arbitrary order, excluding [`Registry::internal()`].
    pub fn topics(&self) -> impl Iterator<Item = &Arc<TopicHandle>> {
        self.by_id.values()
    }

    /// The partitions among `groups` that this broker leads, in the order of their groups.
    pub fn led(&self, groups: &Selection) -> Vec<Led> {
        let all = self.replicas_among(groups).into_iter();
        let led = all.filter(|(_, replica)| replica.serving_epoch().is_some());
        let mut led: Vec<Led> = led
            .map(|(topic, replica)| (topic.clone(), replica))
            .collect();
        led.sort_by_key(|(_, replica)| replica.group());
        led
    }

    /// The open replicas among `groups`. The time is proportional to the size of the selection.
    pub(crate) fn replicas_among(
        &self,
        groups: &Selection,
    ) -> Vec<(&Arc<TopicHandle>, Arc<Partition>)> {
        let Selection::Only(selected) = groups else {
            let topics = self.topics();
            let all =
                topics.flat_map(|topic| topic.replicas_among(groups).map(move |it| (topic, it)));
            return all.collect();
        };
        let open = selected.iter().filter_map(|group| {
            let (topic, slot) = self.slot_of(*group)?;
            Some((topic, slot.replica()?))
        });
        open.collect()
    }

    /// Looks up the partition of a group, excluding those of [`Registry::internal()`].
    pub(crate) fn slot_of(
        &self,
        group: GroupId,
    ) -> Option<(&Arc<TopicHandle>, &Arc<PartitionSlot>)> {
        let (id, index) = self.by_group.get(&group)?;
        let topic = self.by_id.get(id)?;
        Some((topic, topic.partitions.get(*index as usize)?))
    }

    /// The image from which the registry was built.
    pub fn image(&self) -> &Arc<Image> {
        &self.image
    }

    /// Builds the registry of a newer image. `open` has the replicas on this broker.
    pub(crate) fn updated(
        &self,
        image: &Arc<Image>,
        caught_up: bool,
        config: &Config,
        open: &HashMap<GroupId, Arc<Partition>>,
    ) -> Registry {
        let mut registry = Registry {
            image: Arc::clone(image),
            by_name: self.by_name.clone(),
            by_id: self.by_id.clone(),
            by_group: self.by_group.clone(),
            internal: self.internal.clone(),
            caught_up,
        };
        let handle = |topic: &Arc<Topic>| TopicHandle {
            topic: Arc::clone(topic),
            is_protected: topic.is_internal() || is_protected(config, topic),
            mirror_phase: image.mirrors.phase_for_producers(&topic.name, topic.id),
            is_restoring: image.remote.is_restoring(&topic.name, topic.id),
            settings: effective_settings(topic, image, config),
            partitions: slots(topic, open),
        };
        if image.offsets_topic != self.image.offsets_topic {
            registry.internal = image.offsets_topic.as_ref().map(|it| Arc::new(handle(it)));
        }
        for change in image.topics_since(&self.image) {
            if let Some(before) = change.before {
                registry.by_name.remove(&before.name);
                registry.by_id.remove(&before.id);
                for placement in &before.partitions {
                    registry.by_group.remove(&GroupId(placement.group));
                }
            }
            if let Some(now) = change.now {
                registry.insert(handle(now));
            }
        }
        for change in self.image.mirrors.topics.diff(&image.mirrors.topics) {
            let (DiffItem::Add(name, _)
            | DiffItem::Update { new: (name, _), .. }
            | DiffItem::Remove(name, _)) = change;
            if let Some(topic) = image.topics.get(name) {
                registry.insert(handle(topic));
            }
        }
        if let Some(restore) = self.image.remote.active_restore()
            && image.remote.active_restore().map(|it| it.id) != Some(restore.id)
        {
            for topic in image.restored_topics(restore) {
                registry.insert(handle(topic));
            }
        }
        // Only cluster-wide configs and this broker's configs provide defaults for topics.
        let node_id = config.node_id.to_string();
        let has_changed =
            |of: &str| image.broker_configs.get(of) != self.image.broker_configs.get(of);
        if has_changed("") || has_changed(&node_id) {
            for topic in image.topics.values() {
                registry.insert(handle(topic));
            }
        }
        registry
    }

    fn insert(&mut self, topic: TopicHandle) {
        for (slot, index) in topic.partitions.iter().zip(0..) {
            topic.configure_replica(slot);
            self.by_group.insert(slot.group, (topic.topic.id, index));
        }
        let topic = Arc::new(topic);
        self.by_name
            .insert(topic.topic.name.clone(), Arc::clone(&topic));
        self.by_id.insert(topic.topic.id, topic);
    }
}

fn effective_settings(topic: &Topic, image: &Image, config: &Config) -> TopicSettings {
    let mut settings = TopicSettings::of(topic, image, config);
    let phase = image.mirrors.phase(&topic.name, topic.id);
    let is_mirrored = phase.is_some_and(|it| it != Phase::Promoted);
    if is_mirrored || image.remote.is_restoring(&topic.name, topic.id) {
        (settings.retention_ms, settings.retention_bytes) = (None, None);
    }
    settings
}

fn slots(topic: &Topic, open: &HashMap<GroupId, Arc<Partition>>) -> Vec<Arc<PartitionSlot>> {
    let slot = |placement: &drave_metadata::state::image::Placement| {
        let group = GroupId(placement.group);
        let before = placement.origin().unwrap_or(&placement.replicas);
        Arc::new(PartitionSlot {
            group,
            replicas: before.to_vec(),
            is_moving: placement.moving.is_some(),
            leaving: (placement.holders().skip(placement.replicas.len()).copied()).collect(),
            replica_counts: [before.len(), placement.replicas.len()],
            replica: ArcSwapOption::from(open.get(&group).cloned()),
        })
    };
    topic.partitions.iter().map(slot).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use drave_metadata::state::image::Placement;

    use super::*;

    fn create(image: &mut Image, name: &str, id: u128, retention_ms: &str) {
        create_with_groups(image, name, id, &[]);
        let topic = Arc::make_mut(image.topics.get_mut(name).expect("a topic"));
        topic.configs = BTreeMap::from([("retention.ms".into(), retention_ms.into())]);
    }

    fn updated(registry: &Registry, image: &Image) -> Registry {
        let image = Arc::new(image.clone());
        registry.updated(&image, true, &Config::default(), &HashMap::new())
    }

    fn create_with_groups(image: &mut Image, name: &str, id: u128, groups: &[u64]) {
        let placements = groups.iter().map(|group| Placement::new(*group, vec![]));
        let topic = Topic {
            id: Uuid::from_u128(id),
            name: name.to_owned(),
            partitions: placements.collect(),
            configs: BTreeMap::new(),
        };
        image.topics.insert(name.to_owned(), Arc::new(topic));
    }

    /// Returns the groups in the registry's index. Checks that each maps to its current slot.
    fn indexed_groups(registry: &Registry) -> Vec<u64> {
        let mut groups: Vec<u64> = registry.by_group.keys().map(|group| group.0).collect();
        groups.sort_unstable();
        for group in groups.iter().copied().map(GroupId) {
            let (topic, slot) = registry.slot_of(group).expect("a partition");
            assert_eq!(slot.group, group);
            let named = registry.by_name(&topic.topic.name);
            assert!(named.is_some_and(|named| Arc::ptr_eq(named, topic)));
        }
        groups
    }

    #[test]
    fn the_group_index_tracks_created_extended_replaced_and_deleted_topics() {
        let mut image = Image::default();
        create_with_groups(&mut image, "same", 1, &[10, 11]);
        create_with_groups(&mut image, "extended", 2, &[20]);
        create_with_groups(&mut image, "deleted", 3, &[30, 31]);
        create_with_groups(&mut image, "replaced", 4, &[40, 41]);
        let before = updated(&Registry::default(), &image);
        create_with_groups(&mut image, "extended", 2, &[20, 21]);
        image.topics.remove("deleted");
        create_with_groups(&mut image, "replaced", 5, &[50]);
        create_with_groups(&mut image, "new", 6, &[60]);
        let now = updated(&before, &image);
        assert_eq!(indexed_groups(&before), [10, 11, 20, 30, 31, 40, 41]);
        assert_eq!(indexed_groups(&now), [10, 11, 20, 21, 50, 60]);

        // A changed broker default rebuilds every topic.
        let configs = BTreeMap::from([("log.retention.bytes".into(), "9".into())]);
        image.broker_configs.insert(String::new(), configs);
        let rebuilt = updated(&now, &image);
        assert_eq!(indexed_groups(&rebuilt), indexed_groups(&now));
    }

    #[test]
    fn only_changed_topics_are_rebuilt() {
        let mut image = Image::default();
        for (name, id) in [("same", 1), ("altered", 2), ("deleted", 3), ("replaced", 4)] {
            create(&mut image, name, id, "7");
        }
        let before = updated(&Registry::default(), &image);
        create(&mut image, "altered", 2, "8");
        image.topics.remove("deleted");
        create(&mut image, "replaced", 5, "7");
        create(&mut image, "new", 6, "7");
        let now = updated(&before, &image);

        let (was, is) = (before.by_name("same"), now.by_name("same"));
        assert!(Arc::ptr_eq(was.expect("before"), is.expect("now")));
        let altered = now.by_name("altered").expect("a topic");
        assert_eq!(altered.settings.retention_ms, Some(8));
        assert!(now.by_name("deleted").is_none());
        let mut ids: Vec<u128> = now.topics().map(|it| it.topic.id.as_u128()).collect();
        ids.sort_unstable();
        assert_eq!(ids, [1, 2, 5, 6]);
        for topic in now.topics() {
            let named = now.by_name(&topic.topic.name);
            assert!(named.is_some_and(|named| Arc::ptr_eq(named, topic)));
        }
    }

    #[test]
    fn a_changed_broker_default_applies_to_every_topic_without_an_override() {
        let mut image = Image::default();
        create(&mut image, "a", 1, "7");
        let before = updated(&Registry::default(), &image);
        let bytes =
            |registry: &Registry| registry.by_name("a").map(|it| it.settings.retention_bytes);
        assert_eq!(bytes(&before), Some(None));
        let configs = BTreeMap::from([("log.retention.bytes".into(), "9".into())]);
        image.broker_configs.insert(String::new(), configs);
        let now = updated(&before, &image);
        assert_eq!(bytes(&now), Some(Some(9)));
        let of_another = BTreeMap::from([("log.retention.bytes".into(), "8".into())]);
        image.broker_configs.insert("2".into(), of_another);
        let (was, is) = (
            now.by_name("a").cloned(),
            updated(&now, &image).by_name("a").cloned(),
        );
        assert!(was.zip(is).is_some_and(|(was, is)| Arc::ptr_eq(&was, &is)));
    }
}
