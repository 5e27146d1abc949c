//! The simulated cluster: the process of each node, and the state that outlives it.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use drave_raft::COMMIT_NOTICE_WAIT;
use drave_raft::{
    Applied, COMMAND_TAG_MIN, Command, FormatError, Group, GroupId, GroupSpec, Levels, NodeConfig,
    ParkingPolicy, Parts, RaftNode, ReplicaId, StateMachine,
};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::info;
use turmoil::net::TcpListener;

use super::disk::{Disk, InjectedBug};
use super::nodes::{Nodes, Shape};
use super::oracle::{CommandId, Oracle};
use super::placed_replicas;
use super::placements::Placements;
use super::trace::now_ms;

const PORT: u16 = 9000;
/// Proposers of each group on each node.
const WRITERS: usize = 2;
const PAYLOAD_BYTES_MAX: usize = 3_000;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(3);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval is small, so that checkpoints and snapshots are frequent.
const CHECKPOINT_BYTES: u64 = 32 * 1024;
/// Entries that the owner of a group keeps when it purges.
const RETAINED_ENTRIES: u64 = 40;
/// Possible replication factors of a group with a placement.
const PLACED_REPLICAS: [usize; 4] = [1, 1, 2, 3];

/// The groups of a cluster, chosen by the seed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Groups {
    pub(crate) count: u64,
    /// The number of groups, counted from the last, that have a placement. Their replicas are
    /// reassigned, and erased on the nodes that they leave.
    placed: u64,
    /// Voters of each group without a placement. If there are more nodes, groups change their
    /// voters.
    voters: usize,
    parking: ParkingPolicy,
}

impl Groups {
    /// The groups that have a placement.
    pub(crate) fn placed(self) -> std::ops::RangeInclusive<u64> {
        self.count - self.placed + 1..=self.count
    }
}

pub(crate) fn choose_shape(rng: &mut StdRng) -> (Shape, Groups) {
    let mut one_of = |choices: &[u64]| choices[rng.random_range(0..choices.len())];
    let (nodes, voters) = [(3, 3), (5, 5), (5, 3)][one_of(&[0, 0, 1, 2, 2]) as usize];
    let count = one_of(&[1, 2, 3]);
    let groups = Groups {
        count,
        placed: one_of(&[0, 1, 2]).min(count),
        voters,
        parking: ParkingPolicy {
            // Mostly short enough to park replicas between two writes.
            idle: Duration::from_millis(one_of(&[3, 3, 15, 30_000])),
            // With a budget of 0, replicas are parked as soon as they are opened.
            budget_bytes: one_of(&[0, 1 << 30]) as usize,
            ..ParkingPolicy::default()
        },
    };
    // Reassignments take time, and few would complete under constant faults.
    let fault_pauses: &[u64] = match groups.placed {
        0 => &[400, 1_200, 2_500],
        _ => &[1_200, 2_500],
    };
    let shape = Shape {
        nodes,
        sync_ms: one_of(&[2, 8, 30, 80]),
        think_ms: one_of(&[30, 150]),
        latency_ms: one_of(&[1, 5, 20, 60]),
        fault_pause_ms: one_of(fault_pauses),
    };
    (shape, groups)
}

/// Cluster state that survives process restarts.
pub(crate) struct Cluster {
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) groups: Groups,
    /// Whether commands are proposed.
    pub(crate) writing: AtomicBool,
    /// Whether groups change their voters, and reassigned replicas are throttled.
    pub(crate) moving: AtomicBool,
    pub(crate) placements: Placements,
    /// The number of placement log entries that each node has seen.
    pub(crate) seen_placements: Vec<AtomicUsize>,
    /// The open replicas.
    replicas: Mutex<BTreeMap<(usize, u64), Group<Machine>>>,
    oracle: Mutex<Oracle>,
    commands: AtomicU64,
    /// Acknowledged commands that were proposed to a parked leader.
    pub(crate) wakes: AtomicU64,
}

impl Deref for Cluster {
    type Target = Nodes;

    fn deref(&self) -> &Nodes {
        &self.nodes
    }
}

