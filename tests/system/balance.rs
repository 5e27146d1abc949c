//! `drave cluster balance` and `remove`: a cluster gains a broker, rebalances and shrinks again
//! without losing records.

mod capacity;
mod operator_commands;
mod reserved_blocks;

use std::process::{Command, Stdio};

use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::reassignments::{ongoing, partitions};
use crate::cluster::{self, Cluster};
use crate::security::{run, succeeds};

const RECORDS: usize = 3_000;

#[test]
fn a_new_broker_gets_its_share_of_replicas_and_is_removed_cleanly() {
    let mut cluster = Cluster::start();
    let bootstrap = cluster.address(1);
    let drave = |arguments: &[&str], input: &str| {
        let arguments = [arguments, &["--bootstrap", &bootstrap]].concat();
        succeeds(&run(cluster::drave(), &arguments, input))
    };
    drave(&["topic", "create", "orders", "--partitions", "12"], "");
    let lines: String = (0..RECORDS)
        .map(|at| format!("k{at}:order {at}\n"))
        .collect();
    drave(&["produce", "orders", "--key-separator", ":"], &lines);

    cluster.add(1);
    let brokers = || {
        let status = drave(&["cluster", "status", "--output", "json"], "");
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        status["brokers"].as_array().unwrap().clone()
    };
    let has = |field: &str, expected: &[u64]| {
        let found: Vec<u64> = brokers()
            .iter()
            .map(|it| it[field].as_u64().unwrap())
            .collect();
        (found == expected).then_some(())
    };
    eventually("the fourth broker", || (brokers().len() == 4).then_some(()));
    let planned = drave(&["cluster", "balance", "--dry-run", "--output", "json"], "");
    let planned: serde_json::Value = serde_json::from_str(&planned).unwrap();
    assert!(planned.as_array().unwrap().len() >= 9, "{planned}");
    eventually("nothing is moved yet", || has("replicas", &[12, 12, 12, 0]));
    drave(&["cluster", "balance"], "");
    eventually("equal shares", || has("replicas", &[9, 9, 9, 9]));
    eventually("equal shares of leaders", || has("leads", &[3, 3, 3, 3]));
    assert!(drave(&["cluster", "balance"], "").contains("no replicas moved"));

    // On the broker's own machine, the broker is the default bootstrap server.
    let mut removing = Command::new(cluster::drave())
        .args(["cluster", "remove", "4", "--bootstrap", &cluster.address(4)])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    eventually("an empty broker", || has("replicas", &[12, 12, 12, 0]));
    assert!(
        removing.try_wait().unwrap().is_none(),
        "it waits for the broker's end"
    );
    cluster.node_mut(4).terminate();
    assert!(removing.wait().unwrap().success());
    eventually("three brokers", || (brokers().len() == 3).then_some(()));
    let read = [
        "consume",
        "orders",
        "--from-beginning",
        "--max-messages",
        &RECORDS.to_string(),
    ];
    assert_eq!(drave(&read, "").lines().count(), RECORDS);

    // Scaling up with Helm starts a removed broker on the volume that it has kept.
    cluster.node_mut(4).start();
    eventually("the broker to join again", || {
        (brokers().len() == 4).then_some(())
    });
    // The command fails while the broker is starting.
    eventually("a rebalance", || {
        cluster
            .cli(1, "cluster balance")
            .status
            .success()
            .then_some(())
    });
    eventually("equal shares", || has("replicas", &[9, 9, 9, 9]));
}

#[test]
fn the_cluster_rebalances_automatically_when_a_broker_joins() {
    let flags = [
        "--balancer-new-broker-ms=1000",
        "--balancer-dead-broker-ms=1000",
    ];
    let mut cluster = Cluster::start_with(3, &flags);
    let bootstrap = cluster.address(1);
    let drave = |arguments: &[&str], input: &str| {
        let arguments = [arguments, &["--bootstrap", &bootstrap]].concat();
        succeeds(&run(cluster::drave(), &arguments, input))
    };
    drave(&["topic", "create", "orders", "--partitions", "8"], "");
    let lines: String = (0..RECORDS).map(|at| format!("order {at}\n")).collect();
    drave(&["produce", "orders"], &lines);
    drave(&["cluster", "balance", "--pause"], "");
    let replicas = || -> Vec<u64> {
        let status = drave(&["cluster", "status", "--output", "json"], "");
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        let brokers = status["brokers"].as_array().unwrap().iter();
        brokers.map(|it| it["replicas"].as_u64().unwrap()).collect()
    };
    cluster.add(1);
    eventually("the fourth broker", || {
        (replicas().len() == 4).then_some(())
    });
    // Wait longer than the balancer needs to notice the new broker.
    std::thread::sleep(std::time::Duration::from_secs(8));
    assert_eq!(replicas(), [8, 8, 8, 0], "it is paused");
    drave(&["cluster", "balance", "--resume"], "");
    eventually("equal shares", || {
        (replicas() == [6, 6, 6, 6]).then_some(())
    });
    let read = [
        "consume",
        "orders",
        "--from-beginning",
        "--max-messages",
        &RECORDS.to_string(),
    ];
    assert_eq!(drave(&read, "").lines().count(), RECORDS);
}

