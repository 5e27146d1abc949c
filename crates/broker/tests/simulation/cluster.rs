//! The simulated cluster: the process of each broker, and the state that outlives it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use drave_broker::simulated_broker::{ReplicaState, SimulatedBroker, SimulatedDirectory};
use drave_config::{Config, HostPort, Peers};
use drave_metadata::state::feature_level::{BASELINE, KNOWN};
use drave_remote::Connector;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tracing::info;
use turmoil::net::TcpListener;

use super::capacity::Capacity;
use super::data_directories::{self, DataDirectories};
use super::disk::{Disk, InjectedBug};
use super::in_sync::{self, CatchingUp};
use super::links::Links;
use super::nodes::{Nodes, Shape};
use super::oracle::Oracle;

const PEER_PORT: u16 = 9093;
pub(crate) const CLIENT_PORT: u16 = 9092;
/// The frame size limit, which exceeds any request or response in the simulation.
const FRAME_BYTES: u32 = 16 << 20;
const HEALTH_POLL: Duration = Duration::from_millis(500);

/// The acquisition lock duration of share groups.
pub(crate) const SHARE_LOCK_MS: u64 = 1_000;

pub(crate) type TopicPartition = (&'static str, i32);

/// `LEDGER` retains all records, and `STATE` is compacted.
pub(crate) const LEDGER: &str = "ledger";
pub(crate) const LEDGER_PARTITIONS: u64 = 2;
pub(crate) const STATE: &str = "state";
pub(crate) const PLACES: [TopicPartition; 3] = [(LEDGER, 0), (LEDGER, 1), (STATE, 0)];
/// The partition that the ledger's records are copied to.
pub(crate) const COPIES: TopicPartition = ("copies", 0);
/// `TRIMMED` loses records to DeleteRecords and compaction; `EXPIRING` also to retention.
pub(crate) const TRIMMED: TopicPartition = ("trimmed", 0);
pub(crate) const EXPIRING: TopicPartition = ("expiring", 0);
pub(crate) const AGEING: [TopicPartition; 2] = [TRIMMED, EXPIRING];

pub(crate) fn all_places() -> impl Iterator<Item = TopicPartition> {
    PLACES.into_iter().chain([COPIES]).chain(AGEING)
}

pub(crate) fn choose_shape(rng: &mut StdRng) -> Shape {
    let mut one_of = |choices: &[u64]| choices[rng.random_range(0..choices.len())];
    Shape {
        nodes: 3,
        sync_ms: one_of(&[2, 8, 30]),
        think_ms: one_of(&[30, 150, 400]),
        latency_ms: one_of(&[1, 5, 20]),
        fault_pause_ms: one_of(&[800, 2_500, 5_000]),
    }
}

/// Adds the settings of remote storage for a node, and returns its access to the object store.
type RemoteStorage = Box<dyn Fn(usize, &mut Config) -> Connector + Send + Sync>;

/// Spawns clients in the process of a node.
type LocalClients = Box<dyn Fn(usize, Arc<SimulatedBroker>) + Send + Sync>;

/// State that outlives the processes of the brokers.
pub(crate) struct Cluster {
    pub(crate) nodes: Arc<Nodes>,
    /// Whether all topics exist.
    pub(crate) is_formed: AtomicBool,
    /// Whether faults have begun.
    pub(crate) has_faults: AtomicBool,
    /// Whether the fault phase has ended. Clients then stop injecting faults too.
    pub(crate) faults_ended: AtomicBool,
    /// Whether clients begin new work.
    pub(crate) writing: AtomicBool,
    /// Node that is kept down after most clients have finished.
    outage: Mutex<Option<usize>>,
    /// The node that is catching up after the outage. Cleared when the node reports that it is in
    /// sync.
    catching_up: Mutex<Option<CatchingUp>>,
    /// Clients that have not finished their work.
    pub(crate) busy: AtomicUsize,
    /// Whether the final read can start.
    pub(crate) is_settled: AtomicBool,
    /// If set, adjusts the config of each broker that starts.
    pub(crate) configure: OnceLock<fn(&mut Config)>,
    pub(crate) remote_storage: OnceLock<RemoteStorage>,
    pub(crate) local_clients: OnceLock<LocalClients>,
    /// If set, inter-broker connections use these links.
    pub(crate) links: OnceLock<Arc<Links>>,
    /// If set, the size of each node's disk. Otherwise the disks never fill up.
    pub(crate) capacities: OnceLock<Vec<Arc<Capacity>>>,
    /// The nodes whose next process supports only the feature level of the previous release.
    old_nodes: Mutex<BTreeSet<usize>>,
    /// The problems that each broker last reported in `/health`.
    pub(crate) health: Mutex<BTreeMap<usize, Vec<String>>>,
    /// The idle time before parking. In half of the runs, replicas are parked between writes.
    pub(crate) park_after_ms: AtomicU64,
    /// `log.retention.check.interval.ms` of the brokers that start from now on.
    pub(crate) retention_check_ms: AtomicU64,
    /// `log.cleaner.dedupe.buffer.size` of the first broker. Each further broker has twice as much.
    pub(crate) key_buffer_bytes: AtomicU64,
    brokers: Mutex<BTreeMap<usize, Arc<SimulatedBroker>>>,
    /// The id of each node's data directory, and the cluster that it has joined.
    directories: Mutex<Vec<(u128, Arc<OnceLock<u128>>)>>,
    data_directories: Mutex<DataDirectories>,
    oracle: Mutex<Oracle>,
}

impl Deref for Cluster {
    type Target = Nodes;

    fn deref(&self) -> &Nodes {
        &self.nodes
    }
}

impl Cluster {
    pub(crate) fn new(seed: u64, shape: Shape) -> Arc<Cluster> {
        let directories = (0..shape.nodes).map(|node| (100 + node as u128, Arc::default()));
        Arc::new(Cluster {
            nodes: Arc::new(Nodes::new(seed, shape, InjectedBug::None)),
            is_formed: AtomicBool::new(false),
            has_faults: AtomicBool::new(false),
            faults_ended: AtomicBool::new(false),
            writing: AtomicBool::new(true),
            outage: Mutex::default(),
            catching_up: Mutex::default(),
            busy: AtomicUsize::new(0),
            is_settled: AtomicBool::new(false),
            configure: OnceLock::new(),
            remote_storage: OnceLock::new(),
            local_clients: OnceLock::new(),
            links: OnceLock::new(),
            capacities: OnceLock::new(),
            old_nodes: Mutex::default(),
            health: Mutex::default(),
            park_after_ms: [20, 30_000][seed as usize % 2].into(),
            retention_check_ms: 500.into(),
            key_buffer_bytes: (128 << 20).into(),
            brokers: Mutex::default(),
            directories: Mutex::new(directories.collect()),
            data_directories: Mutex::default(),
            oracle: Mutex::default(),
        })
    }

    pub(crate) fn oracle(&self) -> MutexGuard<'_, Oracle> {
        self.oracle.lock().unwrap()
    }

    pub(crate) fn data_directories(&self) -> MutexGuard<'_, DataDirectories> {
        self.data_directories.lock().unwrap()
    }

    pub(crate) fn outage(&self) -> MutexGuard<'_, Option<usize>> {
        self.outage.lock().unwrap()
    }

    pub(crate) fn catching_up(&self) -> MutexGuard<'_, Option<CatchingUp>> {
        self.catching_up.lock().unwrap()
    }

    pub(crate) fn old_nodes(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        self.old_nodes.lock().unwrap()
    }

    pub(crate) fn random_node(&self) -> usize {
        self.random(0..self.shape.nodes as u64) as usize
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.writing.load(Ordering::Relaxed)
    }

    /// Decides whether a client injects a fault, with a probability of 1 in `one_of`.
    pub(crate) fn fails(&self, one_of: u64) -> bool {
        !self.faults_ended.load(Ordering::Relaxed) && self.random(0..one_of) == 0
    }

    /// The most recently started process of each broker.
    pub(crate) fn brokers(&self) -> Vec<Arc<SimulatedBroker>> {
        self.brokers.lock().unwrap().values().cloned().collect()
    }

    /// The process of a broker, unless the broker is starting or in its outage.
    pub(crate) fn broker(&self, node: usize) -> Option<Arc<SimulatedBroker>> {
        let broker = self.brokers.lock().unwrap().get(&node).cloned();
        broker.filter(|_| *self.outage() != Some(node))
    }

    /// Returns the replicas of a partition. Fails while a replica is not open or can't be read.
    pub(crate) fn replicas(
        &self,
        (topic, partition): TopicPartition,
    ) -> Result<Vec<ReplicaState>, String> {
        let brokers = self.brokers.lock().unwrap();
        let replicas = (0..self.shape.nodes).map(|node| {
            let broker = brokers.get(&node).ok_or(format!("node {node} is down"))?;
            let replica = broker.replica(topic, partition);
            replica.map_err(|error| format!("{topic}-{partition} on node {node}: {error:#}"))
        });
        replicas.collect()
    }

    /// Gives the next process of a node an empty data directory.
    pub(crate) fn replace_disk(&self, node: usize) {
        info!(target: "simulation", node, "disk lost");
        *self.node(node).disk.lock().unwrap() = Arc::new(Disk::new(node, InjectedBug::None));
        let directory = &mut self.directories.lock().unwrap()[node];
        *directory = (directory.0 + 100, Arc::default());
    }

    pub(crate) fn config(&self, node: usize) -> Config {
        let addresses = self.addresses.get().expect("every node has a name");
        let at = |node: usize, port| HostPort {
            host: addresses[node].to_string(),
            port,
        };
        let peers = (0..self.shape.nodes).map(|node| (node as u32 + 1, at(node, PEER_PORT)));
        Config {
            node_id: node as u32 + 1,
            advertise: Some(at(node, CLIENT_PORT)),
            peers: Peers(peers.collect()),
            coordinator_groups: 2,
            group_initial_rebalance_delay_ms: 200,
            group_share_record_lock_duration_ms: SHARE_LOCK_MS as u32,
            // High enough that no record reaches the delivery limit.
            group_share_delivery_count_limit: u16::MAX,
            // A short backoff, because a run is short.
            log_cleaner_backoff_ms: 250,
            log_cleaner_dedupe_buffer_size: self.key_buffer_bytes.load(Ordering::Relaxed) << node,
            log_retention_check_interval_ms: self.retention_check_ms.load(Ordering::Relaxed),
            replica_park_after_ms: self.park_after_ms.load(Ordering::Relaxed),
            // The default depends on the machine, and a seed must give the same run everywhere.
            memory_max_bytes: Some(1 << 30),
            ..Config::default()
        }
    }
}

