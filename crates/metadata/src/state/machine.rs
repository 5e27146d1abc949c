//! The state machine of the metadata group: applies commands and publishes [`Image`]s.
//!
//! Pure: it uses no clock, no randomness and no I/O. It does not validate configs either. The set
//! of valid configs differs between versions, so the proposer validates them.
//!
//! Owned by the group's apply task. Readers get a new image through a watch channel after each
//! batch of applied entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use drave_primitives::CollectTree;
use drave_raft::{Applied, FormatError, HostPort, ReplicaId, StateMachine};
use drave_storage::incarnations::start_number;
use imbl::OrdMap;
use kafka_protocol::ResponseError;
use tokio::sync::watch;
use uuid::Uuid;

use crate::audit_topic::AUDIT_TOPIC;
use crate::state::checkpoint::{self, State};
use crate::state::clients;
use crate::state::command::{Command, ConfigResource, Refusal, Reply, TopicCreated, TopicToCreate};
use crate::state::deletions::RecentDeletions;
use crate::state::feature_level::{ERASURE, ERASURE_LAG_FLOOR, FeatureLevel, SCHEMA_REGISTRY};
use crate::state::image::{BrokerRegistration, COORDINATOR_GROUP_MIN, Image, Placement, Topic};
use crate::state::internal_topic;
use crate::state::names;
use crate::state::reassignments::check_replicas;
use crate::state::remote::{RemoteChange, RemoteRefusal, Step};
use crate::state::reply_cache::ReplyCache;
use crate::state::retention_holds::RESTORE_HOLD;

#[cfg(any(test, feature = "simulation"))]
mod invariants;

/// Receives the previous and the new image. Unlike a reader of the channel, it skips no image.
type Observer = Box<dyn Fn(&Image, &Image) + Send + Sync>;

pub(crate) struct MetadataMachine {
    state: State,
    /// Topic names by [`names::collision_key`], derived from the image.
    collisions: BTreeMap<String, String>,
    /// The recent deletions and replies are shared with the controller.
    pub(crate) deleted: RecentDeletions,
    pub(crate) answered: watch::Sender<ReplyCache>,
    published: watch::Sender<Arc<Image>>,
    /// Images below this feature level are not published.
    pub(crate) published_from: FeatureLevel,
    /// Returns whether an address belongs to the cluster that this one was copied from.
    pub(crate) is_left_behind: Box<dyn Fn(&HostPort) -> bool + Send + Sync>,
    pub(crate) observer: Observer,
    /// The state at the last check of the invariants. `None` disables the checks.
    #[cfg(any(test, feature = "simulation"))]
    pub(super) last_checked: Option<State>,
}

impl MetadataMachine {
    /// Creates an empty machine that publishes its images to `published`.
    pub(crate) fn new(published: watch::Sender<Arc<Image>>) -> Self {
        Self {
            state: State::default(),
            collisions: BTreeMap::new(),
            deleted: RecentDeletions::default(),
            answered: watch::Sender::default(),
            published,
            published_from: FeatureLevel::default(),
            is_left_behind: Box::new(|_| false),
            observer: Box::new(|_, _| {}),
            #[cfg(any(test, feature = "simulation"))]
            last_checked: Some(State::default()),
        }
    }

    fn image(&mut self) -> &mut Image {
        Arc::make_mut(&mut self.state.image)
    }

