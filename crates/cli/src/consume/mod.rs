//! `drave consume`: prints records.

mod decode_hint;
mod topic_reader;
mod until;

use std::io::IsTerminal;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use clap::{Args, ValueEnum};
use drave_admin::records::{
    Columns, Decoding, Escaping, FORMAT_HELP, Format, Parts, Printer, Style,
};
use drave_base::units::Unit;
use drave_client::{GroupMember, HEARTBEAT_INTERVAL, MemberState};
use tokio::time::{Instant, MissedTickBehavior};

use self::topic_reader::TopicReader;
use super::Connect;
use super::cancellation::Cancellation;
use super::notation::NotationArg;
use super::output::{Output, OutputArgs, print_message};
use super::registry_connect::RegistryConnect;
use super::start_position::StartPosition;
use super::waiting::{with_messages, with_timeout};
use crate::units;

const COMMIT_INTERVAL: Duration = Duration::from_secs(5);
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
    /// Skip aborted records, and stop before open transactions. Use this option to copy a topic:
    /// otherwise the copy has the aborted records as committed ones
    #[arg(long)]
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
    let decoding = decoding(&args).await?;
    let cluster = args.connect.cluster();
    let mut reader = TopicReader::new(&args, &cluster);
    // `--timeout-ms` also limits the time to find the topics.
    let idle = args.timeout_ms.map(Duration::from_millis);
    let patience = idle.map_or(args.connect.timeout, |idle| idle.min(args.connect.timeout));
    let Some(group) = &args.group else {
        with_timeout(&cluster, patience, reader.read_all(&args)).await?;
        let cancellation = Cancellation::start()?;
        let printing = print_records(&args, &mut reader, None, decoding, &cancellation);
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
    let mut member = GroupMember::new(&cluster, group, &args.topics).await?;
    let cancellation = Cancellation::start()?;
    let joined = tokio::select! {
        joined = with_timeout(&cluster, args.connect.timeout, reader.join_group(&mut member, group)) => joined.map(|()| true),
        () = cancellation.requested() => Ok(false),
    };
    let outcome = match joined {
        Ok(true) => {
            let shared = Some((&mut member, group.as_str()));
            let printing = print_records(&args, &mut reader, shared, decoding, &cancellation);
            let printed = with_messages(&cluster, printing).await;
            let commit = async { Ok(member.commit_with_retry(&reader.offsets).await?) };
            printed.and(with_messages(&cluster, commit).await.map(|_| ()))
        }
        Ok(false) if args.until.is_some() => Err(anyhow!(INCOMPLETE)),
        joined => joined.map(|_| ()),
    };
    // Leave even after an error, so that the partitions are reassigned now and not after the
    // session timeout.
    let leave = async { Ok(member.leave().await?) };
    outcome.and(with_messages(&cluster, leave).await)
}

/// Prints records until one of the limits is reached. As a group member, also sends heartbeats,
/// commits offsets and rejoins after a rebalance.
async fn print_records(
    args: &ConsumeArgs,
    reader: &mut TopicReader,
    mut group: Option<(&mut GroupMember, &str)>,
    mut decoding: Option<Decoding>,
    cancellation: &Cancellation,
) -> anyhow::Result<()> {
    let mut printer = printer(args);
    let idle = args.timeout_ms.map(Duration::from_millis);
    let idle = idle.or(args.until.map(|_| args.connect.timeout));
    let mut idle_since = Instant::now();
    // A program that reads the output expects the bytes, so the hint is only for a terminal.
    let mut may_hint = decoding.is_none() && std::io::stdout().is_terminal();
    // Commit immediately, so that a successor can start where this member started.
    let mut commit_at = Instant::now();
    let mut heartbeat = tokio::time::interval(HEARTBEAT_INTERVAL);
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !printer.is_finished() && !reader.stop_at_ends() {
        let idle_end = async {
            match idle {
                Some(idle) => tokio::time::sleep_until(idle_since + idle).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            fetched = reader.next() => {
                let (topic, fetched) = fetched?;
                let Some(fetched) = reader.ends.limit(&topic, fetched) else { continue };
                if may_hint && let Some(has_schema) = decode_hint::has_schema(&fetched) {
                    may_hint = false;
                    if has_schema {
                        print_message("hint", decode_hint::TEXT);
                    }
                }
                let offsets = reader.offsets.entry(topic.clone()).or_default();
                let next_offset = offsets.entry(fetched.partition).or_insert(fetched.from_offset);
                let (mut output, records) = (std::io::stdout(), (topic.as_str(), &fetched));
                match &mut decoding {
                    Some(it) => {
                        printer.print_decoded(&mut output, records, next_offset, it).await?;
                    }
                    None => printer.print(&mut output, records, next_offset)?,
                }
                idle_since = Instant::now();
            }
            // Retention can move a partition past its end without delivering a record.
            _ = heartbeat.tick(), if group.is_some() || args.until.is_some() => {
                let Some((member, name)) = &mut group else { continue };
                let mut state = member.heartbeat().await?;
                if state == MemberState::Rebalancing || Instant::now() >= commit_at {
                    let committed = member.commit(&reader.offsets).await?;
                    commit_at = Instant::now() + COMMIT_INTERVAL;
                    if committed == MemberState::Rebalancing || member.needs_rejoin().await {
                        state = MemberState::Rebalancing;
                    }
                }
                if state == MemberState::Rebalancing {
                    tokio::select! {
                        shared = reader.join_group(member, name) => shared?,
                        () = cancellation.requested() => {
                            ensure!(args.until.is_none(), INCOMPLETE);
                            break;
                        }
                    }
                    commit_at = Instant::now();
                    idle_since = Instant::now();
                }
            }
            () = idle_end => {
                reader.check_end(idle.unwrap_or_default())?;
                reader.warn_of_open_transactions().await;
                break;
            }
            () = cancellation.requested() => break,
        }
    }
    ensure!(
        args.until.is_none() || printer.is_finished() || reader.stop_at_ends(),
        INCOMPLETE
    );
    if !printer.is_finished() {
        reader.ends.warn_of_open_transactions();
    }
    let failures = decoding.map_or(0, |it| it.failures());
    ensure!(
        failures == 0,
        "{failures} of the keys and values could not be decoded, and were printed unchanged"
    );
    Ok(())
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
