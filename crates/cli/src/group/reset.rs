//! `drave group reset-offsets`: changes the committed offsets of a consumer group, or the start
//! offsets of a share group.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::{ArgGroup, Args};
use drave_admin::inspect::times;
use drave_admin::operate::group_offsets::{self, GroupOffsets, Offsets, Selection};
use drave_admin::operate::group_pause;
use drave_client::{ClientError, Cluster};
use kafka_protocol::ResponseError;

use super::offsets_file;
use super::pause::{DrainArgs, set_paused, stays_paused};
use crate::Connect;
use crate::confirm::{confirm_topics, is_typed};
use crate::output::{OutputArgs, print_list, print_message};
use crate::start_position::StartPosition;
use crate::waiting::with_timeout;

/// How often a live reset is tried while joining members or failovers interrupt the drain.
const ATTEMPTS: usize = 10;

/// A group, and its new offsets.
type Plan = (GroupOffsets, group_offsets::Plan);

/// Arguments of `drave group reset-offsets`.
#[derive(Args)]
#[command(group(ArgGroup::new("action").required(true).multiple(true).args([
    "to_earliest", "to_latest", "to_datetime", "to_offset", "shift_by", "to_group", "from_file",
    "export",
])))]
pub struct ResetArgs {
    /// The group, which must have no members. A share group may be paused instead
    name: String,
    /// Only this topic, or some of its partitions as in orders:0,2; may be repeated [default: all
    /// topics with committed offsets]
    #[arg(long, value_name = "NAME[:PARTITIONS]")]
    topic: Vec<Selection>,
    #[command(flatten)]
    to: To,
    /// Show the changes without committing them
    #[arg(long)]
    dry_run: bool,
    /// Change nothing, and print a CSV file for --from-file: the committed offsets, or the new ones
    /// if a target is given. The group may be running
    #[arg(long, conflicts_with_all = ["live", "output"])]
    export: bool,
    /// Do not ask for confirmation on a terminal
    #[arg(long)]
    yes: bool,
    /// Reset a running share group: pause it, wait until it is drained, reset it and resume it
    #[arg(long)]
    live: bool,
    /// Let a job queue return to an offset that it has already reached, and run settled jobs again
    #[arg(long)]
    repeat_settled: bool,
    #[command(flatten)]
    drain: DrainArgs,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// New position of the group; only `--export` needs none.
#[derive(Args)]
#[group(multiple = false)]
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
    /// Reset to the committed offsets of another group
    #[arg(long, value_name = "GROUP")]
    to_group: Option<String>,
    /// Reset to the offsets in a CSV file with lines of TOPIC,PARTITION,OFFSET
    #[arg(long, value_name = "FILE")]
    from_file: Option<PathBuf>,
}

pub(super) async fn run(args: ResetArgs) -> anyhow::Result<()> {
    let from_file = args
        .to
        .from_file
        .as_deref()
        .map(offsets_file::read)
        .transpose()?;
    let (from_file, connect) = (from_file.as_ref(), &args.connect);
    let planned = connect
        .run(async |cluster| plan(cluster, &args, from_file).await)
        .await?;
    if args.export {
        return export(&args.to, &planned);
    }
    if args.live {
        let status = connect
            .run(async |cluster| group_pause::status(cluster, &args.name).await)
            .await?;
        group_offsets::check_reset(&args.name, &status)?;
    }
    let is_previewed = !args.dry_run && !args.yes && is_typed();
    if is_previewed {
        print(&args, &planned, "would be")?;
        confirm(&args, &planned).await?;
    }
    let verb = if args.dry_run { "would be" } else { "was" };
    if args.live {
        return print(&args, &reset_live(&args, from_file, planned).await?, verb);
    }
    if !args.dry_run {
        let (group, after) = &planned;
        connect
            .run(async |cluster| Ok(group.set(cluster, after).await?))
            .await?;
    }
    if is_previewed {
        print_message("note", &format!("group {} was reset", args.name));
        return Ok(());
    }
    print(&args, &planned, verb)
}

/// Without a target, prints the committed offsets, even those outside the log.
fn export(to: &To, (group, planned): &Plan) -> anyhow::Result<()> {
    let mut lines = group.lines(planned);
    if to.position().is_some() || to.to_group.is_some() || to.from_file.is_some() {
        print_warnings(planned);
    } else {
        for line in &mut lines {
            line.after = line.before.unwrap_or(line.after);
        }
    }
    offsets_file::print(&lines)
}

/// Asks the operator, and fails if the preview has become outdated during the prompt.
async fn confirm(args: &ResetArgs, preview @ (group, planned): &Plan) -> anyhow::Result<()> {
    let (connect, name) = (&args.connect, &args.name);
    let topics: Vec<String> = planned.after().keys().cloned().collect();
    let question = if args.live && !is_fixed(args, preview) {
        format!("The offsets are computed again after the drain. Reset group {name}?")
    } else {
        format!("Reset group {name}?")
    };
    confirm_topics(&connect.cluster(), connect.timeout, &topics, &question).await?;
    if args.live {
        return Ok(());
    }
    let now = connect
        .run(async |cluster| GroupOffsets::find(cluster, name).await)
        .await?;
    ensure!(
        now.before == group.before,
        "nothing was changed, because group {name} has committed other offsets since the preview: \
         repeat the command"
    );
    now.check_idle()
}

