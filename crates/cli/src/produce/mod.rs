//! `drave produce`: writes lines from a file or standard input as records.

mod conditional;
mod encoding;
mod separator;

use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};
use drave_admin::inspect::configs::{self, Owner};
use drave_admin::inspect::times;
use drave_admin::records::{InputFormat, InputOptions, LineBytes, Retention, copy_records};
use drave_base::units::Unit;
use drave_client::{BatchReport, Cluster, Compression, Producer, ProducerConfig};
use drave_primitives::Unpoisoned;
use indicatif::{ProgressBar, ProgressStyle};
use kafka_protocol::ResponseError;
use serde_json::json;

use self::conditional::ignored_condition;
use self::encoding::EncodingArgs;
use super::Connect;
use super::output::{Output, OutputArgs, count, print_json, print_message};
use super::waiting::{with_messages, with_timeout};
use crate::units;

/// Arguments of `drave produce`.
#[derive(Args)]
pub struct ProduceArgs {
    /// The topic
    topic: String,
    /// Format of the input
    #[arg(long, value_enum, default_value_t = Input::Lines, value_name = "KIND")]
    input: Input,
    /// Read this file instead of standard input
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Write the whole input as one record
    #[arg(long)]
    whole: bool,
    /// Read the lines as text from Windows: remove a byte order mark and the CR of CRLF, and
    /// convert UTF-16. This is the default with --value-subject
    #[arg(long, conflicts_with_all = ["whole", "keep_bytes"])]
    text: bool,
    /// Write the lines unchanged, as by default, but without checking for text from Windows
    #[arg(long, conflicts_with = "whole")]
    keep_bytes: bool,
    /// Ignore the partitions in JSON input, and partition by key. Without this option, the topic
    /// needs as many partitions as the source
    #[arg(long, conflicts_with = "partition")]
    repartition: bool,
    /// Key of every record
    #[arg(long, value_name = "KEY", conflicts_with = "key_separator")]
    key: Option<String>,
    /// Split each line at the first SEPARATOR into key and value; \t, \0 and \xHH are escapes
    #[arg(long, value_name = "SEPARATOR")]
    key_separator: Option<String>,
    /// Write a tombstone for each line, with the line as key: compaction deletes the key
    #[arg(long, conflicts_with_all = ["key", "key_separator", "whole"])]
    tombstones: bool,
    /// Add a header to every record; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = super::configs::key_value)]
    header: Vec<(String, String)>,
    /// Timestamp of every record, such as 2026-12-17T18:00:00Z, or 15m for 15 minutes ago
    /// [default: now]
    #[arg(long, value_name = "TIME", value_parser = times::time)]
    timestamp: Option<i64>,
    /// Write records even if they are older than the topic's retention.ms
    #[arg(long)]
    allow_expired: bool,
    /// Maximum number of records per second
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// When a record is considered written
    #[arg(long, value_enum, default_value_t = Acks::All, value_name = "WHEN")]
    acks: Acks,
    /// Compression codec
    #[arg(long, value_enum, default_value_t = Compression::None, value_name = "KIND")]
    compression: Compression,
    /// Write to this partition only
    #[arg(long, value_name = "N")]
    partition: Option<usize>,
    /// How long a batch waits for more records, in ms
    #[arg(long, default_value_t = 5, value_name = "MS", value_parser = units::any::<u64>(Unit::MILLISECOND))]
    linger_ms: u64,
    /// Append only if the first record gets this offset, and stop when another producer writes in
    /// between. The topic needs conditional.append.enable=true, and one partition or --partition
    #[arg(
        long,
        value_name = "N",
        conflicts_with = "repartition",
        value_parser = clap::value_parser!(u64).range(..=i64::MAX as u64)
    )]
    expect_offset: Option<u64>,
    #[command(flatten)]
    encoding: EncodingArgs,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// Values of `--input`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Input {
    /// Each line is the value of a record
    Lines,
    /// JSON records, or an array of them, in the format of `drave consume --output json`, `kcat -J`
    /// or `rpk topic consume`
    Json,
}

/// Values of `--acks`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Acks {
    /// When it was sent, without waiting for the broker
    #[value(name = "0")]
    None,
    /// When the leader has written it (drave: same as `all`)
    #[value(name = "1")]
    Leader,
    /// When a majority of the replicas has synced it to disk
    All,
}

impl Acks {
    /// Value of `acks` in the protocol.
    pub(crate) fn number(self) -> i16 {
        match self {
            Acks::None => 0,
            Acks::Leader => 1,
            Acks::All => -1,
        }
    }
}

