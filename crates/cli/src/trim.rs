//! `drave topic trim`: deletes the oldest records of a topic.

use anyhow::{bail, ensure};
use clap::Args;
use drave_admin::inspect::{configs, times};
use drave_admin::operate::trim::{self, Boundary, Trim};
use drave_client::Cluster;

use super::Connect;
use super::confirm::{TopicIds, confirm};
use super::output::{OutputArgs, count, print_list, print_message};
use super::reassign::{self, PartitionList};
use super::waiting::with_timeout;

/// Arguments of `drave topic trim`.
#[derive(Args)]
pub struct TrimArgs {
    /// The topic
    topic: String,
    #[command(flatten)]
    range: TrimRange,
    /// Only these partitions, such as 0-3,7 [default: all]
    #[arg(long, value_name = "LIST", value_parser = reassign::partitions)]
    partitions: Option<PartitionList>,
    /// Show the new log start offsets without deleting records
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation on a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// The records to delete; exactly one option is required.
#[derive(Args)]
#[group(required = true, multiple = false)]
struct TrimRange {
    /// Delete the records before this offset, and keep the record at it. Requires --partitions if
    /// the topic has several
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(0..))]
    before_offset: Option<i64>,
    /// Delete the records before the first one at or after this time, such as
    /// 2026-12-17T18:00:00Z, or 7d for 7 days ago
    #[arg(long, value_name = "TIME", value_parser = times::time)]
    before_time: Option<i64>,
    /// Delete all records, and keep the topic
    #[arg(long)]
    all: bool,
}

pub(crate) async fn run(args: TrimArgs) -> anyhow::Result<()> {
    if let Some(future) = args.range.before_time.and_then(times::future_warning) {
        bail!("{future}, or use --all to delete every record");
    }
    let (cluster, timeout) = (args.connect.cluster(), args.connect.timeout);
    let topics = std::slice::from_ref(&args.topic);
    let ids = with_timeout(&cluster, timeout, TopicIds::read(&cluster, topics)).await?;
    let mut trims = with_timeout(&cluster, timeout, plan(&cluster, &args)).await?;
    if args.dry_run {
        print_message("note", "dry run: no records were deleted");
        return print(args.output, &trims);
    }
    let ranges: Vec<String> = (trims.iter().filter(|it| it.after > it.before))
        .map(|it| {
            format!(
                "offsets {} to {} of partition {}",
                it.before,
                it.after - 1,
                it.partition
            )
        })
        .collect();
    if !args.yes && !ranges.is_empty() {
        let (topic, ranges) = (&args.topic, ranges.join(", "));
        confirm(&format!(
            "Permanently delete records of topic {topic} ({ranges})?"
        ))?;
    }
    for index in 0..trims.len() {
        let planned = trims[index].clone();
        if planned.after == planned.before {
            continue;
        }
        let apply = async {
            // DeleteRecords has no topic id, so check that the topic was not recreated.
            ids.check(&cluster).await?;
            anyhow::Ok(trim::apply(&cluster, &planned).await?)
        };
        match with_timeout(&cluster, timeout, apply).await {
            Ok(start) => trims[index].after = start,
            Err(error) if index == 0 => return Err(error),
            Err(error) => {
                // A closed pipe must not hide the error.
                drop(print(args.output, &trims[..index]));
                return Err(error.context("only the listed partitions are known to be trimmed"));
            }
        }
    }
    print(args.output, &trims)
}

async fn plan(cluster: &Cluster, args: &TrimArgs) -> anyhow::Result<Vec<Trim>> {
    let topic = &args.topic;
    let total = cluster.leaders_with_retry(topic).await?.len();
    let mut partitions: Vec<i32> = (0..).take(total).collect();
    let counted = count(total, "partition");
    if let Some(list) = &args.partitions {
        if let Some(missing) = list.highest().filter(|it| !partitions.contains(it)) {
            bail!("topic {topic} has {counted}, and no partition {missing}");
        }
        partitions.retain(|partition| list.contains(*partition));
    }
    let boundary = match (args.range.before_offset, args.range.before_time) {
        (Some(offset), _) => {
            ensure!(
                total == 1 || args.partitions.is_some(),
                "topic {topic} has {counted}, each with its own offsets: specify --partitions"
            );
            Boundary::Offset(offset)
        }
        (None, Some(time)) => Boundary::Time(time),
        (None, None) => {
            ensure!(
                args.range.all,
                "specify --before-offset, --before-time or --all"
            );
            Boundary::End
        }
    };
    check_cleanup_policy(cluster, topic).await?;
    trim::plan(cluster, topic, &partitions, boundary).await
}

/// Fails for a topic that is only compacted, so that a dry run or a prompt does not announce a
/// deletion which the broker refuses.
async fn check_cleanup_policy(cluster: &Cluster, topic: &str) -> anyhow::Result<()> {
    // A principal that may delete records may lack the permission to describe configs.
    let known = configs::all(cluster, configs::Owner::Topic(topic)).await;
    for config in known.unwrap_or_default() {
        ensure!(
            config.name != "cleanup.policy" || config.value.contains("delete"),
            "topic {topic} cannot be trimmed, because its cleanup.policy does not include delete"
        );
    }
    Ok(())
}

fn print(output: OutputArgs, trims: &[Trim]) -> anyhow::Result<()> {
    let header = ["TOPIC", "PARTITION", "FIRST BEFORE", "FIRST AFTER", "NEXT"];
    print_list(output, trims, &header, |line| {
        vec![
            line.topic.clone(),
            line.partition.to_string(),
            line.before.to_string(),
            line.after.to_string(),
            line.next_offset.to_string(),
        ]
    })
}
