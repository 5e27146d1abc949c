//! The controller logs each change of a topic, a config or a reassignment once.

use crate::cluster::Cluster;
use crate::cluster::groups::configure;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::reassignments::{
    partitions, start_reassignment, try_reassign, wait_reassigned,
};
use crate::steps::StartBrokers;

fn run(cluster: &Cluster, line: &str) {
    let output = cluster.cli(1, line);
    assert!(output.status.success(), "{line}: {output:?}");
}

fn log(cluster: &Cluster, broker: i32) -> String {
    std::fs::read_to_string(cluster.node(broker).log()).expect("a log")
}

/// Waits until the log of broker 1 has a text.
fn wait_logged(cluster: &Cluster, text: &str) {
    eventually(text, || log(cluster, 1).contains(text).then_some(()));
}

#[test]
fn changes_of_topics_and_configs_are_logged_once_despite_a_restart() {
    let mut cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[("retention.ms", "1000")]);
    run(&cluster, "topic alter orders --partitions 2");
    for _ in 0..2 {
        run(&cluster, "topic alter orders --config retention.ms=2000");
    }
    run(&cluster, "cluster config --config log.retention.bytes=3000");
    let refused = cluster.cli(1, "cluster config --config ssl.key.password=hunter2");
    assert!(!refused.status.success());
    for value in [Some("earliest"), None] {
        let error = configure(&kafka, "a\nb\x1b", "share.auto.offset.reset", value);
        assert_eq!(error, code::NONE);
    }
    kafka.delete("orders");
    wait_logged(&cluster, "deleted a topic");
    cluster.node_mut(1).kill();
    cluster.start_and_wait([1]);
    kafka.create("last", 1, &[]);
    wait_logged(&cluster, r#"created a topic topic="last""#);

    let log = log(&cluster, 1);
    for text in [
        r#"created a topic topic="orders""#,
        r#"partitions=1 replication_factor=1 configs={"retention.ms": "1000"}"#,
        r#"added partitions topic="orders" from=1 to=2"#,
        r#"changed a config resource="topic" name="orders""#,
        r#"config="retention.ms" from="1000" to="2000""#,
        r#"resource="broker" name="default" config="log.retention.bytes" to="3000""#,
        r#"resource="group" name="a\nb\u{1b}" config="share.auto.offset.reset" to="earliest""#,
        r#"config="share.auto.offset.reset" from="earliest""#,
        r#"deleted a topic topic="orders""#,
    ] {
        assert_eq!(log.matches(text).count(), 1, "{text}");
    }
    assert!(!log.contains("hunter2"));
}

#[test]
fn only_the_controller_logs_the_steps_of_a_reassignment() {
    // Broker 1 is the only voter, so the controller never changes.
    let mut cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[]);
    let added = cluster.add(1);
    for replicas in [&[1, added][..], &[added, 1], &[1]] {
        start_reassignment(&kafka, "orders", 1, replicas);
        wait_reassigned(&kafka, "orders");
    }
    cluster.node_mut(added).kill();
    start_reassignment(&kafka, "orders", 1, &[added]);
    assert_eq!(try_reassign(&kafka, "orders", &[(0, None)]), [code::NONE]);
    eventually("the original replicas", || {
        (partitions(&kafka, "orders")[&0].replica_nodes.len() == 1).then_some(())
    });
    kafka.delete("orders");
    wait_logged(&cluster, "deleted a topic");

    let logs = log(&cluster, 1) + &log(&cluster, added);
    let steps = logs.lines().filter_map(|line| {
        let (_, change) = line.split_once("change_log: ")?;
        change.split_once(r#" topic="orders" partition=0 "#)
    });
    let expected = [
        ("started a reassignment", "from=[1] to=[1, 2]"),
        ("completed a reassignment", "replicas=[1, 2]"),
        (
            "reordered the replicas of a partition",
            "from=[1, 2] to=[2, 1]",
        ),
        ("started a reassignment", "from=[2, 1] to=[1]"),
        ("completed a reassignment", "replicas=[1]"),
        ("started a reassignment", "from=[1] to=[2]"),
        ("cancelled a reassignment", "replicas=[1]"),
    ];
    assert_eq!(Vec::from_iter(steps), expected);
}
