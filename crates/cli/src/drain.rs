//! `drave cluster drain`: reassigns all replicas of a broker to other brokers.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use drave_admin::inspect::overview::visible_overview;
use drave_admin::inspect::visibility::Hidden;
use drave_admin::operate::timeout_ms;
use drave_client::{Cluster, check, str_bytes};
use drave_protocol::reassignment_options::{self, ReassignmentOptions};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, IncrementalAlterConfigsRequest,
};
use serde_json::json;
use tokio::time::sleep;

use super::members::MemberArgs;
use super::output::{count, print_done};
use super::reassignment_progress;
use super::{unsafe_change, waiting};

const POLL: Duration = Duration::from_millis(500);

/// Kafka's config that excludes a broker from new replica placements.
const CORDONED: &str = "cordoned.log.dirs";
const BROKER_RESOURCE: i8 = 4;
const DELETE: i8 = 1;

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
pub(crate) async fn drain(args: DrainArgs) -> anyhow::Result<ExitCode> {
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
    print_done(
        args.output,
        &sentence,
        json!({ "broker": broker, "moved": moved }),
    )?;
    Ok(ExitCode::SUCCESS)
}

async fn cancel(args: MemberArgs) -> anyhow::Result<ExitCode> {
    let broker = args.broker.to_string();
    let config = AlterableConfig::default()
        .with_name(str_bytes(CORDONED))
        .with_config_operation(DELETE)
        .with_value(None);
    let resource = AlterConfigsResource::default()
        .with_resource_type(BROKER_RESOURCE)
        .with_resource_name(str_bytes(&broker))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let altered = args.connect.run(async |cluster| {
        let response = cluster.wait_and_call(&request).await?;
        for result in &response.responses {
            let message = result.error_message.as_deref();
            check(result.error_code, || format!("broker {broker}"), message)?;
        }
        Ok(())
    });
    altered.await?;
    print_done(
        args.output,
        &format!("broker {broker} is uncordoned and can get replicas again"),
        json!({ "broker": args.broker }),
    )?;
    Ok(ExitCode::SUCCESS)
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
