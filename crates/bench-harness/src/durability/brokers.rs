//! A cluster of broker processes that can be killed, stopped and restarted. It has three brokers,
//! unless a scenario needs more.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::disk::{Disk, Options};
use crate::network::{Link, Network};
use crate::proxy::{Affected, Proxy, RequestFaults};
use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use super::implementation::{self, BrokerConfig, Implementation};
use super::ports::Ports;
use super::{memory, wall_clock};
use drave_client::Cluster;

/// Number of brokers in a cluster, unless a scenario needs more.
pub(super) const BROKERS: u32 = 3;
/// Time limit for a graceful stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Broker processes of one scenario. Dropping this kills them.
#[derive(Debug)]
pub(super) struct Brokers {
    pub(super) implementation: Implementation,
    configs: Vec<BrokerConfig>,
    children: Vec<Option<Child>>,
    _ports: Ports,
    network: Option<Network>,
    /// One per broker; empty if the scenario injects no disk faults.
    disks: Vec<Disk>,
    /// One per broker; empty if the scenario injects no faults into client requests.
    proxies: Vec<Proxy>,
    /// Whether each broker has its own wall clock, which can jump.
    clocks: bool,
    /// The highest result of [`Brokers::peak_bytes`].
    peak_bytes: AtomicU64,
}

/// Parts of the environment in which a scenario injects faults, besides the processes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FaultInjection {
    /// If set, each broker runs in a network namespace whose links can drop and delay packets. The
    /// value is the seed for packet loss.
    pub(super) links: Option<u64>,
    /// The initial properties of the links, so that TCP never measures a shorter round trip.
    pub(super) initial_link: Link,
    /// Puts the data of each broker on a disk that can fail, with these options.
    pub(super) disks: Option<Options>,
    /// Capacity of these disks; `None`: unlimited.
    pub(super) disk_bytes: Option<u64>,
    /// The broker whose disk does not support hole punching.
    pub(super) without_holes: Option<u32>,
    /// Gives each broker a wall clock that can jump.
    pub(super) clocks: bool,
    /// If set, a proxy sits between clients and each broker. The value seeds request faults.
    pub(super) requests: Option<u64>,
    /// Makes brokers check for logs to compact and for expired records at short intervals.
    pub(super) cleaning: bool,
    /// Gives the brokers a shared directory as remote storage.
    pub(super) remote_storage: bool,
    /// drave's `memory.max.bytes`; `None`: the default.
    pub(super) memory_bytes: Option<u64>,
    /// Gives the brokers a listener for HTTP producers, if the implementation has one.
    pub(super) rest: bool,
    /// Number of brokers in addition to [`BROKERS`].
    pub(super) more_brokers: u32,
}

