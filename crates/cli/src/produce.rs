//! `drave produce`: writes lines from a file or standard input as records.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};
use drave_admin::inspect::times;
use drave_admin::records::{InputFormat, InputOptions, copy_records};
use drave_client::{Compression, Producer, ProducerConfig};
use drave_primitives::Unpoisoned;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use super::Connect;
use super::output::{Output, OutputArgs, count, print_json};
use super::waiting::{with_messages, with_timeout};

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
    /// Split lines at LF and change nothing else: keep the CR of CRLF and a byte order mark, and do
    /// not convert UTF-16
    #[arg(long, conflicts_with = "whole")]
    keep_bytes: bool,
    /// Ignore the partitions in JSON input, and partition by key. Without this option, the topic
    /// needs as many partitions as the source
    #[arg(long, conflicts_with = "partition")]
    repartition: bool,
    /// Key of every record
    #[arg(long, value_name = "KEY", conflicts_with = "key_separator")]
    key: Option<String>,
    /// Split each line at the first SEPARATOR into key and value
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
    #[arg(long, default_value_t = 5, value_name = "MS")]
    linger_ms: u64,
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
}

/// Runs `drave produce`.
pub async fn run(args: ProduceArgs) -> anyhow::Result<()> {
    match args.input {
        Input::Lines => ensure!(!args.repartition, "--repartition requires --input json"),
        Input::Json => ensure!(!args.keep_bytes, "--keep-bytes requires --input lines"),
    }
    let timeout = args.connect.timeout;
    let defaults = ProducerConfig::default();
    let config = ProducerConfig {
        acks: args.acks.number(),
        idempotent: args.acks == Acks::All,
        linger: Duration::from_millis(args.linger_ms),
        compression: args.compression,
        delivery_timeout: timeout,
        // Leaves time to retry with another broker.
        request_timeout: defaults.request_timeout.min(timeout / 2),
        ..defaults
    };
    let counters = Arc::new(Counters::default());
    let counted = counters.clone();
    let report = move |batch: drave_client::BatchReport| match batch.outcome {
        Ok(_) => {
            counted
                .records
                .fetch_add(batch.appended_at.len() as u64, Ordering::Relaxed);
            counted
                .bytes
                .fetch_add(batch.bytes as u64, Ordering::Relaxed);
        }
        Err(error) => {
            counted
                .failure
                .lock()
                .unpoisoned()
                .get_or_insert(error.to_string());
        }
    };
    let cluster = args.connect.cluster();
    let start = async {
        let started = Producer::new(cluster.clone(), &args.topic, config, report).await;
        started.with_context(|| format!("topic {}", args.topic))
    };
    let producer = with_timeout(&cluster, timeout, start).await?;
    let copy = async {
        let copied = copy_input(&args, &producer, &counters).await;
        // Records before an invalid line are written anyway.
        copied.and(producer.flush().await.map_err(Into::into))
    };
    let outcome = with_messages(&cluster, copy).await;
    let records = counters.records.load(Ordering::Relaxed);
    let failure = counters.failure.lock().unpoisoned().take();
    if let Some(failure) = failure.or(outcome.err().map(|error| format!("{error:#}"))) {
        let written = count(records as usize, "record");
        anyhow::bail!("{failure} ({written} written before the error)");
    }
    match args.output.output {
        Output::Json => print_json(&json!({ "topic": args.topic, "records": records })),
        Output::Table => {
            eprintln!(
                "{} written to {}",
                count(records as usize, "record"),
                args.topic
            );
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
        key_separator: args.key_separator.clone(),
        tombstones: args.tombstones,
        keep_bytes: args.keep_bytes,
        repartition: args.repartition,
        key: args.key.clone(),
        headers: args.header.iter().map(header).collect(),
        timestamp: args.timestamp,
        partition: args.partition,
    }
}

async fn copy_input(
    args: &ProduceArgs,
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
    let options = input_options(args);
    copy_records(&options, (&args.topic, producer), args.rate, &progress).await?;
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
