//! `drave group reset-offsets`: changes the committed offsets of a consumer group, or the start
//! offsets of a share group.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use drave_admin::inspect::times;
use drave_admin::operate::group_offsets::{self, GroupOffsets, Offsets};
use drave_admin::operate::group_pause;
use drave_base::text;
use drave_client::{ClientError, Cluster};
use kafka_protocol::ResponseError;

use super::pause::{self, DrainArgs, set_paused, stays_paused};
use crate::Connect;
use crate::output::{OutputArgs, print_list, print_message};
use crate::start_position::StartPosition;

/// How often a live reset is tried while joining members or failovers interrupt the drain.
const ATTEMPTS: usize = 10;

/// A group, and its new offsets.
type Plan = (GroupOffsets, Offsets);

/// Arguments of `drave group reset-offsets`.
#[derive(Args)]
pub struct ResetArgs {
    /// The group, which must be empty or paused unless --live is given
    name: String,
    /// Only this topic; may be repeated [default: all topics with committed offsets]
    #[arg(long, value_name = "NAME")]
    topic: Vec<String>,
    #[command(flatten)]
    to: To,
    /// Show the changes without committing them
    #[arg(long)]
    dry_run: bool,
    /// Reset a running group: pause it, wait until it is drained, reset it and resume it
    #[arg(long)]
    live: bool,
    #[command(flatten)]
    drain: DrainArgs,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// New position of the group; exactly one is required.
#[derive(Args)]
#[group(required = true, multiple = false)]
struct To {
    /// Reset to the earliest offset
    #[arg(long)]
    to_earliest: bool,
    /// Reset to the latest offset
    #[arg(long)]
    to_latest: bool,
    /// Reset to the first record at or after this time, such as 2026-12-17T18:00:00Z, or 15m for 15
    /// minutes ago
    #[arg(long, value_name = "TIME", value_parser = times::time)]
    to_datetime: Option<i64>,
    /// Reset to this offset
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(0..))]
    to_offset: Option<i64>,
    /// Move the committed offsets by N records, backwards if negative
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    shift_by: Option<i64>,
    /// Reset to the offsets in a CSV file with lines of TOPIC,PARTITION,OFFSET
    #[arg(long, value_name = "FILE")]
    from_file: Option<PathBuf>,
}

pub(super) async fn run(args: ResetArgs) -> anyhow::Result<()> {
    let from_file = args.to.from_file.as_deref().map(read_offsets).transpose()?;
    let from_file = from_file.as_ref();
    if args.live {
        return print(&args, reset_live(&args, from_file).await?);
    }
    let reset = async |cluster: &Cluster| {
        let (group, after) = plan(cluster, &args, from_file).await?;
        if !args.dry_run {
            group.set(cluster, &after).await?;
        }
        anyhow::Ok((group, after))
    };
    print(&args, args.connect.run(reset).await?)
}

async fn reset_live(args: &ResetArgs, from_file: Option<&Offsets>) -> anyhow::Result<Plan> {
    let (connect, name) = (&args.connect, &args.name);
    let status = connect
        .run(async |cluster| group_pause::status(cluster, name).await)
        .await?;
    group_pause::check_reset(name, &status)?;
    // Find mistakes in the arguments before the group is stopped.
    let preview = connect
        .run(async |cluster| plan(cluster, args, from_file).await)
        .await?;
    if args.dry_run {
        return Ok(preview);
    }
    if status.paused {
        print_message(
            "note",
            &format!("group {name} was already paused, and will be resumed"),
        );
    }
    let before = pause::begin(connect, name).await?;
    let note = format!(
        "waiting for the drain; after an interruption, {}",
        stays_paused(name)
    );
    print_message("note", &note);
    // The members commit their last offsets during the drain.
    let planned = match args.drain.wait(connect, name, &before).await {
        Ok(Some(eviction)) => bail!(
            "no offset was reset, and {}: {eviction}",
            stays_paused(name)
        ),
        Ok(None) => {
            connect
                .run(async |cluster| plan(cluster, args, from_file).await)
                .await
        }
        Err(error) => Err(error),
    };
    let planned = match planned {
        Ok(planned) => planned,
        Err(error) => {
            let is_resumed = !status.paused && set_paused(connect, name, false).await.is_ok();
            let state = if is_resumed {
                format!("group {name} was resumed")
            } else {
                stays_paused(name)
            };
            return Err(error.context(format!("no offset was reset, and {state}")));
        }
    };
    let stored = store_drained(args, &planned).await;
    stored.with_context(|| format!("the reset may be incomplete, and {}", stays_paused(name)))?;
    let resumed = set_paused(connect, name, false).await;
    resumed.with_context(|| format!("the offsets were reset, but {}", stays_paused(name)))?;
    Ok(planned)
}