impl Cluster {
    pub(crate) fn new(
        seed: u64,
        (shape, groups): (Shape, Groups),
        injected_bug: InjectedBug,
    ) -> Arc<Cluster> {
        let nodes = Nodes::new(seed, shape, injected_bug);
        let initial_voters = groups.placed().map(|group| {
            // A group with replicas on all nodes could not be reassigned.
            let count = PLACED_REPLICAS[nodes.random(0..4) as usize].min(shape.nodes - 1);
            (group, (0..count).collect())
        });
        let placements = Placements::new(initial_voters.collect(), injected_bug);
        Arc::new(Cluster {
            nodes: Arc::new(nodes),
            groups,
            writing: AtomicBool::new(true),
            moving: AtomicBool::new(true),
            placements,
            seen_placements: (0..shape.nodes).map(|_| AtomicUsize::new(0)).collect(),
            replicas: Mutex::default(),
            oracle: Mutex::default(),
            commands: AtomicU64::new(0),
            wakes: AtomicU64::new(0),
        })
    }

    pub(crate) fn oracle(&self) -> MutexGuard<'_, Oracle> {
        self.oracle.lock().unwrap()
    }

    /// The nodes that hold each group, according to its leader. `None` while any group has no
    /// leader or is being reassigned.
    pub(crate) fn members(&self) -> Option<Vec<(usize, u64)>> {
        if !self.placements.are_settled(self.groups.placed()) {
            return None;
        }
        let replicas = self.replicas.lock().unwrap();
        let mut members = Vec::new();
        for group in 1..=self.groups.count {
            let open = replicas.iter().filter(|((_, open), _)| *open == group);
            let leader = open.max_by_key(|(_, replica)| replica.ready_term());
            let status = leader.map(|(_, replica)| replica.status());
            let status = status.filter(|status| status.ready)?;
            let all = status.voters.iter().chain(&status.learners);
            members.extend(all.map(|replica| (replica.broker as usize - 1, group)));
        }
        Some(members)
    }

    /// Forgets the replicas of the node's previous process.
    fn forget_replicas(&self, node: usize) {
        let mut replicas = self.replicas.lock().unwrap();
        replicas.retain(|(of, _), _| *of != node);
    }

    /// Forgets a replica that is about to be closed.
    pub(crate) fn forget_replica(&self, node: usize, group: u64) {
        self.replicas.lock().unwrap().remove(&(node, group));
    }

    fn add_replica(&self, node: usize, open: Group<Machine>) {
        let mut replicas = self.replicas.lock().unwrap();
        replicas.insert((node, open.id().0), open);
    }

    /// Returns the initial voters with which `node` opens a group that has no placement.
    fn first_voters(&self, node: usize, group: u64) -> Vec<ReplicaId> {
        let mut voters: Vec<_> = (0..self.shape.nodes).map(replica).collect();
        voters.rotate_left(group as usize % self.shape.nodes);
        voters.truncate(self.groups.voters);
        if !voters.contains(&replica(node)) {
            // The replica waits to be added.
            voters.clear();
        }
        voters
    }

    /// Chooses new voters for a group.
    fn choose_voters(&self) -> Vec<ReplicaId> {
        let mut all: Vec<_> = (0..self.shape.nodes).map(replica).collect();
        let mut rng = self.rng();
        while all.len() > self.groups.voters {
            let gone = rng.random_range(0..all.len());
            all.swap_remove(gone);
        }
        all
    }

    fn new_command(&self) -> Numbered {
        let id = self.commands.fetch_add(1, Ordering::Relaxed);
        let padding = self.rng().random_range(0..PAYLOAD_BYTES_MAX);
        Numbered { id, padding }
    }
}

/// A command: its number, and padding.
pub(crate) struct Numbered {
    id: CommandId,
    padding: usize,
}

impl Command for Numbered {
    fn encode(self) -> (u8, Bytes) {
        let mut payload = self.id.to_be_bytes().to_vec();
        payload.resize(payload.len() + self.padding, self.id as u8);
        (COMMAND_TAG_MIN, payload.into())
    }

    fn decode(_: u8, payload: &Bytes) -> Result<Numbered, FormatError> {
        let (head, padding) = payload.split_first_chunk().expect("a number");
        Ok(Numbered {
            id: u64::from_be_bytes(*head),
            padding: padding.len(),
        })
    }
}

/// The id of each group's original replica on a node.
pub(crate) fn replica(node: usize) -> ReplicaId {
    ReplicaId {
        broker: node as u32 + 1,
        directory: 100 + node as u128,
    }
}

