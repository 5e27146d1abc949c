//! Starts and stops the measured brokers.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use drave_bench::disk::{self, Disk};
use drave_client::Cluster;

const KAFKA_BOOTSTRAP: &str = "127.0.0.1:19092,127.0.0.1:29092,127.0.0.1:39092";
const DRAVE_BASE_PORT: u16 = 17_092;
const NODES: u16 = 3;

/// What a small volume of a cloud takes.
const SMALL_VOLUME_OPERATIONS: u32 = 3_000;

/// Mounts a slow disk for each broker, where it is going to have its data.
fn slow_disks(folder: &Path, name: &str, mb_a_second: u64) -> anyhow::Result<Vec<Disk>> {
    let mounted = (1..=NODES).map(|node| {
        let (backing, at) = (format!("disk-{node}"), format!("{name}{node}"));
        let (backing, at) = (folder.join(backing), folder.join(at));
        std::fs::create_dir_all(&backing)?;
        std::fs::create_dir_all(&at)?;
        let disk = Disk::mount(&backing, &at, disk::Options::default())?;
        disk.set_rate(Some(disk::Rate {
            backlog_max: Duration::from_secs(4),
            bytes_per_second: mb_a_second * 1_000_000,
            operations_per_second: SMALL_VOLUME_OPERATIONS,
        }));
        Ok(disk)
    });
    mounted.collect()
}

/// A cluster of three brokers. Dropping it stops the brokers that it has started.
pub(crate) struct Servers {
    bootstrap: String,
    pids: Vec<u32>,
    children: Vec<Child>,
    kafka: Option<(PathBuf, PathBuf)>,
    /// Unmounted when the brokers have ended.
    disks: Vec<Disk>,
}

impl Servers {
    /// Starts three drave brokers, on slow disks if a rate is given.
    pub(crate) async fn drave(
        program: &Path,
        folder: &Path,
        disk_rate: Option<u64>,
    ) -> anyhow::Result<Servers> {
        let disks = disk_rate.map(|rate| slow_disks(folder, "node-", rate));
        let port = |node: u16, which: u16| DRAVE_BASE_PORT + (node - 1) * 10 + which;
        let peers: Vec<String> = (1..=NODES)
            .map(|node| format!("{node}@127.0.0.1:{}", port(node, 1)))
            .collect();
        let addresses: Vec<String> = (1..=NODES)
            .map(|node| format!("127.0.0.1:{}", port(node, 0)))
            .collect();
        let mut servers = Servers {
            bootstrap: addresses.join(","),
            pids: vec![],
            children: vec![],
            kafka: None,
            disks: disks.transpose()?.unwrap_or_default(),
        };
        for node in 1..=NODES {
            let log = File::create(folder.join(format!("node-{node}.log")))?;
            let child = Command::new(program)
                .arg("server")
                .args(["--node-id", &node.to_string()])
                .args(["--listen", &format!("127.0.0.1:{}", port(node, 0))])
                .args(["--peer-listen", &format!("127.0.0.1:{}", port(node, 1))])
                .args(["--http-listen", &format!("127.0.0.1:{}", port(node, 2))])
                .args(["--peers", &peers.join(",")])
                .arg("--data")
                .arg(folder.join(format!("node-{node}")))
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(log)
                .spawn()
                .context("drave server")?;
            servers.pids.push(child.id());
            servers.children.push(child);
        }
        let deadline = Instant::now() + Duration::from_secs(60);
        while servers.brokers().await < usize::from(NODES) {
            ensure!(
                Instant::now() < deadline,
                "drave did not become ready: see the logs in {}",
                folder.display()
            );
            for child in &mut servers.children {
                if let Some(status) = child.try_wait()? {
                    bail!(
                        "a broker exited with {status}: see the logs in {}",
                        folder.display()
                    );
                }
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(servers)
    }

    /// Starts three Kafka brokers with the user's script.
    pub(crate) async fn kafka(
        script: &Path,
        folder: &Path,
        fsync: bool,
        disk_rate: Option<u64>,
    ) -> anyhow::Result<Servers> {
        let disks = disk_rate.map(|rate| slow_disks(folder, "data", rate));
        ensure!(
            std::net::TcpListener::bind("127.0.0.1:19092").is_ok(),
            "port 19092 is in use: stop the Kafka broker or other process that listens on it"
        );
        let status = Command::new(script)
            .arg("up")
            .arg(folder)
            .env("FSYNC", if fsync { "1" } else { "0" })
            .stdout(Stdio::null())
            .status()
            .with_context(|| format!("{}", script.display()))?;
        let pids = std::fs::read_to_string(folder.join("pids")).unwrap_or_default();
        let servers = Servers {
            bootstrap: KAFKA_BOOTSTRAP.to_owned(),
            pids: pids
                .split_whitespace()
                .filter_map(|pid| pid.parse().ok())
                .collect(),
            children: vec![],
            kafka: Some((script.to_owned(), folder.to_owned())),
            disks: disks.transpose()?.unwrap_or_default(),
        };
        ensure!(status.success(), "Kafka did not start");
        ensure!(
            servers.pids.len() == usize::from(NODES),
            "the Kafka script did not write a process id for each broker"
        );
        Ok(servers)
    }

    /// Uses brokers that are already running.
    pub(crate) fn existing(bootstrap: &str, pids: &[u32]) -> Servers {
        Servers {
            bootstrap: bootstrap.to_owned(),
            pids: pids.to_vec(),
            children: vec![],
            kafka: None,
            disks: vec![],
        }
    }

    /// Creates a client with its own connections.
    pub(crate) fn cluster(&self) -> Cluster {
        Cluster::new(&self.bootstrap, "drave-bench")
    }

    async fn brokers(&self) -> usize {
        match self.cluster().metadata(Some(&[]), false).await {
            Ok(metadata) => metadata.brokers.len(),
            Err(_) => 0,
        }
    }

    /// Process ids of the brokers.
    pub(crate) fn pids(&self) -> &[u32] {
        &self.pids
    }

    /// The simulated disks of `--disk-rate`, in the order of the brokers.
    pub(crate) fn disks(&self) -> &[Disk] {
        &self.disks
    }

    /// Stops the brokers that were started.
    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        self.end();
        Ok(())
    }

    fn end(&mut self) {
        if let Some((script, folder)) = self.kafka.take() {
            Command::new(script)
                .arg("down")
                .arg(folder)
                .stdout(Stdio::null())
                .status()
                .ok();
        }
        for child in &self.children {
            if let Some(pid) = rustix::process::Pid::from_raw(child.id() as i32) {
                rustix::process::kill_process(pid, rustix::process::Signal::TERM).ok();
            }
        }
        let deadline = Instant::now() + Duration::from_secs(20);
        for child in &mut self.children {
            while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(20));
            }
            child.kill().ok();
            child.wait().ok();
        }
        self.children.clear();
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        self.end();
    }
}
