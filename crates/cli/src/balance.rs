//! `drave cluster balance`: reassigns replicas until the brokers have about the same load.

use std::collections::BTreeMap;

use anyhow::bail;
use clap::Args;
use drave_admin::inspect::configs::Owner;
use drave_admin::operate::balance::{Change, Goal, Initiator, Outcome, execute, make_plan};
use drave_admin::operate::configs;
use drave_client::Cluster;
use drave_metadata::state::expected::BALANCER_ENABLE;
use serde_json::json;

use super::output::{Output, OutputArgs, commas, count, print_done, print_json, print_line, table};
use super::{Connect, waiting};

/// The command gives up after this many outdated plans.
const PLANS_MAX: usize = 3;

/// Arguments of `drave cluster balance`.
#[derive(Args)]
pub struct BalanceArgs {
    /// Show the planned reassignments without starting them
    #[arg(long, conflicts_with_all = ["pause", "resume"])]
    dry_run: bool,
    /// Pause automatic rebalancing, including a rebalance in progress, until --resume
    #[arg(long, conflicts_with = "resume")]
    pause: bool,
    /// Resume automatic rebalancing, which runs when a broker joins, is lost, or runs low on disk
    /// space
    #[arg(long)]
    resume: bool,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(args: BalanceArgs) -> anyhow::Result<()> {
    if args.pause || args.resume {
        let set = [(BALANCER_ENABLE.to_owned(), args.resume.to_string())];
        let alter =
            async |cluster: &Cluster| configs::alter(cluster, Owner::Brokers, &set, &[]).await;
        args.connect.run(alter).await?;
        let message = if args.resume {
            "automatic rebalancing is resumed"
        } else {
            "automatic rebalancing is paused until --resume"
        };
        return print_done(args.output, message, json!({ "by_itself": args.resume }));
    }
    let make = async |cluster: &Cluster| {
        make_plan(cluster, &Goal::Rebalance, Initiator::Operator, |_, _| false).await
    };
    let mut plan = args.connect.run(make).await?;
    let is_json = args.output.output == Output::Json;
    if args.dry_run && (is_json || !plan.changes.is_empty()) {
        return show(&args, &plan.changes);
    }
    // The last planned change of each partition.
    let mut planned: BTreeMap<(String, i32), Change> = BTreeMap::new();
    for number in 1.. {
        let name = |change: &Change| (change.topic.clone(), change.partition);
        planned.extend(plan.changes.iter().map(|it| (name(it), it.clone())));
        let cluster = args.connect.cluster();
        let executed = execute(&cluster, &plan.changes, Initiator::Operator, |_| true);
        match waiting::with_messages(&cluster, executed).await? {
            Outcome::Done => break,
            Outcome::Outdated if number < PLANS_MAX => plan = args.connect.run(make).await?,
            Outcome::Outdated => bail!(
                "other requests keep changing the partitions of the rebalance: run the command \
                 again when they have finished"
            ),
            Outcome::Interrupted => {
                bail!("a reassignment of the rebalance was cancelled: run the command again")
            }
            Outcome::NoCapacity => bail!(
                "not enough capacity: a disk reached balancer.disk.max.load during the rebalance: \
                 run the command again to plan for the space that is left"
            ),
        }
    }
    let bytes: u64 = planned.values().map(|it| it.bytes).sum();
    let (partitions, size) = (count(planned.len(), "partition"), mib(bytes));
    let sentence = match (planned.len(), plan.shortage) {
        (0, Some(shortage)) => format!("no replicas moved: {shortage}"),
        (0, None) => "the cluster is already balanced: no replicas moved".to_owned(),
        _ => format!("changed the replicas of {partitions}, {size} moved"),
    };
    let done = json!({ "partitions": planned.len(), "bytes": bytes });
    print_done(args.output, &sentence, done)
}

fn mib(bytes: u64) -> String {
    format!("{:.0} MiB", bytes as f64 / f64::from(1 << 20))
}

fn show(args: &BalanceArgs, planned: &[Change]) -> anyhow::Result<()> {
    if args.output.output == Output::Json {
        return print_json(&planned);
    }
    let rows = planned.iter().map(|it| {
        vec![
            format!("{}-{}", it.topic, it.partition),
            commas(&it.replicas_before),
            commas(&it.replicas),
            mib(it.bytes),
        ]
    });
    print_line(&table(&["PARTITION", "REPLICAS", "TARGET", "TO MOVE"], rows).trim_fmt())
}