impl Brokers {
    /// Starts the brokers with empty data directories below `folder`, and waits until every broker
    /// lists all brokers.
    pub(super) async fn start(
        implementation: &Implementation,
        folder: &Path,
        fault_injection: FaultInjection,
    ) -> anyhow::Result<Brokers> {
        let count = BROKERS + fault_injection.more_brokers;
        let network = match fault_injection.links {
            Some(seed) => Some(Network::new(count, seed)?),
            None => None,
        };
        if let Some(network) = &network {
            network.set_all(fault_injection.initial_link);
        }
        let mut ports = Ports::default();
        let mut configs = configs(folder, count, network.as_ref(), &mut ports)?;
        if fault_injection.rest && implementation.has_rest() {
            for config in &mut configs {
                config.rest = Some(format!("127.0.0.1:{}", ports.reserve(0)?));
            }
        }
        let mut brokers = Brokers {
            implementation: implementation.clone(),
            children: configs.iter().map(|_| None).collect(),
            configs,
            _ports: ports,
            network,
            disks: Vec::new(),
            proxies: Vec::new(),
            clocks: fault_injection.clocks,
            peak_bytes: AtomicU64::new(0),
        };
        for config in &mut brokers.configs {
            config.cleans = fault_injection.cleaning;
            config.memory_bytes = fault_injection.memory_bytes;
            config.has_distant_peers = !fault_injection.initial_link.delay.is_zero();
            if fault_injection.remote_storage {
                let bucket = folder.join("bucket");
                let made = std::fs::create_dir_all(&bucket).and_then(|()| bucket.canonicalize());
                config.bucket = Some(made.with_context(|| format!("{}", bucket.display()))?);
            }
            let made = std::fs::create_dir_all(&config.folder);
            made.with_context(|| format!("{}", config.folder.display()))?;
            if fault_injection.clocks {
                wall_clock::set(&clock_file(config), 0)?;
            }
            if let Some(options) = fault_injection.disks {
                let at = config.folder.join("mount");
                let disk = disk(&config.folder, &at, options)?;
                disk.set_capacity(fault_injection.disk_bytes);
                disk.refuse_holes(fault_injection.without_holes == Some(config.id));
                brokers.disks.push(disk);
                config.data = at.join("data");
            }
            if let Some(seed) = fault_injection.requests {
                let seed = seed.wrapping_add(u64::from(config.id));
                let proxy = Proxy::start(config.client.clone(), seed).await?;
                config.advertised = proxy.address().to_string();
                brokers.proxies.push(proxy);
            }
        }
        // In parallel, because formatting a Kafka broker's storage takes seconds.
        std::thread::scope(|scope| {
            let all = &brokers.configs;
            let prepare = |config| scope.spawn(move || implementation.prepare(config, all));
            let prepared: Vec<_> = all.iter().map(prepare).collect();
            let mut outcomes = prepared.into_iter().map(|thread| thread.join());
            outcomes.try_for_each(|outcome| outcome.expect("preparing a broker does not panic"))
        })?;
        for id in brokers.ids() {
            brokers.start_process(id)?;
        }
        brokers.wait_started().await?;
        Ok(brokers)
    }

    pub(super) fn ids(&self) -> std::ops::RangeInclusive<u32> {
        1..=self.configs.len() as u32
    }

    pub(super) fn bootstrap(&self) -> String {
        let addresses = self.configs.iter().map(|config| config.advertised.clone());
        addresses.collect::<Vec<_>>().join(",")
    }

    /// The listeners for HTTP producers, if the scenario has any.
    pub(super) fn rest_addresses(&self) -> Vec<String> {
        Vec::from_iter(self.configs.iter().filter_map(|it| it.rest.clone()))
    }

    /// Address of a broker's client listener.
    pub(super) fn address(&self, id: u32) -> &str {
        &self.config(id).client
    }

    /// Simulated links between the brokers. Fails if the scenario runs without a simulated network.
    pub(super) fn network(&self) -> anyhow::Result<&Network> {
        self.network
            .as_ref()
            .context("this scenario runs without a simulated network")
    }

    /// Sets the request faults on the proxies of all brokers.
    pub(super) fn set_requests(&self, faults: RequestFaults) {
        for proxy in &self.proxies {
            proxy.set(faults);
        }
    }

    /// Number of client requests that the proxies have injected faults into.
    pub(super) fn affected_requests(&self) -> Affected {
        let mut all = Affected::default();
        for affected in self.proxies.iter().map(Proxy::affected) {
            all.delayed += affected.delayed;
            all.lost += affected.lost;
            all.twice += affected.twice;
        }
        all
    }

    /// The simulated disks of all brokers.
    pub(super) fn disks(&self) -> &[Disk] {
        &self.disks
    }

    /// A broker's disk. Fails if the scenario runs without simulated disks.
    pub(super) fn disk(&self, id: u32) -> anyhow::Result<&Disk> {
        self.disks
            .get(id as usize - 1)
            .context("this scenario runs without simulated disks")
    }

    pub(super) fn has_clocks(&self) -> bool {
        self.clocks
    }

    /// Sets a broker's wall clock this far ahead of the true time.
    pub(super) fn set_clock(&self, id: u32, ahead_seconds: i64) -> anyhow::Result<()> {
        wall_clock::set(&clock_file(self.config(id)), ahead_seconds)
    }

    /// Syncs all disks, so that a power cut does not undo the setup of the cluster.
    pub(super) fn sync_disks(&self) -> anyhow::Result<()> {
        for disk in &self.disks {
            disk.sync_all()?;
        }
        Ok(())
    }

    pub(super) fn data_dir(&self, id: u32) -> &Path {
        &self.config(id).data
    }

    fn config(&self, id: u32) -> &BrokerConfig {
        &self.configs[id as usize - 1]
    }