async fn reset_live(
    args: &ResetArgs,
    from_file: Option<&Offsets>,
    preview: Plan,
) -> anyhow::Result<Plan> {
    let (connect, name) = (&args.connect, &args.name);
    if args.dry_run {
        return Ok(preview);
    }
    let status = connect
        .run(async |cluster| group_pause::status(cluster, name).await)
        .await?;
    if status.paused {
        print_message(
            "note",
            &format!("group {name} was already paused, and will be resumed"),
        );
    }
    set_paused(connect, name, true).await?;
    let note = format!(
        "waiting for the drain; after an interruption, {}",
        stays_paused(name)
    );
    print_message("note", &note);
    // The members settle their last records during the drain.
    let replan = async |cluster: &Cluster| {
        if !is_fixed(args, &preview) {
            return plan(cluster, args, from_file).await;
        }
        let group = GroupOffsets::find(cluster, name).await?;
        let to = group_offsets::To::AtLeast(preview.1.after().clone());
        let planned = group.plan(cluster, &args.topic, &to).await?;
        group.check_dead_letters(&planned)?;
        let is_needed = !planned.after().is_empty();
        ensure!(is_needed, "the records to skip were settled meanwhile");
        Ok((group, planned))
    };
    let planned = match args.drain.wait(connect, name).await {
        Ok(()) => connect.run(replan).await,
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

/// Whether the offsets of the preview hold after the drain. If a stuck job finishes during the
/// drain, a new shift would skip a healthy job.
fn is_fixed(args: &ResetArgs, (group, planned): &Plan) -> bool {
    !args.to.to_latest && group.skips_jobs(planned)
}

/// Stores the offsets of a drained group. Every attempt has the same offsets, so that a retry does
/// not shift them again.
async fn store_drained(args: &ResetArgs, (group, after): &Plan) -> anyhow::Result<()> {
    let cluster = args.connect.cluster();
    let set = async || anyhow::Ok(group.set(&cluster, after).await?);
    let is_undrained = |error: &ClientError| {
        let refusals = [
            ResponseError::NonEmptyGroup,
            ResponseError::FencedStateEpoch,
        ];
        refusals.iter().any(|it| error.code() == Some(it.code()))
    };
    for _ in 1..ATTEMPTS {
        match with_timeout(&cluster, args.connect.timeout, set()).await {
            Err(error)
                if error
                    .downcast_ref::<ClientError>()
                    .is_some_and(is_undrained) =>
            {
                args.drain.wait(&args.connect, &args.name).await?;
            }
            stored => return stored,
        }
    }
    with_timeout(&cluster, args.connect.timeout, set()).await
}

async fn plan(
    cluster: &Cluster,
    args: &ResetArgs,
    from_file: Option<&Offsets>,
) -> anyhow::Result<Plan> {
    let name = &args.name;
    let group = GroupOffsets::find(cluster, name).await?;
    if !args.live && !args.export {
        group.check_idle()?;
    }
    let to = match (from_file, args.to.position()) {
        (Some(offsets), _) => group_offsets::To::Offsets(offsets.clone()),
        (None, Some(position)) => position,
        (None, None) => {
            let source = args.to.to_group.as_ref().unwrap_or(name);
            let mut offsets = GroupOffsets::find(cluster, source).await?.before;
            offsets.retain(|_, partitions| !partitions.is_empty());
            ensure!(
                !offsets.is_empty(),
                "group {source} does not exist or has no committed offsets"
            );
            group_offsets::To::Offsets(offsets)
        }
    };
    let planned = group.plan(cluster, &args.topic, &to).await?;
    if !args.export {
        group.check_dead_letters(&planned)?;
    }
    if !args.export && !args.repeat_settled {
        group.check_not_passed(&planned)?;
    }
    ensure!(
        !planned.after().is_empty(),
        "group {name} does not exist or has no committed offsets: specify topics with --topic"
    );
    Ok((group, planned))
}

fn print_warnings(planned: &group_offsets::Plan) {
    for warning in &planned.warnings {
        print_message("warning", warning);
    }
}

fn print(args: &ResetArgs, (group, after): &Plan, verb: &str) -> anyhow::Result<()> {
    let name = &args.name;
    print_warnings(after);
    if !group.exists && group.before.is_empty() {
        print_message(
            "note",
            &format!("group {name} did not exist, and {verb} created"),
        );
    }
    let header = ["TOPIC", "PARTITION", "BEFORE", "AFTER"];
    print_list(args.output, &group.lines(after), &header, |line| {
        vec![
            line.topic.clone(),
            line.partition.to_string(),
            line.before.map_or("-".to_owned(), |at| at.to_string()),
            line.after.to_string(),
        ]
    })
}

impl To {
    /// `None` if the offsets come from a file or a group.
    fn position(&self) -> Option<group_offsets::To> {
        use group_offsets::To::{Offset, Shifted, Start};
        Some(match (self.to_offset, self.to_datetime, self.shift_by) {
            (Some(offset), ..) => Offset(offset),
            (_, Some(time), _) => Start(StartPosition::Time(time)),
            (.., Some(by)) => Shifted(by),
            _ if self.to_earliest => Start(StartPosition::Beginning),
            _ if self.to_latest => Start(StartPosition::End),
            _ => return None,
        })
    }
}