    fn execute(&mut self, index: u64, command: Command) -> Reply {
        let outcome = match command {
            Command::FormCluster { cluster_id } => self.form_cluster(cluster_id),
            Command::RegisterBroker(registration) => self.register(registration),
            Command::RegisterListeners(registration, endpoints) => {
                self.register(BrokerRegistration {
                    endpoints,
                    ..registration
                })
            }
            Command::FenceBroker {
                broker,
                incarnation,
            } => self.fence(broker, incarnation, true),
            Command::UnfenceBroker {
                broker,
                incarnation,
            } => self.fence(broker, incarnation, false),
            Command::CreateTopics(topics) => {
                return Reply::Topics(topics.into_iter().map(|t| self.create_topic(t)).collect());
            }
            Command::DeleteTopic { id } => self.delete_topic(id),
            Command::DeleteTopicOnce { id, request } => self.delete_topic_once(id, request),
            Command::CreatePartitions {
                topic,
                first,
                placements,
            } => self.create_partitions(topic, first, placements),
            Command::AlterConfigs {
                resource,
                changes,
                replace_all,
            } => self.alter_configs(resource, changes, replace_all),
            Command::AllocateProducerIds { count } => return self.allocate_producer_ids(count),
            Command::CreateCoordinators { replicas } => self.create_coordinators(replicas),
            Command::ForgetBroker {
                broker,
                incarnation,
            } => self.forget_broker(broker, incarnation),
            Command::RaiseFeatureLevel(level) => self.raise_feature_level(level),
            Command::MoveReplicas(changes) => {
                let changes = changes.into_iter().map(|change| (change, None));
                return self.image().change_placements(changes, index);
            }
            Command::MoveReplicasIf(changes) => {
                return self.image().change_placements(changes, index);
            }
            Command::EndMove { place, since } => self.image().end_move(place, since),
            Command::AlterAcls { add, remove } => {
                self.image().alter_acls(add, &remove);
                Ok(())
            }
            Command::CreateToken(token) => {
                self.image().tokens.insert(token);
                Ok(())
            }
            Command::SetTokenExpiry { id, expires_at_ms } => {
                if self.image().tokens.set_end(&id, expires_at_ms) {
                    Ok(())
                } else {
                    let message = "The token does not exist.";
                    refuse(ResponseError::DelegationTokenNotFound, message)
                }
            }
            Command::RemoveExpiredTokens { now_ms } => {
                self.image().tokens.remove_expired(now_ms);
                Ok(())
            }
            Command::Mirror { name, id, change } => {
                let image = Arc::make_mut(&mut self.state.image);
                match image.change_mirror(&name, id, *change, &mut self.state.next_group) {
                    Ok(topics) => topics.into_iter().try_for_each(|id| self.delete_topic(id)),
                    Err(error) => Err(error.into()),
                }
            }
            Command::Remote(change) => self
                .change_remote(*change)
                .or_else(|error| refuse(ResponseError::PolicyViolation, error.to_string())),
            Command::Once(request, command) => {
                return self.state.answered.reply(request).unwrap_or_else(|| {
                    let reply = self.execute(index, *command);
                    self.state.answered.add(request, index, reply.clone());
                    self.answered.send_replace(self.state.answered.clone());
                    reply
                });
            }
            Command::Planned(planned, command) => {
                return self.execute(index, *command).merge(planned);
            }
            Command::Answer(reply) => return reply,
            Command::IfConfigs {
                resource,
                expected,
                command,
            } if self.state.image.configs_of(&resource) == expected => {
                return self.execute(index, *command);
            }
            Command::IfConfigs { .. } => Err(Refusal::conflict()),
            Command::SetSchemaHistory(history) => {
                self.image().schema_history = history;
                Ok(())
            }
            Command::SetSecret(secret) => {
                self.image().secret.get_or_insert(secret);
                Ok(())
            }
        };
        match outcome {
            Ok(()) => Reply::Done,
            Err(refusal) => Reply::Refused(refusal),
        }
    }

    fn change_remote(&mut self, change: RemoteChange) -> Result<(), RemoteRefusal> {
        let image = &self.state.image;
        if let RemoteChange::BeginRestore(previous, restore)
        | RemoteChange::BeginRestoreWith(previous, restore, _)
        | RemoteChange::BeginCountedRestore(previous, restore, ..) = &change
            && image.remote.restore_id() == *previous
        {
            let (count, topics) =
                names::summarize(image.topics.keys().filter(|it| *it != AUDIT_TOPIC).cloned());
            if restore.request.topic.is_none() && count > 0 {
                return Err(RemoteRefusal::NotEmpty(topics));
            }
            let mut keys = restore.topics.keys().map(|it| names::collision_key(it));
            if let Some(existing) = keys.find_map(|it| self.collisions.get(&it)) {
                return Err(RemoteRefusal::Exists(existing.clone()));
            }
        }
        let is_cancel = matches!(change, RemoteChange::CancelRestore(..));
        let image = self.image();
        let restored_before = image.remote.completed_cluster_restore();
        Arc::make_mut(&mut image.remote).apply(change)?;
        if let Some(id) = image.remote.completed_cluster_restore()
            && restored_before != Some(id)
            && image.feature_level >= SCHEMA_REGISTRY
        {
            image.schema_history = id;
        }
        let restore = image.remote.restore.clone();
        if let Some(restore) = restore.filter(|it| is_cancel && it.step == Step::Cancelled) {
            for topic in restore.topics.values() {
                // Ignore the error: the topic may not have been created yet.
                drop(self.delete_topic(topic.id));
            }
        }
        Ok(())
    }