/// Stores the offsets of a drained group. Every attempt has the same offsets, so that a retry does
/// not shift them again.
async fn store_drained(args: &ResetArgs, (group, after): &Plan) -> anyhow::Result<()> {
    let cluster = args.connect.cluster();
    let is_undrained = |error: &ClientError| {
        let refusals = [
            ResponseError::UnknownMemberId,
            ResponseError::NonEmptyGroup,
            ResponseError::FencedStateEpoch,
        ];
        refusals.iter().any(|it| error.code() == Some(it.code()))
    };
    for _ in 1..ATTEMPTS {
        match group.set(&cluster, after).await {
            Err(error) if is_undrained(&error) => {
                args.drain.wait(&args.connect, &args.name, &[]).await?;
            }
            stored => return Ok(stored?),
        }
    }
    Ok(group.set(&cluster, after).await?)
}

async fn plan(
    cluster: &Cluster,
    args: &ResetArgs,
    from_file: Option<&Offsets>,
) -> anyhow::Result<Plan> {
    let name = &args.name;
    let group = GroupOffsets::find(cluster, name).await?;
    if !args.live {
        group.check_idle()?;
    }
    let topics: Vec<&String> = match (from_file, args.topic.is_empty()) {
        (_, false) => args.topic.iter().collect(),
        (Some(offsets), true) => offsets.keys().collect(),
        (None, true) => group.before.keys().collect(),
    };
    ensure!(
        !topics.is_empty(),
        "group {name} does not exist or has no committed offsets: specify topics with --topic"
    );
    let mut after = Offsets::new();
    for topic in topics {
        let offsets = match from_file {
            Some(offsets) => offsets.get(topic).cloned().unwrap_or_default(),
            None => group.offsets(cluster, topic, &args.to.position()).await?,
        };
        if args.live {
            let count = cluster.leaders_with_retry(topic).await?.len();
            for index in offsets.keys() {
                let exists = usize::try_from(*index).is_ok_and(|it| it < count);
                ensure!(exists, "topic {topic} has no partition {index}");
            }
        }
        after.insert(topic.clone(), offsets);
    }
    Ok((group, after))
}

fn print(args: &ResetArgs, (group, after): Plan) -> anyhow::Result<()> {
    let name = &args.name;
    if !group.exists && group.before.is_empty() {
        let verb = if args.dry_run { "would be" } else { "was" };
        print_message(
            "note",
            &format!("group {name} did not exist, and {verb} created"),
        );
    }
    let header = ["TOPIC", "PARTITION", "BEFORE", "AFTER"];
    print_list(args.output, &group.lines(&after), &header, |line| {
        vec![
            line.topic.clone(),
            line.partition.to_string(),
            line.before.map_or("-".to_owned(), |at| at.to_string()),
            line.after.to_string(),
        ]
    })
}

impl To {
    fn position(&self) -> group_offsets::To {
        let start = match (self.to_offset, self.to_datetime, self.shift_by) {
            (Some(offset), ..) => StartPosition::Offset(offset),
            (_, Some(time), _) => StartPosition::Time(time),
            (.., Some(by)) => return group_offsets::To::Shifted(by),
            _ if self.to_earliest => StartPosition::Beginning,
            _ => StartPosition::End,
        };
        group_offsets::To::Start(start)
    }
}

/// Reads TOPIC,PARTITION,OFFSET lines, as `kafka-consumer-groups --export` writes for one group.
fn read_offsets(file: &Path) -> anyhow::Result<Offsets> {
    let name = file.display();
    let text = text::read_file(file).with_context(|| format!("can't read {name}"))?;
    let mut offsets = Offsets::new();
    for (number, line) in (1..).zip(text.lines()) {
        let fields: Vec<&str> = line
            .split(',')
            .map(|it| it.trim().trim_matches('"'))
            .collect();
        let parsed = match fields[..] {
            [""] => continue,
            [topic, partition, offset] => (partition.parse().ok())
                .zip(offset.parse().ok().filter(|offset| *offset >= 0))
                .map(|(partition, offset)| (topic, partition, offset)),
            _ => None,
        };
        let (topic, partition, offset) = parsed
            .with_context(|| format!("{name}: line {number} is not TOPIC,PARTITION,OFFSET"))?;
        let of_topic = offsets.entry(topic.to_owned()).or_default();
        of_topic.insert(partition, offset);
    }
    Ok(offsets)
}
