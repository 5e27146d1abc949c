//! Process faults: brokers are killed, paused or restarted.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::sleep;

use crate::durability::testbed::Testbed;

pub(super) async fn kill_leader(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let leader = testbed.leader().await?;
    kill(testbed, &[leader], "the leader").await
}

pub(super) async fn kill_follower(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let follower = testbed.follower().await?;
    kill(testbed, &[follower], "a follower").await
}

pub(super) async fn kill_all(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let all = testbed.shuffled();
    kill(testbed, &all, "all").await
}

pub(super) async fn kill_rolling(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    for id in testbed.shuffled() {
        kill(testbed, &[id], "one at a time").await?;
    }
    Ok(())
}

pub(super) async fn kill(testbed: &mut Testbed<'_>, ids: &[u32], who: &str) -> anyhow::Result<()> {
    testbed.begin_fault(format!("kill -9 of broker {} ({who})", join_ids(ids)));
    for id in ids {
        testbed.brokers.kill(*id);
    }
    testbed.pause(1_000, 3_000).await;
    restart(testbed, ids).await
}

pub(super) async fn pause_leader(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let leader = testbed.leader().await?;
    testbed.begin_fault(format!("SIGSTOP of broker {leader}, the leader, for 10 s"));
    testbed.brokers.signal(leader, Signal::STOP)?;
    sleep(Duration::from_secs(10)).await;
    testbed.brokers.signal(leader, Signal::CONT)?;
    testbed.brokers.wait_ready().await?;
    testbed.end_fault().await
}

pub(super) async fn rolling_restart(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    for id in testbed.shuffled() {
        testbed.begin_fault(format!("graceful restart of broker {id}"));
        testbed.brokers.stop(id).await?;
        restart(testbed, &[id]).await?;
    }
    Ok(())
}

/// Starts brokers and ends the fault when all replicas are in sync.
pub(super) async fn restart(testbed: &mut Testbed<'_>, ids: &[u32]) -> anyhow::Result<()> {
    for id in ids {
        testbed.brokers.start_process(*id)?;
    }
    testbed.brokers.wait_ready().await?;
    testbed.end_fault().await?;
    testbed.pause(500, 1_500).await;
    Ok(())
}

/// Formats a list of broker ids for fault names.
pub(super) fn join_ids(ids: &[u32]) -> String {
    let ids: Vec<String> = ids.iter().map(u32::to_string).collect();
    ids.join(", ")
}
