//! `drave group pause` and `resume`, and the pause around `reset-offsets --live`.
//!
//! `--timeout` applies to each step separately, and the drain has its own, longer limit.

use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use drave_admin::inspect::groups::members;
use drave_admin::operate::group_pause;
use drave_base::units::Unit;
use drave_client::Cluster;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::output::{OutputArgs, print_done};
use crate::waiting::with_timeout;
use crate::{Connect, units};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `drave group pause`.
#[derive(Args)]
pub struct PauseArgs {
    /// The share group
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
    /// How long to wait for the members of the paused group to settle or release their records
    #[arg(long, default_value_t = 330, value_name = "SECONDS")]
    #[arg(value_parser = units::any::<u64>(Unit::SECOND))]
    drain_timeout: u64,
}

impl DrainArgs {
    /// Waits until the paused group is drained.
    pub(super) async fn wait(&self, connect: &Connect, name: &str) -> anyhow::Result<()> {
        let cluster = connect.cluster();
        let (began, seconds) = (Instant::now(), self.drain_timeout);
        loop {
            let status = group_pause::status(&cluster, name);
            let status = with_timeout(&cluster, connect.timeout, status).await?;
            if status.is_drained() {
                return Ok(());
            }
            let reason = status.draining.as_deref();
            let reason = reason.unwrap_or("its coordinator does not report a pause");
            ensure!(
                began.elapsed().as_secs() < seconds,
                "group {name} is not drained after {seconds} s: {reason}"
            );
            sleep(POLL_INTERVAL).await;
        }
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
    // A misspelled name must not look like a success.
    connect
        .run(async |cluster| Ok(members::describe(cluster, name).await?))
        .await?;
    set_paused(connect, name, false).await?;
    let result = json!({ "group": name, "paused": false });
    print_done(args.output, &format!("resumed group {name}"), result)
}