    pub(super) fn start_process(&mut self, id: u32) -> anyhow::Result<()> {
        let config = self.config(id);
        self.implementation.prepare(config, &self.configs)?;
        let arguments = self.implementation.command(config, &self.configs)?;
        let log = File::options()
            .create(true)
            .append(true)
            .open(config.folder.join("log"))
            .context("cannot open the broker's log file")?;
        // `ip netns exec` replaces itself with the broker, so the process id stays the same.
        let mut line: Vec<std::ffi::OsString> = Vec::new();
        if let Some(network) = &self.network {
            let namespace = network.namespace(id);
            line.extend(["ip", "netns", "exec", &namespace].map(Into::into));
        }
        line.extend(arguments);
        let mut words = line.into_iter();
        let program = words.next().context("the broker's command line is empty")?;
        let mut command = Command::new(program);
        if self.clocks {
            command.envs(wall_clock::environment(&clock_file(config))?);
        }
        let child = command
            .args(words)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            // A Ctrl-C in the terminal must not reach the brokers: this process stops them.
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot start broker {id}"))?;
        self.children[id as usize - 1] = Some(child);
        Ok(())
    }

    /// The highest resident memory of any broker process so far. Called before each signal, because
    /// a process that has exited reports none.
    pub(super) fn peak_bytes(&self) -> u64 {
        let running = self.children.iter().flatten();
        let peaks = running.filter_map(|child| memory::peak_bytes(child.id()));
        let peak = peaks.max().unwrap_or(0);
        peak.max(self.peak_bytes.fetch_max(peak, Ordering::Relaxed))
    }

    /// Sends SIGKILL and waits until the process has exited.
    pub(super) fn kill(&mut self, id: u32) {
        self.peak_bytes();
        if let Some(mut child) = self.children[id as usize - 1].take() {
            // Fails if the process has already exited.
            child.kill().ok();
            child.wait().ok();
        }
    }

