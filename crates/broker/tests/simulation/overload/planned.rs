//! Restarts and reassignments under load, on equal and on uneven brokers.

use anyhow::{Result, ensure};

use super::lab::{Bottleneck, Lab, NODES, SETUP_MS_MAX, SLOW_BYTES_PER_SECOND};
use super::load::{LIGHT, Load, Profile, SATURATING};
use crate::trace::now_ms;

const SLOW: usize = 2;
/// The longest pause of a planned operation.
const PAUSE_MS_MAX: u64 = 2_000;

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

/// Waits for a full ISR, as the restart gate does.
fn wait_for_gate(lab: &mut Lab, load: &Load) -> Result<()> {
    let ms = commit_until(lab, load, 2 * SETUP_MS_MAX, |lab| {
        lab.is_isr_full(load.topic)
    })?;
    lab.record("in_sync_ms", ms);
    Ok(())
}

/// Restarts each broker in turn, as soon as the ISR is full.
fn restart_each(lab: &mut Lab, load: &Load) -> Result<()> {
    for node in [1, SLOW, 0] {
        lab.cluster.node(node).stop.notify_waiters();
        lab.check_commits(load, 4_000, PAUSE_MS_MAX)?;
        lab.kill(node);
        lab.restart()?;
        lab.check_commits(load, 3_000, PAUSE_MS_MAX)?;
        wait_for_gate(lab, load)?;
    }
    Ok(())
}

fn wait_for_preferred_leaders(lab: &mut Lab, load: &Load, replicas: &[&[usize]]) -> Result<()> {
    let ms = commit_until(lab, load, SETUP_MS_MAX, |lab| {
        let mut partitions = load.topic.places().zip(replicas);
        Ok(partitions.all(|(place, nodes)| lab.leader(place) == Some(nodes[0])))
    })?;
    lab.record("preferred_ms", ms);
    Ok(())
}

/// The restart gate waits while producers outrun the slow disk. At a load that this disk can write,
/// each broker can be restarted in turn. The topic has `copies` partitions for each order of
/// replicas.
pub(super) fn uneven_restart(lab: &mut Lab, orders: &[&[usize]], copies: usize) -> Result<()> {
    let replicas = orders.repeat(copies);
    let percent = lab.cluster.random(50..70);
    let saturating = start_uneven(lab, &replicas, percent)?;
    let topic = saturating.topic;
    lab.run_for(12_000)?;
    ensure!(!lab.is_isr_full(topic)?, "the slow follower is in the ISR");
    lab.finish(&saturating)?;
    let quota = SLOW_BYTES_PER_SECOND * percent / 100 * 2 / 3;
    let load = lab.produce(topic, Profile::limited_to(quota / replicas.len() as u64));
    lab.check_commits(&load, 3_000, PAUSE_MS_MAX)?;
    wait_for_gate(lab, &load)?;
    restart_each(lab, &load)?;
    wait_for_preferred_leaders(lab, &load, &replicas)
}

/// On equal, saturated brokers the ISR stays full, and each restarted broker catches up. The
/// leaders then have their former rate.
pub(super) fn equal_restart(
    lab: &mut Lab,
    bottleneck: Bottleneck,
    orders: &[&[usize]],
    copies: usize,
) -> Result<()> {
    const SAMPLES: u64 = 40;
    let replicas = orders.repeat(copies);
    let topic = lab.create("orders", &replicas, &[])?;
    lab.limit(bottleneck, &NODES, SLOW_BYTES_PER_SECOND);
    lab.run_for(1_000)?;
    let load = lab.produce(topic, SATURATING);
    lab.run_for(3_000)?;
    let mut full_samples = 0;
    let mut rate = 0;
    for _ in 0..SAMPLES {
        rate += lab.measure_rate(&load, 500)? / SAMPLES;
        full_samples += u64::from(lab.is_isr_full(topic)?);
    }
    lab.record("bytes_per_second", rate);
    ensure!(
        full_samples == SAMPLES,
        "the ISR was full in {full_samples} of {SAMPLES} samples"
    );
    restart_each(lab, &load)?;
    let percent_min = match bottleneck {
        Bottleneck::Disk => {
            wait_for_preferred_leaders(lab, &load, &replicas)?;
            85
        }
        // Entries queue for saturated links in the leader's log. A transfer would be a long pause,
        // so the last broker leads nothing, and a third of the links stays idle.
        Bottleneck::Link | Bottleneck::Interface => 85 * 2 / 3,
    };
    let percent = lab.measure_rate(&load, 10_000)? * 100 / rate;
    lab.record("rate_percent", percent);
    ensure!(
        percent >= percent_min,
        "producers get {percent}% of their former rate"
    );
    Ok(())
}

