//! Saturated, hung and slow disks, and stalled connections. A healthy majority exists throughout,
//! so these scenarios set availability bounds. A fault persists until the cluster has recovered.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, ensure};
use drave_client::Cluster;
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::disks::restart_exited_brokers;
use super::processes::restart;
use super::stopwatch::Stopwatch;
use crate::disk::Rate;
use crate::durability::brokers::BROKERS;
use crate::durability::bulk::{self, Saturation};
use crate::durability::testbed::Testbed;
use crate::durability::topics::create_topic;
use crate::history::Bound;
use crate::network::{Connection, Network};

/// The backlog is short, so that the metadata syncs of a broker that does not sync its records
/// don't wait for seconds behind those records.
const SATURATED_DISK: Rate = Rate {
    bytes_per_second: 4_000_000,
    operations_per_second: 500,
    backlog_max: Duration::from_millis(100),
};
const SLOW_SYNC: Duration = Duration::from_millis(600);
/// Time between the degradation of the disks and the kill, in which queues fill.
const LEAD_TIME: Duration = Duration::from_secs(4);
/// A fault persists this long after the recovery, to detect a relapse.
const FOLLOW_UP: Duration = Duration::from_secs(4);
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);

const SATURATED_LIMIT: Duration = Duration::from_secs(3);
const HUNG_DISK_LIMIT: Duration = Duration::from_secs(10);
/// Allows for Kafka's `broker.session.timeout.ms` of 9 s, and 10 syncs.
const SLOW_DISK_LIMIT: Duration = Duration::from_secs(15);
const STALL_LIMIT: Duration = Duration::from_secs(3);

pub(super) async fn saturated_kill(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    create_topic(&testbed.cluster, bulk::TOPIC, bulk::PRODUCERS, BROKERS, &[]).await?;
    let megabytes = SATURATED_DISK.bytes_per_second / 1_000_000;
    testbed.begin_fault(format!("producers saturate disks of {megabytes} MB/s"));
    for disk in testbed.local()?.disks() {
        disk.set_rate(Some(SATURATED_DISK));
    }
    let saturation = Saturation::start(&testbed.local()?.bootstrap()).await?;
    wait_saturated(testbed).await?;
    let leader = kill_leader(testbed, SATURATED_LIMIT).await?;
    let stopped = saturation.stop();
    for disk in testbed.local()?.disks() {
        disk.set_rate(None);
    }
    restart(testbed, &[leader]).await.and(stopped)
}

/// Waits until the disks have been busy for most of [`LEAD_TIME`]. A failover on idle disks would
/// prove nothing.
async fn wait_saturated(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let disks = testbed.driver.local()?.disks();
    let written = || -> u64 { disks.iter().map(|disk| disk.stats().bytes_written).sum() };
    let mut rate = 0;
    let is_busy = async || {
        let before = written();
        sleep(LEAD_TIME).await;
        rate = (written() - before) / u64::from(BROKERS) / LEAD_TIME.as_secs();
        rate > SATURATED_DISK.bytes_per_second / 2
    };
    let is_saturated = Stopwatch::start(testbed.clock).wait(is_busy).await;
    let note = format!("the disks wrote {:.1} MB/s each", rate as f64 / 1e6);
    ensure!(is_saturated, "the load did not saturate the disks: {note}");
    testbed.notes.push(note);
    Ok(())
}

pub(super) async fn slow_disk(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    testbed.begin_fault(format!("every sync takes {} ms", SLOW_SYNC.as_millis()));
    for disk in testbed.local()?.disks() {
        disk.set_sync_delay(SLOW_SYNC);
    }
    sleep(LEAD_TIME).await;
    let leader = kill_leader(testbed, SLOW_DISK_LIMIT).await?;
    for disk in testbed.local()?.disks() {
        disk.set_sync_delay(Duration::ZERO);
    }
    restart(testbed, &[leader]).await
}

