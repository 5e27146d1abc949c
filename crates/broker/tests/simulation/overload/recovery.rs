//! Scenarios in which a replica is behind. Node 0 leads, and node 2 has the lagging replica.

use anyhow::{Result, ensure};

use super::lab::{Bottleneck, Lab, NODES, QUEUED_BYTES_MAX, SETUP_MS_MAX, SLOW_BYTES_PER_SECOND};
use super::load::{BULK, LIGHT, Profile, Topic};

const LEADER: usize = 0;
const LAGGING: usize = 2;
const WITHOUT_LAGGING: &[usize] = &[0, 1];
const THROTTLED: (&str, &str) = ("leader.replication.throttled.replicas", "*");
const RETENTION_BYTES: u64 = 300_000;

/// Kills the lagging node, and writes to many partitions without it.
fn fall_behind(lab: &mut Lab, bytes: usize) -> Result<Topic> {
    let topic = lab.create("backlog", &[&NODES[..]; 32], &[])?;
    lab.run_for(500)?;
    lab.kill(LAGGING);
    lab.fill(topic, bytes, BULK.record_bytes)?;
    lab.cluster
        .node(LEADER)
        .disk
        .lock()
        .unwrap()
        .disable_cache();
    lab.run_for(3_000)?;
    Ok(topic)
}

pub(super) fn dead_peer(lab: &mut Lab) -> Result<()> {
    fall_behind(lab, 500_000)?;
    let before = lab.traffic(LEADER).read_bytes;
    lab.run_for(10_000)?;
    let read = lab.traffic(LEADER).read_bytes - before;
    lab.record("read_bytes", read as u64);
    // The leader's broker still applies a few metadata entries.
    ensure!(
        read < BULK.record_bytes,
        "the leader read {read} bytes for a dead peer"
    );
    Ok(())
}

pub(super) fn catch_up(lab: &mut Lab) -> Result<()> {
    let topic = fall_behind(lab, 2_500_000)?;
    let (total, read_before) = (lab.log_bytes(LEADER, topic), lab.traffic(LEADER).read_bytes);
    lab.limit_disks(&[LAGGING], SLOW_BYTES_PER_SECOND);
    lab.reset_observations();
    lab.restart()?;
    let mut peak = 0;
    let ms_max = 2 * total * 1_000 / SLOW_BYTES_PER_SECOND;
    let ms = lab.wait_for("the follower to catch up", ms_max, |lab| {
        // Bytes that the leader has read and the follower has not synced are in the memory of one
        // of the two brokers, or were discarded.
        let read = lab.traffic(LEADER).read_bytes - read_before;
        peak = peak.max(read.saturating_sub(lab.traffic(LAGGING).synced_bytes));
        lab.log_bytes(LAGGING, topic) >= total
    })?;
    lab.record("catch_up_ms", ms);
    lab.record("read_ahead_bytes", peak as u64);
    lab.check_queues()?;
    // The comparison of term histories reads one entry per partition.
    let history_bytes = topic.partitions as usize * BULK.record_bytes;
    ensure!(
        peak <= history_bytes + QUEUED_BYTES_MAX / 2,
        "the leader read {peak} bytes more than the follower had synced"
    );
    Ok(())
}

/// Adds a replica to a broker that also hosts a replica of a partition being produced to.
pub(super) fn reassignment(
    lab: &mut Lab,
    round_trip_ms: u64,
    bottleneck: Bottleneck,
) -> Result<()> {
    const BYTES_PER_SECOND: u64 = 1_000_000;
    // With high latency, use 2 replicas, so that every commit waits for the target broker. With low
    // latency, an efficient large sync takes longer than a commit without load, so a third replica
    // must be available.
    let replicas: &[usize] = if round_trip_ms < 10 {
        &NODES
    } else {
        &[LEADER, LAGGING]
    };
    let trickle = lab.create("trickle", &[replicas], &[])?;
    let moved = lab.create("moved", &[&[LEADER], &[LEADER]], &[])?;
    lab.fill(moved, 4 * BYTES_PER_SECOND as usize, 2_000)?;
    lab.set_round_trip_ms(round_trip_ms);
    lab.limit(bottleneck, &[LAGGING], BYTES_PER_SECOND);
    let trickle = lab.produce(
        trickle,
        Profile {
            pause_ms: 20,
            ..LIGHT
        },
    );
    lab.run_for(500)?;
    trickle.responses().latencies_ms.clear();
    lab.run_for(2_000)?;
    let p99_before_ms = trickle.take_latency_ms(99);
    let total = lab.log_bytes(LEADER, moved);
    lab.reassign(moved, &[LEADER, LAGGING])?;
    let copy = |lab: &mut Lab, bytes| {
        lab.wait_for("the copy", SETUP_MS_MAX, |lab| {
            lab.log_bytes(LAGGING, moved) >= bytes
        })
    };
    // The window grows during the first quarter.
    copy(lab, total / 4)?;
    let synced_before = lab.traffic(LAGGING).synced_bytes;
    let ms = copy(lab, total)?;
    let bytes = match bottleneck {
        // The replica also writes checkpoints, which are frequent in a simulation.
        Bottleneck::Disk => (lab.traffic(LAGGING).synced_bytes - synced_before) as u64,
        Bottleneck::Link | Bottleneck::Interface => total * 3 / 4,
    };
    let percent = bytes * 1_000 / ms.max(1) * 100 / BYTES_PER_SECOND;
    let p99_ms = trickle.take_latency_ms(99);
    lab.record("rate_percent", percent);
    lab.record("p99_before_ms", p99_before_ms);
    lab.record("p99_ms", p99_ms);
    ensure!(
        percent >= 70,
        "the reassignment gets {percent}% of the rate"
    );
    ensure!(
        p99_ms <= 2 * p99_before_ms,
        "the producer's p99 rose from {p99_before_ms} to {p99_ms} ms"
    );
    Ok(())
}

