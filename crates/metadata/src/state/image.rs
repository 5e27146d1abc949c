//! An immutable snapshot of the cluster's metadata. Each broker replaces its image after it has
//! applied entries of the metadata group.
//!
//! A copy is cheap because it shares all unchanged parts with the original.
//! [`crate::state::changes`] skips the shared parts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drave_config::protocol::{ClientListener, SecurityProtocol};
use drave_raft::{GroupId, HostPort, ReplicaId};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::state::acls::Acls;
use crate::state::clients::Clients;
use crate::state::feature_level::FeatureLevel;
use crate::state::mirrors::Mirrors;
use crate::state::names::summarize;
use crate::state::remote::{RemoteState, Restore};
use crate::state::roles::Roles;
use crate::state::shared_map;
use crate::state::tokens::{Secret, Tokens};

/// Raft group of the metadata.
pub const METADATA_GROUP: GroupId = GroupId(1);
/// First Raft group id of the coordinators; see [`Image::coordinators`].
pub const COORDINATOR_GROUP_MIN: u64 = 16;
/// First Raft group id of partitions, whose ids are never reused.
pub const PARTITION_GROUP_MIN: u64 = 1024;

/// Registered brokers by id.
pub(crate) type Brokers = OrdMap<u32, Arc<BrokerRegistration>>;

/// A snapshot of the metadata.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Image {
    /// The cluster id, which is nil until the cluster is formed.
    pub cluster_id: Uuid,
    /// Registered brokers by id.
    #[serde(with = "shared_map")]
    pub brokers: Brokers,
    /// Topics that clients have created, by name. [`Image::topic`] finds the internal one too.
    #[serde(with = "shared_map")]
    pub topics: OrdMap<String, Arc<Topic>>,
    /// Names of topics by their id.
    #[serde(with = "shared_map")]
    pub topic_names: OrdMap<Uuid, String>,
    /// Coordinator groups. The group id is `COORDINATOR_GROUP_MIN` + position.
    pub coordinators: Arc<Vec<Placement>>,
    /// Dynamic configs by broker id. The key `""` holds the cluster-wide defaults.
    #[serde(with = "shared_map")]
    pub broker_configs: OrdMap<String, BTreeMap<String, String>>,
    /// Quotas and users. [`crate::state::clients`] describes how they are stored.
    #[serde(skip)]
    pub clients: Clients,
    /// ACLs. A separate checkpoint field, from feature level 7 on.
    #[serde(skip)]
    pub acls: Acls,
    /// Delegation tokens. A separate checkpoint field, from feature level 7 on.
    #[serde(skip)]
    pub tokens: Tokens,
    /// Roles. A separate checkpoint field, from feature level 7 on.
    #[serde(skip)]
    pub roles: Roles,
    /// The cluster's secret, known only to brokers. A separate checkpoint field, from feature level
    /// 7 on.
    #[serde(skip)]
    pub secret: Option<Secret>,
    /// Mirrors. A separate checkpoint field, from feature level 9 on.
    #[serde(skip)]
    pub mirrors: Mirrors,
    /// The remote storage state. A separate checkpoint field, from feature level 10 on.
    #[serde(skip)]
    pub remote: Arc<RemoteState>,
    /// Changes whenever acknowledged schemas may have been lost; see
    /// [`crate::schemas_state::history`]. A separate checkpoint field, from feature level 12 on.
    #[serde(skip)]
    pub schema_history: Uuid,
    /// Configs by consumer group. A separate checkpoint field, from feature level 4 on.
    #[serde(skip)]
    pub group_configs: OrdMap<String, BTreeMap<String, String>>,
    /// Index of the last applied entry of the metadata group.
    pub applied_index: u64,
    /// The cluster's feature level. A separate checkpoint field, from feature level 2 on.
    #[serde(skip)]
    pub feature_level: FeatureLevel,
    /// The partitions with a lower group id were created before feature level 14; 0 if no topic
    /// existed then. A separate checkpoint field, from that level on.
    #[serde(skip)]
    pub first_erasure_group: GroupNumber,
    /// Like `first_erasure_group`, for feature level 15.
    #[serde(skip)]
    pub first_lag_floor_group: GroupNumber,
    /// The coordinators as a topic ([`crate::state::internal_topic`]); only in published images.
    #[serde(skip)]
    pub offsets_topic: Option<Arc<Topic>>,
    /// Brokers whose last registration was in the cluster that this data directory was copied from.
    /// Set only in published images.
    #[serde(skip)]
    pub foreign_brokers: BTreeSet<u32>,
}

