//! Scenarios in which leadership must move promptly, or must not move at all.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::seq::SliceRandom;
use tracing::info;

use super::lab::{EVERY_ORDER, Lab, NODES, SETUP_MS_MAX, SLOW_BYTES_PER_SECOND};
use super::load::{BULK, LIGHT, Load, Profile};
use crate::trace::now_ms;

/// Maximum pause in commits after a broker or a connection fails.
const FAILOVER_MS: u64 = 3_000;
/// Maximum pause in commits after a disk hangs.
const HUNG_FAILOVER_MS: u64 = 10_000;
/// A failover needs a few syncs in sequence: votes, the new leader's first entry, and the record.
const SYNCS_PER_FAILOVER: u64 = 12;

/// Starts a light producer on a topic whose leaders are spread over all brokers.
fn start_orders(lab: &mut Lab) -> Result<Load> {
    let topic = lab.create("orders", EVERY_ORDER, &[])?;
    let orders = lab.produce(topic, LIGHT);
    lab.run_for(500 + lab.cluster.random(0..1_000))?;
    lab.reset_observations();
    Ok(orders)
}

/// Starts producers that keep 5 s of writes in flight on every disk.
fn saturate(lab: &mut Lab) -> Result<Load> {
    let topic = lab.create("bulk", &EVERY_ORDER.repeat(2), &[])?;
    lab.limit_disks(&NODES, SLOW_BYTES_PER_SECOND);
    lab.reset_observations();
    let bulk = lab.produce(topic, BULK);
    lab.run_for(3_000)?;
    Ok(bulk)
}

fn check_stable_leaders(lab: &Lab, load: &Load) -> Result<()> {
    lab.check_leader_changes(0)?;
    let count = load.responses().not_leader_count;
    ensure!(count == 0, "leaders returned NOT_LEADER {count} times");
    Ok(())
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    HungDisk,
    SlowDisk,
    SlowLinks,
    StalledConnection,
}

/// One broker has three faults in a row, while producers saturate all disks.
pub(super) fn random_faults(lab: &mut Lab) -> Result<()> {
    use Fault::*;
    lab.set_round_trip_ms(2 + lab.cluster.random(0..30));
    let orders = start_orders(lab)?;
    saturate(lab)?;
    let node = lab.random_node();
    let mut faults = [Kill, HungDisk, SlowDisk, SlowLinks, StalledConnection];
    faults.shuffle(&mut *lab.cluster.rng());
    for fault in &faults[..3] {
        info!(target: "simulation", node, ?fault, "fault");
        match fault {
            Kill => lab.kill(node),
            HungDisk => lab.set_hung(node, true),
            SlowDisk => {
                lab.set_sync_ms(&[node], 50, 300);
                lab.outlier = Some(node);
            }
            SlowLinks => lab.links.limit(node, SLOW_BYTES_PER_SECOND / 2),
            StalledConnection => lab.links.stall(node, (node + 1) % NODES.len()),
        }
        let gap_ms_max = if matches!(fault, HungDisk) {
            HUNG_FAILOVER_MS
        } else {
            FAILOVER_MS
        };
        lab.check_commits(&orders, gap_ms_max + 2_000, gap_ms_max)
            .and_then(|()| lab.check_queues())
            .with_context(|| format!("{fault:?} on node {node}"))?;
        lab.set_hung(node, false);
        lab.restart()?;
        lab.run_for(lab.cluster.random(0..2_000))?;
    }
    Ok(())
}

pub(super) fn kill_under_saturation(lab: &mut Lab) -> Result<()> {
    let orders = start_orders(lab)?;
    let bulk = saturate(lab)?;
    let node = lab.random_node();
    lab.kill(node);
    lab.check_commits(&orders, FAILOVER_MS + 2_000, FAILOVER_MS)?;
    let orphan = bulk.topic.places().find(|it| lab.leader(*it) == Some(node));
    ensure!(orphan.is_none(), "{orphan:?} has no new leader");
    lab.finish(&bulk)?;
    lab.check_queues()
}

pub(super) fn kill_with_slow_syncs(lab: &mut Lab, sync_ms: u64) -> Result<()> {
    let orders = start_orders(lab)?;
    lab.set_sync_ms(&NODES, sync_ms, sync_ms);
    lab.run_for(lab.cluster.random(0..3 * sync_ms))?;
    lab.kill(lab.random_node());
    let gap_ms_max = FAILOVER_MS + SYNCS_PER_FAILOVER * sync_ms;
    lab.check_commits(&orders, gap_ms_max + 2 * sync_ms, gap_ms_max)
}