#[derive(Default)]
struct Counters {
    records: AtomicU64,
    bytes: AtomicU64,
    failure: Mutex<Option<String>>,
    /// Whether the failed batch is known not to be in the log.
    is_refused: AtomicBool,
    /// Whether records were appended despite `--expect-offset`.
    is_misplaced: AtomicBool,
}

impl Counters {
    fn add(&self, batch: &BatchReport, expected_offset: Option<u64>) {
        let failure = match &batch.outcome {
            Ok(_) => {
                let records = batch.appended_at.len() as u64;
                self.records.fetch_add(records, Ordering::Relaxed);
                self.bytes.fetch_add(batch.bytes as u64, Ordering::Relaxed);
                let ignored = expected_offset.and_then(|it| ignored_condition(it, batch));
                (self.is_misplaced).fetch_or(ignored.is_some(), Ordering::Relaxed);
                ignored
            }
            Err(error) => {
                let is_refused = error.code() == Some(ResponseError::InvalidRecord.code());
                self.is_refused.store(is_refused, Ordering::Relaxed);
                Some(error.to_string())
            }
        };
        if let Some(failure) = failure {
            self.failure.lock().unpoisoned().get_or_insert(failure);
        }
    }
}

/// Runs `drave produce`.
pub async fn run(args: ProduceArgs) -> anyhow::Result<()> {
    check_options(&args)?;
    let (cluster, timeout) = (args.connect.cluster(), args.connect.timeout);
    let mut options = input_options(&args);
    options.encoders = args.encoding.load(&args.connect).await?;
    if args.expect_offset.is_some() {
        let checked = conditional::check_topic(&cluster, &args.topic, args.partition);
        options.partition = Some(with_timeout(&cluster, timeout, checked).await?);
    }
    let counters = Arc::new(Counters::default());
    let (counted, expected_offset) = (counters.clone(), args.expect_offset);
    let report = move |batch: BatchReport| counted.add(&batch, expected_offset);
    let config = producer_config(&args);
    let start = async {
        let topic = &*args.topic;
        let metadata = cluster.metadata_with_retry(Some(&[topic])).await?;
        let unknown = ResponseError::UnknownTopicOrPartition.code();
        let is_new = metadata.topics.iter().any(|it| it.error_code == unknown);
        let producer = Producer::new(cluster.clone(), topic, config, report).await?;
        if is_new {
            let partitions = count(producer.partitions(), "partition");
            print_message("note", &format!("created topic {topic} with {partitions}"));
        }
        anyhow::Ok(producer)
    };
    let start = async { start.await.with_context(|| format!("topic {}", args.topic)) };
    let producer = with_timeout(&cluster, timeout, start).await?;
    if !args.allow_expired && (args.timestamp.is_some() || args.input == Input::Json) {
        options.retention = retention(&cluster, &args.topic).await;
    }
    let mut is_flushed = false;
    let copy = async {
        let copied = copy_input(&args, &options, &producer, &counters).await;
        // Records before an invalid line are written anyway.
        let flushed = producer.flush().await;
        is_flushed = flushed.is_ok();
        copied.and(flushed.map_err(Into::into))
    };
    let outcome = with_messages(&cluster, copy).await;
    print_outcome(&args, &counters, outcome, is_flushed)
}

/// `None` if the topic deletes no records by their producer's timestamp.
async fn retention(cluster: &Cluster, topic: &str) -> Option<Retention> {
    // A producer does not need the permission to read configs.
    let Ok(configs) = configs::all(cluster, Owner::Topic(topic)).await else {
        return Some(Retention::Unknown);
    };
    let value = |name: &str| Some(&configs.iter().find(|it| it.name == name)?.value);
    let applies = value("cleanup.policy")?.contains("delete")
        && value("message.timestamp.type")? == "CreateTime";
    let retention_ms = value("retention.ms")?.parse().ok()?;
    (applies && retention_ms >= 0).then_some(Retention::Known(retention_ms))
}

fn check_options(args: &ProduceArgs) -> anyhow::Result<()> {
    // Fail before the topic is created. Opening and closing a FIFO would stop its writer.
    if let Some(path) = &args.file {
        let readable = rustix::fs::access(path, rustix::fs::Access::READ_OK);
        readable.with_context(|| path.display().to_string())?;
        ensure!(!path.is_dir(), "{} is a directory", path.display());
    }
    match args.input {
        Input::Lines => ensure!(!args.repartition, "--repartition requires --input json"),
        Input::Json => ensure!(
            !args.keep_bytes && !args.text,
            "--keep-bytes and --text require --input lines"
        ),
    }
    let has_keys = args.key.is_some() || args.key_separator.is_some() || args.tombstones;
    ensure!(
        args.encoding.key_subject.is_none() || has_keys || args.input == Input::Json,
        "--key-subject requires --key, --key-separator, --tombstones or --input json"
    );
    // Without idempotence, the retry of an appended batch would be reported as refused.
    ensure!(
        args.expect_offset.is_none() || args.acks == Acks::All,
        "--expect-offset requires --acks all"
    );
    Ok(())
}

