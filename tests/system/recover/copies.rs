//! The number of copies of a recovered group, and corrupt copies.

use std::fs;
use std::process::Command;

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest};

use super::{create, destroy, recover, report, text, wait_healthy, wait_held, write};
use crate::cluster::batch::Batch;
use crate::cluster::corruption::{flip_payload, noise};
use crate::cluster::groups::{commit, wait_for_feature};
use crate::cluster::kafka::{self, Kafka, code, eventually, topic_name};
use crate::cluster::transactions::{Producer, Protocol};
use crate::cluster::{Cluster, drave};
use crate::security::succeeds;
use crate::share_groups::{Caller, alter, start_offset};
use crate::steps::StartBrokers;

const NOT_ENOUGH_REPLICAS: i16 = 19;
const REQUEST_TIMED_OUT: i16 = 7;
const ACCEPT: i8 = 1;
const COORDINATOR_NOT_AVAILABLE: i16 = 15;

/// Starts three brokers. Broker 1 has one record of each topic.
fn start(topics: &[&str]) -> Cluster {
    let cluster = Cluster::start_with(3, &["--coordinator-groups=1"]);
    for topic in topics {
        create(&cluster.kafka(), topic, &[vec![1, 2, 3]]);
        write(
            &cluster.kafka(),
            topic,
            0,
            &format!("a record of {topic}: {}", noise(1, 40_000)),
        );
        wait_held(&cluster, 1, topic, 0, 1);
    }
    wait_healthy(&cluster);
    cluster
}

/// Returns whether the leader acknowledges a record, or refuses it for lack of replicas.
fn is_acknowledged(kafka: &Kafka, topic: &str) -> bool {
    eventually("a response of the leader", || {
        let batch = Batch::of(&[("k", "probe")]).encode();
        let error = kafka.try_produce(topic, 0, &batch).ok()?.error_code;
        [code::NONE, NOT_ENOUGH_REPLICAS]
            .contains(&error)
            .then_some(error == code::NONE)
    })
}

fn is_commit_acknowledged(kafka: &Kafka) -> bool {
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name("orders"))
        .with_partitions(vec![OffsetCommitRequestPartition::default()]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(kafka::text("readers")))
        .with_topics(vec![topic]);
    eventually("a response of the coordinator", || {
        let error = kafka.any(7, &request).ok()?.topics[0].partitions[0].error_code;
        [code::NONE, COORDINATOR_NOT_AVAILABLE]
            .contains(&error)
            .then_some(error == code::NONE)
    })
}

#[test]
fn a_recovered_group_acknowledges_fewer_copies_only_if_the_operator_accepts_them() {
    let mut cluster = start(&["orders", "strict", "accepted"]);
    succeeds(&cluster.cli(1, "topic alter strict --config min.insync.replicas=3"));
    // The reassignments wait for a broker that is down, which holds the groups in the state before
    // their rebuild.
    cluster.add(1);
    cluster.node_mut(4).kill();
    for topic in ["orders", "strict"] {
        succeeds(&cluster.cli(
            1,
            &format!("topic reassign {topic} --replicas 1,2,4 --no-wait"),
        ));
        write(&cluster.kafka(), topic, 0, "during a reassignment");
    }
    destroy(&mut cluster, &[2, 3, 4]);
    assert!(cluster.node_mut(1).terminate().success());
    succeeds(&recover(cluster.node(1), &["--lost=2,3,4", "--yes"]));
    cluster.node_mut(1).start();
    let kafka = Kafka::new(&cluster.address(1));
    for topic in ["orders", "strict", "accepted"] {
        assert!(!is_acknowledged(&kafka, topic), "{topic}");
    }
    assert!(!is_commit_acknowledged(&kafka));
    let health = text(&cluster.cli(1, "cluster health"));
    assert!(
        health.contains("too few replicas have been rebuilt"),
        "{health}"
    );

    // A lone survivor can still free its disk.
    succeeds(&cluster.cli(1, "topic trim accepted --all --yes"));
    succeeds(&cluster.cli(1, "topic reassign accepted --replicas 1"));
    write(&kafka, "accepted", 0, "one copy");
    succeeds(&cluster.cli(1, "topic reassign __consumer_offsets --replicas 1"));
    commit(&kafka, "orders", "readers", 1, "");

    cluster.start_brokers([2, 3, 4]);
    write(&kafka, "orders", 0, "two copies");
    write(&kafka, "strict", 0, "three copies");
}

