//! `drave cluster balance`: reassigns replicas until the brokers have about the same load.

use anyhow::bail;
use clap::Args;
use drave_admin::inspect::configs::Owner;
use drave_admin::operate::balance::{Change, Goal, Initiator, Outcome, execute, make_plan};
use drave_admin::operate::configs;
use drave_client::Cluster;
use serde_json::json;

use super::output::{Output, OutputArgs, commas, count, print_done, print_json, print_line, table};
use super::{Connect, waiting};

/// The setting that enables automatic rebalancing.
const BALANCER_ENABLE: &str = "balancer.enable";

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
    let plan =
        async |cluster: &Cluster| make_plan(cluster, &Goal::Rebalance, Initiator::Operator).await;
    let plan = args.connect.run(plan).await?;
    let planned = plan.changes;
    let is_json = args.output.output == Output::Json;
    if args.dry_run && (is_json || !planned.is_empty()) {
        return show(&args, &planned);
    }
    if !planned.is_empty() {
        let cluster = args.connect.cluster();
        match waiting::with_messages(&cluster, execute(&cluster, &planned, |_| true)).await? {
            Outcome::Done => {}
            Outcome::Interrupted => {
                bail!("a reassignment of the rebalance was cancelled: run the command again")
            }
            Outcome::NoCapacity => bail!(
                "not enough capacity: a disk reached balancer.disk.max.load during the rebalance: \
                 run the command again to plan for the space that is left"
            ),
        }
    }
    let bytes: u64 = planned.iter().map(|it| it.bytes).sum();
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