impl Image {
    /// Whether the coordinators are placed, which completes the formation of a new cluster.
    pub fn is_formed(&self) -> bool {
        !self.coordinators.is_empty()
    }

    /// Placements of all coordinators and partitions.
    pub fn placements(&self) -> impl Iterator<Item = &Placement> {
        let partitions = self.topics.values().flat_map(|topic| &topic.partitions);
        self.coordinators.iter().chain(partitions)
    }

    /// Returns a broker, unless its address belongs to another cluster and must not be advertised.
    pub fn advertised_broker(&self, broker: u32) -> Option<&Arc<BrokerRegistration>> {
        let known = self.brokers.get(&broker);
        known.filter(|_| !self.foreign_brokers.contains(&broker))
    }

    /// Returns the unfenced brokers, except those whose address belongs to another cluster.
    pub fn advertised_brokers(&self) -> impl Iterator<Item = &Arc<BrokerRegistration>> {
        let known = self.brokers.iter();
        known
            .filter(|(id, broker)| !broker.fenced && !self.foreign_brokers.contains(id))
            .map(|(_, broker)| broker)
    }

    /// The existing topics of a restore, ordered by name.
    pub fn restored_topics(&self, restore: &Restore) -> Vec<&Arc<Topic>> {
        let named = restore.topics.keys().filter_map(|it| self.topics.get(it));
        named.filter(|it| restore.has(&it.name, it.id)).collect()
    }

    /// The total partition count of the topics with this name prefix.
    pub(crate) fn partitions_with_prefix(&self, prefix: &str) -> usize {
        let topics = self.topics.range(prefix.to_owned()..);
        let topics = topics.take_while(|(name, _)| name.starts_with(prefix));
        topics.map(|(_, topic)| topic.partitions.len()).sum()
    }

    /// Whether the topic exists and has a partition with this index.
    pub fn has_partition(&self, topic: &str, index: i32) -> bool {
        let topic = self.topics.get(topic);
        topic.is_some_and(|topic| topic.has_partition(index))
    }

    /// All placements, each with its partition or coordinator.
    pub(crate) fn places(&self) -> impl Iterator<Item = (Place, &Placement)> {
        let topics = self.topics.values().flat_map(|topic| {
            let place = |index| Place::Partition {
                topic: topic.id,
                index,
            };
            (0..).map(place).zip(&topic.partitions)
        });
        let coordinators = (0..).map(Place::Coordinator);
        coordinators.zip(self.coordinators.iter()).chain(topics)
    }

    /// Returns a group's display name, for example `orders-0`. Searches all partitions.
    pub fn describe(&self, group: GroupId) -> String {
        if group == METADATA_GROUP {
            return "the metadata".to_owned();
        }
        for topic in self.topics.values() {
            let mut partitions = topic.partitions.iter();
            if let Some(index) = partitions.position(|placed| placed.group == group.0) {
                return format!("{}-{index}", topic.name);
            }
        }
        format!("coordinator group {}", group.0)
    }

