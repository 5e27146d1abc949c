//! Compares the produce latency with and without stalls of one broker's disk. That broker leads a
//! third of the partitions and follows the others.

use std::convert::Infallible;
use std::time::Duration;

use drave_bench::disk::Disk;
use tokio::time::{Instant, sleep};

use super::Run;
use crate::load::latency_at;

const RECORDS_A_SECOND: u64 = 200;
const STALL: Duration = Duration::from_millis(200);
const PERIOD: Duration = Duration::from_secs(2);
/// A sync that starts during a stall completes at most this long after the stall.
const PRECISION: Duration = Duration::from_millis(10);

pub(super) async fn measure(run: &Run<'_>) -> anyhow::Result<()> {
    let Some(disk) = run.servers.disks().first() else {
        eprintln!("  skipped the slow disk: the scenario requires --disk-rate");
        return Ok(());
    };
    let load = run.load("no stalls", 6, 1024);
    load.create_topic(run.servers).await?;
    let producer = || latency_at(&load, run.servers, RECORDS_A_SECOND);
    run.record(load.name, producer().await?);
    let stalled = tokio::select! {
        figures = producer() => figures,
        never = stall_periodically(disk) => match never {},
    };
    disk.set_sync_delay(Duration::ZERO);
    run.record("one disk stalls", stalled?);
    load.delete_topic(run.servers).await
}

async fn stall_periodically(disk: &Disk) -> Infallible {
    loop {
        let end = Instant::now() + STALL;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            disk.set_sync_delay(left);
            sleep(PRECISION).await;
        }
        disk.set_sync_delay(Duration::ZERO);
        sleep(PERIOD - STALL).await;
    }
}
