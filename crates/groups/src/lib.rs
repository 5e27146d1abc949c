//! Consumer, share and streams groups, transactional ids, and this broker's replicas of their
//! coordinators.
//!
//! A group or transactional id belongs to the coordinator at position `crc32c(id) mod count` of
//! `Image::coordinators`, whose Raft group is `COORDINATOR_GROUP_MIN + position`. Persisted data
//! depends on this mapping, so neither the hash nor a cluster's coordinator count may change.
//!
//! The broker owns [`Groups`]. Each [`coordinator`] runs [`classic`] groups and groups with
//! [broker-side assignment](assigned). It stores committed [`offsets`], the offsets of open
//! transactions ([`pending_offsets`]), and the records of [`transactions`].

// The simulation can pause the tasks of a broker.
#[cfg(feature = "simulation")]
extern crate drave_simulation as tokio;

pub mod assigned;
#[cfg(test)]
mod assignor_tests;
mod checkpoint;
pub mod classic;
pub mod command;
pub mod coordinator;
#[cfg(test)]
mod fuzz_tests;
mod group;
pub mod group_type;
#[cfg(test)]
mod invariant_tests;
#[cfg(any(test, feature = "simulation"))]
mod invariants;
pub mod limits;
mod live_group;
pub(crate) mod machine;
#[cfg(test)]
mod machine_tests;
mod membership;
pub mod offset_expiry;
pub mod offset_snapshot;
pub mod offsets;
mod open_transactions;
mod part_key;
pub(crate) mod pending_offsets;
#[cfg(test)]
mod pending_offsets_tests;
pub mod rebalances;
mod replica_lifecycle;
pub mod stored_group;
pub mod streams;
mod tracked_map;
pub mod transactions;

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use drave_api::upgrade_fields::group_pause::PauseStatus;
use drave_config::protocol::ClientListener;
use drave_config::{Config, ConsumerAssignors, MigrationPolicy};
use drave_metadata::broker::freshness::has_caught_up;
use drave_metadata::state::group_configs::{
    self, Bounds, HEARTBEAT_INTERVAL_MS, PAUSED, SHARE_HEARTBEAT_INTERVAL_MS,
    STREAMS_HEARTBEAT_INTERVAL_MS, STREAMS_OFFSET_INTERVAL_MS,
};
use drave_metadata::state::image::{COORDINATOR_GROUP_MIN, Image};
pub use drave_metadata::state::internal_topic::coordinator_position as position;
use drave_metadata::state::names::kafka_uuid;
use drave_primitives::CollectTree;
use drave_raft::{GroupId, RaftNode};
use drave_storage::Unpoisoned;
use kafka_protocol::ResponseError;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use self::coordinator::Coordinator;
use self::group_type::GroupType;
use crate::limits::GROUP_BYTES_MAX;

/// How long a request waits for metadata that this broker has not applied yet.
const IMAGE_WAIT: Duration = Duration::from_secs(5);

/// Settings common to all groups. [`Bounds`] holds the settings that a group can override.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupsConfig {
    /// `group.initial.rebalance.delay.ms`
    pub initial_rebalance_delay_ms: u64,
    /// `group.min.session.timeout.ms`
    pub session_timeout_ms_min: i32,
    /// `group.max.session.timeout.ms`
    pub session_timeout_ms_max: i32,
    /// `group.consumer.migration.policy`
    pub migration_policy: MigrationPolicy,
    /// `group.max.size`
    pub members_max: usize,
    /// `group.consumer.max.size`
    pub consumer_members_max: usize,
    /// `group.consumer.assignors`
    pub assignors: ConsumerAssignors,
    /// `group.share.max.size`
    pub share_members_max: usize,
    /// `group.streams.max.size`
    pub streams_members_max: usize,
    /// Defaults and allowed ranges of the settings that a group can override.
    pub bounds: Bounds,
    /// Maximum size of the protocol metadata of a group's members and, separately, of their
    /// assignments.
    pub group_bytes_max: usize,
    /// Maximum total size of the members in a coordinator's groups. The same limit applies
    /// separately to the coordinator's stored state.
    pub coordinator_bytes_max: usize,
    /// `offset.metadata.max.bytes`
    pub offset_metadata_length_max: usize,
    /// `offsets.retention.check.interval.ms`
    pub expiry_interval: Duration,
    /// `offsets.retention.minutes`
    pub offsets_retention: Duration,
}

