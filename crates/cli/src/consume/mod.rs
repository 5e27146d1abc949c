//! `drave consume`: prints records.
//!
//! The output can block for any time, so another thread writes it. A group member meanwhile sends
//! heartbeats, and commits the records that the reader of the output has taken.

mod decode_hint;
mod last_records;
mod membership;
mod pipe;
mod topic_reader;
mod until;

use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::{Args, ValueEnum};
use drave_admin::records::{
    Columns, Decoding, Escaping, FORMAT_HELP, Format, Parts, Printer, Progress, Style,
};
use drave_base::units::Unit;
use drave_client::{Fetched, GroupMember, HEARTBEAT_INTERVAL};
use tokio::time::{Instant, Interval, MissedTickBehavior};

use self::membership::{COMMIT_INTERVAL, Membership, NOT_COMMITTED};
use self::topic_reader::TopicReader;
use super::Connect;
use super::cancellation::Cancellation;
use super::notation::NotationArg;
use super::output::{Output, OutputArgs, is_broken_pipe, print_message};
use super::registry_connect::RegistryConnect;
use super::start_position::StartPosition;
use super::waiting::{with_messages, with_timeout};
use crate::units;

/// By default, a group takes at most this long to remove a dead member.
const SESSION_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// A rebalance waits for the current write, so a group member's writes are small.
const GROUP_WRITE_BYTES: usize = 2 << 10;
/// Time without records after which `--until` reports the open transaction that it waits for.
const EXPLAIN_AFTER: Duration = Duration::from_secs(2);
const INCOMPLETE: &str = "stopped before the end: the output is incomplete";

/// Arguments of `drave consume`.
#[derive(Args)]
pub struct ConsumeArgs {
    /// The topics to read
    #[arg(required_unless_present = "topic", value_name = "TOPIC")]
    topics: Vec<String>,
    /// A topic to read, as in Kafka's tools and kcat; may be repeated
    #[arg(short, long, value_name = "TOPIC")]
    topic: Vec<String>,
    /// Start with the first record instead of new ones
    #[arg(long, conflicts_with = "from")]
    from_beginning: bool,
    /// Where to start: beginning, end, an offset, -N for the last N records of each partition,
    /// or a time (2026-12-17T18:00:00Z, or 15m for 15 minutes ago)
    #[arg(long, value_name = "WHERE", allow_hyphen_values = true)]
    from: Option<StartPosition>,
    /// Where to stop in each partition: end, for the log end when the command starts, or before the
    /// first record at or after a time. Changes the default of --from to beginning
    #[arg(long, value_name = "WHERE", value_parser = until::parse)]
    until: Option<StartPosition>,
    /// The same as --until end
    #[arg(short, long)]
    exit_at_end: bool,
    /// Join this consumer group: its members share the partitions, continue at the committed
    /// offsets, and commit their progress
    #[arg(long, value_name = "NAME", conflicts_with = "partition")]
    group: Option<String>,
    /// Read only this partition
    #[arg(long, value_name = "N")]
    partition: Option<i32>,
    /// Stop after this many records
    #[arg(long, value_name = "N")]
    max_messages: Option<u64>,
    /// Stop when no record has arrived for this time
    #[arg(long, value_name = "MS", value_parser = units::any::<u64>(Unit::MILLISECOND))]
    timeout_ms: Option<u64>,
    #[arg(short, long, value_name = "FORMAT", help = FORMAT_HELP, conflicts_with = "output")]
    format: Option<Format>,
    /// Print each record's key before its value, separated by a tab
    #[arg(long)]
    print_key: bool,
    /// Print the partition of each record
    #[arg(long)]
    print_partition: bool,
    /// Print the offset of each record
    #[arg(long)]
    print_offset: bool,
    /// Print the timestamp of each record, in ms since 1970
    #[arg(long)]
    print_timestamp: bool,
    /// Also print the records of aborted and open transactions
    #[arg(long)]
    uncommitted: bool,
    /// Print only committed records, which is the default
    #[arg(long, conflicts_with = "uncommitted")]
    committed_only: bool,
    /// Print Avro, Protobuf and JSON Schema data as JSON, with its schema from the registry
    #[arg(
        long,
        value_enum,
        value_name = "PART",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "both"
    )]
    decode: Option<Decode>,
    /// The notation in which --decode prints Avro and Protobuf data [default: plain]
    #[arg(long, value_enum, requires = "decode")]
    notation: Option<NotationArg>,
    #[command(flatten)]
    registry: RegistryConnect,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

impl ConsumeArgs {
    /// The partitions to read, or `None` for all.
    fn only_partitions(&self) -> Option<&[i32]> {
        self.partition.as_ref().map(std::slice::from_ref)
    }
}

/// Values of `--decode`.
#[derive(Clone, Copy, ValueEnum)]
enum Decode {
    Key,
    Value,
    Both,
}

