//! `drave bench produce|consume|share|latency`: measures any cluster that speaks Kafka's protocol.

use std::time::Duration;

use clap::Args;
use drave_base::units::Unit;
use drave_bench::load::{
    self, ConsumeLoad, LatencyLoad, Measurement, ProduceLoad, Progress, ShareLoad,
};
use drave_client::{Cluster, Compression, ConsumerConfig, ProducerConfig};
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use serde::Serialize;

use crate::Connect;
use crate::output::{Output, OutputArgs, print_json, print_line};
use crate::produce::Acks;
use crate::units;
use crate::waiting::{with_messages, with_timeout};

/// Duration of the measurement if neither `--seconds` nor `--records` is given.
const SECONDS_DEFAULT: u64 = 15;
/// Duration of the warm-up if neither `--warm-up` nor `--records` is given.
const WARM_UP_SECONDS_DEFAULT: u64 = 3;
/// Minimum bytes for which CPU time per GB is shown.
const BYTES_COMPARED_MIN: u64 = 1_000_000;

/// Arguments of `drave bench produce`.
#[derive(Args)]
pub struct ProduceBenchArgs {
    /// The topic; records are distributed round-robin over its partitions
    topic: String,
    /// Size of each record in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 1024, value_parser = units::any::<usize>(Unit::BYTE))]
    record_bytes: usize,
    /// Number of distinct keys, used in random order [default: no keys]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    keys: Option<u64>,
    /// Records per second [default: as many as possible]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// Stop after this many records [default: after 15 seconds]
    #[arg(long, value_name = "N", conflicts_with = "seconds", value_parser = clap::value_parser!(u64).range(1..))]
    records: Option<u64>,
    /// Duration of the measurement in seconds
    #[arg(long, value_name = "N", value_parser = units::within::<u64>(Unit::SECOND, 1..=u64::MAX))]
    seconds: Option<u64>,
    /// Seconds of load before the measurement [default: 3, with --records 0]
    #[arg(long, value_name = "N", value_parser = units::any::<u64>(Unit::SECOND))]
    warm_up: Option<u64>,
    /// When the producer considers a record written
    #[arg(long, value_enum, default_value_t = Acks::All, value_name = "WHEN")]
    acks: Acks,
    /// Compression codec
    #[arg(long, value_enum, default_value_t = Compression::None, value_name = "KIND")]
    compression: Compression,
    /// How long a batch waits for more records, in ms
    #[arg(long, default_value_t = 5, value_name = "MS", value_parser = units::any::<u64>(Unit::MILLISECOND))]
    linger_ms: u64,
    /// Maximum size of a batch
    #[arg(long, default_value_t = 1_000_000, value_name = "BYTES", value_parser = units::any::<usize>(Unit::BYTE))]
    batch_bytes: usize,
    #[command(flatten)]
    common: Common,
}

/// Arguments of `drave bench consume`.
#[derive(Args)]
pub struct ConsumeBenchArgs {
    /// The topic, which is read from start to end
    topic: String,
    /// Stop after this many records
    #[arg(long, value_name = "N")]
    records: Option<u64>,
    #[command(flatten)]
    common: Common,
}

/// Arguments of `drave bench share`.
#[derive(Args)]
pub struct ShareBenchArgs {
    /// The topic, which a new group reads from start to end
    topic: String,
    /// Number of share consumers
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=200))]
    members: u32,
    /// Records that a member fetches and acknowledges at a time
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    batch_records: u32,
    /// Stop after this many records
    #[arg(long, value_name = "N")]
    records: Option<u64>,
    #[command(flatten)]
    common: Common,
}

