//! One broker process of a test cluster.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use drave_bench::network::Network;
use drave_storage::DiskSpace;

use super::ports::free_ports;
use super::{drave, signal, suite};

/// One broker.
pub struct Node {
    pub id: i32,
    pub(super) place: Place,
    flags: Vec<String>,
    binary: PathBuf,
    /// Hard limit of open files; `None` inherits the test's limit.
    pub(super) open_files: Option<u32>,
    /// Offset of the broker's wall clock, in the format of libfaketime.
    clock_ahead: Option<String>,
    /// The planted bug to enable, in a build that supports them.
    planted_bug: Option<String>,
    /// The home directory for the default `cluster.id.file`; `None` turns that file off.
    home: Option<PathBuf>,
    dir: PathBuf,
    process: Option<Child>,
}

/// Addresses of a broker, and its network namespace if it has one.
pub(super) struct Place {
    pub(super) client: String,
    pub(super) peer: String,
    pub(super) http: String,
    pub(super) namespace: Option<String>,
}

/// Whether the host's disk is so full that the default disk usage limit blocks reassignments.
fn is_host_disk_crowded() -> bool {
    let path = std::env::temp_dir();
    let space = DiskSpace::at(&path).expect("the size of the disk");
    let privileged = DiskSpace::privileged_bytes(&path).expect("the size of the disk");
    space.free < (space.total - privileged) / 10 * 3
}

impl Node {
    pub(super) fn new(id: i32, place: Place, peers: &str, dir: &Path, flags: &[&str]) -> Node {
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
            binary: drave().to_owned(),
            open_files: None,
            clock_ahead: None,
            planted_bug: None,
            home: None,
            dir,
            process: None,
        }
    }

    /// Replaces all flags with a configuration file. Its paths are relative to the cluster's folder.
    pub(super) fn use_file(&mut self, file: &Path) {
        self.flags = vec![format!("--config={}", file.display())];
    }

    /// Changes the executable for the next start.
    pub fn set_binary(&mut self, binary: &Path) {
        self.binary = binary.to_owned();
    }

    /// Changes a flag for the next start.
    pub fn set_flag(&mut self, name: &str, value: &str) {
        self.remove_flag(name);
        self.flags.push(format!("--{name}={value}"));
    }

    /// Adds a schema registry listener for the next start.
    pub fn enable_registry(&mut self) {
        let address = format!("127.0.0.1:{}", free_ports(1)[0]);
        self.set_flag("schema-registry-listen", &address);
    }

    /// Leaves a flag out at the next start.
    pub fn remove_flag(&mut self, name: &str) {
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
            // `ip netns exec` replaces itself with the broker, so the pid stays the same.
            Some(namespace) => {
                let mut command = Command::new("ip");
                command.args(["netns", "exec", namespace]).arg(&self.binary);
                command
            }
            None => match self.open_files {
                Some(open_files) => {
                    let mut command = Command::new("sh");
                    let script = format!("ulimit -n {open_files} && exec \"$0\" \"$@\"");
                    command.arg("-c").arg(script).arg(&self.binary);
                    command
                }
                None => Command::new(&self.binary),
            },
        };
        if let Some(ahead) = &self.clock_ahead {
            command.env("LD_PRELOAD", faketime());
            command.env("FAKETIME", ahead);
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
            command.env("FAKETIME_FORCE_MONOTONIC_FIX", "0");
        }
        // Makes faults coincide with packing even in a short run.
        if suite() == "faults" && self.binary == drave() {
            command.env("DRAVE_PACK_INTERVAL_MS", "2000");
        }
        // Many brokers share the machine, and the tests' memory limits assume this budget.
        if self.binary == drave() {
            let bytes = drave_config::memory::default_bytes(1).min(1 << 30);
            command.env("DRAVE_MEMORY_MAX_BYTES", bytes.to_string());
        }
        if !self.flags.iter().any(|flag| flag.starts_with("--data=")) {
            command.current_dir(self.dir.parent().expect("the cluster's folder"));
        }
        if let Some(bug) = &self.planted_bug {
            command.env("DRAVE_PLANTED_BUG", bug);
        }
        match &self.home {
            Some(home) => command.env("HOME", home).env_remove("XDG_STATE_HOME"),
            None => command.env("DRAVE_CLUSTER_ID_FILE", ""),
        };
        let process = command
            .arg("server")
            .args(&self.flags)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the broker's log"))
            .stderr(log)
            .spawn();
        self.process = Some(process.expect("the built binary starts"));
    }

    /// Gives the broker the default `cluster.id.file` in this home directory, from the next start.
    pub fn set_home(&mut self, home: &Path) {
        self.home = Some(home.to_owned());
    }

    /// Sets the wall clock ahead for the next start, for example by `+3d`, or back by `-3d`.
    pub fn set_clock_ahead(&mut self, ahead: &str) {
        self.clock_ahead = Some(ahead.to_owned());
    }

    /// Enables a planted bug from the next start on. `None` disables it.
    pub fn set_planted_bug(&mut self, name: Option<&str>) {
        self.planted_bug = name.map(str::to_owned);
    }

    /// Sends SIGKILL and waits until the process has exited.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().ok();
            process.wait().ok();
        }
    }

    /// Sends SIGTERM and waits until the process has exited.
    pub fn terminate(&mut self) -> ExitStatus {
        signal("TERM", self.pid());
        self.wait()
    }

    /// Waits until a stopping process has exited.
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
                panic!("broker {} did not exit within 30 s", self.id);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Whether the test has started the broker and not stopped it yet.
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// The exit status, if the process has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process
            .as_mut()?
            .try_wait()
            .expect("the broker's status")
    }

    /// Response to `GET /metrics`.
    pub fn metrics(&self) -> String {
        self.get("/metrics")
    }

    /// Response to a GET request, with its status line and headers.
    pub fn get(&self, path: &str) -> String {
        let mut socket = TcpStream::connect(&self.place.http).expect("the http listener");
        let request = format!("GET {path} HTTP/1.1\r\nHost: drave\r\nConnection: close\r\n\r\n");
        socket.write_all(request.as_bytes()).expect("sent");
        let mut response = String::new();
        socket.read_to_string(&mut response).expect("a response");
        response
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

/// The libfaketime library.
fn faketime() -> PathBuf {
    let folders = fs::read_dir("/usr/lib").expect("/usr/lib").flatten();
    let mut files = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
    files.find(|file| file.exists()).expect("libfaketime")
}
