//! Clusters of `drave` processes on loopback, for system tests.
//!
//! Dropping a [`Cluster`] ends its processes. After a failed test it prints the last lines of every
//! broker's log and keeps the cluster's folder. With `DRAVE_TEST_BOOTSTRAP=HOST:PORT,…`, tests that
//! only use the Kafka protocol run against an existing cluster, for example of Apache Kafka, which
//! is how these tests were validated.
#![allow(
    dead_code,
    unused_imports,
    unreachable_pub,
    missing_docs,
    reason = "each test program uses its part of the helpers, and codes need no more than their names"
)]

pub mod batch;
pub mod damage;
pub mod filler;
pub mod groups;
pub mod kafka;
pub mod keyed;
pub mod keyed_writer;
pub mod latency;
pub mod ledger;
pub mod moves;
pub mod plot;
pub mod ports;
mod shared;
pub mod small_disk;
pub mod transactions;
mod watchdog;
pub mod whole;
pub mod wire;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use drave_storage::DiskSpace;

use drave_bench::network::Network;
use kafka::Kafka;
use ports::free_ports;
pub use shared::{Shared, Target, shared};
use watchdog::Watchdog;

/// Time limit for the start of a cluster.
const START_SECONDS: u64 = 60;
/// Number of lines printed of each log after a failure.
const LOG_LINES: usize = 50;

/// Waits until no other test of this program runs that needs the whole machine. The next one starts when the guard is dropped.
pub fn alone() -> MutexGuard<'static, ()> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let free = ONE_AT_A_TIME.lock();
    free.unwrap_or_else(PoisonError::into_inner) // a test that failed is over too
}

/// A cluster of brokers with ids from 1.
pub struct Cluster {
    nodes: Vec<Node>,
    dir: PathBuf,
    watchdog: Option<Watchdog>,
}

/// One broker.
pub struct Node {
    pub id: i32,
    place: Place,
    flags: Vec<String>,
    program: PathBuf,
    /// Hard limit of open files; `None`: that of the test.
    open_files: Option<u32>,
    /// Offset of its wall clock in the format of libfaketime.
    clock_ahead: Option<String>,
    /// Bug on purpose, in a build that has any.
    planted_bug: Option<String>,
    dir: PathBuf,
    process: Option<Child>,
}

/// Addresses of a broker, and its network namespace if it has one.
struct Place {
    client: String,
    peer: String,
    http: String,
    namespace: Option<String>,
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

    /// Starts `count` brokers of another executable than the one under test.
    pub fn start_program(program: &Path, count: u16) -> Cluster {
        Cluster::start_at(Cluster::loopback(count), &[], |node| {
            node.set_program(program)
        })
    }

    /// Like [`Cluster::start_with`], with a hard limit for each broker's open files.
    pub fn start_with_open_files(count: u16, flags: &[&str], open_files: u32) -> Cluster {
        Cluster::start_at(Cluster::loopback(count), flags, |node| {
            node.open_files = Some(open_files);
        })
    }

    /// Such brokers, before they start.
    pub fn prepared(count: u16, flags: &[&str]) -> Cluster {
        Cluster::at(Cluster::loopback(count), flags, |_| ())
    }

    /// Starts brokers on loopback, each on a copy of the data directory that `disks` has under its id.
    pub fn start_on_copies(count: u16, disks: &Path) -> Cluster {
        Cluster::on_copies(count, disks).start_all()
    }

    /// Such brokers, before they start.
    pub fn on_copies(count: u16, disks: &Path) -> Cluster {
        Cluster::at(Cluster::loopback(count), &[], |node| {
            damage::copy(&disks.join(node.id.to_string()), &node.data());
        })
    }

