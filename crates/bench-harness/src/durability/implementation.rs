//! Configuration and start of broker processes, for each implementation.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::history::System;

/// Java heap of a Kafka broker.
const HEAP: &str = "1g";
/// `log.cleaner.backoff.ms` for scenarios with a compacted topic.
const CLEANER_BACKOFF_MS: u32 = 50;
/// `log.retention.check.interval.ms` for scenarios with a compacted topic.
const RETENTION_CHECK_MS: u32 = 500;
/// Flags of a broker with remote storage. A fetch waits long for remote records, so that empty
/// responses indicate a defect, as they do for local records.
const REMOTE_FLAGS: [&str; 6] = [
    "--remote-log-manager-task-interval-ms=2000",
    "--remote-backup-interval-ms=6000",
    "--remote-log-collector-interval-ms=5000",
    "--remote-backup-history-ms=0",
    "--remote-deleted-topic-retention-ms=10000",
    "--remote-fetch-max-wait-ms=8000",
];
/// An arbitrary 16-byte id in Kafka's base64 format. Each cluster exists for only one scenario.
const KAFKA_CLUSTER_ID: &str = "ZHJhdmUtZHVyYWJsZS1iZQ";

/// A Kafka implementation that scenarios can start.
#[derive(Clone, Debug)]
pub enum Implementation {
    /// drave.
    Drave {
        /// The binary of the brokers; `None`: this executable.
        program: Option<PathBuf>,
    },
    /// Apache Kafka in KRaft mode; every node is broker and controller.
    Kafka {
        /// Folder with Kafka's jars.
        libs: PathBuf,
        /// Whether every append is synced before it is acknowledged
        /// (`log.flush.interval.messages=1`). Kafka's default is no.
        fsync: bool,
    },
}

/// Addresses and folders of one broker.
#[derive(Clone, Debug, Default)]
pub(super) struct BrokerConfig {
    pub(super) id: u32,
    /// Client listener, `HOST:PORT`.
    pub(super) client: String,
    /// Address that clients learn from metadata, `HOST:PORT`: the listener's, or that of a proxy.
    pub(super) advertised: String,
    /// Peer listener, `HOST:PORT`. Kafka's controller uses the next port.
    pub(super) peer: String,
    /// Listener for `/metrics`, `HOST:PORT`.
    pub(super) http: String,
    /// drave's `rest.listen`, `HOST:PORT`.
    pub(super) rest: Option<String>,
    /// Folder for the broker's configuration and log output. Disk faults don't affect it.
    pub(super) folder: PathBuf,
    /// Data directory.
    pub(super) data: PathBuf,
    /// Whether the broker checks for logs to compact every [`CLEANER_BACKOFF_MS`], and for expired
    /// records every [`RETENTION_CHECK_MS`].
    pub(super) cleans: bool,
    /// Whether the links to the other brokers have a long round trip.
    pub(super) has_distant_peers: bool,
    /// drave's `memory.max.bytes`; `None`: the default.
    pub(super) memory_bytes: Option<u64>,
    /// Absolute path of drave's remote storage; disk faults don't affect it.
    pub(super) bucket: Option<PathBuf>,
}

impl Implementation {
    /// Name and version for reports.
    pub fn name(&self) -> String {
        match self {
            Implementation::Drave { program } => match program {
                Some(program) => program.display().to_string(),
                None => format!("drave {}", env!("CARGO_PKG_VERSION")),
            },
            Implementation::Kafka { libs, fsync } => {
                let version = kafka_version(libs).unwrap_or_default();
                let fsync = if *fsync { ", fsync" } else { "" };
                format!("Kafka {version}{fsync}")
            }
        }
    }

    pub(super) fn system(&self) -> System {
        match self {
            Implementation::Drave { .. } => System::Drave,
            Implementation::Kafka { .. } => System::Kafka,
        }
    }

    /// Settings that differ from the defaults and affect the results.
    pub fn settings(&self) -> String {
        match self {
            Implementation::Drave { .. } => String::new(),
            Implementation::Kafka { fsync, .. } => {
                let settings = kafka_settings(*fsync);
                let settings: Vec<&str> = settings.lines().collect();
                format!("heap of {HEAP}, {}", settings.join(", "))
            }
        }
    }