#[test]
fn a_record_that_is_acknowledged_during_the_rebuild_is_on_a_second_broker() {
    let mut cluster = start(&["orders"]);
    destroy(&mut cluster, &[2, 3]);
    assert!(cluster.node_mut(1).terminate().success());
    succeeds(&recover(cluster.node(1), &["--lost=2,3", "--yes"]));
    cluster.node_mut(1).start();
    let kafka = Kafka::new(&cluster.address(1));
    assert!(!is_acknowledged(&kafka, "orders"));
    cluster.node_mut(2).start();
    write(&kafka, "orders", 0, "after");
    cluster.node_mut(1).kill();
    cluster.node_mut(2).kill();
    let report: serde_json::Value = serde_json::from_str(&report(cluster.node(2), &[])).unwrap();
    let mut replicas = report["replicas"].as_array().unwrap().iter();
    let copy = replicas.find(|it| it["name"] == "orders-0");
    let end = copy.and_then(|it| it["offsets"][0][1].as_i64());
    assert!(end >= Some(2), "{report}");
}

#[test]
fn share_acknowledgements_and_transaction_markers_wait_for_the_rebuild() {
    let mut cluster = start(&["orders"]);
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "transaction.version");
    assert_eq!(alter(&kafka, "workers", "orders", 0), code::NONE);
    let mut producer = Producer::start(&kafka, Protocol::Two, "payments", 5_000);
    assert_eq!(producer.produce("orders", 0, "open"), code::NONE);
    let end = kafka.end("orders", 0);
    wait_held(&cluster, 1, "orders", 0, end as usize);
    destroy(&mut cluster, &[2, 3]);
    cluster.node_mut(1).kill();
    succeeds(&recover(cluster.node(1), &["--lost=2,3", "--yes"]));
    cluster.node_mut(1).start();
    let kafka = Kafka::new(&cluster.address(1));
    assert!(!is_acknowledged(&kafka, "orders"));
    assert!(!is_commit_acknowledged(&kafka));
    // The coordinator can now abort the transaction, which times out during the acknowledgement.
    succeeds(&cluster.cli(1, "topic reassign __consumer_offsets --replicas 1"));
    let mut worker = Caller::new(&kafka, "workers", "member", "orders");
    eventually("a delivery", || worker.acquire(500).pop());
    assert_eq!(worker.acknowledge(&[(0, 0, &[ACCEPT])]), REQUEST_TIMED_OUT);
    assert_eq!(kafka.end("orders", 0), end, "a marker has only one copy");

    cluster.node_mut(2).start();
    eventually("the marker and the acknowledgement", || {
        let start = start_offset(&kafka, "workers", "orders");
        (kafka.end("orders", 0) > end && start > 0).then_some(())
    });
}

#[test]
fn voters_are_reconciled_with_a_placement_that_has_never_changed() {
    let mut cluster = start(&["orders"]);
    cluster.nodes_mut().iter_mut().for_each(|it| it.kill());
    succeeds(&recover(cluster.node(1), &["--lost=2,3", "--yes"]));
    // The disks were not lost after all, so the operator restores the cluster from all three.
    let reports = [1, 2, 3].map(|id| {
        let path = cluster.dir().join(format!("broker-{id}.json"));
        fs::write(&path, report(cluster.node(id), &[])).unwrap();
        path
    });
    for node in cluster.nodes_mut() {
        let mut command = Command::new(drave());
        command.args(["recover", "restore", "--yes", "--prefer=1"]);
        succeeds(&command.args(node.flags()).args(&reports).output().unwrap());
        // The new terms must not depend on when each broker runs the command.
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
    cluster.start_brokers([1, 2, 3]);
    wait_healthy(&cluster);
    cluster.node_mut(1).kill();
    write(&cluster.kafka(), "orders", 0, "after");
}

#[test]
fn a_corrupt_record_does_not_block_the_recovery_of_other_groups() {
    let mut cluster = start(&["scratch", "orders"]);
    // The report indexes the journal, so that the corruption does not look like a torn write.
    destroy(&mut cluster, &[2, 3]);
    cluster.node_mut(1).kill();
    report(cluster.node(1), &[]);
    flip_payload(&cluster.node(1).data(), "a record of scratch");
    let recovered = recover(cluster.node(1), &["--lost=2,3", "--yes"]);
    succeeds(&recovered);
    let printed = text(&recovered);
    assert!(
        printed.contains("scratch-0 is corrupt on broker 1"),
        "{printed}"
    );
    cluster.start_brokers([1, 2, 3]);
    let kafka = cluster.kafka();
    write(&kafka, "orders", 0, "after");
    assert!(
        kafka.read_all("orders", 0)[0]
            .value
            .starts_with(b"a record of orders")
    );
    kafka.delete("scratch");
    wait_healthy(&cluster);
}
