//! Command-line arguments of `drave bench durability`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use drave_base::units::Unit;
use drave_bench::disk::{NamesPolicy, Torn};
use drave_bench::durability::{Ageing, Implementation, Load, Runner, Scenario};

use crate::output::OutputArgs;
use crate::profile::addresses;
use crate::units;

/// Arguments of `drave bench durability`.
#[derive(Args)]
pub struct DurabilityArgs {
    /// The brokers to test; may be repeated to compare them in one report
    #[arg(
        long,
        value_enum,
        default_value = "drave",
        conflicts_with = "bootstrap"
    )]
    pub(super) target: Vec<Target>,
    /// Binary to run for the `drave` target, such as an earlier version [default: this binary]
    #[arg(
        long,
        alias = "program",
        value_name = "FILE",
        conflicts_with = "bootstrap"
    )]
    binary: Option<PathBuf>,
    /// Directory with Apache Kafka's JAR files
    #[arg(
        long,
        env = "DRAVE_KAFKA_LIBS",
        value_name = "DIR",
        default_value = "/opt/kafka/libs"
    )]
    kafka_libs: PathBuf,
    /// The scenarios to run; may be repeated [default: all that this machine supports]
    #[arg(long, value_enum, conflicts_with = "bootstrap")]
    pub(super) scenario: Vec<Scenario>,
    /// Test a running cluster instead, given as a comma-separated list of HOST:PORT
    #[arg(long, value_name = "HOST:PORT", value_parser = addresses)]
    pub(super) bootstrap: Option<String>,
    /// Shell command that injects a fault into the cluster of --bootstrap when DRAVE_FAULT is
    /// `begin`, and repairs it when it is `end`
    #[arg(long, value_name = "COMMAND", requires = "bootstrap")]
    pub(super) on_fault: Option<String>,
    /// Number of times each fault is injected
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(super) rounds: u32,
    /// Seed for the choice and timing of faults [default: random]
    #[arg(long)]
    pub(super) seed: Option<u64>,
    /// Which unsynced data survives a power cut
    #[arg(
        long,
        value_enum,
        default_value = "pages",
        conflicts_with = "bootstrap"
    )]
    torn: TornWrites,
    /// Power cuts also undo directory changes (create, rename, unlink) that were not synced
    #[arg(long, alias = "lose-names", conflicts_with = "bootstrap")]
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
    #[arg(long, alias = "sharers", default_value_t = 3)]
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
    /// Save the history of each scenario except ageing next to the report, for `drave bench check`
    #[arg(long)]
    pub(super) histories: bool,
    /// Keep the brokers' data and logs in this directory [default: a temporary directory]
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

    /// Runs the scenarios on brokers of this kind.
    pub(super) fn runner(&self, target: Target, seed: u64) -> Runner {
        Runner {
            implementation: self.implementation(target),
            load: self.load(),
            rounds: self.rounds,
            seed,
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

    /// Returns the selected scenarios, or all scenarios if none was selected.
    pub(super) fn scenarios(&self) -> &[Scenario] {
        match self.scenario.as_slice() {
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