async fn decoding(args: &ConsumeArgs) -> anyhow::Result<Option<Decoding>> {
    let parts = match args.decode {
        None => return Ok(None),
        Some(Decode::Key) => Parts::Key,
        Some(Decode::Value) => Parts::Value,
        Some(Decode::Both) => Parts::Both,
    };
    let registry = args.registry.client(&args.connect).await?;
    let notation = args.notation.unwrap_or(NotationArg::Plain).into();
    Ok(Some(Decoding::new(registry, parts, notation, |failure| {
        print_message("warning", failure)
    })))
}

/// Runs `drave consume`.
pub async fn run(mut args: ConsumeArgs) -> anyhow::Result<()> {
    args.topics.append(&mut args.topic);
    args.until = args
        .until
        .or(args.exit_at_end.then_some(StartPosition::End));
    let mut printer = printer(&args);
    printer.decoding = decoding(&args).await?;
    let cluster = args.connect.cluster();
    let mut reader = TopicReader::new(&args, &cluster);
    // `--timeout-ms` also limits the time to find the topics.
    let idle = args.timeout_ms.map(Duration::from_millis);
    let patience = idle.map_or(args.connect.timeout, |idle| idle.min(args.connect.timeout));
    let Some(group) = &args.group else {
        with_timeout(&cluster, patience, reader.find_range(&args)).await?;
        with_messages(&cluster, reader.find_last_records(args.connect.timeout)).await?;
        with_timeout(&cluster, patience, reader.read_all()).await?;
        let cancellation = Cancellation::start()?;
        let printing = print_records(&args, &mut reader, None, printer, &cancellation);
        return with_messages(&cluster, printing).await;
    };
    // Joining may be slow, because it depends on the other members. A missing topic or coordinator
    // can be detected immediately.
    let findable = async {
        reader.prepare_join(&args).await?;
        let found = cluster.retry(cluster.retry_timeout(), || cluster.coordinator(group));
        Ok(found.await.map(drop)?)
    };
    with_timeout(&cluster, patience, findable).await?;
    with_messages(&cluster, reader.find_last_records(args.connect.timeout)).await?;
    printer.write_bytes = GROUP_WRITE_BYTES;
    printer.wait_for_reader = pipe::wait_for_reader();
    let mut membership = Membership {
        member: GroupMember::new(&cluster, group, &args.topics).await?,
        group,
        commit_at: Instant::now(),
        must_rejoin: true,
    };
    let cancellation = Cancellation::start()?;
    let joined = tokio::select! {
        joined = with_timeout(&cluster, args.connect.timeout, membership.rejoin(&mut reader)) => joined.map(|()| true),
        () = cancellation.requested() => Ok(false),
    };
    let outcome = match joined {
        Ok(true) => {
            let shared = Some(&mut membership);
            let printing = print_records(&args, &mut reader, shared, printer, &cancellation);
            // `main` would turn a closed pipe into status 0.
            let printed = match with_messages(&cluster, printing).await {
                Err(error) if is_broken_pipe(&error) && args.until.is_none() => Ok(()),
                Err(error) if is_broken_pipe(&error) => Err(anyhow!("{INCOMPLETE}: {error}")),
                printed => printed,
            };
            let commit = membership.member.commit_with_retry(&reader.offsets);
            let commit = async { commit.await.context(NOT_COMMITTED) };
            printed.and(with_messages(&cluster, commit).await)
        }
        Ok(false) if args.until.is_some() => Err(anyhow!(INCOMPLETE)),
        joined => joined.map(|_| ()),
    };
    // Leave even after an error, so that the partitions are reassigned now and not after the
    // session timeout.
    let leave = async { Ok(membership.member.leave().await?) };
    outcome.and(with_messages(&cluster, leave).await)
}

