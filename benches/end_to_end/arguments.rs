//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum};

use crate::scenarios::Scenario;

/// Compares the performance of drave and Kafka.
#[derive(Parser)]
pub(crate) struct Arguments {
    /// What to measure; may be repeated [default: all]
    #[arg(long, value_enum)]
    scenario: Vec<Scenario>,
    /// Duration of each measurement in seconds
    #[arg(long, default_value_t = 15)]
    pub(crate) seconds: u64,
    /// Seconds of load before each measurement
    #[arg(long, default_value_t = 5)]
    pub(crate) warm_up: u64,
    /// Seconds of full load after the brokers start, for the JVM's compiler; drave gets at most 10
    /// [default: 60 with --page, otherwise 0]
    #[arg(long, value_name = "SECONDS")]
    broker_warm_up: Option<u64>,
    /// Number of rounds, with all targets in turn; the median and the spread are shown [default: 3
    /// with --page, otherwise 1]
    #[arg(long)]
    rounds: Option<usize>,
    /// Seconds between writing and measuring in replay-small (except for Kafka) and in idle
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    pub(crate) settle: u64,
    /// Size of a record's value in replay-small
    #[arg(long, value_name = "BYTES", default_value_t = 600, value_parser = clap::value_parser!(u64).range(64..=65_536))]
    pub(crate) replay_record_bytes: u64,
    /// Total size of the record values in replay-small
    #[arg(long, value_name = "MB", default_value_t = 150, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) replay_mb: u64,
    /// Script that starts and stops three Kafka brokers
    #[arg(long, value_name = "PATH")]
    pub(crate) kafka_script: Option<PathBuf>,
    /// Let Kafka acknowledge before its fsync, as it does by default; with --page, omit the column
    /// for Kafka with fsync
    #[arg(long)]
    pub(crate) kafka_without_fsync: bool,
    /// Another build of drave, measured in turn with this one
    #[arg(long, value_name = "PATH")]
    pub(crate) earlier: Option<PathBuf>,
    /// Measure that build only in the first N rounds [default: all]
    #[arg(long, value_name = "N", requires = "earlier")]
    pub(crate) earlier_rounds: Option<usize>,
    /// Measure these brokers instead of starting any
    #[arg(long, value_name = "HOST:PORT", requires = "pid")]
    pub(crate) bootstrap: Option<String>,
    /// Process id of a broker of --bootstrap; may be repeated
    #[arg(long)]
    pub(crate) pid: Vec<u32>,
    /// Measure drave and Kafka (with and without fsync), and write the performance page to PATH
    #[arg(long, value_name = "PATH", requires = "kafka_script", conflicts_with_all = ["scenario", "bootstrap", "only_kafka"])]
    pub(crate) page: Option<PathBuf>,
    /// Omit the scaling charts from the page
    #[arg(long, requires = "page")]
    pub(crate) without_charts: bool,
    /// Run a soak test instead: produce at a constant rate with retention, and chart the brokers'
    /// resource usage and latency
    #[arg(long, value_name = "MINUTES", conflicts_with_all = ["scenario", "rounds", "page"])]
    pub(crate) steady: Option<u64>,
    /// Output file for the chart of --steady
    #[arg(
        long,
        value_name = "PATH",
        default_value = "docs/performance/steady.svg",
        requires = "steady"
    )]
    pub(crate) steady_plot: PathBuf,
    /// Limit the writes to each broker's disk to this many MB/s and 3,000 IOPS, like a small cloud
    /// volume; the scenarios with cold reads are skipped
    #[arg(long, value_name = "MB", num_args = 0..=1, default_missing_value = "125")]
    pub(crate) disk_rate: Option<u64>,
    /// Write a CPU flame graph for each load to DIR; requires `perf` and slows the brokers
    #[arg(long, value_name = "DIR", conflicts_with_all = ["page", "steady"])]
    pub(crate) flame_graphs: Option<PathBuf>,
    /// Don't measure drave
    #[arg(long)]
    pub(crate) only_kafka: bool,
    /// Data directory for the brokers [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Output format
    #[arg(long, value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    Table,
    Json,
}

impl Arguments {
    pub(crate) fn rounds(&self) -> usize {
        let default = if self.page.is_some() { 3 } else { 1 };
        self.rounds.unwrap_or(default).max(1)
    }

    pub(crate) fn broker_warm_up(&self) -> Duration {
        let default = if self.page.is_some() { 60 } else { 0 };
        Duration::from_secs(self.broker_warm_up.unwrap_or(default))
    }

    /// The scenarios to run, in order.
    pub(crate) fn scenarios(&self) -> Vec<Scenario> {
        if self.page.is_some() {
            Scenario::PAGE.to_vec()
        } else if self.scenario.is_empty() {
            Scenario::value_variants().to_vec()
        } else {
            self.scenario.clone()
        }
    }
}
