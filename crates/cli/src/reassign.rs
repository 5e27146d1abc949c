//! `drave topic reassign` and `drave topic elect`: partition reassignment and preferred leader
//! election.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use drave_admin::operate::reassignments::{self, elect_preferred, replicas};
use drave_client::Cluster;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::Connect;
use super::assignment::spread;
use super::output::{OutputArgs, commas, count, print_done, print_line, print_list, print_message};
use super::reassignment_progress;
use super::waiting;

/// Interval for polling the progress of reassignments.
const POLL: Duration = Duration::from_millis(500);
/// How long a cancellation waits for an original replica to lead each partition.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(15);

/// Arguments of `drave topic reassign`.
#[derive(Args)]
pub struct ReassignArgs {
    /// The topic
    topic: String,
    /// Only these partitions, such as 0-3,7 [default: all]
    #[arg(long, value_name = "LIST", value_parser = partitions)]
    partitions: Option<PartitionList>,
    /// Brokers for each partition, the preferred leader first
    #[arg(
        long,
        value_name = "ID,…",
        value_delimiter = ',',
        required_unless_present_any = ["brokers", "cancel", "status"],
        conflicts_with_all = ["brokers", "cancel", "status"]
    )]
    replicas: Vec<i32>,
    /// Spread the partitions evenly over these brokers
    #[arg(
        long,
        value_name = "ID,…",
        value_delimiter = ',',
        conflicts_with_all = ["cancel", "status"]
    )]
    brokers: Vec<i32>,
    /// New replication factor [default: unchanged]
    #[arg(
        long,
        value_name = "COUNT",
        requires = "brokers",
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    replication_factor: Option<u16>,
    /// Cancel the reassignments in progress and restore the original replicas
    #[arg(long, conflicts_with = "status")]
    cancel: bool,
    /// Show the progress of the reassignments
    #[arg(long)]
    status: bool,
    /// Start the reassignments without waiting for them to complete
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// Arguments of `drave topic elect`.
#[derive(Args)]
pub struct ElectArgs {
    /// The topic
    topic: String,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// Ranges of partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionList(Vec<(i32, i32)>);

impl PartitionList {
    pub(crate) fn highest(&self) -> Option<i32> {
        self.0.iter().map(|(_, to)| *to).max()
    }

