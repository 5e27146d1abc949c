//! The end-to-end benchmark: measures drave and Kafka with the workloads of `drave bench`, using
//! real broker processes and sockets.
//!
//! `cargo bench --profile release --bench end_to_end -- --kafka-script benches/kafka/cluster`
//! measures both systems. A different script must support the same commands. Without a script, only
//! drave is measured. `--page PATH` runs the measurements for the performance page and writes the
//! page.

mod curves;
mod flames;
mod load;
mod machine;
mod page;
mod report;
mod servers;
mod steady;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use clap::{Parser, ValueEnum};

use flames::Recording;
use load::{Load, creation, latency_at, read_back, shared, throughput, transactions};
use page::Results;
use report::{Figures, Row};
use servers::Servers;

/// Compares the performance of drave and Kafka.
#[derive(Parser)]
struct Arguments {
    /// What to measure; may be repeated [default: all]
    #[arg(long, value_enum)]
    scenario: Vec<Scenario>,
    /// Duration of each measurement in seconds
    #[arg(long, default_value_t = 15)]
    seconds: u64,
    /// Seconds of load before each measurement
    #[arg(long, default_value_t = 5)]
    warm_up: u64,
    /// Number of rounds, with all targets in turn; the medians are shown
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// Script that starts and stops three Kafka brokers
    #[arg(long, value_name = "PATH")]
    kafka_script: Option<PathBuf>,
    /// Let Kafka acknowledge before its fsync, as it does by default
    #[arg(long)]
    kafka_without_fsync: bool,
    /// Another build of drave, measured in turn with this one
    #[arg(long, value_name = "PATH")]
    earlier: Option<PathBuf>,
    /// Measure these brokers instead of starting any
    #[arg(long, value_name = "HOST:PORT", requires = "pid")]
    bootstrap: Option<String>,
    /// Process id of a broker of --bootstrap; may be repeated
    #[arg(long)]
    pid: Vec<u32>,
    /// Measure drave and Kafka (with and without fsync), and write the performance page to PATH
    #[arg(long, value_name = "PATH", requires = "kafka_script", conflicts_with_all = ["scenario", "rounds", "earlier", "bootstrap", "only_kafka"])]
    page: Option<PathBuf>,
    /// Run a soak test instead: produce at a constant rate with retention, and chart the brokers'
    /// resource usage and latency
    #[arg(long, value_name = "MINUTES", conflicts_with_all = ["scenario", "rounds", "page"])]
    steady: Option<u64>,
    /// Output file for the chart of --steady
    #[arg(
        long,
        value_name = "PATH",
        default_value = "docs/performance/steady.svg",
        requires = "steady"
    )]
    steady_plot: PathBuf,
    /// Limit each broker's disk to this many MB/s and 3,000 IOPS, like a small cloud volume
    #[arg(long, value_name = "MB", num_args = 0..=1, default_missing_value = "125")]
    disk_rate: Option<u64>,
    /// Write a CPU flame graph for each load to DIR; requires `perf` and slows the brokers
    #[arg(long, value_name = "DIR", conflicts_with_all = ["page", "steady"])]
    flame_graphs: Option<PathBuf>,
    /// Don't measure drave
    #[arg(long)]
    only_kafka: bool,
    /// Data directory for the brokers [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Output format
    #[arg(long, value_enum, default_value_t = Output::Table)]
    output: Output,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    Table,
    Json,
}

/// Values of `--scenario`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// 1 KiB records to 6 partitions at full speed, then read back
    Throughput,
    /// 1 KiB records to one partition
    OnePartition,
    /// 100-byte records to 6 partitions
    Small,
    /// 1 KiB records to 600 partitions
    ManyPartitions,
    /// 2,000 records of 1 KiB per second to 6 partitions, without linger
    Latency,
    /// 200 records of 1 KiB per second to 6 partitions, without linger
    LowRate,
    /// Transactions of 10 records in 3 partitions, by 1, 10 and 100 producers
    Transactions,
    /// 200,000 records of 1 KiB in 6 partitions, accepted by 1, 6 and 24 members of a share group
    ShareGroups,
    /// 1,000 new partitions, until all have leaders
    Creation,
}

/// What the page tells.
const PAGE_SCENARIOS: [Scenario; 7] = [
    Scenario::Throughput,
    Scenario::OnePartition,
    Scenario::Small,
    Scenario::Latency,
    Scenario::LowRate,
    Scenario::ManyPartitions,
    Scenario::Creation,
];
/// For each point of a plot.
const POINT: Duration = Duration::from_secs(6);
/// Of full load before anything is measured: a JVM has compiled what matters by then.
const WARM_UP: Duration = Duration::from_secs(20);

/// Names of the loads of share groups, with their numbers of members.
const SHARE_GROUPS: [(&str, usize); 3] = [
    ("shared by 1 member", 1),
    ("shared by 6 members", 6),
    ("shared by 24 members", 24),
];
/// Records that a share group reads.
const SHARED_RECORDS: u64 = 200_000;

