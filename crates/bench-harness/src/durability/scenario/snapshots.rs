//! Simulates the loss of all machines. Their volumes are restored from snapshots that were taken at
//! different times.

use std::time::Duration;

use anyhow::{bail, ensure};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::disks::copy;
use super::processes::join_ids;
use crate::durability::testbed::Testbed;
use crate::history::Rollback;

/// How often a broker that refuses to discard its data is restarted, as a supervisor would.
const STARTS_AGAIN: u32 = 5;
/// A broker that has not exited after this time is assumed to have joined the cluster.
const REFUSAL_MAX: Duration = Duration::from_secs(20);

/// Takes a point-in-time snapshot of each running broker's volume, a few seconds apart. Two brokers
/// restart from their snapshots and run for a few seconds. Then the third broker, whose snapshot is
/// the newest, restarts. It may exit to keep its data, and must then do so on every restart until
/// an operator intervenes. Finally, the whole cluster is restored from its disks.
pub(super) async fn restore_all(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let all = testbed.shuffled();
    let [first, second, newest] = all[..] else {
        bail!("the scenario requires three brokers");
    };
    let from_us = testbed.clock.now_us();
    testbed.begin_fault(format!("snapshots of brokers {}", join_ids(&all)));
    for id in &all {
        let data = testbed.local()?.data_dir(*id).to_owned();
        testbed.local()?.signal(*id, Signal::STOP)?;
        let copied = copy(&data, &data.with_extension("snapshot"));
        testbed.local()?.signal(*id, Signal::CONT)?;
        copied?;
        testbed.pause(2_000, 4_000).await;
    }
    testbed.next_fault(format!(
        "all machines are lost; brokers {first} and {second} are restored from snapshots, then \
         broker {newest}"
    ));
    for id in &all {
        testbed.local()?.kill(*id);
    }
    for id in &all {
        let data = testbed.local()?.data_dir(*id).to_owned();
        std::fs::remove_dir_all(&data)?;
        std::fs::rename(data.with_extension("snapshot"), &data)?;
    }
    testbed.local()?.start_process(first)?;
    testbed.local()?.start_process(second)?;
    testbed.pause(4_000, 6_000).await;
    testbed.local()?.start_process(newest)?;
    if let Some(refusal) = refusal(testbed, newest).await {
        testbed
            .notes
            .push(format!("broker {newest} exited, {refusal}"));
        for _ in 0..STARTS_AGAIN {
            testbed.local()?.start_process(newest)?;
            let again = self::refusal(testbed, newest).await;
            ensure!(
                again.is_some(),
                "broker {newest} refused to start in order to keep its data, but a later restart \
                 succeeded"
            );
        }
    }
    for id in &all {
        testbed.local()?.kill(*id);
    }
    if let Some(printed) = testbed.local()?.restore()? {
        testbed.notes.push(printed);
    }
    for id in &all {
        testbed.local()?.start_process(*id)?;
    }
    testbed.wait_ready().await?;
    testbed.rollback = Some(Rollback {
        from_us,
        until_us: testbed.clock.now_us(),
    });
    testbed.end_fault().await
}

/// Waits until a broker exits on its own, and returns the reason; `None` if it keeps running.
async fn refusal(testbed: &mut Testbed<'_>, id: u32) -> Option<String> {
    let until = Instant::now() + REFUSAL_MAX;
    while Instant::now() < until {
        if let Some(why) = testbed.local().ok()?.exit_reason(id) {
            return Some(why);
        }
        sleep(Duration::from_millis(50)).await;
    }
    None
}