/// Arguments of `drave bench latency`.
#[derive(Args)]
pub struct LatencyBenchArgs {
    /// The topic; no other producer may write to it during the measurement
    topic: String,
    /// Number of records, sent one after the other
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
    records: u64,
    /// Size of each record in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 100, value_parser = units::any::<usize>(Unit::BYTE))]
    record_bytes: usize,
    /// When the producer considers a record written
    #[arg(long, value_enum, default_value_t = Acks::All, value_name = "WHEN")]
    acks: Acks,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
struct Common {
    /// Also measure the CPU time of this process, for example a broker on this machine; may be
    /// repeated
    #[arg(long, value_name = "PID")]
    pid: Vec<u32>,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn produce(args: ProduceBenchArgs) -> anyhow::Result<()> {
    let warm_up = match args.records {
        Some(_) => 0,
        None => WARM_UP_SECONDS_DEFAULT,
    };
    let load = ProduceLoad {
        topic: args.topic,
        record_bytes: args.record_bytes,
        keys: args.keys,
        rate: args.rate,
        warm_up: Duration::from_secs(args.warm_up.unwrap_or(warm_up)),
        measured: match args.records {
            Some(_) => Duration::from_secs(24 * 3600),
            None => Duration::from_secs(args.seconds.unwrap_or(SECONDS_DEFAULT)),
        },
        records_max: args.records.unwrap_or(u64::MAX),
        producer: ProducerConfig {
            acks: args.acks.number(),
            idempotent: args.acks == Acks::All,
            linger: Duration::from_millis(args.linger_ms),
            batch_bytes: args.batch_bytes,
            compression: args.compression,
            delivery_timeout: args.common.connect.timeout,
            ..ProducerConfig::default()
        },
        pids: args.common.pid.clone(),
    };
    let bar = match args.records {
        Some(records) => Bar::of_records(records),
        None => Bar::of_time(load.warm_up + load.measured),
    };
    let measure = async |cluster: &Cluster| {
        load::produce(cluster, &load, &mut |progress| bar.update(progress)).await
    };
    args.common.run(&load.topic, true, &bar, measure).await
}

pub(super) async fn consume(args: ConsumeBenchArgs) -> anyhow::Result<()> {
    let load = ConsumeLoad {
        topic: args.topic,
        records_max: args.records.unwrap_or(u64::MAX),
        consumer: ConsumerConfig {
            partition_bytes_max: 8 << 20,
            ..ConsumerConfig::default()
        },
        pids: args.common.pid.clone(),
    };
    let bar = Bar::of_records(0);
    let measure = async |cluster: &Cluster| {
        load::consume(cluster, &load, &mut |progress| bar.update(progress)).await
    };
    args.common.run(&load.topic, false, &bar, measure).await
}

pub(super) async fn share(args: ShareBenchArgs) -> anyhow::Result<()> {
    let load = ShareLoad {
        topic: args.topic,
        members: args.members as usize,
        batch_records: args.batch_records,
        records_max: args.records.unwrap_or(u64::MAX),
        pids: args.common.pid.clone(),
    };
    let bar = Bar::of_records(0);
    let measure = async |cluster: &Cluster| {
        load::share(cluster, &load, &mut |progress| bar.update(progress)).await
    };
    args.common.run(&load.topic, false, &bar, measure).await
}

pub(super) async fn latency(args: LatencyBenchArgs) -> anyhow::Result<()> {
    let load = LatencyLoad {
        topic: args.topic,
        records: args.records,
        record_bytes: args.record_bytes,
        producer: ProducerConfig {
            acks: args.acks.number(),
            idempotent: args.acks == Acks::All,
            linger: Duration::ZERO,
            delivery_timeout: args.common.connect.timeout,
            ..ProducerConfig::default()
        },
        pids: args.common.pid.clone(),
    };
    let bar = Bar::of_records(args.records);
    let measure = async |cluster: &Cluster| {
        load::latency(cluster, &load, &mut |progress| bar.update(progress)).await
    };
    args.common.run(&load.topic, true, &bar, measure).await
}

struct Bar {
    bar: ProgressBar,
    /// Whether the length is in milliseconds instead of records.
    of_time: bool,
}

impl Bar {
    fn new(length: u64, of_time: bool) -> Bar {
        let style = ProgressStyle::with_template("{wide_bar} {msg}, {elapsed}");
        // Hidden if standard error is not a terminal.
        let bar = ProgressBar::new(length);
        Bar {
            bar: bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar())),
            of_time,
        }
    }

