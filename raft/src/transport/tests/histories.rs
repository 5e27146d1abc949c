//! Which peers can stop a node. Node 1 is real, and the test responds for brokers 2 and 3.

use std::future::ready;

use drave_storage::Incarnations;
use drave_storage::generation::{DirectoryKey, Generation, Recovery};
use tokio::io::{copy, sink};

use super::super::handshake::{
    HandshakeRefusal, Hello, HelloGeneration, PROTOCOL_VERSION, respond,
};
use super::super::secured::Channel;
use super::*;

/// The cluster runs at the higher of these levels.
const LEVELS: Levels = Levels { min: 1, max: 2 };
/// The incarnation of each peer that node 1 has seen: the fifth start.
const SEEN: u64 = 5 << 24;
/// The incarnation of a peer that runs on a backup of its first start.
const FROM_BACKUP: u64 = 2 << 24;

#[derive(Debug, PartialEq)]
enum Outcome {
    Running,
    Fenced(Fence),
    Outdated,
}

/// A peer's response to each handshake of node 1.
struct Response {
    hello: Hello,
    refusal: Option<HandshakeRefusal>,
}

fn accepts(broker: u32, generation: &Generation) -> Response {
    let hello = Hello {
        version: PROTOCOL_VERSION,
        cluster_id: Some(1),
        identity: Identity {
            replica: replica(broker),
            incarnation: SEEN,
        },
        subject: 0,
        predecessors: Vec::new(),
        step_counts: Vec::new(),
        levels: LEVELS,
        address: None,
        generation: HelloGeneration::Known(generation.clone()),
    };
    Response {
        hello,
        refusal: None,
    }
}

fn refuses_as_outdated(broker: u32, generation: &Generation) -> Response {
    Response {
        refusal: Some(HandshakeRefusal::Outdated),
        ..accepts(broker, generation)
    }
}

/// Makes the peer outdated for node 1.
fn from_backup(mut response: Response) -> Response {
    response.hello.identity.incarnation = FROM_BACKUP;
    response
}

fn keys(brokers: &[u32]) -> impl Iterator<Item = DirectoryKey> {
    let brokers = brokers.iter();
    brokers.map(|&broker| DirectoryKey::new(broker, replica(broker).directory))
}

fn recovered(participants: &[u32], lost: &[u32]) -> Generation {
    let recovery = Recovery {
        participants: keys(participants).collect(),
        lost: keys(lost).collect(),
        ..Recovery::default()
    };
    Generation([recovery].into())
}

async fn keep_responding(listener: TcpListener, response: Response) {
    while let Ok((stream, _)) = listener.accept().await {
        let mut channel = Channel::Plain(stream);
        let hello = response.hello.clone();
        let refusal = response.refusal;
        tokio::spawn(async move {
            drop(respond(&mut channel, hello, |_| ready(Ok(refusal))).await);
            drop(copy(&mut channel.stream(), &mut sink()).await);
        });
    }
}

/// Starts node 1 with a generation, and returns its state after it has dialed each peer.
async fn outcome(generation: &Generation, responses: [Response; 2]) -> Outcome {
    let folder = tempfile::tempdir().expect("a folder");
    let directory = DataDirectory::open_or_format(folder.path(), 1).expect("formatted");
    directory.set_feature_level(LEVELS.max).expect("stored");
    let stored = directory.set_generation(generation.clone());
    stored.expect("stored");
    let seen = Incarnations::new(vec![SEEN]).expect("few enough");
    let (listener, address) = bind().await;
    let mut peers = vec![(1, address)];
    let mut responders = JoinSet::new();
    for response in responses {
        let peer = response.hello.identity.replica;
        let stored = directory.record_peer(peer.broker, peer.directory, &seen, None);
        assert!(stored.expect("stored"));
        let (listener, address) = bind().await;
        peers.push((peer.broker, address));
        responders.spawn(keep_responding(listener, response));
    }
    let config = TransportConfig {
        directory: Some(Arc::new(directory)),
        levels: LEVELS,
        ..config(1, &peers)
    };
    let node = Node::start(config, listener).await;
    let fence = node.transport.first_handshakes().await.err();
    let is_outdated = *node.transport.watch_outdated().borrow();
    node.transport.shutdown().await;
    match fence {
        _ if is_outdated => Outcome::Outdated,
        Some(fence) => Outcome::Fenced(fence),
        None => Outcome::Running,
    }
}