pub(super) fn hung_disk(lab: &mut Lab) -> Result<()> {
    let idle = lab.create("idle", &EVERY_ORDER[..3], &[])?;
    let orders = start_orders(lab)?;
    // The appends of a busy partition fill its pipeline to the hung disk.
    let busy = lab.create("busy", &EVERY_ORDER[..3], &[])?;
    let busy = lab.produce(
        busy,
        Profile {
            record_bytes: BULK.record_bytes,
            ..LIGHT
        },
    );
    let node = lab.random_node();
    lab.set_hung(node, true);
    lab.check_commits(&busy, HUNG_FAILOVER_MS + 500, HUNG_FAILOVER_MS)?;
    let mut places = [idle, orders.topic, busy.topic]
        .into_iter()
        .flat_map(|it| it.places());
    let kept = places.find(|place| lab.leader(*place) == Some(node));
    ensure!(
        kept.is_none(),
        "the broker with the hung disk still leads {kept:?}"
    );
    ensure!(
        lab.health_mentions(node, "disk"),
        "health does not name the disk"
    );
    // Leadership must not return to the preferred leader while its disk hangs.
    lab.check_commits(&orders, 6_000, 1_000)?;
    lab.check_leader_changes(1)?;
    lab.check_queues()?;
    lab.finish(&busy)?;
    lab.set_hung(node, false);
    lab.check_commits(&orders, 2_000, 1_000)?;
    lab.finish(&orders)?;
    lab.wait_for_preferred_leaders(orders.topic, EVERY_ORDER)
}

/// The disk is throttled before the load arrives, so flow control keeps its syncs short.
pub(super) fn throttled_disk(lab: &mut Lab) -> Result<()> {
    const SLOW: u64 = SLOW_BYTES_PER_SECOND / 4;
    let node = lab.random_node();
    let replicas = [0, 1, 2].map(|it| (node + it) % NODES.len());
    let topic = lab.create("bulk", &[&replicas[..]; 3], &[])?;
    lab.limit_disks(&NODES, 8 * SLOW);
    lab.limit_disks(&[node], SLOW);
    lab.reset_observations();
    let profile = Profile {
        record_bytes: 1_000,
        ..BULK
    };
    let bulk = lab.produce(topic, profile);
    lab.wait_for("other leaders", HUNG_FAILOVER_MS, |lab| {
        topic.places().all(|place| lab.leader(place) != Some(node))
    })?;
    let before = bulk.acknowledged_bytes();
    lab.check_commits(&bulk, 12_000, FAILOVER_MS)?;
    let rate = (bulk.acknowledged_bytes() - before) as u64 / 12;
    lab.record("bytes_per_second", rate);
    ensure!(rate >= 4 * SLOW, "producers get {rate} bytes per second");
    // With some seeds the first burst causes long syncs, which are detected before the low rate.
    ensure!(
        lab.health_mentions(node, "MB/s") || lab.health_mentions(node, "sync"),
        "health does not name the disk"
    );
    lab.check_leader_changes(1)
}

/// Partitions with two replicas cannot commit without the stalled connection.
pub(super) fn stalled_connection(lab: &mut Lab) -> Result<()> {
    let topic = lab.create("pairs", &[&[0, 1], &[1, 0]], &[])?;
    let load = lab.produce(topic, LIGHT);
    for (from, to) in [(0, 1), (1, 0)] {
        lab.run_for(lab.cluster.random(500..1_000))?;
        lab.links.stall(from, to);
        lab.check_commits(&load, FAILOVER_MS + 500, FAILOVER_MS)?;
    }
    Ok(())
}

pub(super) fn returning_broker(lab: &mut Lab) -> Result<()> {
    let replicas = EVERY_ORDER.repeat(2);
    let backlog = lab.create("backlog", &replicas, &[])?;
    let orders = start_orders(lab)?;
    let node = lab.random_node();
    lab.kill(node);
    lab.run_for(FAILOVER_MS)?;
    lab.fill(
        backlog,
        15 * SLOW_BYTES_PER_SECOND as usize,
        BULK.record_bytes,
    )?;
    lab.limit_disks(&[node], SLOW_BYTES_PER_SECOND);
    lab.reset_observations();
    lab.restart()?;
    lab.check_commits(&orders, 15_000, FAILOVER_MS)?;
    lab.wait_for_preferred_leaders(orders.topic, EVERY_ORDER)?;
    lab.wait_for_preferred_leaders(backlog, &replicas)?;
    lab.check_leader_changes(1)
}

pub(super) fn overload(lab: &mut Lab) -> Result<()> {
    const SECONDS: u64 = 10;
    let orders = start_orders(lab)?;
    let bulk = saturate(lab)?;
    lab.check_queues()?;
    let before = bulk.acknowledged_bytes();
    lab.check_commits(&orders, SECONDS * 1_000, FAILOVER_MS)?;
    lab.check_queues()?;
    let percent =
        (bulk.acknowledged_bytes() - before) as u64 * 100 / (SECONDS * SLOW_BYTES_PER_SECOND);
    lab.record("rate_percent", percent);
    ensure!(percent >= 70, "producers get {percent}% of the disks' rate");
    check_stable_leaders(lab, &orders)?;
    check_stable_leaders(lab, &bulk)
}

