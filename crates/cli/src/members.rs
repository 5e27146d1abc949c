//! `drave cluster add-voter|remove-voter|unregister`: changes the voters of the metadata
//! group and the brokers of the cluster.

use anyhow::Context;
use clap::Args;
use drave_client::{Cluster, check, topic_name};
use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use kafka_protocol::messages::{
    AddRaftVoterRequest, BrokerId, DescribeQuorumRequest, RemoveRaftVoterRequest,
    UnregisterBrokerRequest,
};
use serde_json::json;

use super::Connect;
use super::output::{OutputArgs, print_done};
use super::unsafe_change;

/// Time limit for a new voter to catch up.
const TIMEOUT_MS: i32 = 10_000;

/// Arguments of these commands.
#[derive(Args)]
pub struct MemberArgs {
    /// The broker's id
    #[arg(value_name = "ID", value_parser = clap::value_parser!(i32).range(0..))]
    pub broker: i32,
    #[command(flatten)]
    pub(crate) connect: Connect,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

pub(crate) async fn add_voter(args: MemberArgs) -> anyhow::Result<()> {
    apply(&args, start_voting, "is now a voter").await
}

pub(crate) async fn remove_voter(args: MemberArgs) -> anyhow::Result<()> {
    apply(&args, stop_voting, "is no longer a voter").await
}

pub(crate) async fn forget_broker(args: MemberArgs) -> anyhow::Result<()> {
    apply(&args, forget, "is unregistered").await
}

/// Applies a change to the broker, and prints its `outcome`.
async fn apply(
    args: &MemberArgs,
    change: impl AsyncFn(&Cluster, i32) -> anyhow::Result<()>,
    outcome: &str,
) -> anyhow::Result<()> {
    let done = format!("broker {} {outcome}", args.broker);
    let work = async |cluster: &Cluster| {
        change(cluster, args.broker).await?;
        print_result(cluster, args.output, &done).await
    };
    args.connect.run(work).await
}

/// Adds a broker to the voters of the metadata group.
async fn start_voting(cluster: &Cluster, broker: i32) -> anyhow::Result<()> {
    let request = AddRaftVoterRequest::default()
        .with_cluster_id(None)
        .with_timeout_ms(TIMEOUT_MS)
        .with_voter_id(broker);
    let response = cluster.wait_and_call(&request).await?;
    let message = response.error_message.as_deref();
    check(response.error_code, || format!("broker {broker}"), message)?;
    Ok(())
}

/// Removes a broker from the voters of the metadata group.
pub(crate) async fn stop_voting(cluster: &Cluster, broker: i32) -> anyhow::Result<()> {
    let request = RemoveRaftVoterRequest::default()
        .with_cluster_id(None)
        .with_voter_id(broker);
    let response = cluster.wait_and_call(&request).await?;
    let message = response.error_message.as_deref();
    check(response.error_code, || format!("broker {broker}"), message)
        .map_err(unsafe_change::or_other)
}

/// Unregisters a broker that is down and has no replicas.
pub(crate) async fn forget(cluster: &Cluster, broker: i32) -> anyhow::Result<()> {
    let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(broker));
    let response = cluster.wait_and_call(&request).await?;
    let message = response.error_message.as_deref();
    check(response.error_code, || format!("broker {broker}"), message)?;
    Ok(())
}

/// Prints the result, the new voters, and the number of voter failures that are tolerated.
async fn print_result(cluster: &Cluster, output: OutputArgs, done: &str) -> anyhow::Result<()> {
    let voters = voters(cluster).await?;
    let may_fail = voters.len().saturating_sub(1) / 2;
    let names: Vec<String> = voters.iter().map(i32::to_string).collect();
    let sentence = format!(
        "{done}; voters: {}; tolerated failures: {may_fail}",
        names.join(", ")
    );
    print_done(
        output,
        &sentence,
        json!({ "done": done, "voters": voters, "may_be_down": may_fail }),
    )
}

pub(crate) async fn voters(cluster: &Cluster) -> anyhow::Result<Vec<i32>> {
    let requested = TopicData::default()
        .with_topic_name(topic_name("__cluster_metadata"))
        .with_partitions(vec![PartitionData::default()]);
    let request = DescribeQuorumRequest::default().with_topics(vec![requested]);
    let response = cluster.wait_and_call(&request).await?;
    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let quorum = partitions
        .next()
        .context("the DescribeQuorum response contains no partition")?;
    let voters = quorum.current_voters.iter();
    Ok(voters.map(|voter| *voter.replica_id).collect())
}
