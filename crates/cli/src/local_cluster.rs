//! Starts and stops the broker processes of a local cluster, and keeps their process ids in a file.
//!
//! `DATA/node-N/data` is a broker's data directory, and `DATA/node-N/log` is its log file.
//! `DATA/cluster.json` lists the running processes with their start times, so that a reused process
//! id is detected.

use std::fs::DirBuilder;
use std::fs::{File, OpenOptions};
use std::net::TcpListener;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use drave_client::Cluster;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::local_bucket;
use super::secrets::Secrets;

/// A file in the cluster's directory that requests a restart of exited brokers.
const START_FILE: &str = "start";
/// Distance between the ports of two brokers.
pub(crate) const PORTS_PER_NODE: u16 = 10;

const SESSION_FIELD: usize = 6;
const START_TIME_FIELD: usize = 22;

/// Retry timeout for this command's own requests.
const CLIENT_RETRY: Duration = Duration::from_secs(30);

/// How long to wait for ports, which a killed process does not release immediately.
const PORTS_FREED_AFTER: Duration = Duration::from_secs(5);

/// A local cluster in which only some brokers are running.
pub(crate) struct Partial {
    pub(crate) running: Running,
    /// Ids of the brokers that have exited.
    pub(crate) missing: Vec<u32>,
}

/// Contents of `cluster.json`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Running {
    /// Port of the first broker.
    pub(crate) base_port: u16,
    /// Process of `drave up`; `None` if the brokers are detached.
    pub(crate) supervisor: Option<Process>,
    pub(crate) processes: Vec<Process>,
}

impl Running {
    /// Whether a `drave up` process supervises the brokers.
    pub(crate) fn is_supervised(&self) -> bool {
        self.supervisor.as_ref().is_some_and(Process::is_alive)
    }
}

/// A process, identified by its id and start time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    /// Broker id; 0 for the supervisor.
    pub(crate) node: u32,
    pub(crate) pid: u32,
    /// Start time in clock ticks since boot.
    started: u64,
    /// The port on which the broker serves the schema registry.
    #[serde(default)]
    registry_port: Option<u16>,
    /// The port on which the broker serves HTTP produce.
    #[serde(default)]
    rest_port: Option<u16>,
}

impl Process {
    fn new(node: u32, pid: u32) -> anyhow::Result<Process> {
        let started = start_time(pid).with_context(|| format!("node {node} exited immediately"))?;
        Ok(Process {
            node,
            pid,
            started,
            registry_port: None,
            rest_port: None,
        })
    }

    /// The process with this id, if it runs.
    pub(crate) fn of(pid: u32) -> Option<Process> {
        Process::new(0, pid).ok()
    }

    /// The parent of this process. `None` if it has exited or is outside the container.
    pub(crate) fn parent() -> Option<Process> {
        let (this, parent) = (std::process::id(), std::os::unix::process::parent_id());
        let session = |pid| stat_field(pid, SESSION_FIELD);
        // A process whose parent has exited is adopted by a process in another session.
        let is_original = [Some(this.into()), session(parent)].contains(&session(this));
        Process::of(parent).filter(|_| is_original)
    }

    pub(crate) fn this() -> anyhow::Result<Process> {
        Process::new(0, std::process::id())
    }

    pub(crate) fn is_alive(&self) -> bool {
        start_time(self.pid) == Some(self.started)
    }

    /// Sends a signal, unless the process has exited.
    pub(crate) fn signal(&self, signal: Signal) {
        if self.is_alive()
            && let Some(pid) = i32::try_from(self.pid).ok().and_then(Pid::from_raw)
        {
            // Fails if the process has exited in the meantime.
            kill_process(pid, signal).ok();
        }
    }
}

fn start_time(pid: u32) -> Option<u64> {
    stat_field(pid, START_TIME_FIELD)
}

/// A field of `/proc/PID/stat`, counted from 1. `None` if the process is gone or a zombie.
fn stat_field(pid: u32, number: usize) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat[stat.rfind(')')? + 1..].split_whitespace();
    if fields.next()? == "Z" {
        return None;
    }
    fields.nth(number - 4)?.parse().ok()
}

/// Directory of a local cluster, `--data`.
pub(crate) struct Directory(pub(crate) PathBuf);

impl Directory {
    fn file(&self) -> PathBuf {
        self.0.join("cluster.json")
    }