    fn form_cluster(&mut self, cluster_id: Uuid) -> Result<(), Refusal> {
        let image = self.image();
        if image.cluster_id == cluster_id && !cluster_id.is_nil() {
            return Ok(());
        }
        if !image.cluster_id.is_nil() || cluster_id.is_nil() {
            let message = "the cluster already has an id";
            return refuse(ResponseError::InvalidRequest, message);
        }
        image.cluster_id = cluster_id;
        Ok(())
    }

    fn register(&mut self, mut registration: BrokerRegistration) -> Result<(), Refusal> {
        let broker = registration.replica.broker;
        registration.fenced = false;
        let replica = registration.replica;
        // Refuse an earlier process of this broker, or one that runs on a copy of its directory.
        if let Some(known) = self.state.image.brokers.get(&broker)
            && known.replica == replica
            && known.incarnation != registration.incarnation
            && start_number(registration.incarnation) > 0
            && start_number(registration.incarnation) <= start_number(known.incarnation)
        {
            let message = format!("a newer process of broker {broker} has registered");
            return refuse(ResponseError::StaleBrokerEpoch, message);
        }
        let before = self.image().brokers.insert(broker, Arc::new(registration));
        if before.is_none_or(|before| before.replica != replica) {
            self.image().update_placements();
        }
        Ok(())
    }

    fn fence(&mut self, broker: u32, incarnation: u64, fenced: bool) -> Result<(), Refusal> {
        let Some(registration) = self.image().brokers.get_mut(&broker) else {
            let message = format!("broker {broker} is not registered");
            return refuse(ResponseError::BrokerIdNotRegistered, message);
        };
        if registration.incarnation != incarnation {
            let message = format!("another process of broker {broker} has registered");
            return refuse(ResponseError::StaleBrokerEpoch, message);
        }
        if registration.fenced != fenced {
            Arc::make_mut(registration).fenced = fenced;
        }
        Ok(())
    }

    fn forget_broker(&mut self, broker: u32, incarnation: u64) -> Result<(), Refusal> {
        let image = self.image();
        let Some(known) = image.brokers.get(&broker) else {
            return Ok(()); // A repeated request.
        };
        if !known.fenced || known.incarnation != incarnation {
            let message = format!("broker {broker} is alive");
            return refuse(ResponseError::PolicyViolation, message);
        }
        if let Some(fault) = image.remaining_replicas_error(broker) {
            return refuse(ResponseError::PolicyViolation, fault);
        }
        image.brokers.remove(&broker);
        Ok(())
    }

    fn raise_feature_level(&mut self, level: FeatureLevel) -> Result<(), Refusal> {
        let next_group = self.state.next_group;
        let image = self.image();
        if level < image.feature_level {
            return refuse(
                ResponseError::InvalidUpdateVersion,
                format!(
                    "the cluster is already at feature level {}",
                    image.feature_level.0
                ),
            );
        }
        for (since, first_group) in [
            (ERASURE, &mut image.first_erasure_group),
            (ERASURE_LAG_FLOOR, &mut image.first_lag_floor_group),
        ] {
            if image.feature_level < since && level >= since && !image.topics.is_empty() {
                *first_group = next_group;
            }
        }
        image.feature_level = level;
        Ok(())
    }

    fn create_topic(&mut self, topic: TopicToCreate) -> Result<TopicCreated, Refusal> {
        let created = TopicCreated::from(&topic);
        if let Some(existing) = self.state.image.topics.get(&topic.name) {
            if existing.id == topic.id {
                return Ok(created); // A repeated request whose first reply was lost.
            }
            return refuse(
                ResponseError::TopicAlreadyExists,
                format!("Topic '{}' already exists.", topic.name),
            );
        }
        if !self.state.image.remote.may_create(&topic.name, topic.id) {
            let message = format!("Topic '{}' is being restored.", topic.name);
            return refuse(ResponseError::TopicAlreadyExists, message);
        }
        if let Some(fault) = names::topic_name_fault(&topic.name) {
            return refuse(ResponseError::InvalidTopicException, fault);
        }
        let collision_key = names::collision_key(&topic.name);
        if let Some(other) = self.collisions.get(&collision_key) {
            return Err(Refusal::collision(&topic.name, other));
        }
        if topic.id.is_nil() || self.state.image.topic_names.contains_key(&topic.id) {
            let message = "the topic id is already in use";
            return refuse(ResponseError::InvalidRequest, message);
        }
        check_placements(&topic.placements)?;
        if topic.placements.is_empty() {
            let message = "a topic must have at least one partition";
            return refuse(ResponseError::InvalidPartitions, message);
        }
        let partitions = self.place_partitions(topic.placements);
        let image = self.image();
        image.topic_names.insert(topic.id, topic.name.clone());
        let configs = topic.configs.into_iter().collect_tree();
        let topic = Topic {
            id: topic.id,
            name: topic.name,
            partitions,
            configs,
        };
        let name = topic.name.clone();
        image.topics.insert(name.clone(), Arc::new(topic));
        self.collisions.insert(collision_key, name);
        Ok(created)
    }

