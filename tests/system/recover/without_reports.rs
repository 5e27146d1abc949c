//! `drave recover --lost` on one broker at a time, without the reports of the other brokers.

use super::{create, destroy, recover, text, wait_healthy, wait_held, write};
use crate::cluster::Cluster;
use crate::cluster::corruption::copy;
use crate::cluster::groups::{commit, committed, coordinator};
use crate::cluster::kafka::{Kafka, eventually};
use crate::security::{fails, succeeds};
use crate::steps::StartBrokers;

const TOPICS: [(&str, &[i32]); 3] = [
    ("on-4", &[1, 2, 4]),
    ("on-5", &[1, 2, 5]),
    ("both", &[1, 2, 3, 4, 5]),
];

/// Five brokers whose coordinators survive the loss of brokers 1, 2 and 3.
fn five_brokers() -> Cluster {
    let cluster = Cluster::start_with(5, &["--coordinator-groups=2"]);
    let kafka = cluster.kafka();
    // The topic exists only once the coordinators are placed.
    eventually("a coordinator", || coordinator(&kafka, "any"));
    wait_healthy(&cluster);
    succeeds(&cluster.cli(1, "topic reassign __consumer_offsets --replicas 3,4,5"));
    for (topic, replicas) in TOPICS {
        create(&kafka, topic, &[replicas.to_vec()]);
        write(&kafka, topic, 0, "before");
        (replicas.iter()).for_each(|id| wait_held(&cluster, *id, topic, 0, 1));
    }
    cluster
}

fn last_value(kafka: &Kafka, topic: &str) -> Vec<u8> {
    kafka.read_all(topic, 0).last().unwrap().value.to_vec()
}

/// Such a broker responds to no client.
fn restart_without_quorum(cluster: &mut Cluster, id: i32) {
    let starts = |cluster: &Cluster| {
        let log = std::fs::read_to_string(cluster.node(id).log()).unwrap();
        log.matches("listening for clients").count()
    };
    let before = starts(cluster);
    cluster.node_mut(id).start();
    eventually("the broker to open its replicas", || {
        (starts(cluster) > before).then_some(())
    });
}

/// A broker that is starting gives no response either, but only for a moment.
#[test]
fn a_lost_broker_that_refuses_the_command_is_not_reported_as_a_survivor() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    for (topic, other) in [("with-2", 2), ("with-3", 3)] {
        create(&kafka, topic, &[vec![1, other]]);
        write(&kafka, topic, 0, "before");
        wait_held(&cluster, 1, topic, 0, 1);
    }
    cluster.node_mut(1).kill();
    let disks = cluster.dir().join("copies");
    copy(&cluster.node(1).data(), &disks.join("1"));
    cluster.start_and_wait([1]);
    destroy(&mut cluster, &[2]);
    cluster.start_and_wait([2]);
    eventually("broker 2 to meet broker 1", || {
        let log = std::fs::read_to_string(cluster.node(2).log()).unwrap();
        let since_start = log.rsplit("drave::node: starting").next()?;
        since_start.contains("peer is up peer=1/").then_some(())
    });

    // Broker 2 refuses the command, because broker 1 is running.
    let mut stopped = Cluster::on_copies(1, &disks);
    let peers = cluster.node(1).flag("peers");
    stopped.node_mut(1).set_flag("peers", &peers);
    destroy(&mut cluster, &[3]);
    // The first plan would be empty, and the second one would omit the topic `with-2`.
    for lost in ["--lost=2", "--lost=2,3"] {
        let printed = recover(stopped.node(1), &[lost, "--yes"]);
        let message = text(&printed);
        assert!(!printed.status.success(), "{message}");
        assert!(message.contains("broker 2 is listed as lost"), "{message}");
    }
}

#[test]
fn two_survivors_form_one_cluster_with_the_longer_log() {
    recover_two_survivors(false);
}

#[test]
fn a_survivor_that_is_started_too_early_does_not_outrank_the_longer_log() {
    recover_two_survivors(true);
}

fn recover_two_survivors(starts_early: bool) {
    let mut cluster = five_brokers();
    let kafka = cluster.kafka();
    assert!(cluster.node_mut(4).terminate().success());
    write(&kafka, "both", 0, "only on 5");
    wait_held(&cluster, 5, "both", 0, 2);
    destroy(&mut cluster, &[1, 2, 3]);
    assert!(cluster.node_mut(5).terminate().success());
    for (id, other) in [(4, "broker 5"), (5, "broker 4")] {
        let printed = succeeds(&recover(cluster.node(id), &["--lost=1,2,3", "--yes"]));
        assert!(printed.contains(&format!("may be on {other}")), "{printed}");
        if starts_early && id == 4 {
            restart_without_quorum(&mut cluster, 4);
        }
    }
    let stopped = (1..=5).rev().filter(|id| !(starts_early && *id == 4));
    stopped.for_each(|id| cluster.node_mut(id).start());
    wait_healthy(&cluster);
    let values = TOPICS.map(|(topic, _)| last_value(&kafka, topic));
    assert_eq!(values, [&b"before"[..], b"before", b"only on 5"]);
}