/// Runs one process of a node, until it crashes.
pub(crate) async fn run_node(
    cluster: Arc<Cluster>,
    node: usize,
    disk: Arc<Disk>,
) -> turmoil::Result {
    cluster.forget_replicas(node);
    let config = NodeConfig {
        replica: replica(node),
        directory: None,
        cluster_id: Some(7),
        peers: (1..)
            .zip(cluster.addresses.get().expect("addresses are set"))
            .map(|(id, at)| (id, SocketAddr::new(*at, PORT).into()))
            .collect(),
        listener: TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?,
        peer_dead_after: Duration::from_secs(1),
        peers_max: 16,
        levels: Levels::default(),
        security: None,
    };
    let raft = RaftNode::start(config, disk).await?;
    raft.set_parking(cluster.groups.parking);
    let placed = placed_replicas::host(&cluster, &raft, node);
    let mut clients = Vec::new();
    for group in 1..*cluster.groups.placed().start() {
        let voters = cluster.first_voters(node, group);
        let open = open(&cluster, &raft, node, group, replica(node), voters).await?;
        let mut using = use_replica(&cluster, &open, node);
        using.spawn(change_voters(cluster.clone(), open, node));
        clients.push(using);
    }
    cluster.node(node).stop.notified().await;
    drop(placed);
    raft.transfer_leaderships().await;
    raft.shutdown().await;
    info!(target: "simulation", node, "stopped");
    std::future::pending().await
}

/// Opens a replica. A group either keeps its whole log, purges it after checkpoints and stores its
/// state in parts, or leaves purging to the group's owner.
pub(crate) async fn open(
    cluster: &Arc<Cluster>,
    raft: &RaftNode,
    node: usize,
    group: u64,
    replica: ReplicaId,
    voters: Vec<ReplicaId>,
) -> anyhow::Result<Group<Machine>> {
    let spec = GroupSpec {
        group: GroupId(group),
        replica,
        voters,
        first_term: 0,
        checkpoint_bytes: CHECKPOINT_BYTES,
        purge_behind_checkpoints: purges_behind(group).then_some(1),
        commit_notice_wait: match group % 2 {
            0 => COMMIT_NOTICE_WAIT,
            _ => Duration::ZERO,
        },
    };
    cluster.oracle().opened(node, group);
    let machine = Machine {
        cluster: cluster.clone(),
        node,
        group,
        commands: Vec::new(),
        stored: 0,
    };
    Ok(raft.open_group(spec, machine).await?)
}

/// Runs clients against an open replica, until the returned tasks are dropped.
pub(crate) fn use_replica(
    cluster: &Arc<Cluster>,
    open: &Group<Machine>,
    node: usize,
) -> JoinSet<()> {
    let mut clients = JoinSet::new();
    for _ in 0..WRITERS {
        clients.spawn(write(cluster.clone(), open.clone(), node));
    }
    clients.spawn(read(cluster.clone(), open.clone(), node));
    clients.spawn(watch(cluster.clone(), open.clone(), node));
    if open.id().0.is_multiple_of(3) {
        clients.spawn(purge(cluster.clone(), open.clone()));
    }
    cluster.add_replica(node, open.clone());
    clients
}

fn purges_behind(group: u64) -> bool {
    group % 3 == 2
}

/// Proposes commands; less often while this node does not lead the group.
async fn write(cluster: Arc<Cluster>, group: Group<Machine>, node: usize) {
    let id = group.id().0;
    loop {
        sleep(cluster.random_ms(2, cluster.shape.think_ms)).await;
        if !cluster.writing.load(Ordering::Relaxed) {
            continue;
        }
        let command = cluster.new_command();
        let number = command.id;
        let before = cluster.oracle().before(id, now_ms());
        let wakes = group.is_parked();
        match group.propose(command, PROPOSE_TIMEOUT).await {
            Ok(proposed) => {
                cluster.wakes.fetch_add(u64::from(wakes), Ordering::Relaxed);
                let at = (proposed.index, proposed.term);
                cluster.oracle().acknowledged(node, id, at, number, before);
            }
            Err(_) => sleep(cluster.random_ms(50, 300)).await,
        }
    }
}

/// Runs read barriers while this node leads the group.
async fn read(cluster: Arc<Cluster>, group: Group<Machine>, node: usize) {
    let id = group.id().0;
    loop {
        sleep(cluster.random_ms(20, 400)).await;
        if group.ready_term().is_none() {
            continue;
        }
        let before = cluster.oracle().before(id, now_ms());
        if group.read_barrier(READ_TIMEOUT).await.is_ok() {
            cluster.oracle().may_read(node, id, before);
        }
    }
}