    /// Assigns a new Raft group to each partition.
    fn place_partitions(&mut self, placements: Vec<Vec<ReplicaId>>) -> Vec<Placement> {
        let first = self.state.next_group;
        self.state.next_group += placements.len() as u64;
        self.placements(first, placements)
    }

    /// Creates placements for the groups from `first` on. Brokers may have registered another
    /// directory since the replicas were chosen.
    fn placements(&self, first: u64, placements: Vec<Vec<ReplicaId>>) -> Vec<Placement> {
        let placed = (first..).zip(placements).map(|(group, replicas)| {
            let mut placement = Placement::new(group, replicas);
            placement.update(&self.state.image.brokers);
            placement
        });
        placed.collect()
    }

    fn delete_topic(&mut self, id: Uuid) -> Result<(), Refusal> {
        let image = self.image();
        let name = image.topic_names.remove(&id).ok_or_else(unknown_topic_id)?;
        image.topics.remove(&name);
        image.forget_mirrored(&name, id);
        #[cfg(test)]
        if tests::invariants::DELETION_KEEPS_COLLISION_KEY.get() {
            return Ok(());
        }
        self.collisions.remove(&names::collision_key(&name));
        Ok(())
    }

    fn delete_topic_once(&mut self, id: Uuid, request: Uuid) -> Result<(), Refusal> {
        if self.deleted.has_request(id, request) {
            return Ok(());
        }
        self.delete_topic(id)?;
        self.deleted.add(id, request);
        Ok(())
    }

    fn create_partitions(
        &mut self,
        topic: Uuid,
        first: u32,
        placements: Vec<Vec<ReplicaId>>,
    ) -> Result<(), Refusal> {
        let existing = self.state.image.topic_by_id(&topic);
        let existing = existing.cloned().ok_or_else(unknown_topic_id)?;
        let known = existing
            .partitions
            .iter()
            .skip(first as usize)
            .map(Placement::initial_voters);
        if !placements.is_empty()
            && existing.partitions.len() == first as usize + placements.len()
            && known.eq(placements.iter().map(Vec::as_slice))
        {
            return Ok(()); // A repeated request whose first reply was lost.
        }
        if existing.partitions.len() != first as usize {
            return refuse(
                ResponseError::InvalidPartitions,
                format!("the topic now has {} partitions", existing.partitions.len()),
            );
        }
        check_placements(&placements)?;
        let new = self.place_partitions(placements);
        if let Some(topic) = self.image().topics.get_mut(&existing.name) {
            Arc::make_mut(topic).partitions.extend(new);
        }
        Ok(())
    }

    fn alter_configs(
        &mut self,
        resource: ConfigResource,
        changes: Vec<(String, Option<String>)>,
        replace_all: bool,
    ) -> Result<(), Refusal> {
        let alter = |configs: &mut BTreeMap<String, String>| {
            if replace_all {
                configs.retain(|name, _| name == RESTORE_HOLD);
            }
            for (key, value) in changes {
                match value {
                    Some(value) => configs.insert(key, value),
                    None => configs.remove(&key),
                };
            }
        };
        let image = self.image();
        match resource {
            ConfigResource::Topic(id) => {
                let name = image.topic_names.get(&id);
                let Some(topic) = name.and_then(|name| image.topics.get_mut(name)) else {
                    return refuse(ResponseError::UnknownTopicId, "the topic does not exist");
                };
                alter(&mut Arc::make_mut(topic).configs);
            }
            ConfigResource::Broker(name) => match clients::entity_of(&name) {
                Some(client) => {
                    if let Some(user) = image.clients.alter(client, alter) {
                        // A deleted user must not be able to authenticate with a token either.
                        image.tokens.remove_owned_by(format!("User:{user}"));
                    }
                }
                None => alter_in(&mut image.broker_configs, name, alter),
            },
            ConfigResource::Group(name) => alter_in(&mut image.group_configs, name, alter),
            ConfigResource::Role(name) => image.roles.alter(name, alter),
        }
        Ok(())
    }

