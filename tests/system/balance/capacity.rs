//! The balancer and leadership on small disks.

use std::process::Output;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::cluster::batch::Batch;
use crate::cluster::corruption::noise;
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::reassignments::{ongoing, partition_sizes, partitions};
use crate::cluster::small_disk::{FileSystem, MIB, SmallDisk};
use crate::cluster::{self, Cluster};
use crate::security::{run, succeeds};

const DISK_BYTES: u64 = 256 * MIB;
const RESERVE_FLAG: &str = "--disk-reserve-bytes=41943040";
/// Less than 25% of the reserve, so the broker refuses producers and replicated records.
const FULL_FREE_BYTES: u64 = 8 * MIB;
const BATCH_BYTES: usize = 900_000;

/// Starts brokers with a small disk each. Destructure the result in order, so that the disks are
/// unmounted before the cluster is dropped.
fn start(count: u16, flags: &[&str]) -> Option<(Cluster, Vec<SmallDisk>)> {
    let flags = [flags, &["--balancer-disk-max-load=0.8"]].concat();
    let cluster = Cluster::prepared(count, &flags);
    let disks = (1..=i32::from(count))
        .map(|id| SmallDisk::under(cluster.node(id), FileSystem::Tmpfs(DISK_BYTES)));
    let disks = disks.collect::<Option<Vec<_>>>()?;
    Some((cluster.start_all(), disks))
}

fn drave(cluster: &Cluster, arguments: &str) -> Output {
    let bootstrap = cluster.address(1);
    let arguments = arguments.split(' ').chain(["--bootstrap", &bootstrap]);
    run(cluster::drave(), &arguments.collect::<Vec<_>>(), "")
}

fn status(cluster: &Cluster) -> Value {
    let printed = succeeds(&drave(cluster, "cluster status --output json"));
    serde_json::from_str(&printed).expect("JSON")
}

fn write(kafka: &Kafka, topic: &str, partition: i32, batches: u64, bytes: usize) {
    let batch = Batch::of(&[("k", &noise(1, bytes))]).encode();
    for _ in 0..batches {
        let response = kafka.produce(topic, partition, batch.clone());
        assert_eq!(response.error_code, code::NONE, "{response:?}");
    }
}

fn replicas_on(kafka: &Kafka, topic: &str, broker: i32) -> usize {
    let all = partitions(kafka, topic).into_values();
    all.filter(|it| it.replica_nodes.contains(&broker.into()))
        .count()
}

/// Waits for a condition that takes several rounds of the balancer.
fn wait_for(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(180);
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(250));
    }
}

#[test]
fn re_replication_respects_disk_limits_and_a_returning_broker_gets_replicas_again() {
    let flags = [
        "--balancer-dead-broker-ms=3000",
        "--balancer-new-broker-ms=1000",
    ];
    let Some((mut cluster, disks)) = start(4, &flags) else {
        return;
    };
    let kafka = Kafka::new(&cluster.bootstrap_without(4));
    succeeds(&drave(&cluster, "cluster balance --pause"));
    kafka.create("orders", 4, &[]);
    // One replica is 4% of a disk.
    (0..4).for_each(|partition| write(&kafka, "orders", partition, 12, BATCH_BYTES));
    wait_for("complete replicas", || {
        let sizes =
            (1..=4).flat_map(|id| partition_sizes(&cluster.address(id), "orders").into_values());
        sizes.filter(|bytes| *bytes > 10_000_000).count() == 12
    });
    // The broker counts preallocated files as free space, so use the value that it reports.
    for (disk, broker) in disks
        .iter()
        .zip(status(&cluster)["brokers"].as_array().unwrap())
    {
        let excess = broker["disk_free_bytes"].as_u64().unwrap() - DISK_BYTES * 21 / 100;
        disk.leave_free(disk.free_bytes().saturating_sub(excess));
    }
    wait_for("disks that are 79% full", || {
        let status = status(&cluster);
        let mut brokers = status["brokers"].as_array().unwrap().iter();
        brokers.all(|it| it["disk_free_bytes"].as_u64() < Some(DISK_BYTES * 23 / 100))
    });
    cluster.node_mut(4).kill();
    wait_for("a controller among the survivors", || {
        drave(&cluster, "cluster balance --resume").status.success()
    });
    wait_for("the shortage in the status", || {
        let printed = succeeds(&drave(&cluster, "cluster status"));
        printed.contains("not enough capacity: no other broker can take 3 replicas")
    });
    let refused = drave(&cluster, "cluster drain 4");
    assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("not enough capacity"));
    assert_eq!(replicas_on(&kafka, "orders", 4), 3);
    assert!(ongoing(&kafka, "orders").is_empty());
    (0..4).for_each(|partition| write(&kafka, "orders", partition, 1, 10));

    let raise = "cluster config --config balancer.disk.max.load=0.97";
    succeeds(&drave(&cluster, raise));
    wait_for("the repair", || replicas_on(&kafka, "orders", 4) == 0);
    let shortages = status(&cluster)["not_enough_capacity"].to_string();
    assert!(!shortages.contains("(down)"), "{shortages}");
    cluster.node_mut(4).start();
    wait_for("replicas on the broker that returned", || {
        replicas_on(&kafka, "orders", 4) > 0 && ongoing(&kafka, "orders").is_empty()
    });
    for partition in 0..4 {
        assert_eq!(kafka.end("orders", partition), 13);
    }
}