    /// Sends SIGTERM and waits until the process has exited; kills it after [`STOP_TIMEOUT`].
    pub(super) async fn stop(&mut self, id: u32) -> anyhow::Result<()> {
        self.signal(id, Signal::TERM)?;
        let deadline = Instant::now() + STOP_TIMEOUT;
        loop {
            let Some(child) = &mut self.children[id as usize - 1] else {
                return Ok(());
            };
            if child.try_wait()?.is_some() {
                self.children[id as usize - 1] = None;
                return Ok(());
            }
            if Instant::now() > deadline {
                self.kill(id);
                bail!(
                    "broker {id} did not stop within {} s",
                    STOP_TIMEOUT.as_secs()
                );
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    pub(super) fn signal(&self, id: u32, signal: Signal) -> anyhow::Result<()> {
        self.peak_bytes();
        let child = self.children[id as usize - 1].as_ref();
        let pid = child.and_then(|child| Pid::from_raw(child.id() as i32));
        let pid = pid.with_context(|| format!("broker {id} is not running"))?;
        kill_process(pid, signal).with_context(|| format!("broker {id}"))
    }

    /// The broker's output so far.
    pub(super) fn log(&self, id: u32) -> String {
        let log = std::fs::read(self.config(id).folder.join("log")).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    /// Exit status and last log line of a broker that has exited on its own.
    pub(super) fn exit_reason(&mut self, id: u32) -> Option<String> {
        let child = self.children[id as usize - 1].as_mut()?;
        let status = child.try_wait().ok()??;
        self.children[id as usize - 1] = None;
        Some(format!("{status}: {}", self.last_log_line(id)))
    }

    fn last_log_line(&self, id: u32) -> String {
        let log = self.log(id);
        let line = log.lines().rev().find(|line| !line.trim().is_empty());
        line.unwrap_or("its log is empty").to_owned()
    }

    /// Runs `drave recover restore` on a stopped cluster, so that it can start from its restored
    /// disks in any state. Returns the command's output for the last broker, or `None` if the
    /// implementation needs no such step.
    pub(super) fn restore(&self) -> anyhow::Result<Option<String>> {
        if !matches!(self.implementation, Implementation::Drave { .. }) {
            return Ok(None);
        }
        let run = |id: u32, way: &str, more: &[PathBuf]| {
            let command = (self.implementation).command(self.config(id), &self.configs)?;
            let done = implementation::recover(&command, way).args(more).output()?;
            let why = String::from_utf8_lossy(&done.stderr).into_owned();
            ensure!(
                done.status.success(),
                "`drave recover {way}` failed on broker {id}: {why}"
            );
            anyhow::Ok(done.stdout)
        };
        let mut arguments = vec![PathBuf::from("--yes")];
        for id in self.ids() {
            let path = self.config(id).folder.join("report.json");
            std::fs::write(&path, run(id, "report", &[])?)?;
            arguments.push(path);
        }
        let mut outputs = Vec::new();
        for id in self.ids() {
            outputs = run(id, "restore", &arguments)?;
        }
        Ok(Some(String::from_utf8_lossy(&outputs).into_owned()))
    }

    /// Fails if a broker has exited on its own.
    pub(super) fn ensure_none_exited(&mut self) -> anyhow::Result<()> {
        for id in self.ids() {
            if let Some(why) = self.exit_reason(id) {
                bail!("broker {id} exited unexpectedly, {why}");
            }
        }
        Ok(())
    }

    /// Describes the first broker that does not list all brokers yet. Fails if a broker has exited.
    pub(super) async fn unready(&mut self) -> anyhow::Result<Option<String>> {
        self.ensure_none_exited()?;
        let count = self.configs.len();
        for id in self.ids() {
            let cluster = Cluster::new(&self.config(id).client, "drave-bench");
            let asked = cluster.metadata(Some(&[]), false);
            let answer = tokio::time::timeout(Duration::from_secs(2), asked).await;
            if !matches!(answer, Ok(Ok(metadata)) if metadata.brokers.len() == count) {
                return Ok(Some(format!(
                    "broker {id} does not list all {count} brokers"
                )));
            }
        }
        Ok(None)
    }

    /// Waits for brokers that have little data to recover.
    pub(super) async fn wait_started(&mut self) -> anyhow::Result<()> {
        let seconds = self.implementation.start_seconds();
        let deadline = Instant::now() + Duration::from_secs(seconds);
        while let Some(unready) = self.unready().await? {
            if Instant::now() >= deadline {
                let line = |id| format!("broker {id}: {}", self.last_log_line(id));
                bail!(
                    "{unready} after {seconds} s; the last log lines are: {}",
                    Vec::from_iter(self.ids().map(line)).join("; ")
                );
            }
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }
}

impl Drop for Brokers {
    fn drop(&mut self) {
        // A process cannot exit while its disk hangs.
        for disk in &self.disks {
            disk.set_hung(false);
        }
        for id in self.ids() {
            self.kill(id);
        }
    }
}

/// File from which libfaketime reads the offset of a broker's clock.
fn clock_file(config: &BrokerConfig) -> PathBuf {
    config.folder.join("clock")
}

/// Mounts a simulated disk.
pub(super) fn disk(folder: &Path, at: &Path, options: Options) -> anyhow::Result<Disk> {
    let backing = folder.join("disk");
    std::fs::create_dir_all(&backing)?;
    std::fs::create_dir_all(at)?;
    Disk::mount(&backing, at, options).context("the simulated disk requires /dev/fuse and root")
}

/// Chooses folders and free addresses for all brokers.
fn configs(
    folder: &Path,
    count: u32,
    network: Option<&Network>,
    ports: &mut Ports,
) -> anyhow::Result<Vec<BrokerConfig>> {
    let mut configs = Vec::new();
    for id in 1..=count {
        let folder: PathBuf = folder.join(format!("broker-{id}"));
        let (client, peer, http) = match network {
            Some(network) => (
                format!("{}:9092", network.client_host(id)),
                format!("{}:9093", network.peer_host(id)),
                "127.0.0.1:9095".to_owned(),
            ),
            None => {
                let [client, peer, http] = ports.reserve_for_broker()?;
                let at = |port: u16| format!("127.0.0.1:{port}");
                (at(client), at(peer), at(http))
            }
        };
        let data = folder.join("data");
        configs.push(BrokerConfig {
            id,
            advertised: client.clone(),
            client,
            peer,
            http,
            folder,
            data,
            ..BrokerConfig::default()
        });
    }
    Ok(configs)
}