impl GroupsConfig {
    /// Derives the group settings from the broker's configuration and fixed limits.
    pub fn of(config: &Config) -> GroupsConfig {
        GroupsConfig {
            initial_rebalance_delay_ms: config.group_initial_rebalance_delay_ms.into(),
            session_timeout_ms_min: config.group_min_session_timeout_ms as i32,
            session_timeout_ms_max: config.group_max_session_timeout_ms as i32,
            migration_policy: config.group_consumer_migration_policy,
            members_max: config.group_max_size as usize,
            consumer_members_max: config.group_consumer_max_size as usize,
            assignors: config.group_consumer_assignors,
            share_members_max: config.group_share_max_size as usize,
            streams_members_max: config.group_streams_max_size as usize,
            bounds: Bounds::of(config),
            group_bytes_max: GROUP_BYTES_MAX,
            coordinator_bytes_max: config
                .group_coordinator_state_max_bytes
                .min(usize::MAX as u64 / 2) as usize,
            offset_metadata_length_max: config.offset_metadata_max_bytes as usize,
            expiry_interval: Duration::from_millis(config.offsets_retention_check_interval_ms),
            offsets_retention: Duration::from_secs(
                u64::from(config.offsets_retention_minutes) * 60,
            ),
        }
    }
}

/// Response to FindCoordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoordinatorAddress {
    /// Id of the broker that leads the coordinator.
    pub broker: u32,
    /// The broker's advertised host for the client's listener.
    pub host: String,
    /// The broker's advertised port for the client's listener.
    pub port: u16,
}

/// This broker's view of the consumer groups, and its coordinators.
pub struct Groups {
    raft: Arc<RaftNode>,
    image: watch::Receiver<Arc<Image>>,
    config: GroupsConfig,
    coordinators: RwLock<BTreeMap<usize, Opened>>,
    rebalance_counts: Arc<rebalances::Counts>,
    /// Held while replicas are opened or closed.
    opening: tokio::sync::Mutex<()>,
}

struct Opened {
    coordinator: Arc<Coordinator>,
    /// Aborted on drop.
    _tasks: JoinSet<()>,
}

impl Groups {
    /// Spawns a task that opens the coordinators placed on this broker. The task exits when the
    /// image's sender is dropped.
    pub fn start(
        raft: Arc<RaftNode>,
        image: watch::Receiver<Arc<Image>>,
        config: GroupsConfig,
    ) -> (Arc<Groups>, JoinHandle<()>) {
        let groups = Arc::new(Groups {
            raft,
            image,
            config,
            coordinators: RwLock::default(),
            rebalance_counts: Arc::default(),
            opening: tokio::sync::Mutex::default(),
        });
        let task = tokio::spawn(replica_lifecycle::follow_placement(groups.clone()));
        (groups, task)
    }

    /// The settings common to all groups.
    pub fn config(&self) -> &GroupsConfig {
        &self.config
    }

    /// The numbers of rebalances and evictions since the broker started.
    pub fn rebalance_counts(&self) -> &rebalances::Counts {
        &self.rebalance_counts
    }

    /// The groups with `consumer.paused` that this broker coordinates.
    pub fn paused(&self) -> BTreeMap<String, PauseStatus> {
        let image = self.image();
        let ids = image.group_configs.keys();
        let paused = ids.filter(|id| group_configs::is_on(&image, id, PAUSED));
        let status = |id: &String| self.coordinator(id).ok()?.pause_status(id).ok();
        paused
            .filter_map(|id| Some((id.clone(), status(id)?)))
            .collect_tree()
    }

    /// The health warning about paused groups that are not share groups. It names no group,
    /// because `/health` needs no permissions.
    pub fn warnings(&self) -> Vec<String> {
        let mut statuses = self.paused().into_values();
        if !statuses.any(|it| it.cannot_pause.is_some()) {
            return Vec::new();
        }
        let broker = self.raft.replica().broker;
        vec![format!(
            "broker {broker}: a consumer group has consumer.paused, so it admits no members; find \
             it with `drave group list`, and run `drave group resume GROUP`"
        )]
    }

    /// The newest metadata image on this broker.
    pub fn image(&self) -> Arc<Image> {
        self.image.borrow().clone()
    }

    /// Fails until the cluster has formed and this broker has caught up with the metadata. Before
    /// that, no member may join a group with broker-side assignment, because topics may be missing.
    pub fn check_caught_up(&self) -> Result<(), ResponseError> {
        let image = self.image();
        if image.is_formed() && has_caught_up(&image, &self.raft) {
            Ok(())
        } else {
            Err(ResponseError::CoordinatorLoadInProgress)
        }
    }

    /// How often the members of a group of this type send heartbeats.
    pub fn heartbeat_interval_ms(&self, group_type: GroupType, group: &str) -> i32 {
        let name = match group_type {
            GroupType::Classic | GroupType::Consumer => HEARTBEAT_INTERVAL_MS,
            GroupType::Share => SHARE_HEARTBEAT_INTERVAL_MS,
            GroupType::Streams => STREAMS_HEARTBEAT_INTERVAL_MS,
        };
        self.interval_ms(group, name)
    }

    /// The interval at which the members of a streams group report their task offsets.
    pub fn task_offset_interval_ms(&self, group: &str) -> i32 {
        self.interval_ms(group, STREAMS_OFFSET_INTERVAL_MS)
    }

    fn interval_ms(&self, group: &str, name: &str) -> i32 {
        let interval_ms = self.config.bounds.value(&self.image(), group, name);
        i32::try_from(interval_ms).unwrap_or(i32::MAX)
    }

