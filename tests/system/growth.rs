//! A cluster that starts with one broker and grows to three is as fault-tolerant as a cluster that
//! starts with three.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::cli::outcome_at;
use crate::cluster::groups::{commit, committed};
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::reassignments::partitions;
use crate::cluster::replication::status;
use crate::cluster::transactions::{Producer, Protocol};
use crate::cluster::{self, Cluster};
use crate::security::succeeds;

/// Time limit for new brokers to join while other tests keep the machine busy.
const GROWN_MAX: Duration = Duration::from_secs(120);
const TOPIC: &str = "orders";
/// Enough consumer groups to give every coordinator at least one.
const GROUPS: i64 = 40;
const COMMIT: bool = true;

/// Waits until `drave cluster health` reports no problems.
fn wait_healthy(bootstrap: &str) {
    let deadline = Instant::now() + GROWN_MAX;
    loop {
        let (is_healthy, printed) = outcome_at(bootstrap, &["cluster", "health"]);
        if is_healthy {
            return;
        }
        assert!(Instant::now() < deadline, "not healthy: {printed}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn a_cluster_that_grows_to_three_brokers_survives_the_loss_of_the_first_disk() {
    let mut cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &[]);
    wait_healthy(&cluster.bootstrap());
    for group in 0..GROUPS {
        commit(&kafka, TOPIC, &format!("group-{group}"), group, "before");
    }
    let mut producer = Producer::start(&kafka, Protocol::Two, "copier", 60_000);
    assert_eq!(producer.produce(TOPIC, 0, "before"), code::NONE);
    assert_eq!(producer.end(COMMIT), code::NONE);

    cluster.add(1);
    cluster.add(1);
    let (_, printed) = outcome_at(&cluster.address(1), &["cluster", "health"]);
    assert!(printed.contains("without broker 1"), "{printed}");
    let (_, printed) = outcome_at(&cluster.address(1), &["cluster", "status"]);
    let message = format!("fewer than 3 replicas: {TOPIC}");
    assert!(printed.contains(&message), "{printed}");
    let (is_moved, printed) = outcome_at(
        &cluster.address(1),
        &["topic", "reassign", TOPIC, "--replicas", "1,2,3"],
    );
    assert!(is_moved, "{printed}");
    wait_healthy(&cluster.address(1));

    cluster.node_mut(1).kill();
    fs::remove_dir_all(cluster.node(1).data()).expect("removed");
    let kafka = Kafka::new(&cluster.bootstrap_without(1));
    for group in 0..GROUPS {
        let name = format!("group-{group}");
        let (found, metadata) = committed(&kafka, TOPIC, &name);
        assert_eq!((found, metadata.as_str()), (group, "before"), "{name}");
        commit(&kafka, TOPIC, &name, group + 1, "after");
    }
    let mut producer = Producer::start(&kafka, Protocol::Two, "copier", 60_000);
    assert_eq!(producer.produce(TOPIC, 0, "after"), code::NONE);
    assert_eq!(producer.end(COMMIT), code::NONE);
    let records = kafka.read_all(TOPIC, 0);
    let values = ["before", "after"].map(str::as_bytes);
    let written = records.iter().map(|record| &record.value[..]);
    let written: Vec<&[u8]> = written.filter(|value| values.contains(value)).collect();
    assert_eq!(written, values);

    // Set `peers` as the manual instructs. Otherwise the empty broker would form a new cluster.
    let peers = [1, 2, 3].map(|id| format!("{id}@{}", cluster.node(id).peer()));
    cluster.node_mut(1).set_flag("peers", &peers.join(","));
    cluster.node_mut(1).start();
    let bootstrap = cluster.bootstrap_without(1);
    wait_healthy(&bootstrap);
    let shown = status(&cluster.address(2)).expect("the status");
    assert_eq!(shown["voters"], serde_json::json!([1, 2, 3]));
}

#[test]
fn health_warns_of_the_topics_that_growth_has_left_on_one_replica() {
    let mut cluster = Cluster::start_with(1, &[]);
    cluster.kafka().create(TOPIC, 1, &[]);
    cluster.kafka().create("scratch", 1, &[]);
    cluster.add(1);
    cluster.add(1);
    let address = cluster.address(1);
    wait_healthy(&address);
    wait_for_health(&address, "lose their records with one disk: 2;");
    succeeds(&cluster.cli(1, "topic alter scratch -c min.insync.replicas=1"));
    wait_for_health(&address, "lose their records with one disk: 1;");
    succeeds(&cluster.cli(1, &format!("topic reassign {TOPIC} --replicas 1,2,3")));
    eventually("no warning", || {
        let (_, printed) = outcome_at(&address, &["cluster", "health"]);
        (printed == "healthy\n").then_some(())
    });
}

/// Waits until `drave cluster health` succeeds and prints `part`.
fn wait_for_health(bootstrap: &str, part: &str) {
    eventually(part, || {
        let (is_healthy, printed) = outcome_at(bootstrap, &["cluster", "health"]);
        printed.find(part).filter(|_| is_healthy)
    });
}

#[test]
fn health_accepts_one_replica_in_a_cluster_that_has_not_grown() {
    let cluster = Cluster::start();
    succeeds(&cluster.cli(1, "topic create scratch --replication-factor 1"));
    wait_healthy(&cluster.bootstrap());
    let (_, printed) = outcome_at(&cluster.bootstrap(), &["cluster", "health"]);
    assert!(!printed.contains("warning"), "{printed}");
}

/// Returns the manual's section, with loopback addresses in place of its three machines.
fn manual() -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/DEPLOYING.md");
    let manual = fs::read_to_string(path).expect("the manual");
    let (_, section) = manual
        .split_once("\n## From one broker to three\n")
        .expect("the section");
    let (section, _) = section.split_once("\n## ").expect("the next heading");
    section.replace("10.0.0.", "127.0.0.2")
}

