//! Metadata groups of several nodes on loopback, with stores in memory.

mod retries;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use drave_raft::{NodeConfig, RaftNode, ReplicaId};
use drave_storage::{MemoryDisk, SharedStore};
use kafka_protocol::ResponseError;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use super::broker::enforcement::lagging_brokers;
use super::controller::planning::{Assignment, NewTopic};
use super::state::command::{Command, Reply, TopicToCreate};
use super::state::image::{Endpoint, Image};
use super::{Metadata, SUBMIT_TIMEOUT, Settings};

const PATIENCE: Duration = Duration::from_secs(20);

struct Node {
    raft: Arc<RaftNode>,
    metadata: Arc<Metadata>,
    store: SharedStore,
}

impl Node {
    async fn start(
        id: u32,
        listener: TcpListener,
        peers: &[(u32, SocketAddr)],
        store: SharedStore,
    ) -> Node {
        let peer_address = listener.local_addr().unwrap().into();
        let peers: Vec<_> = peers.iter().map(|(id, at)| (*id, (*at).into())).collect();
        let config = NodeConfig {
            replica: ReplicaId {
                broker: id,
                directory: u128::from(id),
            },
            directory: None,
            cluster_id: None,
            peers: peers.clone(),
            listener,
            peer_dead_after: Duration::from_millis(1_000),
            peers_max: 16,
            levels: crate::state::feature_level::KNOWN,
            security: None,
        };
        let raft = RaftNode::start(config, store.clone()).await.unwrap();
        let settings = Settings {
            endpoints: vec![Endpoint::of(
                format!("localhost:{}", 9_000 + id).parse().unwrap(),
            )],
            peer_address,
            rack: None,
            peers,
            coordinator_groups: 4,
            default_replication_factor: 0,
            partitions_max: 1_000,
            no_bootstrap_reason: None,
        };
        let formed = Box::new(|_| Ok(()));
        let metadata = Metadata::start(settings, raft.clone(), store.clone(), formed)
            .await
            .unwrap();
        Node {
            raft,
            metadata,
            store,
        }
    }

    async fn sees(&self, what: &str, seen: impl FnMut(&Arc<Image>) -> bool) -> Arc<Image> {
        let mut image = self.metadata.watch();
        let waited = timeout(PATIENCE, image.wait_for(seen)).await;
        match waited {
            Ok(Ok(image)) => image.clone(),
            _ => panic!(
                "broker {:?} never saw {what}: {:?}",
                self.raft.replica(),
                self.metadata.image()
            ),
        }
    }

    async fn stop(self) -> SharedStore {
        self.metadata.stop();
        self.raft.shutdown().await;
        self.store
    }
}

async fn listeners(count: u32) -> (Vec<TcpListener>, Vec<(u32, SocketAddr)>) {
    let mut listeners = Vec::new();
    let mut peers = Vec::new();
    for id in 1..=count {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        peers.push((id, listener.local_addr().unwrap()));
        listeners.push(listener);
    }
    (listeners, peers)
}

fn disk() -> SharedStore {
    Arc::new(MemoryDisk::new(drave_storage::memory::Sync::Always))
}

async fn cluster(count: u32) -> (Vec<Node>, Vec<(u32, SocketAddr)>) {
    let (listeners, peers) = listeners(count).await;
    let mut nodes = Vec::new();
    for (id, listener) in (1..).zip(listeners) {
        nodes.push(Node::start(id, listener, &peers, disk()).await);
    }
    (nodes, peers)
}

fn topic(name: &str, partitions: u32, replication_factor: u16) -> NewTopic {
    NewTopic {
        name: name.into(),
        id: Uuid::new_v4(),
        partitions: Assignment::Automatic {
            partitions,
            replication_factor,
        },
        configs: vec![],
    }
}

