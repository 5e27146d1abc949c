//! A partition slowly moves back to a broker that it has left, while a broker is killed.

use std::time::Duration;

use super::{FILLED, fill};
use crate::cluster::Cluster;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::reassignments::{
    ongoing, partition_sizes, partitions, start_reassignment, stored_partitions, throttle,
    wait_reassigned,
};
use crate::steps::StartBrokers;

/// Number of 500 kB batches. Copying them takes about 20 s at [`SLOW`].
const BATCHES: u64 = 20;
/// The replication throttle in bytes per second.
const SLOW: u64 = 500_000;
const FAST: u64 = 1 << 40;

/// The broker to kill while the partition moves back.
enum Victim {
    /// The broker that has all records.
    Source,
    /// The broker that the partition returns to.
    Target,
}

/// The Raft group was created recently, so the first membership that a new replica replays is that
/// of the initial voters.
fn check_moves_back(replicas: i16, victim: Victim) {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    let (created, why) = kafka.try_create(FILLED, 1, replicas, &[]);
    assert_eq!(created, code::NONE, "{why}");
    kafka.wait_leaders(FILLED, 1);
    let on = || -> Vec<i32> {
        let shown = partitions(&kafka, FILLED).remove(&0).expect("partition 0");
        shown.replica_nodes.iter().map(|it| it.0).collect()
    };
    let home = on();
    fill(&kafka, 0, BATCHES);
    let mut away = home.clone();
    let elsewhere = (1..=3).find(|broker| !home.contains(broker));
    away[0] = elsewhere.expect("a broker without a replica");
    start_reassignment(&kafka, FILLED, 1, &away);
    wait_reassigned(&kafka, FILLED);
    eventually("its data to be deleted", || {
        let held = stored_partitions(&cluster.address(home[0]), FILLED);
        held.is_empty().then_some(())
    });

    throttle(&kafka, FILLED, SLOW);
    start_reassignment(&kafka, FILLED, 1, &home);
    eventually("three batches to be copied", || {
        let copied = partition_sizes(&cluster.address(home[0]), FILLED).remove(&0)?;
        (copied >= 3 * 500_000).then_some(())
    });
    let victim = match victim {
        Victim::Source => away[0],
        Victim::Target => home[0],
    };
    cluster.restart_and_wait(victim);
    // Long enough for a replica to act if it mistakes itself for the only voter.
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(ongoing(&kafka, FILLED).len(), 1, "the copy is in progress");
    throttle(&kafka, FILLED, FAST);
    wait_reassigned(&kafka, FILLED);
    assert_eq!(on(), home);
    assert_eq!(kafka.read_all(FILLED, 0).len() as u64, BATCHES);
}

#[test]
fn a_single_replica_moves_back_intact_when_the_source_is_killed() {
    check_moves_back(1, Victim::Source);
}

#[test]
fn a_single_replica_moves_back_intact_when_the_target_is_killed() {
    check_moves_back(1, Victim::Target);
}

#[test]
fn one_of_two_replicas_moves_back_intact_when_the_source_is_killed() {
    check_moves_back(2, Victim::Source);
}