    fn loopback(count: u16) -> Vec<Place> {
        // All at once, so that no port is chosen twice.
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

    /// Adds a broker on the IPv6 loopback address. Its `peers` contain only broker `told`, by host
    /// name.
    pub fn add(&mut self, told: i32) -> i32 {
        let ports = free_ports(3);
        let at = |port: u16| format!("[::1]:{port}");
        let place = Place {
            client: at(ports[0]),
            peer: at(ports[1]),
            http: at(ports[2]),
            namespace: None,
        };
        let id = self.nodes.len() as i32 + 1;
        let other = self.node(told).place.peer.replace("127.0.0.1", "localhost");
        let peers = format!("{told}@{other},{id}@{}", place.peer);
        let mut node = Node::new(id, place, &peers, &self.dir, &[]);
        node.start();
        self.nodes.push(node);
        self.wait_ready();
        id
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
                    panic!("broker {} ended by itself: {status}", node.id);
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

/// Whether the disk that the brokers share is so full that the default limit would keep replicas
/// from moving.
fn is_host_disk_crowded() -> bool {
    let path = std::env::temp_dir();
    let space = DiskSpace::at(&path).expect("the size of the disk");
    let privileged = DiskSpace::privileged_bytes(&path).expect("the size of the disk");
    space.free < (space.total - privileged) / 10 * 3
}

impl Node {
    fn new(id: i32, place: Place, peers: &str, dir: &Path, flags: &[&str]) -> Node {
        let dir = dir.join(format!("node{id}"));
        let mut all = vec![
            format!("--node-id={id}"),
            format!("--listen={}", place.client),
            format!("--advertise={}", place.client),
            format!("--peer-listen={}", place.peer),
            format!("--http-listen={}", place.http),
            format!("--peers={peers}"),
            format!("--data={}", dir.join("data").display()),
            "--group-initial-rebalance-delay-ms=0".to_owned(),
            "--log=info,openraft=warn".to_owned(),
        ];
        all.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let limit = "--balancer-disk-max-load=";
        if is_host_disk_crowded() && !flags.iter().any(|flag| flag.starts_with(limit)) {
            all.push(format!("{limit}1"));
        }
        Node {
            id,
            place,
            flags: all,
            program: drave().to_owned(),
            open_files: None,
            clock_ahead: None,
            planted_bug: None,
            dir,
            process: None,
        }
    }

    /// Changes the executable for the next start.
    pub fn set_program(&mut self, program: &Path) {
        self.program = program.to_owned();
    }

    /// Changes a flag for the next start.
    pub fn set_flag(&mut self, name: &str, value: &str) {
        self.remove_flag(name);
        self.flags.push(format!("--{name}={value}"));
    }

    /// Leaves a flag out at the next start.
    pub fn remove_flag(&mut self, name: &str) {
        let flag = format!("--{name}=");
        self.flags.retain(|set| !set.starts_with(&flag));
    }

    /// Leaves a flag out of the next start.
    pub fn unset_flag(&mut self, name: &str) {
        let flag = format!("--{name}=");
        self.flags.retain(|set| !set.starts_with(&flag));
    }

    /// Moves the broker to another network namespace for the next start. The other brokers'
    /// `peers` keep the old address.
    pub fn move_to(&mut self, network: &Network, part: u32) {
        let client = format!("{}:9092", network.client_host(part));
        let peer = format!("{}:9093", network.peer_host(part));
        let peers = self.flag("peers").replace(&self.place.peer, &peer);
        self.set_flag("peers", &peers);
        self.set_flag("listen", &client);
        self.set_flag("advertise", &client);
        self.set_flag("peer-listen", &peer);
        self.place.client = client;
        self.place.peer = peer;
        self.place.namespace = Some(network.namespace(part));
    }

    /// Changes the port for peers for the next start. The other brokers' `peers` keep the old
    /// address.
    pub fn move_peer_listener(&mut self) {
        let peer = format!("127.0.0.1:{}", free_ports(1)[0]);
        let peers = self.flag("peers").replace(&self.place.peer, &peer);
        self.set_flag("peers", &peers);
        self.set_flag("peer-listen", &peer);
        self.place.peer = peer;
    }

    /// Value of a flag.
    pub fn flag(&self, name: &str) -> String {
        let flag = format!("--{name}=");
        let mut values = self.flags.iter().filter_map(|set| set.strip_prefix(&flag));
        values.next().expect("the flag is given").to_owned()
    }

    /// Client address.
    pub fn address(&self) -> String {
        self.place.client.clone()
    }

    /// Address for `/health` and `/metrics`.
    pub fn http(&self) -> String {
        self.place.http.clone()
    }

    /// Address for other brokers.
    pub fn peer(&self) -> String {
        self.place.peer.clone()
    }

    /// Data directory.
    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Log file.
    pub fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Flags of the next start.
    pub fn flags(&self) -> &[String] {
        &self.flags
    }

    pub fn pid(&self) -> u32 {
        self.process.as_ref().expect("the broker runs").id()
    }

    /// Starts the process without waiting until it is ready.
    pub fn start(&mut self) {
        assert!(self.process.is_none(), "broker {} runs already", self.id);
        fs::create_dir_all(&self.dir).expect("the broker's folder");
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log())
            .expect("the broker's log");
        let mut command = match &self.place.namespace {
            // `ip netns exec` replaces itself with the broker, so the process id stays the
            // same.
            Some(namespace) => {
                let mut command = Command::new("ip");
                command
                    .args(["netns", "exec", namespace])
                    .arg(&self.program);
                command
            }
            None => match self.open_files {
                Some(open_files) => {
                    let mut command = Command::new("sh");
                    let script = format!("ulimit -n {open_files} && exec \"$0\" \"$@\"");
                    command.arg("-c").arg(script).arg(&self.program);
                    command
                }
                None => Command::new(&self.program),
            },
        };
        if let Some(ahead) = &self.clock_ahead {
            command.env("LD_PRELOAD", faketime());
            command.env("FAKETIME", ahead);
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
            command.env("FAKETIME_FORCE_MONOTONIC_FIX", "0");
        }
        if let Some(bug) = &self.planted_bug {
            command.env("DRAVE_PLANTED_BUG", bug);
        }
        let process = command
            .arg("server")
            .args(&self.flags)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the broker's log"))
            .stderr(log)
            .spawn();
        self.process = Some(process.expect("the built binary starts"));
    }

    /// Sets the wall clock ahead for the next start, for example by `+3d`, or back by `-3d`.
    pub fn set_clock_ahead(&mut self, ahead: &str) {
        self.clock_ahead = Some(ahead.to_owned());
    }

    /// Plants a bug for the next starts.
    pub fn set_planted_bug(&mut self, name: Option<&str>) {
        self.planted_bug = name.map(str::to_owned);
    }

    /// Sends SIGKILL and waits until the process has ended.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().ok();
            process.wait().ok();
        }
    }

