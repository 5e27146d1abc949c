//! `drave group pause` and `resume`, and the pause around `reset-offsets --live`.
//!
//! `--timeout` applies to each step separately, and the drain has its own, longer limit.

use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use drave_admin::inspect::groups::{Member, members, share};
use drave_admin::operate::group_pause;
use drave_base::units::Unit;
use drave_client::Cluster;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::output::{OutputArgs, count, print_done, print_message};
use crate::start_position::StartPosition;
use crate::waiting::with_timeout;
use crate::{Connect, units};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `drave group pause`.
#[derive(Args)]
pub struct PauseArgs {
    /// The group
    name: String,
    /// First commit this position for the partitions without a committed offset: beginning, end,
    /// or a time such as 15m. The group skips their earlier records
    #[arg(long, value_name = "POSITION")]
    missing_offsets: Option<StartPosition>,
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
    /// How long to wait for the members of the paused group to release their partitions
    // The default exceeds the clients' default `max.poll.interval.ms`.
    #[arg(long, default_value_t = 330, value_name = "SECONDS")]
    #[arg(value_parser = units::any::<u64>(Unit::SECOND))]
    drain_timeout: u64,
}

impl DrainArgs {
    /// Waits until the paused group is drained. Returns a warning if one of the members from
    /// `before` the pause has gone without leaving, because its process may still have a position.
    pub(super) async fn wait(
        &self,
        connect: &Connect,
        name: &str,
        before: &[Member],
    ) -> anyhow::Result<Option<String>> {
        let cluster = connect.cluster();
        let (began, seconds) = (Instant::now(), self.drain_timeout);
        let group = loop {
            let status = group_pause::status(&cluster, name);
            let status = with_timeout(&cluster, connect.timeout, status).await?;
            if status.is_drained() {
                let describe = async { anyhow::Ok(members::describe(&cluster, name).await?) };
                break with_timeout(&cluster, connect.timeout, describe).await?;
            }
            let reason = status.draining.as_deref();
            let reason = reason.unwrap_or("its coordinator does not report a pause");
            ensure!(
                began.elapsed().as_secs() < seconds,
                "group {name} is not drained after {seconds} s: {reason}"
            );
            sleep(POLL_INTERVAL).await;
        };
        if group.members.is_empty() && group.protocol != share::PROTOCOL {
            let text = format!(
                "group {name} has no members; the pause does not stop Kafka Streams, custom \
                 assignors, or consumers that assign their partitions manually"
            );
            print_message("note", &text);
        } else if group.protocol != share::PROTOCOL {
            let text = "a pause is a rebalance: an application can still be processing its last \
                        batch, and may receive it again";
            print_message("note", text);
        }
        let events = group.rebalances.unwrap_or_default();
        let evicted = before.iter().find(|old| {
            let is_same = |it: &Member| {
                it.id == old.id || (it.instance_id.is_some() && it.instance_id == old.instance_id)
            };
            let mut departures = events.iter().filter(|it| it.reason == "member_left");
            group.protocol != share::PROTOCOL
                && !group.members.iter().any(is_same)
                && !departures.any(|it| it.member_id.as_ref() == Some(&old.id))
        });
        Ok(evicted.map(|Member { id, host, .. }| {
            format!(
                "member {id} at {host} was evicted, and can undo a reset: make sure that its \
                 process has exited or rejoined, and then reset the offsets"
            )
        }))
    }
}

async fn members_of(connect: &Connect, name: &str) -> anyhow::Result<Vec<Member>> {
    let describe = async |cluster: &Cluster| anyhow::Ok(members::describe(cluster, name).await?);
    Ok(connect.run(describe).await?.members)
}

/// Pauses a group, and returns the members that it had before.
pub(super) async fn begin(connect: &Connect, name: &str) -> anyhow::Result<Vec<Member>> {
    let before = members_of(connect, name).await?;
    set_paused(connect, name, true).await?;
    Ok(before)
}

pub(super) async fn set_paused(
    connect: &Connect,
    name: &str,
    is_paused: bool,
) -> anyhow::Result<()> {
    if !is_paused {
        let skip = async |cluster: &Cluster| group_pause::skip_deleted(cluster, name).await;
        let warning = match connect.run(skip).await {
            Ok(0) => None,
            Ok(moved) => Some(format!(
                "unread records were deleted, so the group continues at the log start offset of {}",
                count(moved, "partition")
            )),
            Err(error) => Some(format!(
                "if unread records were deleted, the consumers apply auto.offset.reset: {error:#}"
            )),
        };
        warning.inspect(|it| print_message("warning", it));
    }
    let set = async |cluster: &Cluster| group_pause::set_paused(cluster, name, is_paused).await;
    connect.run(set).await
}

/// The context of an error that leaves the group paused.
pub(super) fn stays_paused(name: &str) -> String {
    format!("group {name} stays paused until `drave group resume`")
}

pub(super) async fn pause(args: PauseArgs) -> anyhow::Result<()> {
    let (connect, name) = (&args.connect, &args.name);
    if let Some(at) = args.missing_offsets {
        let store = async |cluster: &Cluster| group_pause::store_missing(cluster, name, at).await;
        connect.run(store).await?;
    }
    connect
        .run(async |cluster| group_pause::status(cluster, name).await)
        .await?;
    let before = begin(connect, name).await?;
    let drained = args.drain.wait(connect, name, &before).await;
    if let Some(eviction) = drained.with_context(|| stays_paused(name))? {
        print_message("warning", &eviction);
    }
    let result = json!({ "group": name, "paused": true });
    print_done(args.output, &format!("paused group {name}"), result)
}

pub(super) async fn resume(args: ResumeArgs) -> anyhow::Result<()> {
    let (connect, name) = (&args.connect, &args.name);
    // A misspelled name must not look like a success.
    members_of(connect, name).await?;
    set_paused(connect, name, false).await?;
    let result = json!({ "group": name, "paused": false });
    print_done(args.output, &format!("resumed group {name}"), result)
}