/// Runs one process of a broker, until it crashes.
pub(crate) async fn run_node(
    cluster: Arc<Cluster>,
    node: usize,
    disk: Arc<Disk>,
) -> turmoil::Result {
    let former = cluster.brokers.lock().unwrap().remove(&node);
    drop(former);
    let (id, cluster_id) = cluster.directories.lock().unwrap()[node].clone();
    if let Some(capacities) = cluster.capacities.get() {
        disk.set_capacity(Arc::clone(&capacities[node]));
    }
    let files = data_directories::open(&cluster, node).await;
    let directory = SimulatedDirectory {
        id,
        cluster_id,
        store: disk,
        files: files.clone(),
    };
    let peers = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PEER_PORT)).await?;
    let clients = TcpListener::bind((Ipv4Addr::UNSPECIFIED, CLIENT_PORT)).await?;
    let mut config = cluster.config(node);
    if let Some(configure) = cluster.configure.get() {
        configure(&mut config);
    }
    let connector: Connector = match cluster.remote_storage.get() {
        Some(configure) => configure(node, &mut config),
        None => Arc::new(|url, _| unreachable!("{url} is opened without remote storage")),
    };
    let links = cluster.links.get().map(|links| links.endpoint(node));
    let is_old = cluster.old_nodes().contains(&node);
    let level_max = if is_old { BASELINE.0 } else { KNOWN.max };
    let started = SimulatedBroker::start(config, level_max, directory, peers, links, connector);
    let broker = Arc::new(started.await?);
    cluster.brokers.lock().unwrap().insert(node, broker.clone());
    tokio::spawn(in_sync::check(cluster.clone(), node, broker.clone()));
    tokio::spawn(data_directories::watch(
        cluster.clone(),
        node,
        broker.clone(),
        files,
    ));
    tokio::spawn(poll_health(cluster.clone(), node, broker.clone()));
    if cluster.random(0..2) == 0 {
        tokio::spawn(purge_obsolete(cluster.clone(), broker.clone()));
    }
    if let Some(start) = cluster.local_clients.get() {
        start(node, broker.clone());
    }
    let serving = broker.clone();
    tokio::spawn(async move {
        while let Ok((connection, from)) = clients.accept().await {
            let broker = serving.clone();
            tokio::spawn(async move { broker.serve(connection.into_split(), from).await });
        }
    });
    cluster.node(node).stop.notified().await;
    broker.stop().await;
    info!(target: "simulation", node, "stopped");
    std::future::pending().await
}

