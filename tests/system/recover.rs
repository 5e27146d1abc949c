//! `drave recover`: a survivor continues alone when a majority of a group's replicas is permanently
//! lost.

use std::fs;
use std::process::{Command, Output};

use crate::cluster::batch::Batch;
use crate::cluster::groups::{commit, committed};
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::registry::avro_record;
use crate::cluster::replication::wait_fully_replicated;
use crate::cluster::{self, Cluster, Node};

const PARTITIONS: i32 = 6;

/// Runs `drave recover` on a broker's directory.
pub(crate) fn recover(node: &Node, more: &[&str]) -> Output {
    let mut command = Command::new(cluster::drave());
    command.arg("recover").args(node.flags()).args(more);
    command.output().expect("drave runs")
}

fn text(output: &Output) -> String {
    let both = [&output.stdout[..], &output.stderr].concat();
    String::from_utf8(both).expect("text")
}

fn write_all(kafka: &Kafka, topic: &str, value: &str) {
    for partition in 0..PARTITIONS {
        eventually("a record to be acknowledged", || {
            let batch = Batch::of(&[("k", value)]).encode();
            let response = kafka.try_produce(topic, partition, &batch).ok()?;
            (response.error_code == code::NONE).then_some(())
        });
    }
}

#[test]
fn a_partition_that_lost_one_of_two_replicas_accepts_writes_after_drave_recover() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    let (error, message) = kafka.try_create("two", PARTITIONS, 2, &[]);
    assert_eq!(error, code::NONE, "{message}");
    write_all(&kafka, "two", "before");

    cluster.node_mut(2).kill();
    fs::remove_dir_all(cluster.node(2).data()).expect("removed");
    cluster.node_mut(2).start();
    let running = recover(cluster.node(1), &["--lost=2", "--yes"]);
    assert!(text(&running).contains("in use"), "{}", text(&running));

    for id in [1, 3] {
        assert!(cluster.node_mut(id).terminate().success());
        let asked = recover(cluster.node(id), &["--lost=2"]);
        assert!(!asked.status.success(), "no confirmation was given");
        assert!(text(&asked).contains("two-"), "{}", text(&asked));
        assert!(
            text(&asked).contains("nothing was changed"),
            "{}",
            text(&asked)
        );
        let printed = recover(cluster.node(id), &["--lost=2", "--yes"]);
        assert!(printed.status.success(), "{}", text(&printed));
        let again = recover(cluster.node(id), &["--lost=2", "--yes"]);
        assert!(text(&again).contains("nothing to do"), "{}", text(&again));
        cluster.node_mut(id).start();
    }
    write_all(&kafka, "two", "after");
    for partition in 0..PARTITIONS {
        let records = kafka.read_all("two", partition);
        let values: Vec<_> = records.iter().map(|record| &record.value[..]).collect();
        assert_eq!(values, [&b"before"[..], b"after"], "partition {partition}");
    }

    // The lost broker's new disk gets all records.
    wait_fully_replicated(&cluster, 2);
}

#[test]
fn one_of_three_brokers_recovers_the_whole_cluster() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create("all", PARTITIONS, &[]);
    write_all(&kafka, "all", "before");
    // The majority that acknowledged a record need not include the survivor.
    for partition in 0..PARTITIONS {
        let labels = format!(r#"topic="all",partition="{partition}""#);
        let line = format!("drave_partition_high_watermark{{{labels}}} 1\n");
        eventually("broker 3 to have the record", || {
            cluster.node(3).metrics().contains(&line).then_some(())
        });
    }
    for id in [1, 2] {
        cluster.node_mut(id).kill();
        fs::remove_dir_all(cluster.node(id).data()).expect("removed");
    }
    assert!(cluster.node_mut(3).terminate().success());
    let printed = recover(cluster.node(3), &["--lost=1,2", "--yes"]);
    assert!(
        text(&printed).contains("the metadata"),
        "{}",
        text(&printed)
    );
    cluster.node_mut(3).start();
    // Records are readable immediately, but writes need a majority of the assigned replicas.
    let alone = Kafka::new(&cluster.address(3));
    alone.wait_leaders("all", PARTITIONS as usize);
    assert_eq!(alone.read_all("all", 0).len(), 1);
    for id in [1, 2] {
        cluster.node_mut(id).start();
    }
    write_all(&kafka, "all", "after");
    wait_fully_replicated(&cluster, 3);
    for partition in 0..PARTITIONS {
        let records = kafka.read_all("all", partition);
        let values: Vec<_> = records.iter().map(|record| &record.value[..]).collect();
        assert_eq!(values, [&b"before"[..], b"after"], "partition {partition}");
    }
}

