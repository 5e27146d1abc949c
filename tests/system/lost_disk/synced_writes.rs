//! Disks that lose synced writes, like a volatile cache or a snapshot of a running broker. They
//! have the latest incarnation, but lack the records that were acknowledged since.

use std::fs;
use std::path::Path;

use super::restored::{EACH, TOPIC, check, refusal, restore_dir, write};
use super::snapshots::{OUTLIVED, keep_steps, snapshot};
use crate::cluster::Cluster;
use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::reassignments::partition_sizes;
use crate::cluster::replication::{directory_id, wait_fully_replicated};
use crate::steps::StartBrokers;

const CAUSE: &str = "its disk lost synced writes";

fn cluster_with_records() -> (Cluster, Kafka) {
    let cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &[]);
    write(&kafka, 0, EACH);
    wait_fully_replicated(&cluster, 1);
    (cluster, kafka)
}

/// The output of `drave cluster health`, and whether the cluster is healthy.
fn health(cluster: &Cluster, via: i32) -> (String, bool) {
    let output = cluster.cli(via, "cluster health --timeout 5");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (text, output.status.success())
}

fn log_of(cluster: &Cluster, id: i32) -> String {
    fs::read_to_string(cluster.node(id).log()).expect("a log")
}

fn wait_replaced(cluster: &Cluster, id: i32, before: &str) {
    let data = cluster.node(id).data();
    eventually("the directory to be quarantined", || {
        (data.join("identity.json").exists() && directory_id(&data) != before).then_some(())
    });
    wait_fully_replicated(cluster, id);
}

/// Makes a follower lose records that it has acknowledged, so that only its leader can tell.
/// Returns the follower and the leader.
fn lose_last_records(cluster: &mut Cluster, kafka: &Kafka) -> (i32, i32) {
    // The preferred leader keeps its term.
    cluster.cli(1, &format!("topic elect {TOPIC}"));
    let leader = kafka.wait_leader(TOPIC, 0);
    let follower = leader % 3 + 1;
    let flushed = snapshot(cluster, follower);
    write(kafka, EACH, 2 * EACH);
    let size = |id| partition_sizes(&cluster.address(id), TOPIC);
    eventually("the follower to have the records", || {
        (size(follower) == size(leader)).then_some(())
    });
    write(kafka, 2 * EACH, 3 * EACH);
    cluster.node_mut(follower).kill();
    let data = cluster.node(follower).data();
    keep_steps(&data, &flushed);
    restore_dir(&flushed, &data);
    (follower, leader)
}

#[test]
fn a_follower_that_lost_acknowledged_entries_is_rebuilt_and_reported() {
    let (mut cluster, kafka) = cluster_with_records();
    let (follower, leader) = lose_last_records(&mut cluster, &kafka);
    let data = cluster.node(follower).data();
    let before = directory_id(&data);
    cluster.node_mut(follower).start();
    wait_replaced(&cluster, follower, &before);
    for id in [follower, leader] {
        assert!(log_of(&cluster, id).contains(CAUSE), "broker {id}");
    }
    let warning = eventually("a healthy cluster with a warning", || {
        let (text, is_healthy) = health(&cluster, leader);
        (is_healthy && text.contains(&format!("broker {follower}: {CAUSE}"))).then_some(text)
    });

    let quarantined = warning.split("then delete ").nth(1).expect("a remedy");
    let quarantined = Path::new(quarantined.lines().next().expect("a path").trim());
    assert_eq!(directory_id(quarantined), before);
    fs::remove_dir_all(quarantined).expect("removed");
    eventually("the warning to end", || {
        let (text, is_healthy) = health(&cluster, leader);
        (is_healthy && !text.contains(CAUSE)).then_some(())
    });
    cluster.node_mut(leader).kill();
    write(&kafka, 3 * EACH, 4 * EACH);
    check(&kafka, 4 * EACH);
}

#[test]
fn a_follower_that_lost_entries_keeps_its_data_if_it_has_the_only_copy_of_a_partition() {
    let (mut cluster, kafka) = cluster_with_records();
    let created = cluster.cli(
        1,
        "topic create single --partitions 3 --replication-factor 1",
    );
    assert!(created.status.success(), "{created:?}");
    kafka.wait_leaders("single", 3);
    let (follower, leader) = lose_last_records(&mut cluster, &kafka);
    let data = cluster.node(follower).data();
    let before = directory_id(&data);
    cluster.node_mut(follower).start();
    let line = refusal(&mut cluster, follower);
    assert!(line.contains(CAUSE) && line.contains("single"), "{line}");
    assert!(line.contains("drave recover restore"), "{line}");
    assert!(!line.contains("delete the old directory"), "{line}");
    assert_eq!(directory_id(&data), before);
    let (text, _) = health(&cluster, leader);
    let reason = format!("broker {follower} is refused, because {CAUSE}");
    assert!(text.contains(&reason), "{text}");
    let doctor = cluster.cli(leader, "doctor");
    let advice = String::from_utf8_lossy(&doctor.stdout);
    assert!(advice.contains("`drave recover restore`"), "{advice}");
    assert!(!advice.contains("with the existing data"), "{advice}");
    check(&kafka, 3 * EACH);
}

#[test]
fn a_broker_that_outlived_a_snapshot_by_10_s_does_not_elect_a_leader_with_it() {
    let (mut cluster, kafka) = cluster_with_records();
    let data = cluster.node(2).data();
    let before = directory_id(&data);
    let kept = snapshot(&cluster, 2);
    std::thread::sleep(OUTLIVED);
    cluster.node_mut(3).kill();
    write(&kafka, EACH, 2 * EACH);
    cluster.node_mut(1).kill();
    cluster.node_mut(2).kill();
    restore_dir(&kept, &data);
    cluster.start_brokers([2, 3]);
    eventually("broker 3 to refuse the snapshot", || {
        log_of(&cluster, 2).contains(CAUSE).then_some(())
    });
    assert!(kafka.leader(TOPIC, 0).is_err());
    assert_eq!(directory_id(&data), before);

    cluster.node_mut(2).kill();
    cluster.start_brokers([1]);
    check(&kafka, 2 * EACH);
    cluster.start_brokers([2]);
    wait_replaced(&cluster, 2, &before);
}