/// Runs in the broker's process, because health depends on that process's clock.
async fn poll_health(cluster: Arc<Cluster>, node: usize, broker: Arc<SimulatedBroker>) {
    loop {
        let problems = broker.health_problems();
        // No simulated fault loses a committed marker.
        if let Some(hanging) = problems
            .iter()
            .find(|it| it.contains("unknown to the coordinators"))
        {
            cluster.oracle().violated(hanging.clone());
        }
        cluster.health.lock().unwrap().insert(node, problems);
        tokio::time::sleep(HEALTH_POLL).await;
    }
}

/// Makes lagging replicas purge obsolete records before they have applied the deletion.
async fn purge_obsolete(cluster: Arc<Cluster>, broker: Arc<SimulatedBroker>) {
    loop {
        for (topic, partition) in AGEING {
            broker.purge_obsolete(topic, partition).await;
        }
        tokio::time::sleep(cluster.random_ms(20, 200)).await;
    }
}

pub(crate) async fn read_frame(connection: &mut (impl AsyncRead + Unpin)) -> anyhow::Result<Bytes> {
    let length = connection.read_u32().await?;
    anyhow::ensure!(length <= FRAME_BYTES, "{length} bytes");
    let mut frame = vec![0; length as usize];
    connection.read_exact(&mut frame).await?;
    Ok(frame.into())
}

pub(crate) async fn write_frame(
    connection: &mut (impl AsyncWrite + Unpin),
    frame: &[u8],
) -> anyhow::Result<()> {
    let mut bytes = BytesMut::with_capacity(frame.len() + 4);
    bytes.put_u32(frame.len() as u32);
    bytes.put_slice(frame);
    connection.write_all(&bytes).await?;
    Ok(())
}