/// Names of the transaction loads, with their numbers of producers.
const TRANSACTIONS: [(&str, usize); 3] = [
    ("10 in a transaction, 1 producer", 1),
    ("10 in a transaction, 10 producers", 10),
    ("10 in a transaction, 100 producers", 100),
];

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    // On a single thread, so that the load generator uses at most one core.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(run(&arguments))
}

/// Whom to measure.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Drave,
    Earlier,
    /// Whether it flushes before it acknowledges.
    Kafka {
        syncs: bool,
    },
    Given,
}

impl Target {
    /// Name in the results.
    fn name(self, arguments: &Arguments) -> &'static str {
        match self {
            Target::Drave => "drave",
            Target::Earlier => "earlier",
            Target::Kafka { syncs: true } if arguments.page.is_some() => "kafka-fsync",
            Target::Kafka { .. } => "kafka",
            Target::Given => "given",
        }
    }

    fn all(arguments: &Arguments) -> Vec<Target> {
        if arguments.bootstrap.is_some() {
            return vec![Target::Given];
        }
        let kafka = |syncs| Target::Kafka { syncs };
        if arguments.page.is_some() {
            return vec![Target::Drave, kafka(false), kafka(true)];
        }
        let mut targets = Vec::new();
        if !arguments.only_kafka {
            targets.push(Target::Drave);
        }
        if arguments.earlier.is_some() {
            targets.push(Target::Earlier);
        }
        if arguments.kafka_script.is_some() {
            targets.push(kafka(!arguments.kafka_without_fsync));
        }
        targets
    }

    async fn start(self, arguments: &Arguments, folder: &Path) -> anyhow::Result<Servers> {
        match self {
            Target::Drave => Servers::drave(Path::new(PROGRAM), folder, arguments.disk_rate).await,
            Target::Earlier => {
                let earlier = arguments
                    .earlier
                    .as_deref()
                    .context("--earlier is required")?;
                Servers::drave(earlier, folder, arguments.disk_rate).await
            }
            Target::Kafka { syncs } => {
                let script = arguments
                    .kafka_script
                    .as_deref()
                    .context("--kafka-script is required")?;
                Servers::kafka(script, folder, syncs, arguments.disk_rate).await
            }
            Target::Given => {
                let bootstrap = arguments
                    .bootstrap
                    .as_deref()
                    .context("--bootstrap is required")?;
                Ok(Servers::existing(bootstrap, &arguments.pid))
            }
        }
    }
}

/// The program that is measured.
const PROGRAM: &str = env!("CARGO_BIN_EXE_drave");

async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let temporary = tempfile::tempdir()?;
    let data = (arguments.data.clone()).unwrap_or_else(|| temporary.path().to_owned());
    std::fs::create_dir_all(&data).context("cannot create the data directory")?;
    if let Some(page) = &arguments.page {
        return measure_page(arguments, &data, page).await;
    }
    if let Some(minutes) = arguments.steady {
        let servers = Target::Drave.start(arguments, &data).await?;
        steady::measure(&servers, &data, minutes, &arguments.steady_plot).await?;
        return servers.stop().await;
    }
    let scenarios = if arguments.scenario.is_empty() {
        Scenario::value_variants().to_vec()
    } else {
        arguments.scenario.clone()
    };
    let mut rows: Vec<Row> = Vec::new();
    for round in 0..arguments.rounds.max(1) {
        for target in Target::all(arguments) {
            let name = target.name(arguments);
            eprintln!("round {}: {name}", round + 1);
            let folder = data.join(format!("{name}-{round}"));
            std::fs::create_dir_all(&folder).context("cannot create the data directory")?;
            let servers = target.start(arguments, &folder).await?;
            for scenario in &scenarios {
                let measured = measure(arguments, *scenario, &servers, round).await;
                rows.extend(rows_of(name, measured.context(name)?));
            }
            servers.stop().await?;
            std::fs::remove_dir_all(&folder).ok();
        }
    }
    let rows = report::medians(rows);
    match arguments.output {
        Output::Table => println!("{}", report::table(&rows)),
        Output::Json => println!("{}", serde_json::to_string_pretty(&rows)?),
    }
    Ok(())
}