#[test]
fn consumer_groups_restart_empty_when_all_coordinator_disks_are_lost() {
    let mut cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    kafka.create("read", 1, &[]);
    commit(&kafka, "read", "readers", 7, "");
    let run = |cluster: &Cluster, arguments: &[&str]| {
        let mut command = Command::new(cluster::drave());
        command
            .args(arguments)
            .args(["--bootstrap", &cluster.address(1)]);
        let output = command.output().expect("drave runs");
        assert!(output.status.success(), "{}", text(&output));
    };
    for id in ["2", "3"] {
        cluster.add(1);
        // This broker is a voter without replicas.
        run(&cluster, &["cluster", "drain", id]);
        run(&cluster, &["cluster", "add-voter", id]);
    }
    let peers = [1, 2, 3].map(|id| format!("{id}@{}", cluster.node(id).peer()));
    let node = cluster.node_mut(1);
    node.kill();
    fs::remove_dir_all(node.data()).expect("removed");
    node.set_flag("peers", &peers.join(","));
    node.start();
    cluster.wait_ready();

    assert!(cluster.node_mut(1).terminate().success());
    let recovered = recover(cluster.node(1), &["--lost=1", "--yes"]);
    assert!(recovered.status.success(), "{}", text(&recovered));
    let printed = text(&recovered);
    assert!(printed.contains("coordinator group 16"), "{printed}");
    assert!(printed.contains("restarts empty"), "{printed}");
    cluster.node_mut(1).start();
    let kafka = cluster.kafka();
    assert_eq!(committed(&kafka, "read", "readers").0, -1);
    commit(&kafka, "read", "readers", 8, "");
    assert_eq!(committed(&kafka, "read", "readers").0, 8);
}

#[test]
fn a_non_voter_recovers_the_cluster_when_the_only_voter_is_lost() {
    let mut cluster = Cluster::start_with(1, &[]);
    cluster.kafka().create("known", 1, &[]);
    cluster.add(1);
    let node = cluster.node_mut(1);
    node.kill();
    fs::remove_dir_all(node.data()).expect("removed");
    assert!(cluster.node_mut(2).terminate().success());
    let recovered = recover(cluster.node(2), &["--lost=1", "--yes"]);
    let printed = text(&recovered);
    assert!(printed.contains("the metadata"), "{printed}");
    cluster.node_mut(2).start();
    let kafka = Kafka::new(&cluster.address(2));
    eventually("a topic to be created", || {
        kafka.metadata(&[]).ok()?;
        (kafka.try_create("new", 1, 1, &[]).0 == code::NONE).then_some(())
    });
    let topics = kafka.metadata(&["known"]).expect("Metadata").topics;
    assert_eq!(topics[0].partitions.len(), 1, "{topics:?}");
}

/// Registers a new schema through a broker, and returns its id.
fn register(cluster: &Cluster, broker: i32, name: &str) -> i64 {
    let schema = avro_record(name, &["a"]);
    cluster.registry(broker).register(name, &schema)
}

#[test]
fn the_schema_registry_skips_ids_once_after_a_quorum_loss() {
    let mut cluster = Cluster::start_with_registry(3, &[]);
    let before = register(&cluster, 3, "before");
    let end = cluster.kafka().end("__schemas", 0);
    let labels = r#"topic="__schemas",partition="0""#;
    let line = format!("drave_partition_high_watermark{{{labels}}} {end}\n");
    eventually("broker 3 to have the schema", || {
        cluster.node(3).metrics().contains(&line).then_some(())
    });
    for id in [1, 2] {
        cluster.node_mut(id).kill();
        fs::remove_dir_all(cluster.node(id).data()).expect("removed");
    }
    assert!(cluster.node_mut(3).terminate().success());
    let printed = recover(cluster.node(3), &["--lost=1,2", "--yes"]);
    assert!(printed.status.success(), "{}", text(&printed));
    for id in [3, 1, 2] {
        cluster.node_mut(id).start();
    }
    let after = register(&cluster, 3, "after");
    assert!(after > before + 100_000, "{after}");

    wait_fully_replicated(&cluster, 3);
    assert!(cluster.node_mut(3).terminate().success());
    cluster.node_mut(3).start();
    assert_eq!(register(&cluster, 3, "restarted"), after + 1);
}

#[test]
fn the_schema_registry_skips_ids_after_drave_recover_restore() {
    let mut cluster = Cluster::start_with_registry(1, &[]);
    let before = register(&cluster, 1, "before");
    assert!(cluster.node_mut(1).terminate().success());
    let run = |way: &str, more: &[&str]| {
        let mut command = Command::new(cluster::drave());
        command.args(["recover", way]).args(cluster.node(1).flags());
        let output = command.args(more).output().expect("drave runs");
        assert!(output.status.success(), "{}", text(&output));
        output.stdout
    };
    let report = cluster.dir().join("broker-1.json");
    fs::write(&report, run("report", &[])).expect("written");
    run("restore", &[report.to_str().expect("a path"), "--yes"]);
    cluster.node_mut(1).start();
    assert!(register(&cluster, 1, "after") > before + 100_000);
}