    /// Requests that the supervisor restart the brokers that have exited.
    /// [`Directory::take_restart_request`] consumes the request.
    pub(crate) fn request_restart(&self) -> anyhow::Result<()> {
        let file = self.0.join(START_FILE);
        std::fs::write(&file, "").with_context(|| format!("{}", file.display()))
    }

    /// Consumes a pending restart request, and returns whether there was one.
    pub(crate) fn take_restart_request(&self) -> bool {
        std::fs::remove_file(self.0.join(START_FILE)).is_ok()
    }

    pub(crate) fn log(&self, node: u32) -> PathBuf {
        self.0.join(format!("node-{node}")).join("log")
    }

    /// Number of brokers that have data in the directory.
    pub(crate) fn nodes(&self) -> u32 {
        let has_data = |node: &u32| self.0.join(format!("node-{node}")).join("data").exists();
        (1..).take_while(has_data).count() as u32
    }

    /// Reads `cluster.json`. The processes may have exited.
    pub(crate) fn running(&self) -> anyhow::Result<Option<Running>> {
        let shown = || self.file().display().to_string();
        match std::fs::read(self.file()) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).with_context(shown),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(shown),
        }
    }

    /// Replaces `cluster.json` atomically.
    pub(crate) fn save(&self, running: &Running) -> anyhow::Result<()> {
        let new = self.0.join("cluster.json.new");
        std::fs::write(&new, serde_json::to_vec_pretty(running)?)
            .and_then(|()| std::fs::rename(&new, self.file()))
            .with_context(|| format!("{}", self.file().display()))
    }

    /// Deletes `cluster.json`.
    pub(crate) fn forget(&self) {
        drop(std::fs::remove_file(self.file()));
    }
}

/// Settings of a local cluster.
pub(crate) struct Plan {
    pub(crate) directory: Directory,
    pub(crate) nodes: u32,
    pub(crate) base_port: u16,
    /// Keys and passwords, if the cluster requires authentication.
    pub(crate) secrets: Option<Secrets>,
    pub(crate) lifetime: Lifetime,
}

/// How long the brokers of a local cluster and their data exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifetime {
    /// The brokers stop when this process exits, and their data stays.
    Supervised,
    /// The brokers continue to run after this process has exited.
    Detached,
    /// The brokers stop when this process exits, and their data is removed.
    Temporary,
}

impl Plan {
    /// Client address of a broker.
    pub(crate) fn address(&self, node: u32) -> String {
        format!("127.0.0.1:{}", self.port(node, 0))
    }

    pub(crate) fn console(&self) -> String {
        self.url(self.port(1, 2))
    }

    fn url(&self, port: u16) -> String {
        let scheme = if self.secrets.is_some() {
            "https"
        } else {
            "http"
        };
        format!("{scheme}://localhost:{port}")
    }

    /// The schema registry URL of the first broker that runs a registry.
    pub(crate) fn registry(&self) -> anyhow::Result<Option<String>> {
        self.first_url(|it| it.registry_port)
    }

    /// The URL for HTTP produce of the first broker that serves it.
    pub(crate) fn rest(&self) -> anyhow::Result<Option<String>> {
        self.first_url(|it| it.rest_port)
    }

    fn first_url(&self, port: fn(Process) -> Option<u16>) -> anyhow::Result<Option<String>> {
        let processes = self.directory.running()?.map(|it| it.processes);
        let mut processes = processes.into_iter().flatten();
        Ok(processes.find_map(port).map(|it| self.url(it)))
    }

    /// Returns the port of an optional listener, at `offset` from the client port. `None` if the
    /// port is in use: the broker then runs without the `service`.
    fn free_port(&self, node: u32, offset: u16, service: &str) -> Option<u16> {
        let port = self.port(node, 0).checked_add(offset)?;
        let free = wait_for_port(port, Duration::ZERO).inspect_err(|error| {
            eprintln!(
                "warning: node {node} serves no {service}, because port {port} is not \
                 available: {error}"
            );
        });
        free.ok().map(|()| port)
    }

    pub(crate) fn client(&self, bootstrap: &str) -> anyhow::Result<Cluster> {
        let security = self.secrets.as_ref().map(Secrets::security).transpose()?;
        let security = security.unwrap_or_default();
        Ok(Cluster::secured(
            bootstrap,
            "drave-up",
            CLIENT_RETRY,
            security,
        ))
    }

