//! A cluster of nodes in one process, whose state machines record the applied commands.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use drave_raft::{
    Applied, COMMAND_TAG_MIN, Command, FormatError, Group, GroupId, GroupSpec, Levels, NodeConfig,
    Parts, ProposeError, RaftNode, ReplicaId, StateMachine,
};
use drave_storage::{Engine, EngineOptions, SharedStore};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

pub(crate) const LONG: Duration = Duration::from_secs(20);
/// The group whose state is stored in parts.
pub(crate) const IN_PARTS: u64 = 8;

pub(crate) struct Payload(pub Bytes);

impl Command for Payload {
    fn encode(self) -> (u8, Bytes) {
        (COMMAND_TAG_MIN, self.0)
    }

    fn decode(_: u8, payload: &Bytes) -> Result<Payload, FormatError> {
        Ok(Payload(payload.clone()))
    }
}

/// Records every payload that is applied.
#[derive(Default)]
pub(crate) struct Recorder {
    applied: Arc<Mutex<Vec<Bytes>>>,
    /// Number of payloads stored as parts; `None` if the state is stored as a whole.
    parts: Option<usize>,
    /// The term of the last internal entry.
    term: u64,
    /// Receives that term after each batch.
    on_batch: Option<Box<dyn Fn(u64) + Send + Sync>>,
}

impl Recorder {
    pub(crate) fn observed_by(on_batch: impl Fn(u64) + Send + Sync + 'static) -> Recorder {
        Recorder {
            on_batch: Some(Box::new(on_batch)),
            ..Recorder::default()
        }
    }
}

impl StateMachine for Recorder {
    type Command = Payload;
    type Reply = ();

    fn apply(&mut self, _: Applied, command: Payload) {
        self.applied.lock().unwrap().push(command.0);
    }

    fn pass(&mut self, entry: Applied) {
        self.term = entry.term;
    }

    fn applied_batch(&mut self) {
        if let Some(on_batch) = &self.on_batch {
            on_batch(self.term);
        }
    }

    fn checkpoint(&self) -> Bytes {
        let mut bytes = Vec::new();
        for payload in self.applied.lock().unwrap().iter() {
            bytes.extend((payload.len() as u32).to_be_bytes());
            bytes.extend_from_slice(payload);
        }
        bytes.into()
    }

    fn restore(&mut self, _: u64, mut bytes: &[u8]) -> Result<(), FormatError> {
        let mut applied = self.applied.lock().unwrap();
        applied.clear();
        while let Some((length, rest)) = bytes.split_first_chunk::<4>() {
            let (payload, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
            applied.push(Bytes::copy_from_slice(payload));
            bytes = rest;
        }
        drop(applied);
        self.parts = self.parts.and(Some(0));
        Ok(())
    }

    fn take_parts(&mut self) -> Option<Parts> {
        let applied = self.applied.lock().unwrap();
        let before = self.parts?;
        self.parts = Some(applied.len());
        let new = applied.iter().enumerate().skip(before);
        let part = |(at, payload): (usize, &Bytes)| {
            let key = (at as u32).to_be_bytes();
            (Bytes::copy_from_slice(&key), Some(payload.clone()))
        };
        Some(new.map(part).collect())
    }

    fn restore_parts(&mut self, _: u64, parts: Vec<(Bytes, Bytes)>) -> Result<(), FormatError> {
        self.parts = Some(parts.len());
        let payloads = parts.into_iter().map(|(_, payload)| payload);
        *self.applied.lock().unwrap() = payloads.collect();
        Ok(())
    }
}

pub(crate) struct Node {
    pub(crate) raft: Arc<RaftNode>,
    pub(crate) applied: Arc<Mutex<Vec<Bytes>>>,
}

pub(crate) struct Cluster {
    /// Applies to the groups that are opened from now on.
    pub(crate) commit_notice_wait: Duration,
    pub(crate) addresses: Vec<(u32, SocketAddr)>,
    pub(crate) directories: Vec<TempDir>,
    /// How often the disk of each node was lost.
    pub(crate) lost: Vec<u128>,
    pub(crate) nodes: Vec<Option<Node>>,
}

impl Drop for Cluster {
    /// Removing the folder of an open store would make the process exit.
    fn drop(&mut self) {
        let stopped = async {
            for at in 0..self.nodes.len() {
                self.stop_node(at).await;
                self.open_store(at).await;
            }
        };
        tokio::task::block_in_place(|| Handle::current().block_on(stopped));
    }
}

impl Cluster {
    pub(crate) async fn start(count: u32) -> Cluster {
        let mut listeners = Vec::new();
        for _ in 0..count {
            listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
        }
        let addresses: Vec<_> = listeners
            .iter()
            .enumerate()
            .map(|(i, l)| (i as u32 + 1, l.local_addr().unwrap()))
            .collect();
        let mut cluster = Cluster {
            addresses,
            directories: (0..count).map(|_| TempDir::new().unwrap()).collect(),
            lost: vec![0; count as usize],
            commit_notice_wait: Duration::ZERO,
            nodes: (0..count).map(|_| None).collect(),
        };
        for (at, listener) in listeners.into_iter().enumerate() {
            cluster.start_node(at, listener).await;
        }
        cluster
    }