    pub(crate) fn contains(&self, partition: i32) -> bool {
        let mut ranges = self.0.iter();
        ranges.any(|(from, to)| (*from..=*to).contains(&partition))
    }
}

pub(crate) fn partitions(text: &str) -> Result<PartitionList, String> {
    let range = |part: &str| {
        let (from, to) = part.split_once('-').unwrap_or((part, part));
        let (from, to) = (from.trim().parse().ok()?, to.trim().parse().ok()?);
        (0 <= from && from <= to).then_some((from, to))
    };
    let ranges = text.split(',').map(range).collect::<Option<Vec<_>>>();
    let ranges = ranges.ok_or_else(|| "expected a list of partitions such as 0-3,7".to_owned());
    ranges.map(PartitionList)
}

/// Warns if `replicas` is 2, which tolerates a failure in Kafka but not with Raft.
pub(crate) fn warn_of_two_replicas(topic: &str, replicas: usize) {
    if replicas == 2 {
        let warning = format!(
            "topic {topic}: a replication factor of 2 tolerates no broker failure, because a \
             partition needs a majority of its replicas: use 3"
        );
        super::output::print_message("warning", &warning);
    }
}

pub(crate) async fn reassign(args: ReassignArgs) -> anyhow::Result<()> {
    let connect = args.connect.clone();
    if args.status {
        return connect
            .run(async |cluster| status(cluster, &args).await)
            .await;
    }
    let begun = connect.run(async |cluster| begin(cluster, &args).await);
    let begun = begun.await?;
    let replicas = args
        .replication_factor
        .map_or(args.replicas.len(), usize::from);
    warn_of_two_replicas(&args.topic, replicas);
    if args.cancel {
        check_restored(&connect.cluster(), &args.topic, &begun).await?;
    } else if !args.no_wait {
        let cluster = connect.cluster();
        let done = follow(&cluster, &args.topic, &begun);
        waiting::with_messages(&cluster, done).await?;
    }
    let counted = count(begun.len(), "partition");
    let (stay, are_moved) = match begun.len() {
        1 => ("keeps its original replicas", "is being reassigned"),
        _ => ("keep their original replicas", "are being reassigned"),
    };
    let done = match (args.cancel, args.no_wait) {
        (true, _) => format!("{counted} of {} {stay}", args.topic),
        (_, true) => format!("{counted} of {} {are_moved}", args.topic),
        _ => format!("reassigned {counted} of {}", args.topic),
    };
    let replicas: BTreeMap<String, &Vec<i32>> = begun
        .iter()
        .map(|(partition, replicas)| (partition.to_string(), replicas))
        .collect();
    let value = json!({ "topic": args.topic, "cancelled": args.cancel, "partitions": replicas });
    print_done(args.output, &done, value)
}

/// Starts or cancels the reassignments. Returns the new replicas of each partition, which are empty
/// after a cancellation.
async fn begin(cluster: &Cluster, args: &ReassignArgs) -> anyhow::Result<BTreeMap<i32, Vec<i32>>> {
    let wanted = if args.cancel {
        let moving = reassignment_progress::of_topic(cluster, &args.topic).await?;
        let partitions = moving.into_iter().map(|it| (it.partition, Vec::new()));
        partitions.collect()
    } else {
        placement(cluster, args).await?
    };
    let is_chosen = |partition: &i32| {
        let chosen = args.partitions.as_ref();
        chosen.is_none_or(|list| list.contains(*partition))
    };
    let wanted: BTreeMap<i32, Vec<i32>> = (wanted.into_iter())
        .filter(|(partition, _)| is_chosen(partition))
        .collect();
    ensure!(
        !wanted.is_empty(),
        if args.cancel {
            format!(
                "no matching partition of {} is being reassigned",
                args.topic
            )
        } else {
            format!("topic {} has no such partitions", args.topic)
        }
    );
    let placements = wanted.iter().map(|(partition, replicas)| {
        let replicas = (!args.cancel).then(|| replicas.clone());
        (*partition, replicas)
    });
    let topics = BTreeMap::from([(&*args.topic, placements.collect())]);
    reassignments::begin(cluster, &topics).await?;
    let is_small = |replicas: &Vec<i32>| (1..3).contains(&replicas.len());
    if args.topic == "__consumer_offsets" && wanted.values().any(is_small) {
        let warning = "the controller gives each coordinator group 3 replicas again if there are \
                       enough uncordoned brokers";
        print_message("warning", warning);
    }
    Ok(wanted)
}

/// Computes the requested replicas for each partition of the topic.
async fn placement(
    cluster: &Cluster,
    args: &ReassignArgs,
) -> anyhow::Result<BTreeMap<i32, Vec<i32>>> {
    let moving = reassignment_progress::of_topic(cluster, &args.topic).await?;
    let metadata = cluster.metadata_with_retry(Some(&[&args.topic])).await?;
    let mut present = replicas(&metadata, &args.topic)?;
    // During a reassignment, the metadata lists the old and the new replicas.
    let moving = moving.into_iter();
    let moving = moving.chain(reassignment_progress::of_topic(cluster, &args.topic).await?);
    for it in moving {
        present
            .entry(it.partition)
            .and_modify(|all| *all = it.replicas);
    }
    if args.brokers.is_empty() {
        let all = present
            .keys()
            .map(|partition| (*partition, args.replicas.clone()));
        return Ok(all.collect());
    }
    let racks = metadata.brokers.iter().filter_map(|broker| {
        let rack = broker.rack.as_ref()?;
        Some((*broker.node_id, rack.to_string()))
    });
    let before: Vec<Vec<i32>> = present.values().cloned().collect();
    let factor = args.replication_factor.map(usize::from);
    ensure!(
        factor.is_none_or(|factor| factor <= args.brokers.len()),
        "--replication-factor exceeds the number of brokers in --brokers"
    );
    let spread = spread(&before, factor, &args.brokers, &racks.collect());
    Ok(present.into_keys().zip(spread).collect())
}

/// Waits until the reassignments have finished, and shows their progress.
async fn follow(
    cluster: &Cluster,
    topic: &str,
    begun: &BTreeMap<i32, Vec<i32>>,
) -> anyhow::Result<()> {
    let bar = progress_bar();
    loop {
        let mut moving = reassignment_progress::of_topic(cluster, topic).await?;
        moving.retain(|it| begun.contains_key(&it.partition));
        if moving.is_empty() {
            bar.finish_and_clear();
            return check_not_cancelled(cluster, topic, begun).await;
        }
        reassignment_progress::add_progress(cluster, topic, &mut moving).await?;
        let total: u64 = moving.iter().map(|it| it.total_bytes).sum();
        let copied: u64 = moving.iter().map(|it| it.copied_bytes).sum();
        bar.set_length(total);
        bar.set_position(copied);
        let done = begun.len() - moving.len();
        let mut message = format!("{done} of {} reassigned", count(begun.len(), "partition"));
        let reasons = moving.iter().flat_map(|it| &it.waits_for);
        if let Some(reason) = reasons.min() {
            message += &format!(", waiting: {reason}");
        }
        bar.set_message(message);
        sleep(POLL).await;
    }
}

/// Waits until an original replica leads each partition of a cancelled reassignment. If the new
/// replicas had already become the voters, a majority of them must hand the partition back.
async fn check_restored(
    cluster: &Cluster,
    topic: &str,
    cancelled: &BTreeMap<i32, Vec<i32>>,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + RESTORE_TIMEOUT;
    loop {
        let metadata = cluster.metadata_with_retry(Some(&[topic])).await?;
        let mut partitions = metadata.topics.iter().flat_map(|it| &it.partitions);
        let Some(waiting) = partitions.find(|it| {
            cancelled.contains_key(&it.partition_index) && !it.replica_nodes.contains(&it.leader_id)
        }) else {
            return Ok(());
        };
        ensure!(
            Instant::now() < deadline,
            "the reassignment of {topic}-{} is cancelled, but no original replica leads the \
             partition yet: start its original and its target brokers, and keep their disks, which \
             may have the newest records",
            waiting.partition_index
        );
        sleep(POLL).await;
    }
}

/// Fails if a reassignment ended because an operator or the balancer cancelled it.
async fn check_not_cancelled(
    cluster: &Cluster,
    topic: &str,
    begun: &BTreeMap<i32, Vec<i32>>,
) -> anyhow::Result<()> {
    let metadata = cluster.metadata_with_retry(Some(&[topic])).await?;
    let assigned = replicas(&metadata, topic)?;
    for (partition, target) in begun {
        ensure!(
            reassignments::has(&assigned, *partition, target),
            "the reassignment of {topic}-{partition} was cancelled, by an operator or because a \
             target broker is down or lacks disk space: see `drave cluster status`"
        );
    }
    Ok(())
}

/// Hidden if standard error is not a terminal.
fn progress_bar() -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:30} {bytes} of {total_bytes}, {msg}, {elapsed}");
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(0).with_style(style)
}

