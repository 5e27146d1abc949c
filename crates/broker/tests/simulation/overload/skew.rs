//! Scenarios with uneven load. While the disks are equal, no leader may change, and no broker may
//! report a problem.

use anyhow::Result;
use rand::seq::SliceRandom;

use super::lab::{Lab, SETUP_MS_MAX, SLOW_BYTES_PER_SECOND};
use super::load::{BULK, LIGHT, Profile, Topic};
use crate::trace::now_ms;

const NODES: [usize; 5] = [0, 1, 2, 3, 4];
const BYTES_PER_SECOND: u64 = 2 * SLOW_BYTES_PER_SECOND;
/// The node with the least load.
const QUIET: usize = 3;
const BURST_PARTITIONS: usize = 15;
/// A burst of such records takes 240 ms to write.
const BURST_RECORD_BYTES: usize = 8_000;
const BURST_PERIOD_MS: u64 = 1_200;

/// Keeps a disk busy with syncs of a few bytes.
const TRICKLE: Profile = Profile {
    connections: 2,
    record_bytes: 1,
    pause_ms: 0,
};

fn equalize_disks(lab: &mut Lab, sync_ms: u64, bytes_per_second: u64) -> Result<()> {
    lab.set_sync_ms(&NODES, sync_ms, sync_ms);
    lab.limit_disks(&NODES, bytes_per_second);
    lab.wait_for("a healthy cluster", SETUP_MS_MAX, |lab| {
        lab.health_problem().is_none()
    })?;
    lab.reset_observations();
    Ok(())
}

/// Saturates three disks, and starts a trickle on [`QUIET`]. Returns a topic for that node's bursts.
fn start_skewed_load(lab: &mut Lab) -> Result<Topic> {
    let busy = lab.create("busy", &[&[0, 1, 2]], &[])?;
    let bursts = lab.create("bursts", &[&[QUIET, 1, 2][..]; BURST_PARTITIONS], &[])?;
    let trickle = lab.create("trickle", &[&[QUIET]], &[])?;
    equalize_disks(lab, 10, BYTES_PER_SECOND)?;
    lab.produce(trickle, TRICKLE);
    lab.produce(busy, BULK);
    Ok(bursts)
}

/// The disk with the least load writes the fewest bytes per second of busy time.
pub(super) fn least_loaded(lab: &mut Lab) -> Result<()> {
    let bursts = start_skewed_load(lab)?;
    for _ in 0..12 {
        lab.send_burst(bursts, BURST_RECORD_BYTES);
        lab.check_healthy(BURST_PERIOD_MS)?;
    }
    Ok(())
}

/// The same load must still reveal a throttled disk.
pub(super) fn least_loaded_and_throttled(lab: &mut Lab) -> Result<()> {
    let bursts = start_skewed_load(lab)?;
    lab.limit_disks(&[QUIET], BYTES_PER_SECOND / 6);
    let mut due_ms = 0;
    let ms = lab.wait_for("the report", 15_000, |lab| {
        if now_ms() >= due_ms {
            due_ms = now_ms() + BURST_PERIOD_MS;
            lab.send_burst(bursts, BURST_RECORD_BYTES);
        }
        lab.health_mentions(QUIET, "disk")
    })?;
    lab.record("report_ms", ms);
    Ok(())
}

/// The only loaded disk has the longest syncs, because a single batch takes over 500 ms.
pub(super) fn most_loaded(lab: &mut Lab) -> Result<()> {
    let orders = lab.create("orders", &[&NODES], &[])?;
    let bulk = lab.create("bulk", &[&[0]], &[])?;
    equalize_disks(lab, 10, SLOW_BYTES_PER_SECOND / 5)?;
    lab.produce(orders, LIGHT);
    lab.check_healthy(2_000)?;
    let profile = Profile {
        connections: 4,
        record_bytes: 2 * BULK.record_bytes,
        ..BULK
    };
    lab.produce(bulk, profile);
    lab.check_healthy(20_000)
}

/// The seed chooses the disks, the placement of each kind of load, and the bursts.
pub(super) fn arbitrary(lab: &mut Lab) -> Result<()> {
    let cluster = lab.cluster.clone();
    let mut create = |name, partitions| {
        let mut nodes = NODES;
        nodes.shuffle(&mut *cluster.rng());
        let replicas = &nodes[..cluster.random(1..4) as usize];
        lab.create(name, &vec![replicas; partitions], &[])
    };
    let loads = [
        (create("busy", 1)?, BULK),
        (create("bulk", 2)?, BULK),
        (create("trickle", 1)?, TRICKLE),
        (create("orders", 1)?, LIGHT),
    ];
    let bursts = create("bursts", BURST_PARTITIONS)?;
    let bytes_per_second = cluster.random(BYTES_PER_SECOND / 4..BYTES_PER_SECOND);
    equalize_disks(lab, cluster.random(5..60), bytes_per_second)?;
    for (topic, profile) in loads {
        lab.produce(topic, profile);
    }
    let period_ms = cluster.random(500..2_000);
    let record_bytes = cluster.random(1_000..BURST_RECORD_BYTES as u64) as usize;
    for _ in 0..15_000 / period_ms {
        lab.send_burst(bursts, record_bytes);
        lab.check_healthy(period_ms)?;
    }
    Ok(())
}