    /// Duration of the load before the first measurement and fault: a JVM must compile its hot
    /// code.
    pub(super) fn warm_up(&self) -> Duration {
        match self {
            Implementation::Drave { .. } => Duration::ZERO,
            Implementation::Kafka { .. } => Duration::from_secs(15),
        }
    }

    /// Whether the brokers can accept records over HTTP.
    pub(super) fn has_rest(&self) -> bool {
        matches!(self, Implementation::Drave { .. })
    }

    /// Time limit for the start of a cluster, in seconds.
    pub(super) fn start_seconds(&self) -> u64 {
        match self {
            Implementation::Drave { .. } => 30,
            Implementation::Kafka { .. } => 120,
        }
    }

    /// Formats an empty data directory, if the implementation requires it.
    pub(super) fn prepare(
        &self,
        config: &BrokerConfig,
        all: &[BrokerConfig],
    ) -> anyhow::Result<()> {
        let Implementation::Kafka { libs, fsync } = self else {
            return Ok(());
        };
        if config.data.join("meta.properties").exists() {
            return Ok(());
        }
        ensure!(
            kafka_version(libs).is_some(),
            "{}: there is no kafka-clients-*.jar; --kafka-libs selects the folder of Kafka's jars",
            libs.display()
        );
        let properties = config.folder.join("server.properties");
        std::fs::write(&properties, kafka_properties(config, all, *fsync))
            .with_context(|| format!("{}", properties.display()))?;
        let formatted = java(libs, "256m")
            .args(["kafka.tools.StorageTool", "format", "-t", KAFKA_CLUSTER_ID])
            .arg("-c")
            .arg(&properties)
            .output()
            .context("cannot run java")?;
        ensure!(
            formatted.status.success(),
            "cannot format Kafka's storage: {}",
            String::from_utf8_lossy(&formatted.stderr).trim()
        );
        Ok(())
    }

    /// Program and arguments that start a broker.
    pub(super) fn command(
        &self,
        config: &BrokerConfig,
        all: &[BrokerConfig],
    ) -> anyhow::Result<Vec<OsString>> {
        match self {
            Implementation::Drave { program } => {
                let is_this_build = program.is_none();
                let program = program.clone().map_or_else(std::env::current_exe, Ok);
                let program = program.context("cannot find the path of the drave binary")?;
                let peers: Vec<String> = all
                    .iter()
                    .map(|config| format!("{}@{}", config.id, config.peer))
                    .collect();
                let mut flags = vec![
                    format!("--node-id={}", config.id),
                    format!("--listen={}", config.client),
                    format!("--advertise={}", config.advertised),
                    format!("--peer-listen={}", config.peer),
                    format!("--http-listen={}", config.http),
                    format!("--peers={}", peers.join(",")),
                    format!("--data={}", config.data.display()),
                    "--group-share-min-record-lock-duration-ms=1000".to_owned(),
                ];
                // Another build may not support these flags.
                if is_this_build {
                    flags.push("--pack-interval-ms=2000".to_owned());
                    flags.push("--balancer-enable=false".to_owned());
                    flags.push(format!("{LOCAL_BROKERS}={}", all.len()));
                }
                if let Some(bytes) = config.memory_bytes {
                    flags.push(format!("--memory-max-bytes={bytes}"));
                }
                if let Some(address) = &config.rest {
                    flags.push(format!("--rest-listen={address}"));
                }
                if config.cleans {
                    flags.extend([
                        format!("--log-cleaner-backoff-ms={CLEANER_BACKOFF_MS}"),
                        format!("--log-retention-check-interval-ms={RETENTION_CHECK_MS}"),
                    ]);
                }
                if let Some(bucket) = &config.bucket {
                    let bucket = bucket.display();
                    flags.push(format!("--remote-log-storage-url=file://{bucket}"));
                    flags.extend(REMOTE_FLAGS.map(str::to_owned));
                }
                let mut command = vec![program.into_os_string(), "server".into()];
                command.extend(flags.into_iter().map(OsString::from));
                Ok(command)
            }
            Implementation::Kafka { libs, .. } => {
                let command = java(libs, HEAP);
                let mut all = vec![command.get_program().to_owned()];
                all.extend(command.get_args().map(OsString::from));
                all.push("kafka.Kafka".into());
                all.push(config.folder.join("server.properties").into());
                Ok(all)
            }
        }
    }
}