async fn status(cluster: &Cluster, args: &ReassignArgs) -> anyhow::Result<()> {
    let metadata = cluster.metadata_with_retry(Some(&[&args.topic])).await?;
    replicas(&metadata, &args.topic)?;
    let mut moving = reassignment_progress::of_topic(cluster, &args.topic).await?;
    let chosen = args.partitions.as_ref();
    moving.retain(|it| chosen.is_none_or(|list| list.contains(it.partition)));
    reassignment_progress::add_progress(cluster, &args.topic, &mut moving).await?;
    if moving.is_empty() && args.output.output == super::output::Output::Table {
        return print_line(&format!(
            "no partition of {} is being reassigned",
            args.topic
        ));
    }
    let header = [
        "PARTITION",
        "TARGET",
        "ADDING",
        "REMOVING",
        "COPIED",
        "WAITING FOR",
    ];
    print_list(args.output, &moving, &header, |it| {
        vec![
            it.partition.to_string(),
            commas(&it.replicas),
            commas(&it.adding),
            commas(&it.removing),
            format!("{:.0}%", it.share() * 100.0),
            match it.waits_for.as_slice() {
                [] => "-".to_owned(),
                reasons => reasons.join("; "),
            },
        ]
    })
}

/// Waits until each partition is led by its preferred leader.
pub(crate) async fn elect(args: ElectArgs) -> anyhow::Result<()> {
    let elect = async |cluster: &Cluster| elect_preferred(cluster, &args.topic).await;
    let counted = args.connect.run(elect).await?;
    let partitions = count(counted, "partition");
    let done = format!(
        "{partitions} of {}: each is led by its preferred leader",
        args.topic
    );
    print_done(
        args.output,
        &done,
        json!({ "topic": args.topic, "partitions": counted }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_lists_accept_ranges() {
        let list = partitions("0-2, 7").expect("valid");
        let found: Vec<i32> = (0..10).filter(|it| list.contains(*it)).collect();
        assert_eq!(found, [0, 1, 2, 7]);
        for wrong in ["", "3-1", "a", "1,,2", "-1"] {
            assert!(partitions(wrong).is_err(), "{wrong}");
        }
    }
}
