//! Process faults: brokers are killed, paused or restarted.

use std::time::Duration;

use tokio::time::sleep;

use crate::durability::testbed::Testbed;
use crate::durability::verb::Verb;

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
    let name = format!("kill -9 of broker {} ({who})", join_ids(ids));
    testbed.inject(name, Verb::Kill, ids).await?;
    testbed.pause(1_000, 3_000).await;
    testbed.repair(Verb::Kill, ids).await
}

pub(super) async fn pause_leader(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let leader = testbed.leader().await?;
    let name = format!("SIGSTOP of broker {leader}, the leader, for 10 s");
    testbed.inject(name, Verb::Pause, &[leader]).await?;
    sleep(Duration::from_secs(10)).await;
    testbed.repair(Verb::Pause, &[leader]).await
}

pub(super) async fn rolling_restart(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    for id in testbed.shuffled() {
        let name = format!("graceful restart of broker {id}");
        testbed.inject(name, Verb::Stop, &[id]).await?;
        testbed.repair(Verb::Stop, &[id]).await?;
    }
    Ok(())
}

/// Starts local brokers and ends the fault when all replicas are in sync.
pub(super) async fn restart(testbed: &mut Testbed<'_>, ids: &[u32]) -> anyhow::Result<()> {
    for id in ids {
        testbed.local()?.start_process(*id)?;
    }
    testbed.recover().await?;
    testbed.pause(500, 1_500).await;
    Ok(())
}

/// Formats a list of broker ids for fault names.
pub(super) fn join_ids(ids: &[u32]) -> String {
    let ids: Vec<String> = ids.iter().map(u32::to_string).collect();
    ids.join(", ")
}