fn rows_of(
    target: &str,
    measured: Vec<(&'static str, Figures)>,
) -> impl Iterator<Item = Row> + use<> {
    let target = target.to_owned();
    measured.into_iter().map(move |(scenario, figures)| {
        eprintln!("  {scenario}: {}", figures.sentence());
        Row {
            scenario,
            target: target.clone(),
            figures,
        }
    })
}

/// An empty folder in the place of what was there.
fn fresh(folder: &Path) -> anyhow::Result<PathBuf> {
    std::fs::remove_dir_all(folder).ok();
    std::fs::create_dir_all(folder).context("cannot create the data directory")?;
    Ok(folder.to_owned())
}

/// Measures all that the page tells. Brokers that fail under a load have no figures for it.
async fn measure_page(arguments: &Arguments, data: &Path, page: &Path) -> anyhow::Result<()> {
    let version = std::process::Command::new(PROGRAM)
        .arg("--version")
        .output()?;
    let version = String::from_utf8(version.stdout)?;
    let mut results = Results {
        version: version.lines().next().unwrap_or_default().to_owned(),
        disk: machine::Disk::measure(data)?,
        rows: Vec::new(),
        rising_load: Vec::new(),
        more_partitions: Vec::new(),
    };
    for target in Target::all(arguments) {
        let name = target.name(arguments);
        eprintln!("{name}");
        let folder = data.join(name);
        let servers = target.start(arguments, &fresh(&folder)?).await?;
        curves::warm_up(&servers, WARM_UP).await.context(name)?;
        for scenario in PAGE_SCENARIOS {
            match measure(arguments, scenario, &servers, 0).await {
                Ok(measured) => results.rows.extend(rows_of(name, measured)),
                Err(error) => eprintln!("  failed: {error:#}"),
            }
        }
        servers.stop().await?;
        // New brokers for each plot: some don't recover from what the last load was.
        let servers = target.start(arguments, &fresh(&folder)?).await?;
        curves::warm_up(&servers, WARM_UP).await.context(name)?;
        let curve = curves::rising_load(name, &servers, POINT).await;
        results.rising_load.push(curve);
        servers.stop().await?;
        let servers = target.start(arguments, &fresh(&folder)?).await?;
        curves::warm_up(&servers, WARM_UP).await.context(name)?;
        let curve = curves::more_partitions(name, &servers, POINT).await;
        results.more_partitions.push(curve);
        servers.stop().await?;
        std::fs::remove_dir_all(&folder).ok();
    }
    page::write(page, &results)
}

async fn measure(
    arguments: &Arguments,
    scenario: Scenario,
    servers: &Servers,
    round: usize,
) -> anyhow::Result<Vec<(&'static str, Figures)>> {
    let load = |name: &'static str, partitions, record_bytes| Load {
        name,
        topic: format!("bench-{name}-{round}").replace([' ', '×', ','], "-"),
        partitions,
        record_bytes,
        warm_up: Duration::from_secs(arguments.warm_up),
        measured: Duration::from_secs(arguments.seconds),
    };
    let load = match scenario {
        Scenario::Throughput => load("1KiB × 6", 6, 1024),
        Scenario::OnePartition => load("1KiB × 1", 1, 1024),
        Scenario::Small => load("100B × 6", 6, 100),
        Scenario::ManyPartitions => load("1KiB × 600", 600, 1024),
        Scenario::Latency => load("2000 a second", 6, 1024),
        Scenario::LowRate => load("200 a second", 6, 1024),
        Scenario::Transactions => return measure_transactions(load, servers).await,
        Scenario::ShareGroups => return measure_share_groups(load, servers).await,
        Scenario::Creation => {
            let load = load("1000 partitions", 1_000, 1024);
            let figures = creation(&load, servers).await?;
            load.delete_topic(servers).await?;
            return Ok(vec![(load.name, figures)]);
        }
    };
    load.create_topic(servers).await?;
    let recording = match &arguments.flame_graphs {
        Some(folder) => {
            std::fs::create_dir_all(folder)?;
            let times = (load.warm_up, load.measured);
            Some((folder, Recording::begin(servers.pids(), times, folder)?))
        }
        None => None,
    };
    let mut figures = vec![(
        load.name,
        match scenario {
            Scenario::Latency => latency_at(&load, servers, 2_000).await?,
            Scenario::LowRate => latency_at(&load, servers, 200).await?,
            _ => throughput(&load, servers).await?,
        },
    )];
    if let Some((folder, recording)) = recording {
        let name = format!("{}.svg", load.name.replace(' ', "-").replace('×', "x"));
        recording.draw(load.name, &folder.join(name))?;
    }
    if scenario == Scenario::Throughput {
        figures.push(("read back", read_back(&load, servers).await?));
    }
    load.delete_topic(servers).await?;
    Ok(figures)
}

async fn measure_transactions(
    load: impl Fn(&'static str, i32, usize) -> Load,
    servers: &Servers,
) -> anyhow::Result<Vec<(&'static str, Figures)>> {
    let mut figures = Vec::new();
    for (name, producers) in TRANSACTIONS {
        let load = load(name, 3, 100);
        load.create_topic(servers).await?;
        figures.push((name, transactions(&load, servers, producers).await?));
        load.delete_topic(servers).await?;
    }
    Ok(figures)
}

async fn measure_share_groups(
    load: impl Fn(&'static str, i32, usize) -> Load,
    servers: &Servers,
) -> anyhow::Result<Vec<(&'static str, Figures)>> {
    let mut figures = Vec::new();
    for (name, members) in SHARE_GROUPS {
        let load = load(name, 6, 1024);
        load.create_topic(servers).await?;
        let measured = shared(&load, servers, members, SHARED_RECORDS).await?;
        figures.push((name, measured));
        load.delete_topic(servers).await?;
    }
    Ok(figures)
}