fn all_registered(count: usize) -> impl Fn(&Arc<Image>) -> bool {
    move |image| {
        let alive = image
            .brokers
            .values()
            .filter(|broker| !broker.fenced)
            .count();
        alive == count && image.coordinators.len() == 4
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_broker_bootstraps_a_cluster_and_keeps_it_across_a_restart() {
    let (nodes, _) = cluster(1).await;
    let node = nodes.into_iter().next().unwrap();
    let image = node.sees("itself", all_registered(1)).await;
    assert_eq!(image.coordinators[0].replicas.len(), 1);
    let reply = node
        .metadata
        .create_topics(vec![topic("a", 2, 0)], false, SUBMIT_TIMEOUT)
        .await;
    let Ok(Reply::Topics(outcomes)) = reply else {
        panic!("{reply:?}")
    };
    let created = outcomes[0].clone().unwrap();
    assert_eq!((created.partitions, created.replication_factor), (2, 1));
    let before = node.metadata.image();
    let store = node.stop().await;

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let peers = [(1, listener.local_addr().unwrap())];
    let node = Node::start(1, listener, &peers, store).await;
    let image = node
        .sees("its topic", |image| {
            let incarnation = |image: &Image| image.brokers.get(&1).map(|b| b.incarnation);
            image.topics.contains_key("a") && incarnation(image) != incarnation(&before)
        })
        .await;
    assert_eq!(image.topics["a"], before.topics["a"]);
    assert_eq!(image.cluster_id, before.cluster_id);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_brokers_form_one_cluster_that_survives_a_controller_failure() {
    let (mut nodes, peers) = cluster(3).await;
    for node in &nodes {
        node.sees("three brokers", all_registered(3)).await;
    }
    let image = nodes[0].metadata.image();
    assert!(
        image
            .coordinators
            .iter()
            .all(|placement| placement.replicas.len() == 3)
    );

    // All brokers create topics concurrently, and the controller places them evenly.
    let mut creations = JoinSet::new();
    for (at, node) in nodes.iter().enumerate() {
        for n in 0..4 {
            let topics = vec![topic(&format!("t-{at}-{n}"), 1, 3)];
            let metadata = node.metadata.clone();
            creations
                .spawn(async move { metadata.create_topics(topics, false, SUBMIT_TIMEOUT).await });
        }
    }
    while let Some(reply) = creations.join_next().await {
        let Ok(Ok(Reply::Topics(outcomes))) = reply else {
            panic!("{reply:?}")
        };
        assert!(outcomes[0].is_ok(), "{outcomes:?}");
    }
    let image = nodes[2]
        .sees("all topics", |image| image.topics.len() == 12)
        .await;
    for broker in 1..=3 {
        let leads = image
            .topics
            .values()
            .filter(|t| t.partitions[0].replicas[0].broker == broker);
        assert_eq!(leads.count(), 4);
    }
    let again = nodes[1]
        .metadata
        .create_topics(vec![topic("t-0-0", 1, 3)], false, SUBMIT_TIMEOUT);
    let Ok(Reply::Topics(outcomes)) = again.await else {
        panic!("no outcome")
    };
    let refusal = outcomes[0].clone().unwrap_err();
    assert_eq!(refusal.code, ResponseError::TopicAlreadyExists.code());

    let controller = nodes[0].metadata.controller().expect("a controller");
    let at = nodes
        .iter()
        .position(|node| node.raft.replica().broker == controller)
        .unwrap();
    let store = nodes.remove(at).stop().await;
    let deleted = image.topics["t-0-0"].id;
    let reply = nodes[0]
        .metadata
        .submit(Command::DeleteTopicOnce {
            id: deleted,
            request: Uuid::new_v4(),
        })
        .await;
    assert_eq!(reply, Ok(Reply::Done));
    for node in &nodes {
        let image = node
            .sees("the dead broker fenced", |i| i.brokers[&controller].fenced)
            .await;
        assert_eq!(
            image
                .brokers
                .values()
                .filter(|broker| !broker.fenced)
                .count(),
            2
        );
    }

    let address = peers.iter().find(|(id, _)| *id == controller).unwrap().1;
    let listener = TcpListener::bind(address).await.unwrap();
    let back = Node::start(controller, listener, &peers, store).await;
    // The restarted broker starts with the image that it had when it stopped.
    let caught_up = |image: &Arc<Image>| !image.topics.contains_key("t-0-0");
    back.sees("the missed changes", caught_up).await;
    back.sees("all brokers", all_registered(3)).await;
    nodes.push(back);
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_catch_up_sees_all_earlier_commits_and_fails_without_a_quorum() {
    let (mut nodes, _) = cluster(3).await;
    for node in &nodes {
        node.sees("all brokers", all_registered(3)).await;
    }
    for n in 0..30 {
        // This command does not wait for propagation to the other brokers.
        let created = Command::CreateTopics(vec![TopicToCreate {
            name: format!("t-{n}"),
            id: Uuid::new_v4(),
            placements: vec![vec![nodes[0].raft.replica()]],
            configs: vec![],
        }]);
        let result = nodes[n % 3].metadata.submit(created).await;
        assert!(matches!(result, Ok(Reply::Topics(_))), "{result:?}");
        let other = &nodes[(n + 1) % 3].metadata;
        assert_eq!(other.catch_up(PATIENCE).await, Ok(()));
        assert!(other.image().topics.contains_key(&format!("t-{n}")));
    }

    let last = nodes.remove(0);
    for node in nodes {
        node.stop().await;
    }
    let within = Duration::from_secs(2);
    assert!(last.metadata.catch_up(within).await.is_err());
    // The broker's image has this topic, but the broker cannot know whether it still exists.
    let again = vec![topic("t-0", 1, 1)];
    let result = last.metadata.create_topics(again, false, within).await;
    assert!(result.is_err(), "{result:?}");
    last.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configs_are_enforced_once_every_live_replica_confirms_them() {
    let (mut nodes, _) = cluster(3).await;
    for node in &nodes {
        node.sees("all brokers", all_registered(3)).await;
    }
    let on = |name: &str, holders: &[Node]| TopicToCreate {
        name: name.to_owned(),
        id: Uuid::new_v4(),
        placements: vec![holders.iter().map(|it| it.raft.replica()).collect()],
        configs: vec![],
    };
    let created = Command::CreateTopics(vec![on("all", &nodes), on("second", &nodes[1..2])]);
    let (first, raft) = (nodes[0].metadata.clone(), nodes[0].raft.clone());
    let result = first.submit(created).await;
    assert!(matches!(result, Ok(Reply::Topics(_))), "{result:?}");
    let has_topics = |image: &Arc<Image>| image.topics.contains_key("all");
    let image = nodes[0].sees("the topics", has_topics).await;

    // Only broker 2 confirms. Brokers without a replica do not count.
    first.note_served(image.applied_index - 1);
    nodes[1].metadata.note_served(u64::MAX);
    assert_eq!(first.wait_enforced(&["second"], PATIENCE).await, Ok(()));
    let short = Duration::from_millis(300);
    let lagging = lagging_brokers(&raft, &image, &["all"], Instant::now() + short).await;
    assert!(lagging.contains(&1), "{lagging:?}");
    let refusal = first.wait_enforced(&["all"], short).await.unwrap_err();
    assert_eq!(refusal.code, ResponseError::RequestTimedOut.code());

    // Broker 3 dies without confirming.
    first.note_served(u64::MAX);
    nodes.remove(2).stop().await;
    assert_eq!(first.wait_enforced(&["all"], PATIENCE).await, Ok(()));
    for node in nodes {
        node.stop().await;
    }
}

/// Two new clusters have the same producer id counter, as do a cluster and its restored backup.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clusters_with_identical_metadata_allocate_different_producer_ids() {
    let mut ids = Vec::new();
    for _ in 0..2 {
        let node = cluster(1).await.0.pop().unwrap();
        node.sees("itself", all_registered(1)).await;
        ids.push(node.metadata.next_producer_id().await.unwrap());
        node.stop().await;
    }
    assert_ne!(ids[0], ids[1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retried_creation_does_not_undo_a_deletion() {
    let node = cluster(1).await.0.remove(0);
    node.sees("itself", all_registered(1)).await;
    let new = topic("a", 2, 1);
    let create = || {
        node.metadata
            .create_each(vec![new.clone()], false, SUBMIT_TIMEOUT)
    };
    let created = create().await;
    assert!(created[0].is_ok(), "{created:?}");
    assert_eq!(create().await, created);
    let (id, request) = (new.id, Uuid::new_v4());
    let deletion = Command::DeleteTopicOnce { id, request };
    assert!(matches!(
        node.metadata.submit(deletion).await,
        Ok(Reply::Done)
    ));
    assert_eq!(create().await, created);
    assert!(!node.metadata.image().topics.contains_key("a"));
    node.stop().await;
}

#[tokio::test]
async fn the_cluster_id_is_stored_after_a_failed_attempt() {
    let (nodes, _) = cluster(1).await;
    let (attempts, counted) = tokio::sync::watch::channel(0_u32);
    let persist: super::PersistClusterId = Box::new(move |_| {
        attempts.send_modify(|count| *count += 1);
        let count = *attempts.borrow();
        anyhow::ensure!(count > 1, "the disk is full");
        Ok(())
    });
    super::broker::bootstrap::announce_cluster(nodes[0].metadata.clone(), persist, true).await;
    assert_eq!(*counted.borrow(), 2);
}