    fn of_records(records: u64) -> Bar {
        Bar::new(records, false)
    }

    fn of_time(time: Duration) -> Bar {
        Bar::new(time.as_millis() as u64, true)
    }

    fn update(&self, progress: Progress) {
        if let Some(total) = progress.total {
            self.bar.set_length(total);
        }
        self.bar.set_position(if self.of_time {
            progress.elapsed.as_millis() as u64
        } else {
            progress.records
        });
        let speed = progress.bytes as f64 / progress.elapsed.as_secs_f64().max(0.001);
        let speed = HumanBytes(speed as u64);
        self.bar
            .set_message(format!("{} records, {speed}/s", progress.records));
    }
}

/// Results in the format of `--output json`.
#[derive(Serialize)]
struct LoadResults {
    records: u64,
    bytes: u64,
    seconds: f64,
    records_per_second: f64,
    mb_per_second: f64,
    latency_ms: Option<Latency>,
    /// CPU time of the `--pid` processes.
    cpu_seconds: Option<f64>,
    cpu_seconds_per_gb: Option<f64>,
}

#[derive(Serialize)]
struct Latency {
    mean: f64,
    p50: f64,
    p95: f64,
    p99: f64,
    p999: f64,
    max: f64,
}

impl Common {
    /// Waits for the topic's leaders, measures, and prints the results.
    async fn run(
        &self,
        topic: &str,
        create: bool,
        bar: &Bar,
        measure: impl AsyncFnOnce(&Cluster) -> anyhow::Result<Measurement>,
    ) -> anyhow::Result<()> {
        let cluster = self.connect.cluster();
        let find = async { Ok(cluster.all_leaders(topic, create).await?) };
        with_timeout(&cluster, self.connect.timeout, find).await?;
        let measured = with_messages(&cluster, measure(&cluster)).await;
        bar.bar.finish_and_clear();
        self.print(&measured?)
    }

    fn print(&self, measured: &Measurement) -> anyhow::Result<()> {
        let seconds = measured.elapsed.as_secs_f64().max(1e-6);
        let bytes = measured.bytes as f64;
        let of = &measured.latencies;
        let ms = |quantile| of.value_at_quantile(quantile) as f64 / 1e3;
        let cpu_seconds = (!self.pid.is_empty()).then_some(measured.used.cpu_seconds);
        let figures = LoadResults {
            records: measured.records,
            bytes: measured.bytes,
            seconds,
            records_per_second: measured.records as f64 / seconds,
            mb_per_second: bytes / 1e6 / seconds,
            latency_ms: (!of.is_empty()).then(|| Latency {
                mean: of.mean() / 1e3,
                p50: ms(0.5),
                p95: ms(0.95),
                p99: ms(0.99),
                p999: ms(0.999),
                max: of.max() as f64 / 1e3,
            }),
            cpu_seconds,
            // With little data, most of the CPU time is the brokers' idle load.
            cpu_seconds_per_gb: (cpu_seconds.filter(|_| measured.bytes >= BYTES_COMPARED_MIN))
                .map(|cpu| cpu / (bytes / 1e9)),
        };
        if self.output.output == Output::Json {
            return print_json(&figures);
        }
        print_line(&format!(
            "{} records in {seconds:.2} s: {:.0} records/s, {:.2} MB/s",
            figures.records, figures.records_per_second, figures.mb_per_second
        ))?;
        if let Some(latency) = &figures.latency_ms {
            print_line(&format!(
                "latency, ms: mean {:.2}, p50 {:.2}, p95 {:.2}, p99 {:.2}, p99.9 {:.2}, max {:.2}",
                latency.mean, latency.p50, latency.p95, latency.p99, latency.p999, latency.max
            ))?;
        }
        if let Some(cpu) = figures.cpu_seconds {
            let each = figures.cpu_seconds_per_gb;
            let each = each.map_or_else(String::new, |each| format!(", {each:.1} s/GB"));
            print_line(&format!("CPU of --pid: {cpu:.2} s{each}"))?;
        }
        Ok(())
    }
}
