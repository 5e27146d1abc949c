//! A replica whose cleaner is stuck delays no other replica, and catches up once it is released.

use super::*;
use crate::cluster::corruption::noise;
use crate::cluster::reassignments::{partitions, start_reassignment, wait_reassigned};
use crate::steps::StartBrokers;

/// A log filter that also shows the start of each copy.
const COMPACTION_DEBUG: &str = "info,openraft=warn,drave_partition::background::compaction=debug";

/// Starts three brokers. The cleaner of one follower finishes no pass above 128 KiB. Returns the
/// ids of the leader and of that follower.
pub(super) fn with_stuck_follower(configs: &[(&str, &str)]) -> (Cluster, i32, i32) {
    let mut cluster = Cluster::start_with(3, FLAGS);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &[&COMPACTED[..], configs].concat());
    let replicas = &partitions(&kafka, TOPIC)[&0].replica_nodes;
    let leader = replicas[0].0;
    let stuck = replicas[2].0;
    let node = cluster.node_mut(stuck);
    node.set_flag("log-cleaner-io-max-bytes-per-second", "1");
    node.set_flag("log", COMPACTION_DEBUG);
    cluster.restart_and_wait(stuck);
    (cluster, leader, stuck)
}

fn others_than(id: i32) -> Vec<i32> {
    (1..=3).filter(|other| *other != id).collect()
}

/// Makes a broker the preferred leader, and waits until it leads. All three replicas stay.
pub(super) fn make_leader(kafka: &Kafka, id: i32) {
    start_reassignment(kafka, TOPIC, 1, &[vec![id], others_than(id)].concat());
    wait_reassigned(kafka, TOPIC);
    wait_leader(kafka, id);
}

pub(super) fn wait_leader(kafka: &Kafka, id: i32) {
    eventually(&format!("broker {id} to lead"), || {
        (kafka.leaders(TOPIC).ok()?.get(&0) == Some(&id)).then_some(())
    });
}

fn check_that_others_compact(cluster: &Cluster, stuck: i32) {
    const VALUES: u64 = 6;
    /// The latest value, and at most 1 MiB of compacted entries.
    const REPLICA_BYTES_MAX: i64 = 2_000_000;
    let kafka = cluster.kafka();
    let others = others_than(stuck);
    let mut last = 0;
    for number in 0..VALUES {
        last = write(&kafka, TOPIC, &[pair("a", &noise(number, 800_000))]);
        wait_compacted(cluster, &others, last + 1);
    }
    for &id in &others {
        wait_smaller(cluster, id, REPLICA_BYTES_MAX);
    }
    let passes = || cluster.node(stuck).metric("drave_cleaner_rounds_total");
    assert_eq!(passes(), 0.0);

    release_cleaner(cluster, stuck);
    wait_compacted(cluster, &[stuck], last + 1);
    wait_smaller(cluster, stuck, REPLICA_BYTES_MAX);
    assert!(passes() <= 2.0, "one pass covers all permits that waited");
    let latest = pair("a", &noise(VALUES - 1, 800_000));
    wait_remaining(&kafka, TOPIC, &[(last, latest)]);
}

#[test]
fn a_follower_with_a_stuck_cleaner_delays_no_other_replica() {
    let (cluster, _, stuck) = with_stuck_follower(&[]);
    check_that_others_compact(&cluster, stuck);
}

#[test]
fn a_leader_with_a_stuck_cleaner_delays_no_follower() {
    let (cluster, _, stuck) = with_stuck_follower(&[]);
    make_leader(&cluster.kafka(), stuck);
    check_that_others_compact(&cluster, stuck);
}

#[test]
fn a_deletion_is_pending_on_a_replica_that_has_not_compacted_it() {
    let (mut cluster, leader, stuck) = with_stuck_follower(&[("erasure.lag.ms", "10000")]);
    write(&cluster.kafka(), TOPIC, &[pair("a", "small")]);
    wait_compacted(&cluster, &[stuck], 1);
    let pairs = [pair("a", &noise(1, 800_000)), deleted("a")];
    write(&cluster.kafka(), TOPIC, &pairs);
    wait_compacted(&cluster, &[leader], 3);
    let overdue = |cluster: &Cluster| cluster.node(stuck).metric("drave_erasure_overdue_seconds");
    eventually("a missed deadline", || {
        (overdue(&cluster) > 1.0).then_some(())
    });
    assert_eq!(
        cluster.cli(leader, "cluster erasure").status.code(),
        Some(3)
    );
    let before = overdue(&cluster);
    cluster.restart_and_wait(stuck);
    eventually("the same deadline after a crash", || {
        let seconds = overdue(&cluster);
        assert!(seconds > 0.0, "the deadline has moved");
        (seconds > before + 5.0).then_some(())
    });
    release_cleaner(&cluster, stuck);
    let oldest = || cluster.node(stuck).metric("drave_erasure_oldest_seconds");
    eventually("the erasure", || (oldest() == 0.0).then_some(()));
}