#[test]
fn a_reassignment_to_a_full_broker_is_cancelled() {
    let Some((cluster, disks)) = start(3, &[RESERVE_FLAG]) else {
        return;
    };
    let kafka = cluster.kafka();
    succeeds(&drave(
        &cluster,
        "topic create orders --partitions 1 --replication-factor 1",
    ));
    kafka.wait_leaders("orders", 1);
    write(&kafka, "orders", 0, 4, BATCH_BYTES);
    let source = partitions(&kafka, "orders")[&0].replica_nodes.clone();
    let target = *source[0] % 3 + 1;
    fill(&cluster, &disks, target);
    let reassigned = drave(
        &cluster,
        &format!("topic reassign orders --replicas {target}"),
    );
    let printed = String::from_utf8_lossy(&reassigned.stderr);
    assert!(printed.contains("was cancelled"), "{reassigned:?}");
    assert_eq!(partitions(&kafka, "orders")[&0].replica_nodes, source);
    write(&kafka, "orders", 0, 1, 10);
    assert_eq!(kafka.read_all("orders", 0).len(), 5);
}

/// Fills a broker's disk as another process would, and waits until the broker refuses producers.
fn fill(cluster: &Cluster, disks: &[SmallDisk], broker: i32) {
    let at = broker as usize - 1;
    disks[at].leave_free(FULL_FREE_BYTES);
    eventually("a broker that refuses producers", || {
        let reasons = status(cluster)["brokers"][at]["refuses_because"].to_string();
        reasons.contains("disk").then_some(())
    });
}

#[test]
fn leadership_moves_off_a_full_broker_unless_all_brokers_are_full() {
    let Some((cluster, disks)) = start(3, &[RESERVE_FLAG]) else {
        return;
    };
    let kafka = cluster.kafka();
    kafka.create("orders", 3, &[]);
    let leaders = || -> Vec<i32> {
        let all = partitions(&kafka, "orders").into_values();
        all.map(|it| *it.leader_id).collect()
    };
    wait_for("the preferred leaders", || leaders().contains(&1));
    fill(&cluster, &disks, 1);
    wait_for("other leaders", || leaders().iter().all(|id| *id > 1));
    (0..3).for_each(|partition| write(&kafka, "orders", partition, 1, 10));
    let elected = drave(&cluster, "topic elect orders");
    let printed = String::from_utf8_lossy(&elected.stderr);
    assert!(printed.contains("lacks disk space"), "{elected:?}");

    let transfers = || -> usize {
        let log = |id| std::fs::read_to_string(cluster.node(id).log()).expect("a log");
        let count = |id| log(id).matches("away from a full disk").count();
        (1..=3).map(count).sum()
    };
    let before = transfers();
    assert!(before > 0);
    fill(&cluster, &disks, 2);
    fill(&cluster, &disks, 3);
    // Nothing should happen, so there is no condition to wait for. The sleep covers more than one
    // round of preferred leader election.
    std::thread::sleep(Duration::from_secs(7));
    assert_eq!(transfers(), before);
}
