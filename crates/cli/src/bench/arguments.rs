//! Command-line arguments of `drave bench durability`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::{Args, ValueEnum};
use drave_base::units::Unit;
use drave_bench::disk::{NamesPolicy, Torn};
use drave_bench::durability::{Ageing, Implementation, Load, LocalCluster, Runner, Scenario};

use crate::connect::{Connect, seconds};
use crate::output::OutputArgs;
use crate::units;

/// The report of a run grows with its duration, and is kept in memory.
pub(super) const DURATION_MAX: Duration = Duration::from_hours(24);

/// Arguments of `drave bench durability`.
#[derive(Args)]
#[command(after_help = "\
With --bootstrap, --driver or --on-fault, the benchmark tests a deployed cluster. Otherwise it \
starts its own brokers.\n\nExit status: 0 passed, 1 violated, 3 inconclusive.")]
pub struct DurabilityArgs {
    /// The brokers to test; may be repeated to compare them in one report
    #[arg(long, value_enum, default_value = "drave")]
    pub(super) target: Vec<Target>,
    /// Binary to run for the `drave` target, such as an earlier version [default: this binary]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Directory with Apache Kafka's JAR files
    #[arg(
        long,
        env = "DRAVE_KAFKA_LIBS",
        value_name = "DIR",
        default_value = "/opt/kafka/libs"
    )]
    kafka_libs: PathBuf,
    /// The scenarios to run; may be repeated [default: all that are supported and safe]
    #[arg(long, value_enum)]
    scenario: Vec<Scenario>,
    #[command(flatten)]
    pub(super) connect: Connect,
    /// Injects the faults into a deployed cluster: up (the cluster of `drave up`), ssh, docker,
    /// kubectl, or the path of a program
    #[arg(long)]
    pub(super) driver: Option<String>,
    /// The driver's host for all brokers or for one; {id} and {host} are replaced; may be repeated
    /// [default: the advertised host]
    #[arg(long, value_name = "[ID=]HOST", requires = "driver")]
    pub(super) driver_host: Vec<String>,
    /// The systemd unit, the container or the NAMESPACE/POD, in the form of --driver-host
    #[arg(long, value_name = "[ID=]NAME", requires = "driver")]
    pub(super) driver_name: Vec<String>,
    /// Shell command that injects a fault into a deployed cluster when DRAVE_FAULT is `begin`, and
    /// repairs it when it is `end`. The fault may stop only one broker
    #[arg(long, value_name = "COMMAND", conflicts_with_all = ["driver", "scenario"])]
    pub(super) on_fault: Option<String>,
    /// Check the access to the brokers, print the plan, and stop
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Let the driver inject faults although the cluster has other topics
    #[arg(long)]
    pub(super) yes: bool,
    /// Report a violation if a partition acknowledges no record for longer, except in `ageing`
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    max_outage: Option<Duration>,
    /// Keep injecting faults for this time, such as 1h, with one scenario [default: overlap]
    #[arg(long, value_name = "SECONDS", value_parser = seconds, conflicts_with_all = ["rounds", "on_fault"])]
    pub(super) duration: Option<Duration>,
    /// How long the cluster may take to recover from a fault. The run is then inconclusive
    #[arg(long, value_name = "SECONDS", default_value = "20m", value_parser = seconds)]
    recovery_timeout: Duration,
    /// Number of rounds in the scenarios that repeat their fault [default: 3, or 1 with --driver]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: Option<u32>,
    /// Seed for the choice and timing of faults [default: random]
    #[arg(long)]
    pub(super) seed: Option<u64>,
    /// Which unsynced data survives a power cut
    #[arg(long, value_enum, default_value = "pages")]
    torn: TornWrites,
    /// Power cuts also undo directory changes (create, rename, unlink) that were not synced
    #[arg(long)]
    lose_directory_changes: bool,
    /// Partitions of the topic
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    partitions: u32,
    /// Idempotent producers with acks=all
    #[arg(long, default_value_t = 2)]
    producers: u32,
    /// Producers with acks=all that are not idempotent
    #[arg(long, default_value_t = 1)]
    plain_producers: u32,
    /// Producers with acks=1, whose losses are reported but tolerated
    #[arg(long, default_value_t = 0)]
    acks1_producers: u32,
    /// Transactional producers, if the brokers support transactions
    #[arg(long, default_value_t = 1)]
    transactional_producers: u32,
    /// Consumers that run transactional consume-transform-produce loops; some are crashed or paused
    #[arg(long, default_value_t = 2)]
    transformers: u32,
    /// Share consumers, if the brokers support share groups; some are crashed, or paused until
    /// their record locks expire
    #[arg(long, default_value_t = 3)]
    share_consumers: u32,
    /// Consumers that read during the faults
    #[arg(long, default_value_t = 2)]
    consumers: u32,
    /// Total records per second across all producers
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Size of each record value in bytes
    #[arg(long, default_value_t = 512, value_parser = units::within::<u32>(Unit::BYTE, 16..=900_000))]
    value_bytes: u32,
    /// Compact the topic, in every scenario: records get keys, and all producers are idempotent
    #[arg(long)]
    compacted: bool,
    /// Duration of the `ageing` scenario, excluding its final reads
    #[arg(long, value_name = "SECONDS", default_value_t = 120, value_parser = units::within::<u64>(Unit::SECOND, 1..=86_400))]
    ageing_seconds: u64,
    /// Capacity of each broker's disk in the `ageing` scenario
    #[arg(long, value_name = "MIB", default_value_t = 256, value_parser = units::within::<u64>(Unit::Bytes(1 << 20), 128..=1 << 20))]
    ageing_disk_mib: u64,
    /// Write rate in the `ageing` scenario
    #[arg(long, value_name = "MIB", default_value_t = 8, value_parser = units::within::<u64>(Unit::Bytes(1 << 20), 1..=1_000))]
    ageing_mib_per_second: u64,
    /// Run the `ageing` scenario without tiered topics and backup
    #[arg(long)]
    ageing_no_remote: bool,
    /// Directory for the report
    #[arg(long, value_name = "DIR", default_value = "durability-report")]
    pub(super) report: PathBuf,
    /// Also save the histories of the scenarios that pass, for `drave bench check`
    #[arg(long)]
    pub(super) histories: bool,
    /// Keep the brokers' data and logs in this directory [default: a temporary directory]. With
    /// `--driver up`, the directory of that cluster [default: data]
    #[arg(long, value_name = "DIR")]
    pub(super) data: Option<PathBuf>,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

