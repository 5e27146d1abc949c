//! `drave cluster drain`: reassigns all replicas of a broker to other brokers.

use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use drave_admin::inspect::configs::Owner;
use drave_admin::inspect::overview::visible_overview;
use drave_admin::inspect::visibility::Hidden;
use drave_admin::operate::{configs, timeout_ms};
use drave_api::upgrade_fields::reassignment_options::{self, ReassignmentOptions};
use drave_client::{Cluster, check};
use kafka_protocol::messages::AlterPartitionReassignmentsRequest;
use serde_json::json;
use tokio::time::sleep;

use super::members::MemberArgs;
use super::output::{count, print_done};
use super::reassignment_progress;
use super::{unsafe_change, waiting};

const POLL: Duration = Duration::from_millis(500);

/// Kafka's config that excludes a broker from new replica placements.
const CORDONED: &str = "cordoned.log.dirs";

/// Arguments of `drave cluster drain`.
#[derive(Args)]
pub struct DrainArgs {
    /// Uncordon the broker so that it can get replicas again; replicas that have moved are not
    /// moved back
    #[arg(long)]
    cancel: bool,
    #[command(flatten)]
    member: MemberArgs,
}

/// Reassigns the broker's replicas, and waits until the broker is empty.
pub(crate) async fn drain(args: DrainArgs) -> anyhow::Result<()> {
    if args.cancel {
        return cancel(args.member).await;
    }
    let args = args.member;
    let broker = args.broker;
    let begun = args
        .connect
        .run(async |cluster| begin(cluster, broker).await);
    begun.await?;
    let cluster = args.connect.cluster();
    let moved = waiting::with_messages(&cluster, follow(&cluster, broker));
    let moved = moved.await?;
    let replicas = count(moved, "replica");
    let sentence = format!("broker {broker} is drained, {replicas} moved");
    let done = json!({ "broker": broker, "moved": moved });
    print_done(args.output, &sentence, done)
}

async fn cancel(args: MemberArgs) -> anyhow::Result<()> {
    let broker = args.broker;
    let (owner, cordon) = (Owner::Broker(u32::try_from(broker)?), [CORDONED.to_owned()]);
    let uncordon = async |cluster: &Cluster| configs::alter(cluster, owner, &[], &cordon).await;
    args.connect.run(uncordon).await?;
    let sentence = format!("broker {broker} is uncordoned and can get replicas again");
    print_done(args.output, &sentence, json!({ "broker": broker }))
}

pub(crate) async fn begin(cluster: &Cluster, broker: i32) -> anyhow::Result<()> {
    let mut request =
        AlterPartitionReassignmentsRequest::default().with_timeout_ms(timeout_ms(cluster));
    let field = ReassignmentOptions::Drain(u32::try_from(broker)?).encode();
    request
        .unknown_tagged_fields
        .insert(reassignment_options::TAG, field);
    let response = cluster.wait_and_call(&request).await?;
    let message = response.error_message.as_deref();
    check(response.error_code, || format!("broker {broker}"), message)
        .map_err(unsafe_change::or_other)
}

/// Fails after `drave cluster drain --cancel`, which another drain request would undo.
async fn check_cordoned(cluster: &Cluster, broker: i32) -> anyhow::Result<()> {
    let mut overview = visible_overview(cluster).await?;
    // Without a controller, the overview has no default replication factor and no cordons.
    while overview.default_replicas.is_none() && overview.hidden != Some(Hidden::Cluster) {
        sleep(POLL).await;
        overview = visible_overview(cluster).await?;
    }
    ensure!(
        overview.default_replicas.is_none() || overview.cordoned.contains(&u32::try_from(broker)?),
        "the drain was cancelled: broker {broker} is no longer cordoned"
    );
    Ok(())
}

/// Waits until the broker has no replicas. Returns how many were moved away.
pub(crate) async fn follow(cluster: &Cluster, broker: i32) -> anyhow::Result<usize> {
    let (mut moved, mut most) = (0, 0);
    loop {
        let mut leaving = reassignment_progress::leaving(cluster, broker).await?;
        if leaving == 0 {
            moved += std::mem::take(&mut most);
            check_cordoned(cluster, broker).await?;
            // An operator may have cancelled a reassignment, or started one to this broker.
            begin(cluster, broker).await?;
            leaving = reassignment_progress::leaving(cluster, broker).await?;
        }
        if leaving == 0 {
            return Ok(moved);
        }
        most = most.max(leaving);
        sleep(POLL).await;
    }
}