/// A flag of `drave server` that is not a setting, so `drave recover` does not accept it.
const LOCAL_BROKERS: &str = "--local-brokers";

/// Builds the `drave recover` subcommand `way` for a stopped broker.
pub(super) fn recover(command: &[OsString], way: &str) -> Command {
    let (program, flags) = (&command[0], &command[2..]);
    let mut recover = Command::new(program);
    let is_setting = |flag: &&OsString| !flag.to_string_lossy().starts_with(LOCAL_BROKERS);
    recover
        .args(["recover", way])
        .args(flags.iter().filter(is_setting));
    recover
}

fn java(libs: &Path, heap: &str) -> Command {
    let mut command = Command::new("java");
    command
        .args([&format!("-Xmx{heap}"), &format!("-Xms{heap}")])
        .args([
            "-XX:+UseG1GC",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
        ])
        .arg("-cp")
        .arg(libs.join("*"));
    command
}

/// Version of Kafka, from the file name of its client jar.
fn kafka_version(libs: &Path) -> Option<String> {
    let entries = std::fs::read_dir(libs).ok()?;
    entries.flatten().find_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let version = name.strip_prefix("kafka-clients-")?.strip_suffix(".jar")?;
        Some(version.to_owned())
    })
}

/// Kafka's defaults with a replication factor of 3, plus the settings that the scenario needs.
fn kafka_properties(config: &BrokerConfig, all: &[BrokerConfig], fsync: bool) -> String {
    let voters: Vec<String> = all
        .iter()
        .map(|config| format!("{}@{}", config.id, controller(&config.peer)))
        .collect();
    let mut text = format!(
        "process.roles=broker,controller\n\
         node.id={}\n\
         controller.quorum.voters={}\n\
         listeners=CLIENTS://{},PEERS://{},CONTROLLER://{}\n\
         advertised.listeners=CLIENTS://{},PEERS://{}\n\
         controller.listener.names=CONTROLLER\n\
         inter.broker.listener.name=PEERS\n\
         listener.security.protocol.map=CLIENTS:PLAINTEXT,PEERS:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
         log.dirs={}\n",
        config.id,
        voters.join(","),
        config.client,
        config.peer,
        controller(&config.peer),
        config.advertised,
        config.peer,
        config.data.display(),
    );
    if config.cleans {
        text += &format!("log.cleaner.backoff.ms={CLEANER_BACKOFF_MS}\n");
        text += &format!("log.retention.check.interval.ms={RETENTION_CHECK_MS}\n");
    }
    if config.has_distant_peers {
        // The default buffers would limit replication to about 64 KiB per round trip.
        text += "socket.send.buffer.bytes=-1\nreplica.socket.receive.buffer.bytes=-1\n";
    }
    text + &kafka_settings(fsync)
}

/// Settings that don't depend on addresses and folders; shown in reports.
fn kafka_settings(fsync: bool) -> String {
    let mut text = "offsets.topic.replication.factor=3\n\
         transaction.state.log.replication.factor=3\n\
         transaction.state.log.min.isr=2\n\
         min.insync.replicas=2\n\
         default.replication.factor=3\n\
         group.share.min.record.lock.duration.ms=1000\n"
        .to_owned();
    if fsync {
        text += "log.flush.interval.messages=1\n";
    }
    text
}

/// Address of the Kafka controller: one port above the peer listener.
fn controller(peer: &str) -> String {
    let (host, port) = peer.rsplit_once(':').expect("HOST:PORT");
    let port: u16 = port.parse().expect("the peer address has a valid port");
    format!("{host}:{}", port + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recover_command_gets_only_the_server_flags_that_are_settings() {
        let server = ["drave", "server", "--local-brokers=3", "--node-id=1"].map(OsString::from);
        let command = recover(&server, "report");
        assert!(command.get_args().eq(["recover", "report", "--node-id=1"]));
    }
}
