//! The manual's rolling upgrade from the previous release, and its rollback.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;

use super::{TOPIC, assert_intact, earlier, fill, level, newest_level, roll, upgrade};
use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::ledger::{Writers, check, wait_in_sync};
use crate::cluster::{Cluster, drave, skipped};
use crate::steps::StartBrokers;

const WRITTEN: &str = "written";

fn run(program: &Path, bootstrap: &str, line: &str) -> Output {
    Command::new(program)
        .args(line.split(' '))
        .args(["--bootstrap", bootstrap])
        .stdin(Stdio::null())
        .output()
        .expect("the command runs")
}

#[track_caller]
fn succeeds(program: &Path, cluster: &Cluster, line: &str) -> String {
    let output = run(program, &cluster.bootstrap(), line);
    assert!(output.status.success(), "{program:?} {line}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

fn health(program: &Path, bootstrap: &str) -> Value {
    let output = run(program, bootstrap, "cluster health --output json");
    let printed: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    printed["health"].clone()
}

/// Replaces each broker's binary. Each of the `commands` must allow and refuse the same steps.
fn roll_by_the_manual(cluster: &mut Cluster, program: &Path, commands: [&Path; 2]) {
    for command in commands {
        succeeds(command, cluster, "cluster balance --pause");
    }
    for id in 1..=3 {
        assert!(cluster.node_mut(id).terminate().success());
        for command in commands {
            let status = health(command, &cluster.bootstrap_without(id));
            assert!(
                status.is_string() && status != "healthy",
                "{command:?}: {status}"
            );
        }
        cluster.node_mut(id).set_binary(program);
        cluster.start_and_wait([id]);
        for command in commands {
            eventually("a healthy cluster", || {
                (health(command, &cluster.bootstrap()) == "healthy").then_some(())
            });
            assert!(succeeds(command, cluster, "group list").contains("group-3"));
            succeeds(command, cluster, "cluster upgrade status");
        }
    }
    for command in commands {
        succeeds(command, cluster, "cluster balance --resume");
    }
}

#[test]
fn a_command_that_the_other_version_does_not_serve_fails() {
    let Some(earlier) = earlier() else {
        return skipped("an upgrade", "TEST_EARLIER is not set: see scripts/earlier");
    };
    for (broker, command) in [(&*earlier, drave()), (drave(), &*earlier)] {
        let cluster = Cluster::start_binary(broker, 1);
        cluster.kafka().create(TOPIC, 1, &[]);
        for line in [
            "topic holds",
            "mirror list",
            "tenant list",
            "cluster verify",
        ] {
            succeeds(broker, &cluster, line);
            let output = run(command, &cluster.bootstrap(), line);
            assert!(!output.status.success(), "{command:?} {line}: {output:?}");
        }
        if command == drave() {
            let output = run(command, &cluster.bootstrap(), "topic end-hold kept");
            assert!(!output.status.success(), "{output:?}");
        }
    }
}

#[test]
fn finalize_names_the_broker_with_an_older_version() {
    let Some(earlier) = earlier() else {
        return skipped("an upgrade", "TEST_EARLIER is not set: see scripts/earlier");
    };
    let mut cluster = Cluster::start_binary(&earlier, 2);
    fill(&cluster.kafka());
    assert!(cluster.node_mut(1).terminate().success());
    cluster.node_mut(1).set_binary(drave());
    cluster.start_and_wait([1]);
    let is_older = upgrade(&cluster, "status")["highest"] != newest_level();
    let outdated = Value::from_iter(is_older.then_some(2));
    let output = cluster.cli(1, "cluster upgrade finalize --output json");
    let printed: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(printed["outdated_brokers"], outdated);
    assert_eq!(output.status.code(), Some(i32::from(is_older)));
}

#[test]
fn a_cluster_is_upgraded_rolled_back_and_upgraded_again_under_load() {
    let Some(earlier) = earlier() else {
        return skipped("an upgrade", "TEST_EARLIER is not set: see scripts/earlier");
    };
    let mut cluster = Cluster::start_binary(&earlier, 3);
    let kafka = cluster.kafka();
    fill(&kafka);
    kafka.create(WRITTEN, 3, &[]);
    let mut writers = Writers::with_pauses(WRITTEN, Duration::from_millis(2));
    (0..3).for_each(|partition| writers.follow(&cluster.bootstrap(), partition));
    let before = level(&cluster);
    for program in [drave(), &earlier, drave()] {
        roll_by_the_manual(&mut cluster, program, [&earlier, drave()]);
        assert_eq!(level(&cluster), before, "the upgrade is not finalized");
        assert_intact(&kafka);
    }
    succeeds(&earlier, &cluster, "cluster upgrade finalize");
    upgrade(&cluster, "finalize");
    assert_eq!(level(&cluster), newest_level());
    assert_intact(&kafka);
    roll(&mut cluster, drave(), &[TOPIC, WRITTEN]);
    assert_intact(&kafka);
    check(&kafka, WRITTEN, &writers.stop());
    if before < newest_level() {
        assert_no_rollback(&mut cluster, &earlier);
    }
}

/// The earlier binary can't read the new formats, so it refuses the data directory.
fn assert_no_rollback(cluster: &mut Cluster, earlier: &Path) {
    cluster.node_mut(3).kill();
    cluster.node_mut(3).set_binary(earlier);
    cluster.node_mut(3).start();
    assert_eq!(cluster.node_mut(3).wait().code(), Some(1));
    let log = fs::read_to_string(cluster.node(3).log()).expect("a log");
    assert!(log.ends_with("run a newer version of drave\n"), "{log}");
    assert_intact(&Kafka::new(&cluster.bootstrap_without(3)));
    cluster.node_mut(3).set_binary(drave());
    cluster.start_and_wait([3]);
    wait_in_sync(&cluster.addresses(), &[TOPIC, WRITTEN]);
    assert_intact(&cluster.kafka());
}