/// While a broker catches up with equal, saturated disks, producers keep three quarters of their
/// rate, and small writes do not pause.
pub(super) fn cost_of_headroom(lab: &mut Lab) -> Result<()> {
    let topic = lab.create("orders", &[&NODES[..]; 6], &[])?;
    let quiet = lab.create("quiet", &[&NODES], &[])?;
    lab.limit_disks(&NODES, SLOW_BYTES_PER_SECOND);
    let load = lab.produce(topic, SATURATING);
    let quiet = lab.produce(quiet, LIGHT);
    lab.kill(SLOW);
    lab.run_for(3_000)?;
    quiet.take_latency_ms(100);
    let rate = lab.measure_rate(&load, 10_000)?;
    let before_ms = quiet.take_latency_ms(90);
    lab.restart()?;
    let percent = lab.measure_rate(&load, 20_000)? * 100 / rate;
    let ms = quiet.take_latency_ms(90);
    lab.record("rate_percent", percent);
    lab.record("quiet_before_ms", before_ms);
    lab.record("quiet_ms", ms);
    ensure!(percent >= 75, "producers get {percent}% of their rate");
    ensure!(
        ms <= before_ms * 3 / 2,
        "the p90 of small writes rose from {before_ms} to {ms} ms"
    );
    wait_for_gate(lab, &load)
}

/// A crash while the ISR is full stops commits for less than 10 s, even if a follower is falling
/// behind. A disk with less than 25% of the rate counts as stalled, which is a second fault.
pub(super) fn crash_with_full_isr(lab: &mut Lab) -> Result<()> {
    let percent = lab.cluster.random(25..80);
    let load = start_uneven(lab, &[&NODES], percent)?;
    let start_ms = now_ms();
    // The crash hits just after the last full ISR, which is the worst time.
    while lab.is_isr_full(load.topic)? && now_ms() < start_ms + 20_000 {}
    lab.record("percent", percent);
    lab.record("full_isr_ms", now_ms() - start_ms);
    lab.kill(lab.cluster.random(0..2) as usize);
    lab.check_commits(&load, 15_000, 10_000)
}

/// Moves two of three replicas between equal disks that producers use to about 75%, for at least `SIM_MOVE_MINUTES`.
pub(super) fn long_move(lab: &mut Lab) -> Result<()> {
    const BYTES_PER_SECOND: u64 = 40_000;
    let minutes: u64 = std::env::var("SIM_MOVE_MINUTES").map_or(Ok(2), |it| it.parse())?;
    let topic = lab.create("orders", &[&NODES], &[])?;
    let backlog = BYTES_PER_SECOND * minutes * 60 / 4;
    lab.fill(topic, backlog as usize, 2 * SATURATING.record_bytes)?;
    lab.limit_disks(&[0, 1, 2, 3, 4], BYTES_PER_SECOND);
    // Each write takes 100 ms of these disks' time, which the pause does not include.
    let profile = Profile {
        connections: 4,
        pause_ms: 450,
        ..SATURATING
    };
    let load = lab.produce(topic, profile);
    lab.reassign(topic, &[0, 3, 4])?;
    let ms = commit_until(lab, &load, minutes * 120_000, |lab| {
        Ok(lab.log_bytes(1, topic) == 0)
    })?;
    lab.record("move_ms", ms);
    ensure!(ms >= minutes * 60_000, "the move took only {ms} ms");
    Ok(())
}