/// Kills the leader, bounds the outage, and returns the id of the killed broker.
async fn kill_leader(testbed: &mut Testbed<'_>, limit: Duration) -> anyhow::Result<u32> {
    let leader = testbed.leader().await?;
    testbed.next_fault(format!("kill -9 of broker {leader} (the leader)"));
    let stopwatch = Stopwatch::start(testbed.clock);
    // The process exits only after its pending sync, so it is reaped later.
    testbed.local()?.signal(leader, Signal::KILL)?;
    stopwatch
        .wait(async || has_failed_over(testbed, leader).await)
        .await;
    bound_outage(testbed, stopwatch, limit).await;
    testbed.local()?.kill(leader);
    Ok(leader)
}

pub(super) async fn hung_disk(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let leader = testbed.leader().await?;
    testbed.begin_fault(format!("the disk of broker {leader}, the leader, hangs"));
    let stopwatch = Stopwatch::start(testbed.clock);
    testbed.local()?.disk(leader)?.set_hung(true);
    let is_done = async || has_failed_over(testbed, leader).await;
    let failover = stopwatch
        .time("leader change", HUNG_DISK_LIMIT, is_done)
        .await;
    testbed.bounds.push(Bound::Recovery(failover));
    bound_outage(testbed, stopwatch, HUNG_DISK_LIMIT).await;
    testbed.local()?.disk(leader)?.set_hung(false);
    // A broker that is exiting because of the hang can finish only after its disk requests return.
    sleep(Duration::from_secs(1)).await;
    restart_exited_brokers(testbed, &[leader])?;
    restart(testbed, &[]).await
}

pub(super) async fn stalled_connection(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let stalled = busiest_connection(testbed.local()?.network()?).await?;
    let Connection { client, server } = stalled;
    testbed.begin_fault(format!(
        "one connection from broker {} to broker {} stalls",
        client.broker, server.broker
    ));
    let stopwatch = Stopwatch::start(testbed.clock);
    let network = testbed.driver.local()?.network()?;
    let before = network.connections();
    network.set_stalled(Some(stalled));
    let is_replacement = |it: &Connection| {
        it.client.broker == client.broker && it.server == server && !before.contains_key(it)
    };
    // Also require the stalled connection to close, because a new one could have another purpose.
    let is_done = async || {
        network.connections().keys().any(is_replacement)
            && matches!(network.is_established(stalled), Ok(false))
    };
    let reconnection = stopwatch.time("reconnection", STALL_LIMIT, is_done).await;
    testbed.bounds.push(Bound::Recovery(reconnection));
    bound_outage(testbed, stopwatch, STALL_LIMIT).await;
    testbed.local()?.network()?.set_stalled(None);
    testbed.end_fault().await
}

/// The connection that carries the most bytes in the next second, and thus replicates records.
async fn busiest_connection(network: &Network) -> anyhow::Result<Connection> {
    let before = network.connections();
    sleep(Duration::from_secs(1)).await;
    let growth = |(connection, bytes): &(Connection, u64)| {
        bytes.saturating_sub(before.get(connection).copied().unwrap_or(0))
    };
    let busiest = network.connections().into_iter().max_by_key(growth);
    Ok(busiest.context("the brokers have no connections")?.0)
}

/// Whether a healthy broker reports that all partitions have a leader other than `failed`.
async fn has_failed_over(testbed: &Testbed<'_>, failed: u32) -> bool {
    let (_, address) = &testbed.driver.addresses()[(failed % BROKERS) as usize];
    let healthy = Cluster::new(address, "drave-bench");
    let leaders = timeout(METADATA_TIMEOUT, healthy.leaders(testbed.topic, false)).await;
    let is_healthy = |leader: &i32| *leader > 0 && *leader != failed as i32;
    matches!(leaders, Ok(Ok(leaders)) if leaders.iter().all(is_healthy))
}

/// Waits for [`FOLLOW_UP`] and then for an acknowledgement from every partition. Adds an
/// availability bound of `limit` for the outages since the stopwatch started.
async fn bound_outage(testbed: &mut Testbed<'_>, stopwatch: Stopwatch, limit: Duration) {
    let since_us = testbed.clock.now_us() + FOLLOW_UP.as_micros() as u64;
    let is_writable = async || {
        let mut partitions = testbed.counters.last_us.iter();
        partitions.all(|last_us| last_us.load(Ordering::Relaxed) > since_us)
    };
    stopwatch.wait(is_writable).await;
    testbed.bounds.push(stopwatch.writable(limit));
}