    pub(crate) async fn open_store(&self, at: usize) -> SharedStore {
        // The tasks of a stopped node release its store one by one.
        let deadline = Instant::now() + LONG;
        loop {
            match Engine::open(self.directories[at].path(), EngineOptions::default()) {
                Ok(engine) => return engine,
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    pub(crate) async fn start_node(&mut self, at: usize, listener: TcpListener) {
        let store = self.open_store(at).await;
        let config = NodeConfig {
            replica: self.replica(at),
            directory: None,
            cluster_id: Some(7),
            peers: self
                .addresses
                .iter()
                .map(|(id, at)| (*id, (*at).into()))
                .collect(),
            listener,
            peer_dead_after: Duration::from_secs(3),
            peers_max: 16,
            levels: Levels::default(),
            security: None,
        };
        let raft = RaftNode::start(config, store).await.unwrap();
        self.nodes[at] = Some(Node {
            raft,
            applied: Arc::default(),
        });
    }

    pub(crate) async fn restart_node(&mut self, at: usize) {
        let listener = TcpListener::bind(self.addresses[at].1).await.unwrap();
        self.start_node(at, listener).await;
    }

    /// Stops a node without transferring its leaderships.
    pub(crate) async fn stop_node(&mut self, at: usize) {
        if let Some(node) = self.nodes[at].take() {
            node.raft.shutdown().await;
        }
    }

    pub(crate) fn replica(&self, at: usize) -> ReplicaId {
        ReplicaId {
            broker: at as u32 + 1,
            directory: 100 + at as u128 + 1_000 * self.lost[at],
        }
    }

    /// The replicas before any disk was lost.
    pub(crate) fn initial_voters(&self) -> Vec<ReplicaId> {
        let initial_voter = |at| ReplicaId {
            broker: at as u32 + 1,
            directory: 100 + at as u128,
        };
        (0..self.nodes.len()).map(initial_voter).collect()
    }

    /// Stops a node and gives it an empty disk.
    pub(crate) async fn lose_disk(&mut self, at: usize) {
        self.stop_node(at).await;
        self.open_store(at).await;
        self.directories[at] = TempDir::new().unwrap();
        self.lost[at] += 1;
    }

    /// Makes the current replicas the voters of the group, through its leader.
    pub(crate) async fn replace_voters(&self, group: u64) {
        let voters: Vec<_> = (0..self.nodes.len()).map(|at| self.replica(at)).collect();
        let deadline = Instant::now() + LONG;
        loop {
            for node in self.running() {
                let open = node.raft.group_of::<Recorder>(GroupId(group)).unwrap();
                if let Ok(leader_term) = open.leader_term() {
                    let changed = leader_term.change_voters(voters.clone(), LONG).await;
                    let status = open.status();
                    if changed.is_ok() && status.voters == voters {
                        assert_eq!(status.learners, []);
                        let known: Vec<_> = status.matched.iter().map(|known| known.0).collect();
                        assert!(
                            known.iter().all(|known| voters.contains(known)),
                            "{known:?}"
                        );
                        return;
                    }
                }
            }
            assert!(Instant::now() < deadline, "the voters are not replaced");
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns the leader's node index and its replica.
    pub(crate) async fn leader(&self, group: u64) -> (usize, Group<Recorder>) {
        let deadline = Instant::now() + LONG;
        loop {
            for (at, node) in self.nodes.iter().enumerate() {
                let raft = &node.as_ref().unwrap().raft;
                let open = raft.group_of::<Recorder>(GroupId(group)).unwrap();
                if open.ready_term().is_some() {
                    return (at, open);
                }
            }
            assert!(Instant::now() < deadline, "the group has no leader");
            sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) async fn open(
        &self,
        at: usize,
        group: u64,
        purge_behind: Option<u32>,
    ) -> Group<Recorder> {
        let node = self.nodes[at].as_ref().unwrap();
        let mut initial_voters = self.initial_voters();
        if !initial_voters.contains(&self.replica(at)) {
            initial_voters.clear();
        }
        let spec = GroupSpec {
            group: GroupId(group),
            replica: self.replica(at),
            voters: initial_voters,
            first_term: 0,
            checkpoint_bytes: 20 * 1024,
            purge_behind_checkpoints: purge_behind,
            commit_notice_wait: self.commit_notice_wait,
        };
        let machine = Recorder {
            applied: node.applied.clone(),
            parts: (group == IN_PARTS).then_some(0),
            ..Recorder::default()
        };
        node.raft.open_group(spec, machine).await.unwrap()
    }

    /// Opens a group on these nodes, one after another.
    pub(crate) async fn open_on(&self, nodes: Range<usize>, group: u64, purge_behind: Option<u32>) {
        for at in nodes {
            self.open(at, group, purge_behind).await;
        }
    }

    /// Waits until each of these nodes has applied exactly the expected payloads.
    pub(crate) async fn expect_on(&self, nodes: Range<usize>, expected: &[String]) {
        for at in nodes {
            self.expect(at, expected).await;
        }
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten()
    }

    /// Proposes a payload to the current leader, and retries until it is committed.
    pub(crate) async fn write(&self, group: u64, payload: &str) {
        let deadline = Instant::now() + LONG;
        loop {
            for node in self.running() {
                let Some(open) = node.raft.group_of::<Recorder>(GroupId(group)) else {
                    continue;
                };
                let command = Payload(Bytes::copy_from_slice(payload.as_bytes()));
                match open.propose(command, LONG).await {
                    Ok(_) => return,
                    Err(ProposeError::NotLeader { .. }) => {}
                    Err(error) => panic!("{error}"),
                }
            }
            assert!(Instant::now() < deadline, "no leader");
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Writes `count` numbered payloads in order, and returns them.
    pub(crate) async fn write_many(&self, group: u64, prefix: &str, count: u32) -> Vec<String> {
        let payloads: Vec<_> = (0..count).map(|n| format!("{prefix} {n}")).collect();
        for payload in &payloads {
            self.write(group, payload).await;
        }
        payloads
    }

    pub(crate) async fn expect(&self, at: usize, expected: &[String]) {
        let deadline = Instant::now() + LONG;
        loop {
            let applied: Vec<String> = self.nodes[at]
                .as_ref()
                .unwrap()
                .applied
                .lock()
                .unwrap()
                .iter()
                .map(|payload| String::from_utf8(payload.to_vec()).unwrap())
                .collect();
            if applied == expected {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "node {at} has {} entries",
                applied.len()
            );
            sleep(Duration::from_millis(20)).await;
        }
    }
}
