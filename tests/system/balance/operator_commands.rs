//! The automatic placement of replicas and voters, and an operator's commands beside it.

use std::collections::BTreeSet;
use std::fs;

use crate::cluster::Cluster;
use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::reassignments::{ongoing, partitions, throttle, wait_reassigned};
use crate::recover::{create, text, wait_healthy, write};
use crate::security::succeeds;

fn replicas(kafka: &Kafka, topic: &str) -> Vec<BTreeSet<i32>> {
    let all = partitions(kafka, topic).into_values();
    all.map(|it| it.replica_nodes.iter().map(|id| **id).collect())
        .collect()
}

#[test]
fn a_running_rebalance_does_not_undo_a_raised_replication_factor() {
    let mut cluster = Cluster::start_with(
        1,
        &["--balancer-new-broker-ms=0", "--balancer-enable=false"],
    );
    let kafka = cluster.kafka();
    // The plan moves the smallest partitions first, and a throttle keeps it at that step.
    for (topic, count, bytes) in [("logs", 2, 100_000), ("orders", 9, 200_000)] {
        create(&kafka, topic, &vec![vec![1]; count]);
        for partition in (0..count as i32).flat_map(|it| [it; 4]) {
            write(&kafka, topic, partition, &"x".repeat(bytes));
        }
    }
    throttle(&kafka, "logs", 1);
    cluster.add(1);
    cluster.add(1);
    let drave = |line: &str| succeeds(&cluster.cli(1, line));
    drave("cluster config --config balancer.new.broker.ms=0");
    drave("cluster balance --resume");
    eventually("a rebalance", || {
        (ongoing(&kafka, "logs").len() == 2).then_some(())
    });
    drave("topic reassign orders --brokers 1,2,3 --replication-factor 3");
    // The metadata lists two replicas of these partitions while they move.
    drave("topic reassign logs --brokers 2,3 --no-wait");
    throttle(&kafka, "logs", 1 << 30);
    let has_ended = |id| {
        let log = fs::read_to_string(cluster.node(id).log()).unwrap();
        log.contains("rebalancing has ended")
    };
    eventually("the rebalance to end", || {
        (1..=3).any(has_ended).then_some(())
    });
    for (topic, factor) in [("orders", 3), ("logs", 1)] {
        wait_reassigned(&kafka, topic);
        eventually("the replication factor", || {
            let all = replicas(&kafka, topic);
            assert!(all.iter().all(|it| it.len() >= factor), "{topic}: {all:?}");
            all.iter().all(|it| it.len() == factor).then_some(())
        });
    }
}

#[test]
fn a_lost_broker_gives_up_its_coordinator_replicas_and_its_vote() {
    let flags = ["--balancer-dead-broker-ms=1000", "--coordinator-groups=4"];
    let mut cluster = Cluster::start_with(4, &flags);
    wait_healthy(&cluster);
    cluster.node_mut(1).kill();
    let kafka = Kafka::new(&cluster.address(4));
    eventually("the replacement of broker 1", || {
        let all = replicas(&kafka, "__consumer_offsets");
        let is_replaced = all.iter().all(|it| it.iter().eq(&[2, 3, 4]));
        (is_replaced && cluster.voters(4) == [2, 3, 4]).then_some(())
    });
    cluster.node_mut(2).kill();
    eventually(
        "a controller and coordinators after a second failure",
        || {
            let metadata = kafka.metadata(&["__consumer_offsets"]).ok()?;
            let leaders = metadata.topics[0].partitions.iter().map(|it| it.leader_id);
            let mut leaders = leaders.chain([metadata.controller_id]);
            leaders.all(|id| *id > 2).then_some(())
        },
    );
}

#[test]
fn the_voters_are_spread_over_the_racks_and_health_reports_a_majority_in_one() {
    let mut cluster = Cluster::prepared(4, &[]);
    for (id, rack) in (1..).zip(["a", "a", "b", "c"]) {
        cluster.node_mut(id).set_flag("rack", rack);
    }
    let cluster = cluster.start_all();
    wait_healthy(&cluster);
    eventually("one voter in each rack", || {
        let voters = cluster.voters(3);
        (voters.len() == 3 && voters[1..] == [3, 4]).then_some(())
    });
    succeeds(&cluster.cli(
        1,
        "topic reassign __consumer_offsets --partitions 0 --replicas 1,2,3",
    ));
    let health = cluster.cli(1, "cluster health");
    let expected = "rack a holds a majority of the replicas of 1 coordinator";
    assert!(text(&health).contains(expected), "{}", text(&health));
    assert!(!health.status.success());

    // The controller would change these voters, so the choice ends the automatic selection.
    let outside = 3 - cluster.voters(3)[0];
    succeeds(&cluster.cli(1, &format!("cluster add-voter {outside}")));
    succeeds(&cluster.cli(1, "cluster remove-voter 4"));
    eventually("the report of the chosen voters", || {
        let expected = "controller (see `drave cluster add-voter`)";
        text(&cluster.cli(1, "cluster health"))
            .contains(expected)
            .then_some(())
    });
}

#[test]
fn a_waiting_drain_does_not_undo_its_cancellation() {
    let cluster = Cluster::start_with(4, &["--coordinator-groups=1"]);
    let kafka = cluster.kafka();
    create(&kafka, "logs", &[vec![4]]);
    (0..4).for_each(|_| write(&kafka, "logs", 0, &"x".repeat(200_000)));
    throttle(&kafka, "logs", 1);
    std::thread::scope(|scope| {
        let drain = scope.spawn(|| cluster.cli(1, "cluster drain 4"));
        eventually("the drain", || {
            (ongoing(&kafka, "logs").len() == 1).then_some(())
        });
        succeeds(&cluster.cli(1, "cluster drain 4 --cancel"));
        throttle(&kafka, "logs", 1 << 30);
        let drained = drain.join().unwrap();
        assert!(
            text(&drained).contains("was cancelled"),
            "{}",
            text(&drained)
        );
    });
}

#[test]
fn health_reports_two_brokers_that_advertise_one_address() {
    let mut cluster = Cluster::prepared(3, &[]);
    let address = cluster.address(2);
    cluster.node_mut(3).set_flag("advertise", &address);
    let cluster = cluster.start_all();
    let expected = format!("advertise the same address {address}");
    eventually("the report", || {
        let health = cluster.cli(1, "cluster health");
        let is_reported = health.status.code() == Some(2) && text(&health).contains(&expected);
        (is_reported && cluster.node(3).get("/health").contains(&expected)).then_some(())
    });
}
