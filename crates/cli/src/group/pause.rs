//! `drave group pause` and `resume`, and the pause around `reset-offsets --live`.
//!
//! `--timeout` applies to each step separately, and the drain has its own, longer limit.

use std::time::Duration;

use anyhow::Context;
use clap::Args;
use drave_admin::inspect::groups::{GROUP_ID_NOT_FOUND, members};
use drave_admin::operate::group_pause;
use drave_client::Cluster;
use serde_json::json;

use crate::Connect;
use crate::output::{OutputArgs, print_done, print_message};

/// Arguments of `drave group pause`.
#[derive(Args)]
pub struct PauseArgs {
    /// The group
    name: String,
    #[command(flatten)]
    drain: DrainArgs,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// Arguments of `drave group resume`.
#[derive(Args)]
pub struct ResumeArgs {
    /// The group
    name: String,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Args)]
pub(super) struct DrainArgs {
    /// How long to wait for the members of the paused group to finish their records
    // The default exceeds the clients' default `max.poll.interval.ms`.
    #[arg(long, default_value_t = 330, value_name = "SECONDS")]
    drain_timeout: u32,
}

impl DrainArgs {
    /// Waits until the paused group is drained, and warns of members that the pause cannot stop.
    pub(super) async fn wait(&self, connect: &Connect, name: &str) -> anyhow::Result<()> {
        let (cluster, timeout) = (
            connect.cluster(),
            Duration::from_secs(self.drain_timeout.into()),
        );
        let before = members::describe(&cluster, name)
            .await?
            .rebalances
            .unwrap_or_default();
        group_pause::wait_drained(&cluster, name, timeout).await?;
        let group = members::describe(&cluster, name).await?;
        let events = group.rebalances.into_iter().flatten();
        let evictions = events.filter(|it| it.reason.ends_with("_timeout") && !before.contains(it));
        for member in evictions.filter_map(|it| it.member_id) {
            let text = format!(
                "member {member} did not respond, and was evicted: if its process still runs, \
                 restart it, because some clients rejoin with their old position"
            );
            print_message("warning", &text);
        }
        if group.members.is_empty() {
            let text = format!(
                "group {name} has no members, and the pause does not stop consumers that assign \
                 their partitions manually"
            );
            print_message("note", &text);
        }
        Ok(())
    }
}

pub(super) async fn set_paused(
    connect: &Connect,
    name: &str,
    is_paused: bool,
) -> anyhow::Result<()> {
    let set = async |cluster: &Cluster| group_pause::set_paused(cluster, name, is_paused).await;
    connect.run(set).await
}

/// The context of an error that leaves the group paused.
pub(super) fn stays_paused(name: &str) -> String {
    format!("group {name} stays paused until `drave group resume`")
}

pub(super) async fn pause(args: PauseArgs) -> anyhow::Result<()> {
    let (connect, name) = (&args.connect, &args.name);
    connect
        .run(async |cluster| group_pause::status(cluster, name).await)
        .await?;
    set_paused(connect, name, true).await?;
    let drained = args.drain.wait(connect, name).await;
    drained.with_context(|| stays_paused(name))?;
    let result = json!({ "group": name, "paused": true });
    print_done(args.output, &format!("paused group {name}"), result)
}

pub(super) async fn resume(args: ResumeArgs) -> anyhow::Result<()> {
    let (connect, name) = (&args.connect, &args.name);
    // The config outlives a deleted group, so it is cleared before the name is checked.
    set_paused(connect, name, false).await?;
    let check_name = async |cluster: &Cluster| match members::describe(cluster, name).await {
        Err(error) if error.code() == Some(GROUP_ID_NOT_FOUND) => Err(error.into()),
        _ => anyhow::Ok(()),
    };
    connect.run(check_name).await?;
    let result = json!({ "group": name, "paused": false });
    print_done(args.output, &format!("resumed group {name}"), result)
}