/// Idempotent producers send ten times what the disks can write before a request is retried. In the
/// control, no request times out.
pub(super) fn retried_burst(lab: &mut Lab) -> Result<()> {
    const RETRY_SECONDS: u64 = 2;
    let topics = [
        lab.create("control", &[&NODES[..]; 6], &[])?,
        lab.create("retried", &[&NODES[..]; 6], &[])?,
    ];
    lab.limit_disks(&NODES, SLOW_BYTES_PER_SECOND);
    lab.run_for(1_000)?;
    let profile = Profile {
        connections: (10 * RETRY_SECONDS * SLOW_BYTES_PER_SECOND) as usize / BULK.record_bytes / 6,
        ..BULK
    };
    let mut rate = |topic, seconds| -> Result<u64> {
        let mut load = Load::new(topic, profile);
        load.idempotent_timeout = Some(Duration::from_secs(seconds));
        let (load, start_ms) = (lab.start(load), now_ms());
        lab.run_for(5_000)?;
        lab.finish(&load)?;
        Ok(load.acknowledged_bytes() as u64 * 1_000 / (now_ms() - start_ms))
    };
    let control = rate(topics[0], 60)?;
    let percent = rate(topics[1], RETRY_SECONDS)? * 100 / control;
    lab.record("control_bytes_per_second", control);
    lab.record("rate_percent", percent);
    ensure!(percent >= 80, "retries leave {percent}% of the rate");
    Ok(())
}

/// With two replicas, every lost packet delays a commit.
pub(super) fn packet_loss(lab: &mut Lab) -> Result<()> {
    let pairs: Vec<_> = EVERY_ORDER.iter().map(|nodes| &nodes[..2]).collect();
    let topic = lab.create("pairs", &pairs, &[])?;
    lab.set_round_trip_ms(30);
    lab.run_for(500)?;
    lab.reset_observations();
    lab.links.set_loss_percent(1);
    let load = lab.produce(
        topic,
        Profile {
            connections: 1,
            record_bytes: BULK.record_bytes,
            pause_ms: 400,
        },
    );
    lab.check_commits(&load, 15_000, FAILOVER_MS)?;
    check_stable_leaders(lab, &load)
}

pub(super) fn idle_write(lab: &mut Lab) -> Result<()> {
    const ROUND_TRIP_MS: u64 = 60;
    let topic = lab.create("idle", &[&NODES], &[])?;
    lab.set_round_trip_ms(ROUND_TRIP_MS);
    for pause_ms in [300, 1_500] {
        let load = lab.produce(topic, Profile { pause_ms, ..LIGHT });
        lab.wait_for("three writes", SETUP_MS_MAX, |_| {
            load.responses().latencies_ms.len() >= 3
        })?;
        lab.finish(&load)?;
        let ms = load.take_latency_ms(100);
        lab.record("latency_ms", ms);
        ensure!(
            ms < ROUND_TRIP_MS * 3 / 2,
            "a write after {pause_ms} ms took {ms} ms"
        );
    }
    Ok(())
}

/// Keeps 5 small requests in flight, like an idempotent producer. No request may wait for another.
pub(super) fn long_link(lab: &mut Lab) -> Result<()> {
    const ROUND_TRIP_MS: u64 = 70;
    let topic = lab.create("distant", &[&NODES], &[])?;
    lab.set_round_trip_ms(ROUND_TRIP_MS);
    lab.run_for(2_000)?;
    let profile = Profile {
        connections: 5,
        record_bytes: 250,
        pause_ms: 0,
    };
    let load = lab.produce(topic, profile);
    lab.run_for(3_000)?;
    lab.finish(&load)?;
    let ms = load.take_latency_ms(90);
    lab.record("latency_ms", ms);
    ensure!(ms < ROUND_TRIP_MS * 3 / 2, "a write took {ms} ms");
    Ok(())
}

/// Every sync on every disk takes 6 to 8 s, which exceeds the timeout for a single hung disk.
pub(super) fn equally_slow_disks(lab: &mut Lab) -> Result<()> {
    let orders = start_orders(lab)?;
    lab.set_sync_ms(&NODES, 6_000, 8_000);
    lab.check_commits(&orders, 45_000, 30_000)?;
    // A disk recovers only when its current sync ends. After a single step, the last disk would be
    // far slower than the others for up to 8 s, and could not be told from a hung one.
    lab.set_sync_ms(&NODES, 2_500, 3_000);
    lab.run_for(9_000)?;
    lab.set_sync_ms(&NODES, 0, 3);
    lab.run_for(9_000)?;
    lab.check_commits(&orders, 2_000, 1_000)?;
    check_stable_leaders(lab, &orders)
}