/// Reports to the oracle when this node leads the group.
async fn watch(cluster: Arc<Cluster>, group: Group<Machine>, node: usize) {
    let mut leadership = group.watch_leadership();
    loop {
        let now = *leadership.borrow_and_update();
        if let Some(known) = now
            && known.leader == group.replica()
        {
            cluster.oracle().leads(node, group.id().0, known.term);
        }
        if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Changes the voters of the group at random intervals, while this node leads it.
async fn change_voters(cluster: Arc<Cluster>, group: Group<Machine>, node: usize) {
    loop {
        sleep(cluster.random_ms(100, 4_000)).await;
        let may_change =
            cluster.moving.load(Ordering::Relaxed) && cluster.groups.voters < cluster.shape.nodes;
        let Some(leader_term) = group.leader_term().ok().filter(|_| may_change) else {
            continue;
        };
        let voters = cluster.choose_voters();
        let moved = leader_term
            .change_voters(voters.clone(), PROPOSE_TIMEOUT)
            .await;
        let (group, ok) = (group.id().0, moved.is_ok());
        info!(target: "simulation", node, group, ?voters, ok, "moved");
    }
}

/// Purges all but the newest entries, as retention does.
async fn purge(cluster: Arc<Cluster>, group: Group<Machine>) {
    loop {
        sleep(cluster.random_ms(200, 800)).await;
        let applied = group.status().applied.unwrap_or(0);
        if let Some(before) = applied.checked_sub(RETAINED_ENTRIES) {
            let purge = group.purge_before(before);
            // A busy node purges in a later round.
            timeout(READ_TIMEOUT, purge).await.ok();
        }
    }
}

/// Records the number of every command, and reports it to the oracle.
pub(crate) struct Machine {
    cluster: Arc<Cluster>,
    node: usize,
    group: u64,
    commands: Vec<(u64, CommandId)>,
    /// Number of commands that are stored as parts.
    stored: usize,
}

impl Machine {
    fn replace(&mut self, index: u64, commands: Vec<(u64, CommandId)>) {
        self.commands = commands;
        let mut oracle = self.cluster.oracle();
        oracle.restored(self.node, self.group, index, &self.commands);
    }

    fn report(&self, entry: Applied, id: Option<CommandId>) {
        let mut oracle = self.cluster.oracle();
        oracle.applied(self.node, self.group, entry.index, entry.term, id);
    }
}

impl StateMachine for Machine {
    type Command = Numbered;
    type Reply = ();

    fn apply(&mut self, entry: Applied, command: Numbered) {
        self.commands.push((entry.index, command.id));
        self.report(entry, Some(command.id));
    }

    fn pass(&mut self, entry: Applied) {
        self.report(entry, None);
    }

    fn checkpoint(&self) -> Bytes {
        let numbers = self.commands.iter().flat_map(|(index, id)| [*index, *id]);
        numbers
            .flat_map(u64::to_be_bytes)
            .collect::<Vec<u8>>()
            .into()
    }

    fn restore(&mut self, index: u64, bytes: &[u8]) -> Result<(), FormatError> {
        let (numbers, _) = bytes.as_chunks::<8>();
        let numbers: Vec<u64> = numbers
            .iter()
            .map(|bytes| u64::from_be_bytes(*bytes))
            .collect();
        let (pairs, _) = numbers.as_chunks::<2>();
        let commands = pairs.iter().map(|[index, id]| (*index, *id)).collect();
        self.replace(index, commands);
        // All parts have to be stored again.
        self.stored = 0;
        Ok(())
    }

    fn take_parts(&mut self) -> Option<Parts> {
        let number = |number: u64| Bytes::copy_from_slice(&number.to_be_bytes());
        let new = self.commands[self.stored..].iter();
        purges_behind(self.group).then(|| {
            self.stored = self.commands.len();
            new.map(|(index, id)| (number(*index), Some(number(*id))))
                .collect()
        })
    }

    fn restore_parts(&mut self, index: u64, parts: Vec<(Bytes, Bytes)>) -> Result<(), FormatError> {
        let number = |bytes: Bytes| u64::from_be_bytes(bytes[..].try_into().expect("a number"));
        let parts = parts.into_iter();
        let commands = parts.map(|(index, id)| (number(index), number(id)));
        self.replace(index, commands.collect());
        self.stored = self.commands.len();
        Ok(())
    }
}