    /// Returns a message that lists the broker's remaining replicas; `None` if it has none.
    pub fn remaining_replicas_error(&self, broker: u32) -> Option<String> {
        let partitions = self.topics.values().flat_map(|topic| {
            let placements = topic.partitions.iter().enumerate();
            let held = placements.filter(move |(_, placement)| placement.is_on(broker));
            held.map(|(index, _)| format!("{}-{index}", topic.name))
        });
        let (partitions, mut names) = summarize(partitions);
        let coordinators = self.coordinators.iter();
        let coordinators = coordinators.filter(|placed| placed.is_on(broker)).count();
        if coordinators > 0 {
            let comma = if partitions > 0 { ", " } else { "" };
            names += &format!("{comma}{coordinators} coordinator groups");
        }
        let replicas = partitions + coordinators;
        let plural = if replicas == 1 { "" } else { "s" };
        (replicas > 0)
            .then(|| format!("broker {broker} still holds {replicas} replica{plural}: {names}"))
    }

    /// Updates all placements to the brokers' current directories. Needed only when a broker
    /// registers for the first time or with another directory.
    pub(crate) fn update_placements(&mut self) {
        let brokers = self.brokers.clone();
        self.edit_placements(|it| it.is_outdated(&brokers), |it| it.update(&brokers));
    }

    /// Edits the selected placements. Topics without such a placement stay shared.
    pub(crate) fn edit_placements(
        &mut self,
        is_selected: impl Fn(&Placement) -> bool,
        edit: impl Fn(&mut Placement),
    ) {
        let has_selected = |placed: &[Placement]| placed.iter().any(&is_selected);
        let edit_selected = |placed: &mut [Placement]| {
            placed
                .iter_mut()
                .filter(|it| is_selected(it))
                .for_each(&edit);
        };
        if has_selected(&self.coordinators) {
            edit_selected(Arc::make_mut(&mut self.coordinators).as_mut_slice());
        }
        let topics = (self.topics.iter()).filter(|(_, topic)| has_selected(&topic.partitions));
        for name in Vec::from_iter(topics.map(|(name, _)| name.clone())) {
            edit_selected(&mut Arc::make_mut(&mut self.topics[&name]).partitions);
        }
    }

    /// A dynamic config of a broker. The empty resource name selects the cluster-wide default.
    pub(crate) fn broker_config(&self, resource: &str, name: &str) -> Option<&String> {
        self.broker_configs.get(resource)?.get(name)
    }
}

/// Registration of a broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerRegistration {
    /// Broker id and directory id.
    pub replica: ReplicaId,
    /// Identifies the process, and changes with every start ([`drave_storage::incarnations`]).
    pub incarnation: u64,
    /// Host that clients of the first listener connect to.
    pub host: String,
    /// Port that clients of the first listener connect to.
    pub port: u16,
    /// Address that other brokers connect to.
    pub peer_address: HostPort,
    /// The broker's rack; `None` if it is not configured.
    pub rack: Option<String>,
    /// Whether the controller considers the broker dead. A fenced broker gets no new replicas and
    /// is not in Metadata responses.
    pub fenced: bool,
    /// The endpoints of all client listeners, including the first; empty below feature level 7. A
    /// separate checkpoint field.
    #[serde(skip)]
    pub endpoints: Vec<Endpoint>,
}

impl BrokerRegistration {
    /// Returns the host and port to advertise to clients of a listener. During a rolling change of
    /// listeners, a broker may lack that listener; a listener with the same protocol is then used.
    pub fn endpoint(&self, listener: &ClientListener) -> Option<(&str, u16)> {
        if self.endpoints.is_empty() {
            return (listener.is_like_first).then_some((&self.host, self.port));
        }
        let usable = self.endpoints.iter();
        let mut usable = usable.filter(|it| it.protocol == listener.protocol);
        let named = usable.clone().find(|it| it.listener == listener.name);
        let found = named.or_else(|| usable.next())?;
        Some((&found.address.host, found.address.port))
    }
}

/// The advertised endpoint of a client listener. Persisted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The listener's name in upper case.
    pub listener: String,
    /// The listener's security protocol.
    pub protocol: SecurityProtocol,
    /// The address advertised to clients.
    pub address: HostPort,
}