/// Prints records until one of the limits is reached. With `--until`, a group member then stays
/// until the other members have committed their partitions, or it takes these over.
async fn print_records(
    args: &ConsumeArgs,
    reader: &mut TopicReader,
    mut group: Option<&mut Membership<'_>>,
    mut printer: Printer,
    cancellation: &Cancellation,
) -> anyhow::Result<()> {
    let (mut idle_since, mut is_idle, mut is_complete) = (Instant::now(), false, false);
    // A program that reads the output expects the bytes, so the hint is only for a terminal.
    let mut may_hint = printer.decoding.is_none() && std::io::stdout().is_terminal();
    let mut tick = tokio::time::interval(HEARTBEAT_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut left = Vec::new();
    let mut may_explain = args.until.is_some();
    while !printer.is_finished() && !cancellation.is_requested() {
        if let Some(group) = group.as_mut().filter(|it| it.must_rejoin) {
            tokio::select! {
                joined = group.rejoin(reader) => joined?,
                () = cancellation.requested() => break,
            }
            (idle_since, left) = (Instant::now(), Vec::new());
        }
        if reader.stop_at_ends() {
            if let Some(group) = &mut group {
                // The other members may be waiting for this member's commit.
                group.commit_at = Instant::now();
                let now_left = reader.left_to_others(group.group).await?;
                if let (None, Some((first, _))) = (left.first(), now_left.first()) {
                    print_message("waiting", &format!("for the group to commit {first}"));
                }
                if now_left != left {
                    (idle_since, is_idle, left) = (Instant::now(), false, now_left);
                }
            }
            is_complete = left.is_empty();
        }
        if is_complete || is_idle {
            break;
        }
        if may_explain && idle_since.elapsed() >= EXPLAIN_AFTER {
            may_explain = false;
            if let Ok(Some(reason)) = reader.open_transaction().await {
                print_message("waiting", &reason);
            }
        }
        let takeover = left.first().map_or(Duration::ZERO, |_| SESSION_TIMEOUT_MAX);
        let idle = args.timeout_ms.map(Duration::from_millis);
        let idle = idle.or(args.until.map(|_| args.connect.timeout + takeover));
        // Only their commits show the progress of the other members.
        let idle = idle.map(|it| left.first().map_or(it, |_| it.max(2 * COMMIT_INTERVAL)));
        let patience = idle.map_or(Duration::MAX, |it| it.saturating_sub(idle_since.elapsed()));
        tokio::select! {
            fetched = tokio::time::timeout(patience, reader.next()) => {
                let Ok(fetched) = fetched else {
                    reader.check_end(idle.unwrap_or_default())?;
                    is_idle = true;
                    continue;
                };
                let (topic, fetched) = fetched?;
                let Some(fetched) = reader.ends.limit(&topic, fetched) else { continue };
                if fetched.is_jump() {
                    reader.account_for(&topic, &fetched)?;
                }
                if may_hint && let Some(has_schema) = decode_hint::has_schema(&fetched) {
                    may_hint = false;
                    if has_schema {
                        print_message("hint", decode_hint::TEXT);
                    }
                }
                let (records, group) = ((topic, fetched), group.as_deref_mut());
                printer = print(printer, records, reader, group, &mut tick, cancellation).await?;
                idle_since = Instant::now();
            }
            _ = tick.tick() => match &mut group {
                Some(group) => group.heartbeat(reader).await?,
                None if args.until.is_some() || args.partition.is_some() => {}
                None => reader.follow_added_partitions().await,
            },
            () = cancellation.requested() => {}
        }
    }
    if let Some((partition, _)) = left.first() {
        bail!("{INCOMPLETE}: {partition} is not assigned to this member, and is not committed");
    }
    if is_idle
        && !is_complete
        && let Some(reason) = reader.open_transaction().await?
    {
        bail!("{INCOMPLETE}: {reason}");
    }
    ensure!(
        args.until.is_none() || printer.is_finished() || is_complete,
        INCOMPLETE
    );
    ensure!(
        reader.skipped == 0,
        "the output is incomplete: {} of the offsets were deleted before they were read",
        reader.skipped
    );
    let failures = printer.decoding.map_or(0, |it| it.failures());
    ensure!(
        failures == 0,
        "{failures} of the keys and values could not be decoded, and were printed unchanged"
    );
    Ok(())
}

/// Prints on another thread, and advances the reader's offset past the written records. After a
/// signal or a rebalance, finishes the current write and drops the remaining records.
async fn print(
    mut printer: Printer,
    (topic, fetched): (String, Fetched),
    reader: &mut TopicReader,
    mut group: Option<&mut Membership<'_>>,
    tick: &mut Interval,
    cancellation: &Cancellation,
) -> anyhow::Result<Printer> {
    let progress = Arc::new(Progress {
        next_offset: fetched.from_offset.into(),
        ..Progress::default()
    });
    let (name, partition, shared) = (topic.clone(), fetched.partition, progress.clone());
    let mut printing = tokio::task::spawn_blocking(move || {
        let printed = printer.print(&mut std::io::stdout(), (&name, &fetched), &shared);
        printed.map(|()| printer)
    });
    loop {
        let printed = tokio::select! {
            printed = &mut printing => Some(printed),
            _ = tick.tick() => None,
        };
        let offsets = reader.offsets.entry(topic.clone()).or_default();
        offsets.insert(partition, progress.next_offset.load(Ordering::Relaxed));
        if let Some(printed) = printed {
            return printed?;
        }
        let mut must_stop = cancellation.is_requested();
        if let Some(group) = &mut group {
            group.heartbeat(reader).await?;
            must_stop |= group.must_rejoin;
        }
        progress.is_stopped.store(must_stop, Ordering::Relaxed);
    }
}

fn printer(args: &ConsumeArgs) -> Printer {
    let style = match &args.format {
        _ if args.output.output == Output::Json => Style::Json,
        Some(format) => Style::Format(format.clone()),
        None => Style::Columns(Columns {
            topic: args.topics.len() > 1,
            partition: args.print_partition,
            offset: args.print_offset,
            timestamp: args.print_timestamp,
            key: args.print_key,
        }),
    };
    let escaping = if std::io::stdout().is_terminal() {
        Escaping::On
    } else {
        Escaping::Off
    };
    Printer::new(style, escaping, args.max_messages)
}