#[test]
fn a_coordinator_without_a_copy_restarts_only_if_all_its_brokers_have_new_disks() {
    let mut cluster = five_brokers();
    let kafka = cluster.kafka();
    succeeds(&cluster.cli(1, "topic reassign __consumer_offsets --replicas 1,2,3"));
    wait_healthy(&cluster);
    destroy(&mut cluster, &[1, 2]);
    cluster.node_mut(3).kill();
    for id in [4, 5] {
        assert!(cluster.node_mut(id).terminate().success());
    }
    for id in [4, 5] {
        let printed = succeeds(&recover(cluster.node(id), &["--lost=1,2,3", "--yes"]));
        assert!(
            printed.contains("left of 2 coordinator groups"),
            "{printed}"
        );
    }
    [4, 5, 1, 2]
        .into_iter()
        .for_each(|id| cluster.node_mut(id).start());
    write(&kafka, "both", 0, "after");
    write(&kafka, "on-4", 0, "after");
    let metadata = kafka.metadata(&["__consumer_offsets"]).unwrap();
    let mut coordinators = metadata.topics[0].partitions.iter();
    assert!(
        coordinators.all(|it| *it.leader_id < 0),
        "broker 3 may have a copy"
    );

    destroy(&mut cluster, &[3]);
    cluster.node_mut(3).start();
    wait_healthy(&cluster);
    commit(&kafka, "both", "readers", 1, "");
    assert_eq!(committed(&kafka, "both", "readers").0, 1);
}

#[test]
fn a_running_leader_without_a_quorum_is_not_taken_for_a_working_group() {
    let mut cluster = five_brokers();
    let kafka = cluster.kafka();
    succeeds(&cluster.cli(1, "topic reassign both --replicas 5,1,2,3,4"));
    succeeds(&cluster.cli(1, "topic elect both"));
    write(&kafka, "both", 0, "second");
    wait_held(&cluster, 4, "both", 0, 2);
    let earlier = std::fs::read_to_string(cluster.node(5).log())
        .unwrap()
        .len();
    destroy(&mut cluster, &[1, 2, 3]);
    cluster.node_mut(4).kill();
    eventually("broker 5 to miss the other brokers", || {
        let log = std::fs::read_to_string(cluster.node(5).log()).unwrap();
        (1..=4)
            .all(|id| log[earlier..].contains(&format!("peer is down broker={id}")))
            .then_some(())
    });
    let printed = succeeds(&recover(cluster.node(4), &["--lost=1,2,3", "--yes"]));
    assert!(
        printed.lines().any(|it| it.starts_with("both-0")),
        "{printed}"
    );
}

#[test]
fn a_later_recovery_on_a_second_survivor_forks_no_running_group() {
    let mut cluster = five_brokers();
    let kafka = cluster.kafka();
    assert!(cluster.node_mut(5).terminate().success());
    write(&kafka, "both", 0, "only on 4");
    create(&kafka, "only-known-to-4", &[vec![4]]);
    write(&kafka, "only-known-to-4", 0, "record");
    wait_held(&cluster, 4, "both", 0, 2);
    destroy(&mut cluster, &[1, 2, 3]);
    assert!(cluster.node_mut(4).terminate().success());
    restart_without_quorum(&mut cluster, 5);
    succeeds(&recover(cluster.node(4), &["--lost=1,2,3", "--yes"]));
    cluster.node_mut(4).start();
    eventually("a controller", || {
        let metadata = Kafka::new(&cluster.address(4)).metadata(&[]).ok()?;
        (*metadata.controller_id == 4).then_some(())
    });
    (1..=3).for_each(|id| cluster.node_mut(id).start());
    eventually("five voters", || {
        (cluster.voters(4).len() == 5).then_some(())
    });

    assert!(cluster.node_mut(5).terminate().success());
    let printed = succeeds(&recover(cluster.node(5), &["--lost=1,2,3", "--yes"]));
    let is_planned = |name: &str| printed.lines().any(|line| line.starts_with(name));
    assert!(
        is_planned("on-5-0") && !is_planned("the metadata"),
        "{printed}"
    );
    cluster.node_mut(5).start();
    wait_healthy(&cluster);
    let values = TOPICS.map(|(topic, _)| last_value(&kafka, topic));
    assert_eq!(values, [&b"before"[..], b"before", b"only on 4"]);
}

#[test]
fn a_mistyped_id_fails_and_names_the_brokers_that_are_down() {
    let mut cluster = Cluster::start();
    cluster.kafka().create("orders", 3, &[]);
    destroy(&mut cluster, &[2, 3]);
    assert!(cluster.node_mut(1).terminate().success());
    for (lost, expected) in [
        ("--lost=2,33", "the cluster has no broker 33"),
        ("--lost=2", "depends on broker 3"),
    ] {
        let printed = fails(&recover(cluster.node(1), &[lost, "--yes"]));
        assert!(printed.contains(expected), "{printed}");
    }
    let report = cluster.dir().join("broker-1.json");
    std::fs::write(&report, super::report(cluster.node(1), &[])).unwrap();
    let incomplete = recover(cluster.node(1), &["--lost=2", report.to_str().unwrap()]);
    let printed = text(&incomplete);
    assert!(
        printed.contains("the report of broker 3 is missing"),
        "{printed}"
    );
}