/// The text of each code block.
fn blocks(manual: &str) -> Vec<&str> {
    let code = manual.split("\n```").skip(1).step_by(2);
    code.filter_map(|block| Some(block.split_once('\n')?.1))
        .collect()
}

/// Commands, each with the lines that it prints according to the manual.
fn commands(block: &str) -> Vec<(&str, Vec<&str>)> {
    let mut commands: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in block.lines() {
        match (line.strip_prefix("$ drave "), commands.last_mut()) {
            (Some(command), _) => {
                let command = command.split(" #").next().unwrap_or_default();
                commands.push((command.trim(), Vec::new()));
            }
            (None, Some((_, printed))) => printed.push(line),
            (None, None) => panic!("no command: {line}"),
        }
    }
    commands
}

/// Whether a command's output matches the manual; `…` stands for any lines.
fn is_printed(output: &str, expected: &[&str]) -> bool {
    match expected {
        ["…", rest @ ..] => output.ends_with(&format!("{}\n", rest.join("\n"))),
        all => output.lines().eq(all.iter().copied()),
    }
}

#[test]
fn the_procedure_in_the_manual_grows_one_broker_to_three() {
    let manual = manual();
    let folder = tempfile::tempdir().expect("a folder");
    let (files, sessions): (Vec<&str>, Vec<&str>) = blocks(&manual)
        .into_iter()
        .partition(|block| block.starts_with("# "));
    let second = files[1];
    let third = second
        .replace("node2", "node3")
        .replace("node_id = 2", "node_id = 3")
        .replace("listen = \"127.0.0.22:", "listen = \"127.0.0.23:");
    for file in [files[0], second, &third] {
        let (name, _) = file[2..].split_once('\n').expect("its name");
        fs::write(folder.path().join(name), file).expect("written");
    }
    let path = |id: i32| folder.path().join(format!("node{id}.toml"));
    let mut brokers =
        Cluster::from_files(&[1, 2, 3].map(|id| (format!("127.0.0.2{id}"), path(id))));
    for broker in brokers.nodes_mut() {
        // All brokers share one machine in this test.
        broker.set_flag("http-listen", &broker.http());
        broker.set_flag("data", &broker.data().to_string_lossy());
    }
    brokers.node_mut(1).start();
    let first = Kafka::new("127.0.0.21:9092");
    eventually("the first broker", || {
        first.metadata(&[]).ok()?;
        let (error, _) = first.try_create(TOPIC, 3, -1, &[]);
        (error == code::NONE || error == code::TOPIC_ALREADY_EXISTS).then_some(())
    });
    commit(&first, TOPIC, "readers", 7, "before");

    for (command, expected) in sessions.iter().flat_map(|block| commands(block)) {
        if let Some(file) = command.strip_prefix("server --config ") {
            let id = file.trim_start_matches("node").trim_end_matches(".toml");
            brokers.node_mut(id.parse().expect("a broker id")).start();
            continue;
        }
        let arguments: Vec<&str> = command.split(' ').collect();
        let deadline = Instant::now() + GROWN_MAX;
        loop {
            let output = Command::new(cluster::drave()).args(&arguments).output();
            let printed = String::from_utf8(output.expect("drave runs").stdout).expect("text");
            if is_printed(&printed, &expected) {
                break;
            }
            assert!(Instant::now() < deadline, "{command}:\n{printed}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }
    assert!((1..=3).all(|id| brokers.node(id).is_running()));
    brokers.node_mut(1).kill();
    let others = Kafka::new("127.0.0.22:9092,127.0.0.23:9092");
    assert_eq!(committed(&others, TOPIC, "readers").0, 7);
}

#[test]
fn a_cluster_shrinks_to_two_brokers_and_adds_the_third_again() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    let (error, message) = kafka.try_create(TOPIC, 1, 1, &[]);
    assert_eq!(error, code::NONE, "{message}");
    for group in 0..GROUPS {
        commit(&kafka, TOPIC, &format!("group-{group}"), group, "before");
    }
    let others = cluster.bootstrap_without(3);
    let run = |arguments: &[&str]| {
        let (is_done, printed) = outcome_at(&others, arguments);
        assert!(is_done, "{arguments:?}: {printed}");
        printed
    };
    run(&["cluster", "drain", "3"]);
    let shown = run(&["cluster", "status"]);
    assert!(shown.contains("broker 3 is cordoned"), "{shown}");
    let (error, message) = kafka.try_create("later", 3, -1, &[]);
    assert_eq!(error, code::NONE, "{message}");
    for shown in partitions(&kafka, "later").values() {
        assert!(!shown.replica_nodes.contains(&3.into()), "{shown:?}");
    }
    cluster.node_mut(3).terminate();
    run(&["cluster", "unregister", "3"]);
    let (_, reported) = outcome_at(&others, &["cluster", "health"]);
    assert!(reported.contains("start a third broker"), "{reported}");
    let kafka = Kafka::new(&others);
    for group in 0..GROUPS {
        let name = format!("group-{group}");
        assert_eq!(committed(&kafka, TOPIC, &name).0, group, "{name}");
    }

    cluster.node_mut(3).start();
    wait_healthy(&cluster.bootstrap());
    cluster.node_mut(1).kill();
    let kafka = Kafka::new(&cluster.bootstrap_without(1));
    for group in 0..GROUPS {
        let name = format!("group-{group}");
        assert_eq!(committed(&kafka, TOPIC, &name).0, group, "{name}");
    }
}
