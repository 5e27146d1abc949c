//! Clusters of `drave` processes on loopback, for system tests.
//!
//! Dropping a [`Cluster`] kills its processes. After a failed test it prints the last lines of
//! every broker's log and keeps the cluster's folder. With `DRAVE_TEST_BOOTSTRAP=HOST:PORT,…`,
//! tests that only use the Kafka protocol run against an existing cluster, for example of Apache
//! Kafka, which is how these tests were validated.
#![allow(
    missing_docs,
    reason = "error codes and accessors need only their names"
)]

pub mod batch;
pub mod corruption;
pub mod driven;
pub mod faulty_disk;
pub mod filler;
pub mod groups;
pub mod isolation;
pub mod kafka;
pub mod keyed;
pub mod keyed_writer;
pub mod latency;
pub mod ledger;
pub mod local;
mod node;
pub mod ports;
pub mod raw_batch;
pub mod reassignments;
pub mod registry;
pub mod replication;
mod shared;
pub mod small_disk;
pub mod transactions;
mod watchdog;
pub mod wire;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use drave_bench::network::Network;
use kafka::Kafka;
pub use node::Node;
use node::Place;
use ports::free_ports;
use registry::Registry;
pub use shared::{Shared, Target, shared};
use watchdog::Watchdog;

/// Time limit for the start of a cluster.
const START_SECONDS: u64 = 60;
/// Number of lines printed of each log after a failure.
const LOG_LINES: usize = 50;

/// Serializes the tests of this process that need the whole machine. Dropping the guard lets the
/// next test start.
pub fn lock_machine() -> MutexGuard<'static, ()> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let free = ONE_AT_A_TIME.lock();
    free.unwrap_or_else(PoisonError::into_inner) // a failed test has also finished
}

/// A cluster of brokers with ids from 1.
pub struct Cluster {
    nodes: Vec<Node>,
    dir: PathBuf,
    watchdog: Option<Watchdog>,
}

impl Cluster {
    /// Starts three brokers and waits until all are ready.
    pub fn start() -> Cluster {
        Cluster::start_with(3, &[])
    }

    /// Starts `count` brokers with additional flags and waits until all are ready.
    pub fn start_with(count: u16, flags: &[&str]) -> Cluster {
        Cluster::start_at(Cluster::loopback(count), flags, |_| ())
    }

    /// Like [`Cluster::start_with`], with a schema registry listener on every broker.
    pub fn start_with_registry(count: u16, flags: &[&str]) -> Cluster {
        Cluster::start_at(Cluster::loopback(count), flags, Node::enable_registry)
    }

    /// Starts `count` brokers with a binary other than the one under test.
    pub fn start_binary(binary: &Path, count: u16) -> Cluster {
        Cluster::start_at(Cluster::loopback(count), &[], |node| {
            node.set_binary(binary)
        })
    }

    /// Like [`Cluster::start_with`], with a hard limit for each broker's open files.
    pub fn start_with_open_files(count: u16, flags: &[&str], open_files: u32) -> Cluster {
        Cluster::start_at(Cluster::loopback(count), flags, |node| {
            node.open_files = Some(open_files);
        })
    }

    /// Configures `count` brokers with additional flags, without starting them.
    pub fn prepared(count: u16, flags: &[&str]) -> Cluster {
        Cluster::at(Cluster::loopback(count), flags, |_| ())
    }

    /// Starts brokers on loopback, each on a copy of its data directory in `disks`.
    pub fn start_on_copies(count: u16, disks: &Path) -> Cluster {
        Cluster::on_copies(count, disks).start_all()
    }

    /// Like [`Cluster::start_on_copies`], but does not start the brokers.
    pub fn on_copies(count: u16, disks: &Path) -> Cluster {
        Cluster::at(Cluster::loopback(count), &[], |node| {
            corruption::copy(&disks.join(node.id.to_string()), &node.data());
        })
    }

    /// Configures a broker for each host and configuration file, without starting them. Each file
    /// must use the default ports of its host. Only the data directory is overridden.
    pub fn from_files(brokers: &[(String, PathBuf)]) -> Cluster {
        let places = brokers.iter().map(|(host, _)| Place {
            client: format!("{host}:9092"),
            peer: format!("{host}:9093"),
            http: format!("{host}:9644"),
            namespace: None,
        });
        Cluster::at(places.collect(), &[], |node| {
            let (_, file) = &brokers[node.id as usize - 1];
            node.use_file(file);
        })
    }