    fn allocate_producer_ids(&mut self, count: u32) -> Reply {
        let first = self.state.next_producer_id;
        match first.checked_add(i64::from(count)) {
            Some(next) if count > 0 => {
                self.state.next_producer_id = next;
                Reply::ProducerIds { first, count }
            }
            _ => Reply::Refused(Refusal::new(
                ResponseError::InvalidRequest,
                format!("can't allocate {count} producer ids"),
            )),
        }
    }

    fn create_coordinators(&mut self, replicas: Vec<Vec<ReplicaId>>) -> Result<(), Refusal> {
        check_placements(&replicas)?;
        if !self.state.image.coordinators.is_empty() || replicas.is_empty() {
            return refuse(
                ResponseError::InvalidRequest,
                "coordinator groups must be created exactly once, with at least one group",
            );
        }
        self.image().coordinators = Arc::new(self.placements(COORDINATOR_GROUP_MIN, replicas));
        Ok(())
    }

    /// Whether the cluster has an id.
    pub(crate) fn has_cluster(&self) -> bool {
        !self.state.image.cluster_id.is_nil()
    }

    /// Changes the cluster id, which no command can do.
    pub(crate) fn rename_cluster(&mut self, cluster_id: Uuid) {
        self.image().cluster_id = cluster_id;
    }

    fn publish(&self) {
        if self.state.image.feature_level < self.published_from {
            return;
        }
        let mut image = Image::clone(&self.state.image);
        image.offsets_topic = internal_topic::derive(&image, &self.published.borrow());
        let foreign_brokers = (image.brokers.iter())
            .filter(|(_, broker)| (self.is_left_behind)(&broker.peer_address))
            .map(|(id, _)| *id);
        image.foreign_brokers = foreign_brokers.collect_tree();
        let image = Arc::new(image);
        let before = self.published.send_replace(image.clone());
        (self.observer)(&before, &image);
        assert!(
            before.applied_index <= self.state.image.applied_index,
            "the index of the metadata image decreased"
        );
    }
}

/// Alters the configs of one resource, and removes its entry if no override is left.
fn alter_in(
    all: &mut OrdMap<String, BTreeMap<String, String>>,
    name: String,
    alter: impl FnOnce(&mut BTreeMap<String, String>),
) {
    let mut configs = all.remove(&name).unwrap_or_default();
    alter(&mut configs);
    if !configs.is_empty() {
        all.insert(name, configs);
    }
}

fn refuse<T>(error: ResponseError, message: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::new(error, message))
}

fn unknown_topic_id() -> Refusal {
    let message = "this topic id does not exist";
    Refusal::new(ResponseError::UnknownTopicId, message)
}

fn check_placements(placements: &[Vec<ReplicaId>]) -> Result<(), Refusal> {
    placements.iter().try_for_each(|it| check_replicas(it))
}

impl StateMachine for MetadataMachine {
    type Command = Command;
    type Reply = Reply;

    fn apply(&mut self, entry: Applied, command: Command) -> Reply {
        let was_restoring = self.state.image.remote.active_restore().is_some();
        let reply = self.execute(entry.index, command);
        if was_restoring && self.state.image.remote.active_restore().is_none() {
            self.image().hold_restored_topics(entry.stamp);
        }
        self.pass(entry);
        reply
    }

    fn pass(&mut self, entry: Applied) {
        let image = self.image();
        assert!(
            entry.index >= image.applied_index,
            "the applied index of the metadata group decreased"
        );
        image.applied_index = entry.index;
        #[cfg(any(test, feature = "simulation"))]
        self.check();
    }

    fn applied_batch(&mut self) {
        self.publish();
    }

    fn checkpoint(&self) -> Bytes {
        checkpoint::encode(&self.state)
    }

    fn restore(&mut self, index: u64, bytes: &[u8]) -> Result<(), FormatError> {
        let mut state = checkpoint::decode(bytes)?;
        Arc::make_mut(&mut state.image).applied_index = index;
        self.collisions = (state.image.topics.keys())
            .map(|name| (names::collision_key(name), name.clone()))
            .collect();
        self.answered.send_replace(state.answered.clone());
        self.state = state;
        #[cfg(any(test, feature = "simulation"))]
        self.check();
        self.publish();
        Ok(())
    }
}

#[cfg(test)]
mod tests;