fn producer_config(args: &ProduceArgs) -> ProducerConfig {
    let (defaults, timeout) = (ProducerConfig::default(), args.connect.timeout);
    ProducerConfig {
        acks: args.acks.number(),
        idempotent: args.acks == Acks::All,
        linger: Duration::from_millis(args.linger_ms),
        in_flight_max: args.expect_offset.map_or(defaults.in_flight_max, |_| 1),
        compression: args.compression,
        delivery_timeout: timeout,
        // Leaves time to retry with another broker.
        request_timeout: defaults.request_timeout.min(timeout / 2),
        ..defaults
    }
}

fn print_outcome(
    args: &ProduceArgs,
    counters: &Counters,
    outcome: anyhow::Result<()>,
    is_flushed: bool,
) -> anyhow::Result<()> {
    let records = counters.records.load(Ordering::Relaxed);
    let written = count(records as usize, "record");
    let is_misplaced = counters.is_misplaced.load(Ordering::Relaxed);
    let first_offset = args.expect_offset.filter(|_| !is_misplaced);
    let mut place = first_offset.map_or_else(String::new, |it| conditional::offsets(it, records));
    let failure = counters.failure.lock().unpoisoned().take();
    if let Some(failure) = failure.or(outcome.err().map(|error| format!("{error:#}"))) {
        if first_offset.is_some() && !is_flushed && !counters.is_refused.load(Ordering::Relaxed) {
            place += "; the next batch may have been appended too";
        }
        anyhow::bail!("{failure} ({written} written before the error{place})");
    }
    match args.output.output {
        Output::Json => {
            let mut done = json!({ "topic": args.topic, "records": records });
            if let Some(first_offset) = first_offset {
                done["next_offset"] = json!(first_offset + records);
            }
            print_json(&done)
        }
        Output::Table => {
            eprintln!("{written} written to {}{place}", args.topic);
            Ok(())
        }
    }
}

fn input_options(args: &ProduceArgs) -> InputOptions {
    let header = |(name, value): &(String, String)| (name.clone(), Some(value.clone().into()));
    InputOptions {
        file: args.file.clone(),
        format: match args.input {
            Input::Json => InputFormat::Json,
            Input::Lines if args.whole => InputFormat::Whole,
            Input::Lines => InputFormat::Lines,
        },
        key_separator: args.key_separator.as_deref().map(separator::unescape),
        tombstones: args.tombstones,
        line_bytes: line_bytes(args),
        repartition: args.repartition,
        key: args.key.clone(),
        headers: args.header.iter().map(header).collect(),
        timestamp: args.timestamp,
        partition: args.partition,
        encoders: [None, None],
        expected_offset: args.expect_offset,
        retention: None,
        hint: Some(|text| print_message("hint", text)),
    }
}

fn line_bytes(args: &ProduceArgs) -> LineBytes {
    if args.keep_bytes {
        LineBytes::Kept
    } else if args.text || args.encoding.value_subject.is_some() {
        LineBytes::Text
    } else {
        LineBytes::Checked
    }
}

async fn copy_input(
    args: &ProduceArgs,
    options: &InputOptions,
    producer: &Producer,
    counters: &Counters,
) -> anyhow::Result<()> {
    if args.file.is_none() && std::io::stdin().is_terminal() && std::io::stderr().is_terminal() {
        eprintln!("one record per line; Ctrl-D ends the input");
    }
    let bar = progress_bar(args);
    let progress = || {
        bar.set_position(counters.records.load(Ordering::Relaxed));
        bar.set_message(indicatif::HumanBytes(counters.bytes.load(Ordering::Relaxed)).to_string());
    };
    copy_records(options, (&args.topic, producer), args.rate, &progress).await?;
    bar.finish_and_clear();
    Ok(())
}

/// Shows a progress bar if the input is not interactive and standard error is a terminal.
fn progress_bar(args: &ProduceArgs) -> ProgressBar {
    let typed = args.file.is_none() && std::io::stdin().is_terminal();
    if typed || !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style =
        ProgressStyle::with_template("{spinner} {pos} records, {msg}, {per_sec}, {elapsed}");
    ProgressBar::new_spinner()
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()))
}