    fn loopback(count: u16) -> Vec<Place> {
        // Choose all ports in one call, so that none is chosen twice.
        let ports = free_ports(usize::from(count) * 3);
        let places = ports.chunks(3).map(|ports| Place {
            client: format!("127.0.0.1:{}", ports[0]),
            peer: format!("127.0.0.1:{}", ports[1]),
            http: format!("127.0.0.1:{}", ports[2]),
            namespace: None,
        });
        places.collect()
    }

    /// Starts `count` brokers in the namespaces of a simulated network and waits until all are
    /// ready.
    pub fn start_in(network: &Network, count: u16, flags: &[&str]) -> Cluster {
        let places = (1..=u32::from(count)).map(|id| Place {
            client: format!("{}:9092", network.client_host(id)),
            peer: format!("{}:9093", network.peer_host(id)),
            http: "127.0.0.1:9094".to_owned(),
            namespace: Some(network.namespace(id)),
        });
        Cluster::start_at(places.collect(), flags, |_| ())
    }

    fn start_at(places: Vec<Place>, flags: &[&str], prepare: impl Fn(&mut Node)) -> Cluster {
        Cluster::at(places, flags, prepare).start_all()
    }

    /// Starts prepared brokers and waits until all are ready.
    pub fn start_all(mut self) -> Cluster {
        self.nodes.iter_mut().for_each(Node::start);
        self.wait_ready();
        self
    }

    fn at(places: Vec<Place>, flags: &[&str], prepare: impl Fn(&mut Node)) -> Cluster {
        let dir = tempfile::Builder::new()
            .prefix("drave-test-")
            .tempdir()
            .expect("a temporary folder")
            .keep();
        let peers: Vec<_> = (1..)
            .zip(&places)
            .map(|(id, place)| format!("{id}@{}", place.peer))
            .collect();
        let nodes = (1..).zip(places).map(|(id, place)| {
            let mut node = Node::new(id, place, &peers.join(","), &dir, flags);
            prepare(&mut node);
            node
        });
        Cluster {
            nodes: nodes.collect(),
            watchdog: Some(Watchdog::start(&dir)),
            dir,
        }
    }

    /// Cancels the test timeout, for a cluster that is shared or runs for a configured time.
    pub fn disable_timeout(&mut self) {
        self.watchdog = None;
    }

    /// Adds a broker on the IPv6 loopback address. Its `peers` contain only broker `seed`, by host
    /// name.
    pub fn add(&mut self, seed: i32) -> i32 {
        let id = self.start_new(seed);
        self.wait_ready();
        id
    }

    /// Like [`Cluster::add`], but does not wait for any broker.
    pub fn start_new(&mut self, seed: i32) -> i32 {
        let ports = free_ports(3);
        let at = |port: u16| format!("[::1]:{port}");
        let place = Place {
            client: at(ports[0]),
            peer: at(ports[1]),
            http: at(ports[2]),
            namespace: None,
        };
        let id = self.nodes.len() as i32 + 1;
        let other = self.node(seed).place.peer.replace("127.0.0.1", "localhost");
        let peers = format!("{seed}@{other},{id}@{}", place.peer);
        let mut node = Node::new(id, place, &peers, &self.dir, &[]);
        node.start();
        self.nodes.push(node);
        id
    }

    /// Runs a command, whose words are separated by spaces, against one broker.
    pub fn cli(&self, via: i32, line: &str) -> std::process::Output {
        let mut command = std::process::Command::new(drave());
        command
            .args(line.split(' '))
            .args(["--bootstrap", &self.address(via)]);
        command.output().expect("drave runs")
    }

    /// The voters of the metadata according to one broker, in ascending order.
    pub fn voters(&self, via: i32) -> Vec<i64> {
        let status = replication::status(&self.address(via)).unwrap_or_default();
        let voters = status["voters"].as_array().into_iter().flatten();
        let mut voters: Vec<i64> = voters.filter_map(|it| it.as_i64()).collect();
        voters.sort_unstable();
        voters
    }

    /// Client address of a broker.
    pub fn address(&self, id: i32) -> String {
        self.node(id).address()
    }