pub(super) fn changed_throttle(lab: &mut Lab) -> Result<()> {
    for (name, rate) in [("raised", Some(10_000_000)), ("removed", None)] {
        let topic = lab.create(name, &[WITHOUT_LAGGING], &[THROTTLED])?;
        lab.fill(topic, 300_000, BULK.record_bytes)?;
        lab.throttle(Some(1_000))?;
        lab.reassign(topic, &NODES)?;
        lab.run_for(3_000)?;
        let copied = lab.log_bytes(LAGGING, topic);
        ensure!(
            copied < 50_000,
            "{copied} bytes were copied despite the throttle"
        );
        lab.throttle(rate)?;
        let event = format!("the copy after the throttle was {name}");
        let ms = lab.wait_for(&event, 1_000, |lab| lab.log_bytes(LAGGING, topic) > 100_000)?;
        lab.record("resumed_ms", ms);
    }
    Ok(())
}

pub(super) fn slow_voter(lab: &mut Lab) -> Result<()> {
    let retention = ("retention.bytes", &*RETENTION_BYTES.to_string());
    let topic = lab.create("events", &[&NODES], &[retention])?;
    lab.limit_disks(&[LAGGING], SLOW_BYTES_PER_SECOND / 4);
    outrun_replica(lab, topic)
}

pub(super) fn throttled_learner(lab: &mut Lab) -> Result<()> {
    let retention = ("retention.bytes", &*RETENTION_BYTES.to_string());
    let topic = lab.create("events", &[WITHOUT_LAGGING], &[retention, THROTTLED])?;
    lab.fill(topic, RETENTION_BYTES as usize, BULK.record_bytes)?;
    lab.throttle(Some(SLOW_BYTES_PER_SECOND / 4))?;
    lab.reassign(topic, &NODES)?;
    outrun_replica(lab, topic)
}

/// Produces about four times as fast as the lagging replica copies.
fn outrun_replica(lab: &mut Lab, topic: Topic) -> Result<()> {
    // The producer writes up to 300 kB/s, and a purge may be 6 s late.
    const LOG_BYTES_MAX: u64 = RETENTION_BYTES + 6 * 300_000;
    let load = lab.produce(
        topic,
        Profile {
            connections: 1,
            pause_ms: 45,
            ..BULK
        },
    );
    let mut is_reported = false;
    lab.during(25_000, |lab| {
        let bytes = lab.log_bytes(LEADER, topic);
        lab.record("log_bytes", bytes);
        ensure!(
            bytes <= LOG_BYTES_MAX,
            "the leader's log has {bytes} bytes despite retention"
        );
        is_reported |= lab.health_mentions(LEADER, "keep up");
        Ok(())
    })?;
    let written = load.acknowledged_bytes() as u64;
    ensure!(
        written > 3 * LOG_BYTES_MAX,
        "the slow replica limited the producer to {written} bytes"
    );
    ensure!(
        is_reported,
        "health does not report that the replica cannot keep up"
    );
    lab.check_queues()?;
    lab.finish(&load)?;
    lab.wait_for("equal replicas", SETUP_MS_MAX, |lab| {
        let replicas = lab.cluster.replicas((topic.name, 0));
        replicas.is_ok_and(|all| all.iter().all(|replica| *replica == all[0]))
    })?;
    Ok(())
}
