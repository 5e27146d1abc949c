//! Disk faults: lost, restored or corrupted data, power cuts, slow and failing syncs, full
//! disks.

use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::bail;
use tokio::time::sleep;

use super::processes::{join_ids, restart};
use crate::durability::brokers::BROKERS;
use crate::durability::testbed::Testbed;
use crate::durability::verb::Verb;

/// Capacity that makes a disk full: every broker has already written more than this.
const FULL_BYTES: u64 = 1 << 20;
/// Additional duration of each sync on a slow disk.
pub(super) const SLOWER: Duration = Duration::from_millis(200);

pub(super) async fn wiped_disk(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let leader = testbed.leader().await?;
    testbed.begin_fault(format!("the disk of broker {leader} is wiped"));
    replace_disk(testbed, leader).await
}

async fn replace_disk(testbed: &mut Testbed<'_>, id: u32) -> anyhow::Result<()> {
    testbed.local()?.kill(id);
    std::fs::remove_dir_all(testbed.local()?.data_dir(id))?;
    restart(testbed, &[id]).await
}

/// Restores one broker's disk from an old backup. The records written since are on the other two
/// brokers. The newest are only on the third broker, which starts last.
pub(super) async fn restored_disk(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let all = testbed.shuffled();
    let [restored, behind, knowing] = all[..] else {
        bail!("the scenario requires three brokers");
    };
    let data = testbed.local()?.data_dir(restored).to_owned();
    let kept = data.with_extension("kept");
    testbed.begin_fault(format!("the disk of broker {restored} is backed up"));
    testbed.local()?.stop(restored).await?;
    copy(&data, &kept)?;
    restart(testbed, &[restored]).await?;
    testbed.begin_fault(format!("broker {behind} is stopped"));
    testbed.local()?.stop(behind).await?;
    testbed.pause(2_000, 4_000).await;
    testbed.next_fault(format!(
        "the disk of broker {restored} is restored from the backup; broker {knowing} restarts last"
    ));
    testbed.local()?.kill(knowing);
    testbed.local()?.kill(restored);
    std::fs::remove_dir_all(&data)?;
    std::fs::rename(&kept, &data)?;
    testbed.local()?.start_process(behind)?;
    testbed.local()?.start_process(restored)?;
    testbed.pause(4_000, 6_000).await;
    testbed.local()?.start_process(knowing)?;
    start_or_wipe(testbed, restored).await?;
    testbed.end_fault().await
}

/// Copies a broker's directory. The broker must not write meanwhile.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?
        } else {
            std::fs::copy(entry.path(), target).map(drop)?
        }
    }
    Ok(())
}

/// Flips bits in the leader's files. If the broker refuses to start, it gets an empty disk, as an
/// operator would do.
pub(super) async fn flipped_bits(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    // Undetected corruption from an earlier round would make this a fault of two disks at once.
    if let Some(bad) = testbed.flipped.last().map(|bit| bit.broker) {
        testbed.begin_fault(format!("the disk of broker {bad} is replaced"));
        replace_disk(testbed, bad).await?;
    }
    let id = testbed.leader().await?;
    testbed.begin_fault(format!("bits are flipped in the files of broker {id}"));
    testbed.local()?.stop(id).await?;
    testbed.flip_bits(id)?;
    testbed.local()?.start_process(id)?;
    start_or_wipe(testbed, id).await?;
    testbed.end_fault().await
}

/// Waits until all brokers run. If broker `id` refuses to start, it gets an empty disk.
async fn start_or_wipe(testbed: &mut Testbed<'_>, id: u32) -> anyhow::Result<()> {
    if let Err(error) = testbed.local()?.wait_started().await {
        testbed
            .notes
            .push(format!("{error:#}; the broker's disk was wiped"));
        testbed.local()?.kill(id);
        std::fs::remove_dir_all(testbed.local()?.data_dir(id))?;
        testbed.local()?.start_process(id)?;
        testbed.wait_ready().await?;
    }
    Ok(())
}

pub(super) async fn power_cut_leader(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let leader = testbed.leader().await?;
    power_cut(testbed, &[leader], "the leader").await
}

pub(super) async fn power_cut_all(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let all = testbed.shuffled();
    power_cut(testbed, &all, "all").await
}

pub(super) async fn power_cut(
    testbed: &mut Testbed<'_>,
    ids: &[u32],
    who: &str,
) -> anyhow::Result<()> {
    let name = format!("power cut of broker {} ({who})", join_ids(ids));
    testbed.inject(name, Verb::Reset, ids).await?;
    testbed.pause(1_000, 3_000).await;
    testbed.repair(Verb::Reset, ids).await
}

pub(super) async fn slow_sync(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let leader = testbed.leader().await?;
    testbed.begin_fault(format!(
        "each sync of broker {leader}, the leader, takes {} ms longer",
        SLOWER.as_millis()
    ));
    testbed.local()?.disk(leader)?.set_sync_delay(SLOWER);
    sleep(Duration::from_secs(10)).await;
    testbed
        .local()?
        .disk(leader)?
        .set_sync_delay(Duration::ZERO);
    testbed.end_fault().await
}

pub(super) async fn failing_sync(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let leader = testbed.leader().await?;
    testbed.begin_fault(format!("syncs of broker {leader}, the leader, fail"));
    testbed.local()?.disk(leader)?.fail_syncs(true);
    sleep(Duration::from_secs(5)).await;
    testbed.local()?.disk(leader)?.fail_syncs(false);
    restart_exited_brokers(testbed, &[leader])?;
    testbed.recover().await
}

pub(super) async fn full_disk(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    testbed.begin_fault("all disks are full".to_owned());
    let all: Vec<u32> = (1..=BROKERS).collect();
    for id in &all {
        testbed.local()?.disk(*id)?.set_capacity(Some(FULL_BYTES));
    }
    sleep(Duration::from_secs(10)).await;
    for id in &all {
        testbed.local()?.disk(*id)?.set_capacity(None);
    }
    restart_exited_brokers(testbed, &all)?;
    testbed.recover().await
}

/// Restarts the brokers that exited because of disk errors.
pub(super) fn restart_exited_brokers(testbed: &mut Testbed<'_>, ids: &[u32]) -> anyhow::Result<()> {
    for id in ids {
        if let Some(why) = testbed.local()?.exit_reason(*id) {
            testbed.notes.push(format!("broker {id} exited, {why}"));
            testbed.local()?.start_process(*id)?;
        }
    }
    Ok(())
}