    /// Returns the error for a partition that is not in the image. The partition may still exist if
    /// this broker has not caught up with the metadata.
    pub fn missing_partition(&self) -> ResponseError {
        if has_caught_up(&self.image(), &self.raft) {
            ResponseError::UnknownTopicOrPartition
        } else {
            ResponseError::CoordinatorLoadInProgress
        }
    }

    /// Waits until this broker has applied the metadata entry at `index`.
    pub async fn wait_for_image(&self, index: u64) -> Result<(), ResponseError> {
        let mut image = self.image.clone();
        let applied = image.wait_for(|image| image.applied_index >= index);
        match tokio::time::timeout(IMAGE_WAIT, applied).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(ResponseError::CoordinatorLoadInProgress),
        }
    }

    /// This broker's replica of the coordinator of a group or transactional id. Only a leader
    /// accepts requests.
    pub fn coordinator(&self, id: &str) -> Result<Arc<Coordinator>, ResponseError> {
        let count = self.image.borrow().coordinators.len();
        let position = position(id, count).ok_or(ResponseError::CoordinatorNotAvailable)?;
        let coordinators = self.coordinators.read().unpoisoned();
        let opened = coordinators
            .get(&position)
            .ok_or(ResponseError::NotCoordinator)?;
        Ok(opened.coordinator.clone())
    }

    /// All coordinators that this broker has a replica of.
    pub fn coordinators(&self) -> Vec<Arc<Coordinator>> {
        let coordinators = self.coordinators.read().unpoisoned();
        coordinators
            .values()
            .map(|opened| opened.coordinator.clone())
            .collect()
    }

    /// This broker's replica of the coordinator with this Raft group.
    pub fn with_raft_group(&self, group: GroupId) -> Option<Arc<Coordinator>> {
        self.coordinators().into_iter().find(|it| it.id() == group)
    }

    /// Broker that leads the coordinator of a group or transactional id.
    pub fn leader(&self, id: &str) -> Result<u32, ResponseError> {
        let position = position(id, self.image.borrow().coordinators.len());
        let leadership = position.and_then(|position| self.raft.leadership(raft_group(position)));
        let leadership = leadership.ok_or(ResponseError::CoordinatorNotAvailable)?;
        Ok(leadership.leader.broker)
    }

    /// Address of the broker that leads the coordinator of a group or transactional id.
    pub fn find(
        &self,
        id: &str,
        listener: &ClientListener,
    ) -> Result<CoordinatorAddress, ResponseError> {
        self.address_of(self.leader(id)?, listener)
    }

    /// Address of the share coordinator for a partition, which is the partition's leader. `key` is
    /// the group, topic id and partition, separated by colons.
    pub fn find_share(
        &self,
        key: &str,
        listener: &ClientListener,
    ) -> Result<CoordinatorAddress, ResponseError> {
        let mut parts = key.rsplitn(3, ':');
        let (index, id, group) = (parts.next(), parts.next(), parts.next());
        let index = index.and_then(|index| index.parse::<usize>().ok());
        let (Some(index), Some(id), Some(_)) = (index, id, group) else {
            return Err(ResponseError::InvalidRequest);
        };
        let image = self.image();
        let mut topics = image.topics.values();
        let topic = topics.find(|topic| kafka_uuid(topic.id) == id);
        let placement = topic.and_then(|topic| topic.partitions.get(index));
        let placement = placement.ok_or(ResponseError::CoordinatorNotAvailable)?;
        let leadership = self.raft.leadership(GroupId(placement.group));
        let leadership = leadership.ok_or(ResponseError::CoordinatorNotAvailable)?;
        self.address_of(leadership.leader.broker, listener)
    }

    fn address_of(
        &self,
        leader: u32,
        listener: &ClientListener,
    ) -> Result<CoordinatorAddress, ResponseError> {
        let image = self.image();
        let broker = image.advertised_broker(leader);
        let endpoint = broker.and_then(|broker| broker.endpoint(listener));
        let (host, port) = endpoint.ok_or(ResponseError::CoordinatorNotAvailable)?;
        Ok(CoordinatorAddress {
            broker: leader,
            host: host.to_owned(),
            port,
        })
    }
}

fn raft_group(position: usize) -> GroupId {
    GroupId(COORDINATOR_GROUP_MIN + position as u64)
}

/// The settings for tests, without an initial rebalance delay.
impl Default for GroupsConfig {
    fn default() -> GroupsConfig {
        GroupsConfig::of(&Config {
            group_initial_rebalance_delay_ms: 0,
            group_streams_initial_rebalance_delay_ms: 0,
            group_consumer_assignment_interval_ms: 0,
            ..Config::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_group_to_coordinator_mapping_is_stable() {
        assert_eq!(position("123456789", 1 << 32), Some(0xe306_9283));
        assert_eq!(
            position("orders-readers", 16),
            position("orders-readers", 16)
        );
        assert_eq!(position("any", 0), None);
    }
}
