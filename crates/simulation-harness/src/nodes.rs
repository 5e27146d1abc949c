//! The simulated nodes: their disks, processes and network, and the effects of faults on them.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use drave_simulation::Process;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;
use turmoil::{Builder, Sim};

use super::disk::{Disk, InjectedBug, Speed};
use super::trace;

/// The rate of a disk without a fault.
const DISK_BYTES_PER_SECOND: u64 = 8_000_000;

/// Parameters of the nodes, chosen by the seed.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub nodes: usize,
    /// Longest sync, unless the disk is slow.
    pub sync_ms: u64,
    /// Longest pause of a client.
    pub think_ms: u64,
    /// Highest latency of the network.
    pub latency_ms: u64,
    /// Longest pause between two faults.
    pub fault_pause_ms: u64,
}

impl Shape {
    /// The speed of a disk without a fault.
    pub fn disk_speed(&self) -> Speed {
        Speed {
            sync_ms: (0, self.sync_ms),
            bytes_per_second: DISK_BYTES_PER_SECOND,
            is_hung: false,
        }
    }
}

/// Cluster state that survives process restarts.
pub struct Nodes {
    pub shape: Shape,
    pub addresses: OnceLock<Vec<IpAddr>>,
    nodes: Vec<Node>,
    rng: Mutex<StdRng>,
}

/// One simulated node.
pub struct Node {
    /// A crash replaces the disk.
    pub disk: Mutex<Arc<Disk>>,
    disk_speed: Mutex<Speed>,
    /// Requests a graceful stop.
    pub stop: Notify,
    pub process: Process,
}

pub fn name(node: usize) -> String {
    format!("node{node}")
}

impl Nodes {
    pub fn new(seed: u64, shape: Shape, injected_bug: InjectedBug) -> Nodes {
        let new = |node| Node {
            disk: Mutex::new(Arc::new(Disk::new(node, injected_bug))),
            disk_speed: Mutex::new(shape.disk_speed()),
            stop: Notify::new(),
            process: Process::default(),
        };
        Nodes {
            shape,
            addresses: OnceLock::new(),
            nodes: (0..shape.nodes).map(new).collect(),
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
        }
    }

    pub fn node(&self, node: usize) -> &Node {
        &self.nodes[node]
    }

    pub fn disk_speed(&self, node: usize) -> MutexGuard<'_, Speed> {
        self.nodes[node].disk_speed.lock().unwrap()
    }

    pub fn rng(&self) -> MutexGuard<'_, StdRng> {
        self.rng.lock().unwrap()
    }

    pub fn random(&self, range: std::ops::Range<u64>) -> u64 {
        self.rng().random_range(range)
    }

    /// Random duration between two numbers of milliseconds.
    pub fn random_ms(&self, from: u64, to: u64) -> Duration {
        Duration::from_millis(self.random(from..to + 1))
    }

    /// Creates the network, with an address for each node.
    pub fn connect<'a>(&self, seed: u64) -> Sim<'a> {
        let sim = Builder::new()
            .rng_seed(seed)
            .simulation_duration(Duration::from_secs(3 * 3600))
            .min_message_latency(Duration::ZERO)
            .max_message_latency(Duration::from_millis(self.shape.latency_ms))
            .tcp_capacity(4096)
            .enable_random_order()
            .build();
        let addresses = (0..self.shape.nodes).map(|node| sim.lookup(name(node)));
        self.addresses.set(addresses.collect()).expect("set once");
        sim
    }

    /// Runs a process of a node, until it crashes.
    pub async fn run<F: Future>(
        self: Arc<Nodes>,
        node: usize,
        process: impl FnOnce(Arc<Disk>) -> F,
    ) -> F::Output {
        let disk = self.node(node).disk.lock().unwrap().clone();
        let process = self.node(node).process.run(process(disk.clone()));
        // The disk keeps syncing while the process is paused.
        tokio::spawn(async move {
            let speed = &self.node(node).disk_speed;
            disk.run(speed, |from, to| self.random_ms(from, to)).await;
        });
        process.await
    }
}

/// Runs every node for a millisecond.
pub fn step(sim: &mut Sim<'_>) -> Result<(), String> {
    let stepped = sim.step();
    stepped.map_err(|error| format!("a node stopped: {error}"))?;
    trace::set_now_ms(sim.elapsed().as_millis() as u64);
    Ok(())
}