#[test]
fn the_replicas_of_a_lost_broker_are_rebuilt_on_other_brokers() {
    let mut cluster = Cluster::start_with(4, &["--balancer-dead-broker-ms=1000"]);
    let bootstrap = cluster.address(1);
    let drave = |arguments: &[&str]| {
        let arguments = [arguments, &["--bootstrap", &bootstrap]].concat();
        succeeds(&run(cluster::drave(), &arguments, ""))
    };
    drave(&["topic", "create", "orders", "--partitions", "8"]);
    cluster.node_mut(4).kill();
    let is_whole = || {
        let topic = drave(&["topic", "describe", "orders", "--output", "json"]);
        let topic: serde_json::Value = serde_json::from_str(&topic).unwrap();
        let partitions = topic["partitions"].as_array().unwrap().iter();
        let mut in_sync = partitions.map(|it| it["in_sync"].as_array().unwrap().clone());
        in_sync
            .all(|all| all.len() == 3 && !all.contains(&4.into()))
            .then_some(())
    };
    eventually("three replicas of each partition", is_whole);
}

#[test]
fn a_partition_without_a_majority_blocks_no_other_partition_or_command() {
    let mut cluster = Cluster::start_with(4, &["--balancer-dead-broker-ms=1000"]);
    let bootstrap = cluster.address(1);
    let drave = |arguments: &str| {
        let arguments: Vec<&str> =
            (arguments.split(' ').chain(["--bootstrap", &bootstrap])).collect();
        run(cluster::drave(), &arguments, "")
    };
    succeeds(&drave(
        "topic create halved --partitions 8 --replication-factor 2",
    ));
    succeeds(&drave(
        "topic create whole --partitions 8 --replication-factor 3",
    ));
    cluster.node_mut(4).kill();
    let kafka = Kafka::new(&bootstrap);
    eventually("replicas in the place of the lost ones", || {
        let mut all = partitions(&kafka, "whole").into_values();
        all.all(|it| it.isr_nodes.len() == 3 && !it.replica_nodes.contains(&4.into()))
            .then_some(())
    });
    let refused = drave("cluster remove 4");
    let printed = String::from_utf8_lossy(&refused.stderr);
    assert!(
        refused.status.code() == Some(4) && printed.contains("only 1 of its 2"),
        "{refused:?}"
    );
}

#[test]
fn a_broker_that_is_drained_during_a_rebalance_stays_empty() {
    let mut cluster = Cluster::start_with(3, &["--balancer-new-broker-ms=1000"]);
    let kafka = cluster.kafka();
    kafka.create("orders", 48, &[]);
    let held = || {
        let all = partitions(&kafka, "orders").into_values();
        all.filter(|it| it.replica_nodes.contains(&4.into()))
            .count()
    };
    cluster.add(1);
    eventually("its first replica", || (held() > 0).then_some(()));
    let drain = ["cluster", "drain", "4", "--bootstrap", &cluster.address(1)];
    succeeds(&run(cluster::drave(), &drain, ""));
    eventually("the end of the balancing", || {
        let log = |id| std::fs::read_to_string(cluster.node(id).log()).unwrap();
        // The round can fail if the drain cancels one of its reassignments.
        let ends = ["rebalancing has ended", "balancing failed"];
        let has_ended = |id| ends.iter().any(|end| log(id).contains(end));
        (1..=3).any(has_ended).then_some(())
    });
    eventually("an empty broker", || (held() == 0).then_some(()));
}

#[test]
fn a_broker_that_an_operator_emptied_is_not_refilled() {
    let mut cluster = Cluster::start_with(4, &["--balancer-new-broker-ms=1000"]);
    let (kafka, bootstrap) = (cluster.kafka(), cluster.address(1));
    let drave = |arguments: &str| {
        let arguments = arguments.split(' ').chain(["--bootstrap", &bootstrap]);
        succeeds(&run(cluster::drave(), &arguments.collect::<Vec<_>>(), ""))
    };
    let held = |broker: i32| {
        let all = partitions(&kafka, "orders").into_values();
        all.filter(|it| it.replica_nodes.contains(&broker.into()))
            .count()
    };
    drave("topic create orders --partitions 4");
    drave("topic reassign orders --brokers 1,2,3");
    assert!(drave("cluster status").contains("broker 4 was emptied"));
    cluster.add(1);
    eventually("the share of the new broker", || {
        (held(5) == 3).then_some(())
    });
    assert_eq!(held(4), 0);
    eventually("the end of its reassignments", || {
        ongoing(&kafka, "orders").is_empty().then_some(())
    });
    drave("cluster balance");
    assert!(held(4) > 0, "the operator requested it");
}