    /// Client addresses of all brokers.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(Node::address).collect()
    }

    /// Bootstrap addresses of all brokers.
    pub fn bootstrap(&self) -> String {
        self.addresses().join(",")
    }

    /// Bootstrap addresses of all brokers except one.
    pub fn bootstrap_without(&self, id: i32) -> String {
        let others = self.nodes.iter().filter(|node| node.id != id);
        others.map(Node::address).collect::<Vec<_>>().join(",")
    }

    pub fn kafka(&self) -> Kafka {
        Kafka::new(&self.bootstrap())
    }

    /// A client for the schema registry listener of a broker.
    pub fn registry(&self, id: i32) -> Registry {
        Registry::at(&self.node(id).flag("schema-registry-listen"))
    }

    /// Folder with the brokers' data and logs.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn node(&self, id: i32) -> &Node {
        &self.nodes[id as usize - 1]
    }

    pub fn node_mut(&mut self, id: i32) -> &mut Node {
        &mut self.nodes[id as usize - 1]
    }

    pub fn nodes_mut(&mut self) -> &mut [Node] {
        &mut self.nodes
    }

    /// Waits until every broker lists all brokers.
    pub fn wait_ready(&mut self) {
        let deadline = Instant::now() + Duration::from_secs(START_SECONDS);
        let count = self.nodes.len();
        for node in &mut self.nodes {
            let kafka = Kafka::new(&node.address());
            while kafka
                .metadata(&[])
                .map_or(0, |metadata| metadata.brokers.len())
                < count
            {
                if let Some(status) = node.exit_status() {
                    panic!("broker {} exited unexpectedly: {status}", node.id);
                }
                assert!(
                    Instant::now() < deadline,
                    "broker {} does not show {count} brokers",
                    node.id
                );
                std::thread::sleep(Duration::from_millis(50));
            }
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let timed_out = self.watchdog.take().and_then(|it| it.failure());
        for node in &mut self.nodes {
            node.kill();
        }
        let is_panicking = std::thread::panicking();
        if is_panicking || timed_out.is_some() {
            self.nodes.iter().for_each(|node| show_log(&node.log()));
        } else {
            fs::remove_dir_all(&self.dir).ok();
        }
        if let Some(message) = timed_out {
            assert!(is_panicking, "{message}");
        }
    }
}

/// Prints the last lines of a log.
fn show_log(path: &Path) {
    let log = fs::read_to_string(path).unwrap_or_default();
    let lines: Vec<_> = log.lines().collect();
    eprintln!("---- the end of {}", path.display());
    eprintln!(
        "{}",
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    );
}

/// Sends a signal with the tool `kill`. After `STOP`, waits until the process has stopped, because
/// its threads continue until one of them is scheduled to handle the signal.
pub fn signal(name: &str, pid: u32) {
    let sent = Command::new("kill")
        .arg(format!("-{name}"))
        .arg(pid.to_string())
        .status()
        .expect("kill runs");
    assert!(sent.success(), "kill -{name} {pid}: {sent}");
    if name == "STOP" {
        kafka::eventually("all threads to stop", || is_stopped(pid).then_some(()));
    }
}

/// Whether every thread of a process is stopped or has exited.
fn is_stopped(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the process");
    threads.flatten().all(|thread| {
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        let state = stat.rsplit_once(") ").map(|(_, fields)| fields);
        state.is_none_or(|state| state.starts_with(['T', 'Z', 'X']))
    })
}

/// Reports that a test can't run on this machine; `scripts/test` counts it as skipped. Writes to
/// the process's standard error, because the test runner hides the output of successful tests.
pub fn skipped(what: &str, why: &str) {
    let line = format!("\nskipped test: {what}: {why}\n");
    std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes()).expect("standard error");
}

/// The binary under test: `TEST_PROGRAM`, else the one that was built with the tests.
pub fn drave() -> &'static Path {
    static BINARY: LazyLock<PathBuf> = LazyLock::new(|| {
        let given = std::env::var_os("TEST_PROGRAM");
        // Cargo sets `CARGO_BIN_EXE_drave` only for the tests of the root package.
        // Test programs are in `build/PACKAGE/HASH/out`, and `build` is next to the binary.
        let built = || {
            let test = std::env::current_exe().expect("the test program");
            let build = test.ancestors().nth(4).expect("Cargo's build folder");
            build.with_file_name("drave")
        };
        given.map_or_else(built, PathBuf::from)
    });
    &BINARY
}

/// Name of the running test program, such as `system`, without the hash that Cargo appends.
fn suite() -> String {
    let test = std::env::current_exe().expect("the test program");
    let file = test.file_name().unwrap_or_default().to_string_lossy();
    file.split('-').next().unwrap_or_default().to_owned()
}