    /// Sends SIGTERM and waits until the process has ended.
    pub fn terminate(&mut self) -> ExitStatus {
        signal("TERM", self.pid());
        self.wait()
    }

    /// Waits until a process that was told to stop has ended.
    pub fn wait(&mut self) -> ExitStatus {
        let mut process = self.process.take().expect("the broker runs");
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            if let Some(status) = process.try_wait().expect("the broker's status") {
                return status;
            }
            if Instant::now() >= deadline {
                process.kill().ok();
                process.wait().ok();
                panic!("broker {} did not stop within 30 s of SIGTERM", self.id);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Whether it was started and not yet stopped by the test.
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// The exit status, if the process has ended by itself.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process
            .as_mut()?
            .try_wait()
            .expect("the broker's status")
    }

    /// Response to `GET /metrics`.
    pub fn metrics(&self) -> String {
        let mut socket = TcpStream::connect(&self.place.http).expect("the http listener");
        let request = b"GET /metrics HTTP/1.1\r\nHost: drave\r\nConnection: close\r\n\r\n";
        socket.write_all(request).expect("asked");
        let mut answer = String::new();
        socket.read_to_string(&mut answer).expect("answered");
        answer
    }

    /// Value of a series without labels in `/metrics`.
    pub fn metric(&self, name: &str) -> f64 {
        let metrics = self.metrics();
        let value = (metrics.lines()).find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let value = value.unwrap_or_else(|| panic!("there is no metric {name}"));
        value.parse().expect("a number")
    }

    /// CPU time used by the process, in seconds.
    pub fn cpu_seconds(&self) -> f64 {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.pid())).expect("the broker");
        // The process name is in parentheses. User and system time are the 12th and 13th field
        // after it, in 1/100 s.
        let (_, fields) = stat.rsplit_once(')').expect("the process's name");
        let fields: Vec<&str> = fields.split_whitespace().collect();
        let ticks = |field: usize| fields[field].parse::<f64>().expect("a number");
        (ticks(11) + ticks(12)) / 100.0
    }

    /// Resident memory of the process, in bytes.
    pub fn resident_bytes(&self) -> u64 {
        let status =
            fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("the broker runs");
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))
            .expect("VmRSS");
        line.trim()
            .trim_end_matches(" kB")
            .parse::<u64>()
            .expect("a number")
            * 1024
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

/// Sends a signal with the tool `kill`.
pub fn signal(name: &str, pid: u32) {
    let sent = Command::new("kill")
        .arg(format!("-{name}"))
        .arg(pid.to_string())
        .status()
        .expect("kill runs");
    assert!(sent.success(), "kill -{name} {pid}: {sent}");
}

/// Reports that a test can't run on this machine; `scripts/test` counts it as skipped. Writes to
/// the process's standard error, because the test runner hides the output of successful tests.
pub fn skipped(what: &str, why: &str) {
    let line = format!("\nskipped test: {what}: {why}\n");
    std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes()).expect("standard error");
}

/// The binary under test: `TEST_PROGRAM`, else the one that was built with the tests.
pub fn drave() -> &'static Path {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| {
        let given = std::env::var_os("TEST_PROGRAM");
        given.map_or_else(|| env!("CARGO_BIN_EXE_drave").into(), PathBuf::from)
    });
    &PROGRAM
}

/// The libfaketime library.
fn faketime() -> PathBuf {
    let folders = fs::read_dir("/usr/lib").expect("/usr/lib").flatten();
    let mut files = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
    files.find(|file| file.exists()).expect("libfaketime")
}