#[tokio::test]
async fn one_peer_with_the_same_history_declares_a_directory_outdated() {
    let own = Generation::default();
    // A recovery that does not name this node continues the same history.
    for theirs in [&own, &recovered(&[3], &[])] {
        let peers = [accepts(2, &own), refuses_as_outdated(3, theirs)];
        assert_eq!(outcome(&own, peers).await, Outcome::Outdated);
    }
}

#[tokio::test]
async fn outdated_peers_stop_only_a_smaller_side() {
    let own = Generation::default();
    let one = [accepts(2, &own), from_backup(refuses_as_outdated(3, &own))];
    assert_eq!(outcome(&own, one).await, Outcome::Running);
    let both = [2, 3].map(|broker| from_backup(refuses_as_outdated(broker, &own)));
    assert_eq!(outcome(&own, both).await, Outcome::Outdated);
}

#[tokio::test]
async fn peers_that_lack_a_recovery_stop_only_a_smaller_side() {
    let own = recovered(&[1], &[]);
    let old = Generation::default();
    let one = [accepts(2, &own), refuses_as_outdated(3, &old)];
    assert_eq!(outcome(&own, one).await, Outcome::Running);
    let both = [2, 3].map(|broker| refuses_as_outdated(broker, &old));
    assert_eq!(outcome(&own, both).await, Outcome::Outdated);
}

#[tokio::test]
async fn the_recovery_of_a_peer_with_an_old_binary_or_no_cluster_id_stops_no_node() {
    let own = Generation::default();
    let restored = recovered(&[1, 2, 3], &[]);
    let mut old_binary = refuses_as_outdated(3, &restored);
    old_binary.hello.levels = Levels::default();
    let mut no_cluster = refuses_as_outdated(3, &restored);
    no_cluster.hello.cluster_id = None;
    for stray in [old_binary, no_cluster] {
        let peers = [accepts(2, &own), stray];
        assert_eq!(outcome(&own, peers).await, Outcome::Running);
    }
}

#[tokio::test]
async fn one_restored_peer_fences_a_former_volume_and_a_larger_side_declares_it_outdated() {
    let own = Generation::default();
    let restored = recovered(&[1, 2, 3], &[]);
    let from_snapshot = refuses_as_outdated(3, &restored);
    let from_old_backup = from_backup(refuses_as_outdated(3, &restored));
    for one in [from_snapshot, from_old_backup] {
        let fenced = outcome(&own, [accepts(2, &own), one]).await;
        assert_eq!(fenced, Outcome::Fenced(Fence::OtherPlan));
    }
    let both = [2, 3].map(|broker| from_backup(refuses_as_outdated(broker, &restored)));
    assert_eq!(outcome(&own, both).await, Outcome::Outdated);
}

#[tokio::test]
async fn a_survivor_from_a_backup_and_a_lost_majority_stop_only_the_majority() {
    let old = Generation::default();
    let survivor = Response {
        refusal: Some(HandshakeRefusal::Generation),
        ..from_backup(accepts(3, &recovered(&[3], &[1, 2])))
    };
    let lost = outcome(&old, [accepts(2, &old), survivor]).await;
    assert_eq!(lost, Outcome::Fenced(Fence::Lost));

    let majority = [2, 3].map(|broker| refuses_as_outdated(broker, &old));
    let surviving = outcome(&recovered(&[1], &[2, 3]), majority).await;
    assert_eq!(surviving, Outcome::Running);
}
