//! Restarts and reassignments under load, while a replica is slower than its producers.

use anyhow::{Context, Result, ensure};

use super::lab::{Lab, NODES, SETUP_MS_MAX, SLOW_BYTES_PER_SECOND};
use super::load::{BULK, Load, Profile, Topic};
use crate::client::metadata_request;
use crate::trace::now_ms;

const SLOW: usize = 2;
/// The longest pause of a planned operation.
const PAUSE_MS_MAX: u64 = 2_000;
/// Producers that saturate any disk, with batches of 256 kB in production.
const SATURATING: Profile = Profile {
    record_bytes: 4_000,
    ..BULK
};

/// Whether Kafka's tools would allow a restart.
fn is_isr_full(lab: &mut Lab, topic: Topic) -> Result<bool> {
    let [response] = lab.call(0, 12, metadata_request(topic.name))?;
    let partitions = &response.context("no response")?.topics[0].partitions;
    Ok(partitions
        .iter()
        .all(|it| it.isr_nodes.len() == it.replica_nodes.len()))
}

/// Saturates the partitions, while the disk of [`SLOW`] has `percent` of the others' rate.
fn start_uneven(lab: &mut Lab, replicas: &[&[usize]], percent: u64) -> Result<Load> {
    let topic = lab.create("orders", replicas, &[])?;
    lab.limit_disks(&NODES, SLOW_BYTES_PER_SECOND);
    lab.limit_disks(&[SLOW], SLOW_BYTES_PER_SECOND * percent / 100);
    lab.run_for(1_000)?;
    Ok(lab.produce(topic, SATURATING))
}

/// Runs until `is_done`, without a long pause of any partition. Returns the elapsed time.
fn commit_until(
    lab: &mut Lab,
    load: &Load,
    ms_max: u64,
    mut is_done: impl FnMut(&mut Lab) -> Result<bool>,
) -> Result<u64> {
    let start_ms = now_ms();
    while !is_done(lab)? {
        ensure!(
            now_ms() < start_ms + ms_max,
            "the operation did not finish in {ms_max} ms"
        );
        lab.during(500, |lab| {
            let oldest = load.responses().acknowledged_ms.values().min().copied();
            let gap_ms = now_ms() - oldest.unwrap_or(start_ms);
            lab.record("gap_ms", gap_ms);
            ensure!(gap_ms <= PAUSE_MS_MAX, "writes paused for {gap_ms} ms");
            Ok(())
        })?;
    }
    Ok(now_ms() - start_ms)
}

/// The ISR stays full, the slow disk is fully used, each broker can be restarted in turn, and the
/// leaderships return. The topic has `copies` partitions for each order of replicas.
pub(super) fn rolling_restart(lab: &mut Lab, orders: &[&[usize]], copies: usize) -> Result<()> {
    let replicas = orders.repeat(copies);
    let percent = lab.cluster.random(50..80);
    let load = start_uneven(lab, &replicas, percent)?;
    if orders.len() > 1 {
        // The initial windows of three leaders hold nearly a second of this disk's writes, so the
        // start of the load can remove the follower from the ISR once.
        lab.run_for(15_000)?;
    }
    let (start_ms, synced) = (now_ms(), lab.traffic(SLOW).synced_bytes);
    while now_ms() < start_ms + 20_000 {
        ensure!(
            is_isr_full(lab, load.topic)?,
            "the slow follower has left the ISR"
        );
        lab.run_for(100)?;
    }
    let rate = (lab.traffic(SLOW).synced_bytes - synced) as u64 / 20;
    lab.record(
        "slow_disk_percent",
        rate * 10_000 / percent / SLOW_BYTES_PER_SECOND,
    );
    ensure!(
        rate * 110 >= SLOW_BYTES_PER_SECOND * percent,
        "the slow disk writes {rate} bytes/s"
    );
    for node in [1, SLOW, 0] {
        lab.cluster.node(node).stop.notify_waiters();
        lab.check_commits(&load, 4_000, PAUSE_MS_MAX)?;
        lab.kill(node);
        lab.restart()?;
        lab.check_commits(&load, 3_000, PAUSE_MS_MAX)?;
        let ms = commit_until(lab, &load, 2 * SETUP_MS_MAX, |lab| {
            is_isr_full(lab, load.topic)
        })?;
        lab.record("in_sync_ms", ms);
    }
    let ms = commit_until(lab, &load, SETUP_MS_MAX, |lab| {
        let mut partitions = load.topic.places().zip(&replicas);
        Ok(partitions.all(|(place, nodes)| lab.leader(place) == Some(nodes[0])))
    })?;
    lab.record("preferred_ms", ms);
    Ok(())
}

/// A crash while the ISR is full stops commits for less than 10 s, even if a follower is too slow to
/// set the pace. A disk with less than 25% of the rate counts as stalled, which is a second fault.
pub(super) fn crash_with_full_isr(lab: &mut Lab) -> Result<()> {
    let percent = lab.cluster.random(25..40);
    let load = start_uneven(lab, &[&NODES], percent)?;
    let start_ms = now_ms();
    // The crash hits just after the last full ISR, which is the worst time.
    while is_isr_full(lab, load.topic)? && now_ms() < start_ms + 20_000 {}
    lab.record("percent", percent);
    lab.record("full_isr_ms", now_ms() - start_ms);
    lab.kill(lab.cluster.random(0..2) as usize);
    lab.check_commits(&load, 15_000, 10_000)
}

/// Moves two of three replicas between equal, saturated disks, for at least `SIM_MOVE_MINUTES`.
pub(super) fn long_move(lab: &mut Lab) -> Result<()> {
    const BYTES_PER_SECOND: u64 = 40_000;
    let minutes: u64 = std::env::var("SIM_MOVE_MINUTES").map_or(Ok(2), |it| it.parse())?;
    let topic = lab.create("orders", &[&NODES], &[])?;
    let backlog = BYTES_PER_SECOND * minutes * 60 / 4;
    lab.fill(topic, backlog as usize, 2 * SATURATING.record_bytes)?;
    lab.limit_disks(&[0, 1, 2, 3, 4], BYTES_PER_SECOND);
    let load = lab.produce(topic, SATURATING);
    lab.reassign(topic, &[0, 3, 4])?;
    let ms = commit_until(lab, &load, minutes * 120_000, |lab| {
        Ok(lab.log_bytes(1, topic) == 0)
    })?;
    lab.record("move_ms", ms);
    ensure!(ms >= minutes * 60_000, "the move took only {ms} ms");
    Ok(())
}