impl Endpoint {
    /// The endpoint of a broker without listener settings.
    pub fn of(address: HostPort) -> Endpoint {
        let ClientListener { name, protocol, .. } = ClientListener::default();
        Endpoint {
            listener: name,
            protocol,
            address,
        }
    }
}

/// A topic. A recreated topic has a new id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// Kafka's topic id.
    pub id: Uuid,
    /// The name, unique among the existing topics.
    pub name: String,
    /// The placement of each partition, by partition index.
    pub partitions: Vec<Placement>,
    /// Config overrides by name, without defaults.
    pub configs: BTreeMap<String, String>,
}

impl Topic {
    /// Whether the topic has a partition with this index.
    pub fn has_partition(&self, index: i32) -> bool {
        usize::try_from(index).is_ok_and(|index| index < self.partitions.len())
    }
}

/// The replicas of a partition or a coordinator.
///
/// A replica is identified by its broker, its data directory and the reassignment that added it. If
/// the broker returns with a new, empty directory, the new replica replaces the old one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The id of the Raft group.
    pub group: GroupNumber,
    /// The replicas, preferred leader first.
    pub replicas: Vec<ReplicaId>,
    /// The initial replicas, if the placement has changed since its creation. Only they may write
    /// the group's first entry, which is identical on each of them.
    pub initial_voters: Option<Vec<ReplicaId>>,
    /// The reassignment in progress. A separate checkpoint field.
    #[serde(skip)]
    pub moving: Option<Move>,
}

impl Placement {
    /// Creates the placement of a new group.
    pub fn new(group: GroupNumber, replicas: Vec<ReplicaId>) -> Self {
        Self {
            group,
            replicas,
            initial_voters: None,
            moving: None,
        }
    }

    /// The replicas at the group's creation.
    pub fn initial_voters(&self) -> &[ReplicaId] {
        self.initial_voters.as_ref().unwrap_or(&self.replicas)
    }

    /// Returns the replica on this node, including a replica that a reassignment is removing.
    pub fn replica_on(&self, node: ReplicaId) -> Option<ReplicaId> {
        self.holders().find(|replica| replica.is_on(node)).copied()
    }

    /// Returns the initial voters with which `replica` bootstraps an empty group. Returns an empty
    /// list if `replica` is not an initial voter.
    pub fn first_voters(&self, replica: ReplicaId) -> Vec<ReplicaId> {
        match self.initial_voters() {
            initial_voters if initial_voters.contains(&replica) => initial_voters.to_vec(),
            _ => Vec::new(),
        }
    }

    /// Whether the broker has a replica on any directory, including a replica that is being
    /// removed.
    pub fn is_on(&self, broker: u32) -> bool {
        self.holders().any(|replica| replica.broker == broker)
    }

    /// Whether any replica's broker has since registered a different data directory.
    pub fn is_outdated(&self, brokers: &Brokers) -> bool {
        let origin = self.origin().into_iter().flatten();
        (self.holders().chain(origin)).any(|it| registered_replica(*it, brokers) != *it)
    }

    /// Replaces each replica whose broker has since registered a different data directory.
    pub fn update(&mut self, brokers: &Brokers) {
        if let Some(moving) = &mut self.moving {
            let origin = moving.origin.iter_mut().flatten();
            for replica in moving.leaving.iter_mut().chain(origin) {
                *replica = registered_replica(*replica, brokers);
            }
        }
        let replicas = self.replicas.iter();
        let replicas: Vec<_> = replicas
            .map(|replica| registered_replica(*replica, brokers))
            .collect();
        if replicas == self.replicas {
            return;
        }
        let before = std::mem::replace(&mut self.replicas, replicas);
        self.initial_voters.get_or_insert(before);
    }
}

/// A group whose replicas can be reassigned. Persisted: never reorder the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Place {
    /// A partition of the topic with this id.
    Partition {
        /// Topic id.
        topic: Uuid,
        /// Partition index.
        index: u32,
    },
    /// Position among the coordinators.
    Coordinator(u32),
}