/// Values of `--target`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Target {
    /// drave
    Drave,
    /// Apache Kafka with default settings, which acknowledges writes before fsync
    Kafka,
    /// Apache Kafka configured to fsync before it acknowledges writes
    KafkaFsync,
}

/// Values of `--torn`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum TornWrites {
    /// Nothing
    Lost,
    /// A random half of the 4096-byte pages
    Pages,
    /// A random half of the 512-byte sectors
    Sectors,
}

impl DurabilityArgs {
    /// A profile or a variable alone never directs the load to a deployed cluster.
    pub(super) fn is_deployed(&self) -> bool {
        self.connect.is_explicit || self.driver.is_some() || self.on_fault.is_some()
    }

    pub(super) fn validate(&self) -> anyhow::Result<()> {
        let load = self.load();
        ensure!(
            load.all_producers() > 0,
            "the load needs at least one producer"
        );
        let has_local_options = self.target != [Target::Drave]
            || self.binary.is_some()
            || self.torn != TornWrites::Pages
            || self.lose_directory_changes;
        ensure!(
            !(self.is_deployed() && has_local_options),
            "--target, --binary, --torn and --lose-directory-changes do not apply to a deployed \
             cluster"
        );
        if let Some(duration) = self.duration {
            ensure!(duration <= DURATION_MAX, "--duration must be at most 24h");
            let [scenario] = self.scenarios() else {
                bail!("--duration repeats only one --scenario");
            };
            ensure!(
                scenario.can_last(),
                "--duration cannot repeat `{}`: choose overlap, mix, or a scenario that a driver \
                 can run",
                scenario.name()
            );
        }
        // Each producer writes to the partitions in turn.
        let pace =
            f64::from(load.partitions) * f64::from(load.all_producers()) / f64::from(load.rate);
        let is_steady = load.producers + load.plain_producers > 0;
        ensure!(
            self.max_outage
                .is_none_or(|limit| is_steady && 2.0 * pace < limit.as_secs_f64()),
            "the load itself has longer gaps than --max-outage: raise --rate or --producers"
        );
        Ok(())
    }

    pub(super) fn load(&self) -> Load {
        let load = Load {
            partitions: self.partitions,
            producers: self.producers,
            plain_producers: self.plain_producers,
            acks1_producers: self.acks1_producers,
            transactional_producers: self.transactional_producers,
            transformers: self.transformers,
            share_consumers: self.share_consumers,
            consumers: self.consumers,
            rate: self.rate,
            value_bytes: self.value_bytes as usize,
            compacted: false,
            request_timeout: None,
        };
        if self.compacted {
            load.compacted()
        } else {
            load
        }
    }

    pub(super) fn runner(&self, seed: u64) -> Runner {
        Runner {
            load: self.load(),
            rounds: self
                .rounds
                .unwrap_or(if self.driver.is_some() { 1 } else { 3 }),
            seed,
            outage_max: self.max_outage,
            recovery_timeout: self.recovery_timeout,
        }
    }

    pub(super) fn local_cluster(&self, target: Target) -> LocalCluster {
        LocalCluster {
            implementation: self.implementation(target),
            torn: match self.torn {
                TornWrites::Lost => Torn::No,
                TornWrites::Pages => Torn::Pages,
                TornWrites::Sectors => Torn::Sectors,
            },
            names: if self.lose_directory_changes {
                NamesPolicy::LostUnlessSynced
            } else {
                NamesPolicy::Durable
            },
            ageing: Ageing {
                duration: Duration::from_secs(self.ageing_seconds),
                disk_bytes: self.ageing_disk_mib << 20,
                bytes_per_second: self.ageing_mib_per_second << 20,
                remote_storage: !self.ageing_no_remote,
            },
        }
    }

    fn implementation(&self, target: Target) -> Implementation {
        match target {
            Target::Drave => Implementation::Drave {
                program: self.binary.clone(),
            },
            Target::Kafka | Target::KafkaFsync => Implementation::Kafka {
                libs: self.kafka_libs.clone(),
                fsync: target == Target::KafkaFsync,
            },
        }
    }

    /// Whether the user has chosen the scenarios, so that none may be skipped.
    pub(super) fn has_named_scenarios(&self) -> bool {
        !self.scenario.is_empty() || self.duration.is_some()
    }

    /// Whether the driver is that of `drave up`.
    pub(super) fn drives_local_cluster(&self) -> bool {
        self.driver.as_deref() == Some("up")
    }

    /// Returns the selected scenarios, or the default ones if none was selected.
    pub(super) fn scenarios(&self) -> &[Scenario] {
        match self.scenario.as_slice() {
            [] if self.duration.is_some() => &[Scenario::Overlap],
            [] if self.is_deployed() && self.driver.is_none() => &[Scenario::Given],
            [] => Scenario::all(),
            chosen => chosen,
        }
    }
}

impl Target {
    pub(super) fn name(self) -> String {
        let value = self
            .to_possible_value()
            .expect("every target has a command-line name");
        value.get_name().to_owned()
    }
}