    /// Client addresses of all brokers.
    pub(crate) fn bootstrap(&self) -> String {
        (1..=self.nodes)
            .map(|node| self.address(node))
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Port of a broker; `which` is 0 for clients, 1 for peers, 2 for HTTP.
    pub(crate) fn port(&self, node: u32, which: u16) -> u16 {
        self.base_port + (node as u16 - 1) * PORTS_PER_NODE + which
    }

    pub(crate) fn is_detached(&self) -> bool {
        self.lifetime == Lifetime::Detached
    }

    pub(crate) fn check_nodes(&self) -> anyhow::Result<()> {
        if !(1..=64).contains(&self.nodes) {
            bail!("--nodes must be from 1 to 64");
        }
        Ok(())
    }

    /// Validates the settings, the directory and the ports of the brokers to start, before anything
    /// is changed. If some brokers are already running, returns which ones are missing.
    pub(crate) fn check(&mut self) -> anyhow::Result<Option<Partial>> {
        self.check_nodes()?;
        let last = u32::from(self.base_port) + (self.nodes - 1) * u32::from(PORTS_PER_NODE) + 2;
        if self.base_port < 1 || last > u32::from(u16::MAX) {
            bail!(
                "--base-port {}: the ports of {} nodes must be in the range 1 to 65535",
                self.base_port,
                self.nodes
            );
        }
        let data = self.directory.0.display();
        match self.directory.nodes() {
            0 => {}
            nodes if nodes == self.nodes => {}
            nodes => bail!(
                "{data} holds a cluster of {nodes} nodes, but --nodes is {}",
                self.nodes
            ),
        }
        let partial = self.partial()?;
        if let Some(partial) = &partial {
            self.base_port = partial.running.base_port;
        }
        let (missing, patience) = match &partial {
            None => ((1..=self.nodes).collect(), Duration::ZERO),
            // The supervisor starts the missing brokers.
            Some(partial) if partial.running.is_supervised() => (Vec::new(), Duration::ZERO),
            Some(partial) => (partial.missing.clone(), PORTS_FREED_AFTER),
        };
        for node in missing {
            for which in 0..3 {
                let port = self.port(node, which);
                wait_for_port(port, patience).with_context(|| {
                    format!("port {port} is not available (choose other ports with --base-port)")
                })?;
            }
        }
        Ok(partial)
    }

    /// Returns the cluster's state if only some brokers are running. Fails if all are running.
    fn partial(&self) -> anyhow::Result<Option<Partial>> {
        let Some(mut running) = self.directory.running()? else {
            return Ok(None);
        };
        running.processes.retain(Process::is_alive);
        let Some(first) = running.processes.first() else {
            return Ok(None);
        };
        let runs = |node: &u32| {
            running
                .processes
                .iter()
                .any(|process| process.node == *node)
        };
        let missing: Vec<u32> = (1..=self.nodes).filter(|node| !runs(node)).collect();
        let data = self.directory.0.display();
        if missing.is_empty() {
            bail!(
                "{data} is in use: node {} runs as process {}; \
                   stop it with `drave down --data {data}`",
                first.node,
                first.pid
            );
        }
        Ok(Some(Partial { running, missing }))
    }

    /// Starts a broker process on new or existing data.
    pub(crate) fn start(&self, node: u32) -> anyhow::Result<(Process, Child)> {
        let home = self.directory.0.join(format!("node-{node}"));
        let data = home.join("data");
        DirBuilder::new()
            .recursive(true)
            .mode(0o770)
            .create(&data)
            .with_context(|| format!("{}", data.display()))?;
        let log = open_log(&self.directory.log(node))?;
        let peers = (1..=self.nodes).map(|node| format!("{node}@127.0.0.1:{}", self.port(node, 1)));
        let executable = std::env::current_exe().context("cannot locate the drave binary")?;
        let registry_port = self.free_port(node, 3, "schema registry");
        let rest_port = self.free_port(node, 4, "HTTP produce");
        let mut command = Command::new(executable);
        command
            .arg("server")
            .args(["--node-id", &node.to_string()])
            .args(["--listen", &self.address(node)])
            .args([
                "--peer-listen",
                &format!("127.0.0.1:{}", self.port(node, 1)),
            ])
            .args([
                "--http-listen",
                &format!("127.0.0.1:{}", self.port(node, 2)),
            ])
            .args(registry_port.map(|port| format!("--schema-registry-listen=127.0.0.1:{port}")))
            .args(rest_port.map(|port| format!("--rest-listen=127.0.0.1:{port}")))
            .args(rest_port.map(|_| "--rest-consume-enable=true"))
            .args(["--peers", &peers.collect::<Vec<_>>().join(",")])
            .args(["--local-brokers", &self.nodes.to_string()])
            .args(["--group-initial-rebalance-delay-ms", "0"])
            .args(self.secrets.iter().flat_map(|secrets| secrets.flags(node)))
            .args(local_bucket::saved(&self.directory.0)?.map(|url| local_bucket::flag(&url)))
            .arg("--data")
            .arg(&data)
            .stdout(Stdio::null())
            .stderr(log);
        if self.lifetime == Lifetime::Temporary {
            command.arg("--disk-ballast-enable=false");
        }
        if self.is_detached() {
            command.arg("--new-session").stdin(Stdio::null());
        } else {
            // A Ctrl-C in the terminal must only reach the supervisor.
            command
                .arg("--stop-on-stdin-end")
                .stdin(Stdio::piped())
                .process_group(0);
        }
        let child = command
            .spawn()
            .with_context(|| format!("failed to start node {node}"))?;
        let process = Process {
            registry_port,
            rest_port,
            ..Process::new(node, child.id())?
        };
        Ok((process, child))
    }
}

fn wait_for_port(port: u16, patience: Duration) -> std::io::Result<()> {
    let deadline = Instant::now() + patience;
    loop {
        match TcpListener::bind(("127.0.0.1", port)) {
            Ok(_) => return Ok(()),
            Err(error) if Instant::now() >= deadline => return Err(error),
            Err(_) => std::thread::sleep(Duration::from_millis(50)),
        }
    }
}

fn open_log(path: &Path) -> anyhow::Result<File> {
    let file = OpenOptions::new().create(true).append(true).open(path);
    file.with_context(|| format!("{}", path.display()))
}

/// Last line of a broker's log, which usually explains why the broker exited.
pub(crate) fn last_line(log: &Path) -> String {
    let bytes = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let last = text.lines().last().unwrap_or("its log is empty");
    last.strip_prefix("error: ").unwrap_or(last).to_owned()
}

/// Sends SIGTERM to all processes, and SIGKILL to those that still run after the timeout.
/// Returns the ids of killed brokers.
pub(crate) async fn stop(processes: &[Process], timeout: Duration) -> Vec<u32> {
    for process in processes {
        process.signal(Signal::TERM);
    }
    let deadline = Instant::now() + timeout;
    while processes.iter().any(Process::is_alive) && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let mut killed = Vec::new();
    for process in processes.iter().filter(|process| process.is_alive()) {
        process.signal(Signal::KILL);
        killed.push(process.node);
    }
    killed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_pid_is_not_mistaken_for_a_broker() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let process = Process::new(1, child.id()).unwrap();
        assert!(process.is_alive());
        let other = Process {
            started: process.started + 1,
            ..process.clone()
        };
        assert!(!other.is_alive());
        other.signal(Signal::KILL);
        assert!(process.is_alive(), "a process that is not ours was killed");
        process.signal(Signal::KILL);
        child.wait().unwrap();
        assert!(!process.is_alive());
    }

    /// Why a cluster of 1 broker cannot start.
    fn refusal(data: &Path, base_port: u16) -> String {
        let mut plan = Plan {
            directory: Directory(data.to_owned()),
            nodes: 1,
            base_port,
            lifetime: Lifetime::Supervised,
            secrets: None,
        };
        plan.check().err().unwrap().to_string()
    }

    #[test]
    fn a_directory_with_a_different_broker_count_is_rejected() {
        let data = tempfile::tempdir().unwrap();
        for node in 1..=3 {
            std::fs::create_dir_all(data.path().join(format!("node-{node}/data"))).unwrap();
        }
        let refused = refusal(data.path(), 39_092);
        assert!(
            refused.contains("a cluster of 3 nodes, but --nodes is 1"),
            "{refused}"
        );
    }

    #[test]
    fn the_error_for_a_port_in_use_names_the_port() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let data = tempfile::tempdir().unwrap();
        let refused = refusal(data.path(), port.min(65_000));
        assert!(
            port > 65_000 || refused.contains(&format!("port {port} ")),
            "{refused}"
        );
    }
}
