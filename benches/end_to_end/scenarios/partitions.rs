//! The cost of many partitions: the time to create them, and their resource usage when idle.

use std::time::Duration;

use drave_bench::load::Usage;
use tokio::time::sleep;

use super::Run;
use crate::figures::Figures;
use crate::load;

/// The idle CPU usage is measured over this interval, at the end of the wait.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn creation(run: &Run<'_>) -> anyhow::Result<()> {
    let load = run.load("1000 partitions", 1_000, 1024);
    run.record(load.name, load::creation(&load, run.servers).await?);
    load.delete_topic(run.servers).await
}

/// Produces to 1,700 partitions at full speed, and measures the brokers `--settle` seconds later.
pub(super) async fn idle(run: &Run<'_>) -> anyhow::Result<()> {
    let load = run.load("1700 idle partitions", 1_700, 1024);
    load.create_topic(run.servers).await?;
    load::throughput(&load, run.servers).await?;
    sleep(Duration::from_secs(run.arguments.settle).saturating_sub(IDLE_INTERVAL)).await;
    let before = Usage::of(run.servers.pids())?;
    sleep(IDLE_INTERVAL).await;
    let used = Usage::of(run.servers.pids())? - before;
    let figures = Figures {
        cpu_cores: used.cpu_seconds / IDLE_INTERVAL.as_secs_f64(),
        resident_mb: used.resident_bytes as f64 / 1e6,
        ..Figures::default()
    };
    run.record(load.name, figures);
    load.delete_topic(run.servers).await
}