/// A reassignment in progress. Persisted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// Index of the entry that began or last changed the reassignment. A completion must carry this
    /// index, so a stale completion has no effect.
    pub since: u64,
    /// Replicas that are removed on completion. Until then they keep their data, and may vote.
    pub leaving: Vec<ReplicaId>,
    /// The replicas before the reassignment; `None` once a cancellation has restored them.
    pub origin: Option<Vec<ReplicaId>>,
    /// Whether a rebalance has started the reassignment, and may therefore cancel it. A separate
    /// checkpoint field, from feature level 13 on.
    #[serde(skip)]
    pub is_rebalance: bool,
}

/// New replicas of a group. Persisted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementChange {
    /// The partition or coordinator to reassign.
    pub place: Place,
    /// The target replicas, preferred leader first; `None` cancels the reassignment.
    pub replicas: Option<Vec<ReplicaId>>,
}

/// The component that planned a reassignment. Persisted: never reorder the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Author {
    /// A command for partitions that the operator has named. It may use cordoned brokers.
    Operator,
    /// A drain, the placement of internal groups, or the cancellation of a stuck reassignment.
    Controller,
    /// `drave cluster balance`, which neither replaces nor cancels another kind of reassignment.
    Rebalance,
    /// The balancer. Like `Rebalance`, but it also respects a pause and emptied brokers.
    Balancer,
}

/// The premises of a planned reassignment or cancellation. Persisted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expected {
    /// The brokers of the partition, or the target brokers of its reassignment, in order.
    pub replicas: Vec<u32>,
    /// The planner.
    pub author: Author,
}

/// Returns the replica id for the data directory that the broker has currently registered.
fn registered_replica(replica: ReplicaId, brokers: &Brokers) -> ReplicaId {
    let known = brokers.get(&replica.broker);
    known.map_or(replica, |known| replica.moved_to(known.replica))
}

/// Raft group id as persisted.
pub(crate) type GroupNumber = u64;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::replacement::tests::{registration, replica};

    fn broker(endpoints: &[(&str, SecurityProtocol, &str)]) -> BrokerRegistration {
        let endpoints = endpoints
            .iter()
            .map(|(listener, protocol, address)| Endpoint {
                listener: (*listener).to_owned(),
                protocol: *protocol,
                address: address.parse().unwrap(),
            });
        BrokerRegistration {
            host: "first".to_owned(),
            endpoints: endpoints.collect(),
            ..registration(replica(1, 1))
        }
    }

    #[test]
    fn clients_get_the_endpoint_of_the_listener_that_they_connected_to() {
        use SecurityProtocol::{Plaintext, SaslSsl};
        let lookup = |broker: &BrokerRegistration, name: &str, protocol, is_like_first| {
            let name = name.to_owned();
            let listener = ClientListener {
                name,
                protocol,
                is_like_first,
            };
            let endpoint = broker.endpoint(&listener);
            endpoint.map(|(host, port)| format!("{host}:{port}"))
        };
        let at = |address: &str| Some(address.to_owned());
        let both = broker(&[
            ("OUTSIDE", SaslSsl, "o:2"),
            ("INSIDE", Plaintext, "i:3"),
            ("TOOLS", Plaintext, "t:4"),
        ]);
        assert_eq!(lookup(&both, "OUTSIDE", SaslSsl, true), at("o:2"));
        assert_eq!(lookup(&both, "TOOLS", Plaintext, false), at("t:4"));
        // Listener names may change in a rolling restart, but a client never gets an endpoint with
        // another protocol.
        assert_eq!(lookup(&both, "PLAINTEXT", Plaintext, true), at("i:3"));
        assert_eq!(lookup(&both, "INSIDE", SecurityProtocol::Ssl, true), None);
        let before_levels = broker(&[]);
        assert_eq!(
            lookup(&before_levels, "SASL_SSL", SaslSsl, true),
            at("first:1")
        );
        assert_eq!(lookup(&before_levels, "SASL_SSL", SaslSsl, false), None);
    }
}
