//! A reassignment keeps the old voters until a remaining replica has the compacted log.

use super::backlog::{TOPIC, wait_compacted, with_stuck_follower};
use super::*;
use crate::cluster::corruption::noise;
use crate::cluster::reassignments::{ongoing, start_reassignment, wait_reassigned};
use crate::cluster::{Cluster, signal};
use crate::steps::StartBrokers;

/// Starts a reassignment from `replicas` replicas to one whose cleaner is stuck, and returns once it
/// waits. Also returns the ids of the leader and of the target.
fn with_waiting_reassignment(replicas: usize) -> (Cluster, i32, i32) {
    let (cluster, leader, stuck) = with_stuck_follower(&[]);
    let kafka = Kafka::new(&cluster.address(leader));
    if replicas == 1 {
        start_reassignment(&kafka, TOPIC, 1, &[leader]);
        wait_reassigned(&kafka, TOPIC);
    }
    let pairs = [pair("a", &noise(1, 800_000)), pair("a", "1")];
    write(&kafka, TOPIC, &pairs);
    wait_compacted(&cluster, leader, 2);
    start_reassignment(&kafka, TOPIC, 1, &[stuck]);
    eventually("the wait", || {
        let has_moved = kafka.wait_leader(TOPIC, 0) == stuck;
        (has_moved || has_waited(&cluster, leader)).then_some(())
    });
    assert_ne!(kafka.wait_leader(TOPIC, 0), stuck);
    (cluster, leader, stuck)
}

fn has_waited(cluster: &Cluster, broker: i32) -> bool {
    let log = std::fs::read_to_string(cluster.node(broker).log()).expect("the broker's log");
    log.contains("waits for the compacted log")
}

fn limit_cleaner(cluster: &Cluster, broker: i32, rate: u64) {
    let limit = format!("log.cleaner.io.max.bytes.per.second={rate}");
    let command = format!("cluster config --broker {broker} --config {limit}");
    assert!(cluster.cli(broker, &command).status.success());
}

fn check_target_that_fails_during_the_wait(replicas: usize) {
    let (mut cluster, leader, stuck) = with_waiting_reassignment(replicas);
    let kafka = Kafka::new(&cluster.address(leader));
    cluster.node_mut(stuck).kill();
    assert_eq!(write(&kafka, TOPIC, &[pair("b", "2")]), 2);
    cluster.start_and_wait([stuck]);
    limit_cleaner(&cluster, stuck, 1_000_000_000);
    wait_reassigned(&kafka, TOPIC);
    let offsets = read(&kafka, TOPIC, 0).into_iter().map(|it| it.offset);
    assert!(offsets.eq([1, 2]));
}

#[test]
fn the_old_replica_serves_a_partition_whose_target_fails_without_the_compacted_log() {
    check_target_that_fails_during_the_wait(1);
}

#[test]
fn a_lower_replication_factor_waits_for_the_compacted_log_with_all_voters() {
    check_target_that_fails_during_the_wait(3);
}

#[test]
fn a_reassignment_waits_for_a_restarting_old_replica_that_has_the_only_compacted_log() {
    let (mut cluster, old, target) = with_waiting_reassignment(1);
    let send = |name, broker| signal(name, cluster.node(broker).pid());
    // The target finishes the awaited round, and the old replica confirms another one before it
    // learns this. The voters then change, although the target lacks the last round.
    send("STOP", old);
    limit_cleaner(&cluster, target, 1_000_000_000);
    wait_compacted(&cluster, target, 2);
    limit_cleaner(&cluster, target, 1);
    send("STOP", target);
    send("CONT", old);
    let on_old = Kafka::new(&cluster.address(old));
    write(&on_old, TOPIC, &[pair("a", &noise(2, 200_000))]);
    wait_compacted(&cluster, old, 3);
    send("CONT", target);
    eventually("the new leader's wait", || {
        has_waited(&cluster, target).then_some(())
    });

    cluster.node_mut(old).kill();
    let kafka = Kafka::new(&cluster.address(target));
    assert_eq!(write(&kafka, TOPIC, &[pair("b", "2")]), 3);
    // The leader repeats its check every second.
    std::thread::sleep(Duration::from_secs(8));
    assert_eq!(ongoing(&kafka, TOPIC).len(), 1, "the old replica is erased");
    cluster.start_and_wait([old]);
    limit_cleaner(&cluster, target, 1_000_000_000);
    wait_reassigned(&kafka, TOPIC);
    wait_compacted(&cluster, target, 4);
    let offsets = read(&kafka, TOPIC, 0).into_iter().map(|it| it.offset);
    assert!(offsets.eq([2, 3]));
}

#[test]
fn a_cancellation_fails_while_no_original_replica_leads() {
    let (mut cluster, leader, stuck) = with_waiting_reassignment(1);
    let kafka = Kafka::new(&cluster.address(stuck));
    cluster.node_mut(leader).kill();
    eventually("no leader", || {
        (cluster::reassignments::partitions(&kafka, TOPIC)[&0].leader_id == -1).then_some(())
    });
    let output = cluster.cli(stuck, "topic reassign accounts --cancel");
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{output:?}");
    assert!(message.contains("no original replica leads"), "{message}");
    cluster.start_and_wait([leader]);
    assert_eq!(write(&kafka, TOPIC, &[pair("b", "2")]), 2);
}

#[test]
fn a_reassignment_completes_although_its_target_never_has_the_last_round() {
    let (cluster, leader, slow) = with_waiting_reassignment(1);
    let kafka = Kafka::new(&cluster.address(leader));
    // The throttle keeps the target from copying the compacted log between two rounds.
    for side in ["leader", "follower"] {
        let rate = format!("cluster config --config {side}.replication.throttled.rate=400000");
        let all = format!("topic alter {TOPIC} -c {side}.replication.throttled.replicas=*");
        assert!(cluster.cli(leader, &rate).status.success());
        assert!(cluster.cli(leader, &all).status.success());
    }
    write(&kafka, TOPIC, &[pair("b", &noise(2, 800_000))]);
    write(&kafka, TOPIC, &[pair("c", &noise(3, 800_000))]);
    limit_cleaner(&cluster, slow, 1_000_000);
    eventually("the reassignment while rounds continue", || {
        write(&kafka, TOPIC, &[pair("a", "2")]);
        ongoing(&kafka, TOPIC).is_empty().then_some(())
    });
}
