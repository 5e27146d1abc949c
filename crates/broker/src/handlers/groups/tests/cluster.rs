//! Group coordinators on three nodes, over real Raft groups.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use drave_groups::{Groups, GroupsConfig};
use drave_metadata::state::feature_level::KNOWN;
use drave_metadata::state::image::{
    BrokerRegistration, COORDINATOR_GROUP_MIN, Image, Placement, Topic,
};
use drave_raft::{NodeConfig, RaftNode, ReplicaId};
use drave_storage::MemoryDisk;
use drave_storage::memory::Sync;
use imbl::OrdMap;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{FindCoordinatorRequest, HeartbeatRequest};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::{GROUP, LONG, call, group};

/// Parts of a broker that group coordinators need.
pub(super) struct Node {
    pub(super) raft: Arc<RaftNode>,
    pub(super) groups: Arc<Groups>,
}

/// Brokers with in-memory disks. The test sets their metadata image.
pub(super) struct Cluster {
    pub(super) nodes: BTreeMap<u32, Node>,
    pub(super) image: watch::Sender<Arc<Image>>,
}

pub(super) fn replica(broker: u32) -> ReplicaId {
    ReplicaId {
        broker,
        directory: u128::from(broker),
    }
}

pub(super) fn topic(id: u128) -> Topic {
    let placement = Placement::new(1024, Vec::new());
    let id = Uuid::from_u128(id);
    Topic {
        id,
        name: "orders".into(),
        partitions: vec![placement],
        configs: BTreeMap::new(),
    }
}

pub(super) fn with_topic(image: &Image, topic: Topic) -> Image {
    let mut image = image.clone();
    image.applied_index += 1;
    image.topic_names = OrdMap::unit(topic.id, topic.name.clone());
    image.topics = OrdMap::unit(topic.name.clone(), Arc::new(topic));
    image
}

impl Cluster {
    pub(super) async fn start(count: u32) -> Cluster {
        let disk = || Arc::new(MemoryDisk::new(Sync::Always));
        Cluster::start_with(count, GroupsConfig::default(), disk).await
    }

    pub(super) async fn start_with(
        count: u32,
        groups_config: GroupsConfig,
        disk: impl Fn() -> Arc<MemoryDisk>,
    ) -> Cluster {
        let mut listeners = BTreeMap::new();
        for broker in 1..=count {
            listeners.insert(broker, TcpListener::bind("127.0.0.1:0").await.unwrap());
        }
        let addresses: Vec<(u32, SocketAddr)> = listeners
            .iter()
            .map(|(id, listener)| (*id, listener.local_addr().unwrap()))
            .collect();
        let brokers = addresses.iter().map(|(id, address)| {
            let registration = BrokerRegistration {
                replica: replica(*id),
                incarnation: 1,
                host: format!("broker-{id}"),
                port: 9092,
                peer_address: (*address).into(),
                rack: None,
                fenced: false,
                endpoints: Vec::new(),
            };
            (*id, Arc::new(registration))
        });
        let voters: Vec<_> = (1..=count).map(replica).collect();
        let image = Image {
            brokers: brokers.collect(),
            coordinators: Arc::new(
                (COORDINATOR_GROUP_MIN..)
                    .take(2)
                    .map(|group| Placement::new(group, voters.clone()))
                    .collect(),
            ),
            ..Image::default()
        };
        let (image, watched) = watch::channel(Arc::new(with_topic(&image, topic(1))));
        let mut nodes = BTreeMap::new();
        for (broker, listener) in listeners {
            let config = NodeConfig {
                replica: replica(broker),
                directory: None,
                cluster_id: Some(7),
                peers: addresses
                    .iter()
                    .map(|(id, at)| (*id, (*at).into()))
                    .collect(),
                listener,
                peer_dead_after: Duration::from_secs(3),
                peers_max: 16,
                levels: KNOWN,
                security: None,
            };
            let raft = RaftNode::start(config, disk()).await.unwrap();
            let (groups, _task) =
                Groups::start(raft.clone(), watched.clone(), groups_config.clone());
            nodes.insert(broker, Node { raft, groups });
        }
        // Brokers whose current incarnation is registered trust the image to have all topics.
        let mut registered = Image::clone(&watched.borrow());
        for (id, node) in &nodes {
            let peers = node.raft.peers();
            let itself = peers.iter().find(|peer| peer.broker == *id).unwrap();
            let known = registered.brokers.get_mut(id).unwrap();
            Arc::make_mut(known).incarnation = itself.incarnation;
        }
        image.send_replace(Arc::new(registered));
        Cluster { nodes, image }
    }

    /// Finds the group's coordinator as clients do.
    pub(super) async fn coordinator(&self) -> u32 {
        let requested = self.nodes.values().next().unwrap();
        let deadline = Instant::now() + LONG;
        loop {
            let request =
                FindCoordinatorRequest::default().with_coordinator_keys(vec![GROUP.into()]);
            let found = call(&requested.groups, 4, request)
                .await
                .coordinators
                .remove(0);
            if found.error_code == 0 {
                let id = u32::try_from(found.node_id.0).unwrap();
                assert_eq!(&found.host[..], format!("broker-{id}"));
                let heartbeat = HeartbeatRequest::default().with_group_id(group());
                // The coordinator that FindCoordinator returns may have stopped since.
                let ready = match self.nodes.get(&id) {
                    Some(node) => call(&node.groups, 4, heartbeat).await.error_code,
                    None => ResponseError::NotCoordinator.code(),
                };
                if ready == ResponseError::UnknownMemberId.code()
                    || ready == ResponseError::IllegalGeneration.code()
                {
                    return id;
                }
            } else {
                assert_eq!(
                    found.error_code,
                    ResponseError::CoordinatorNotAvailable.code()
                );
            }
            assert!(Instant::now() < deadline, "no coordinator");
            sleep(Duration::from_millis(20)).await;
        }
    }
}
