//! The in-sync replicas (ISR) during a reassignment.

use super::{FILLED, fill};
use crate::cluster::Cluster;
use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::reassignments::{
    ongoing, partitions, start_reassignment, stored_partitions, throttle, wait_reassigned,
};
use crate::steps::StartBrokers;

/// A topic with two voters, neither of which may stop.
const PAIR: &str = "pair";

fn isr(cluster: &Cluster, broker: i32) -> Vec<i32> {
    let shown = &partitions(&Kafka::new(&cluster.address(broker)), FILLED)[&0];
    shown.isr_nodes.iter().map(|id| id.0).collect()
}

/// Waits until each broker of the expected ISR reports that ISR.
fn wait_isr(cluster: &Cluster, expected: &[i32]) {
    for &broker in expected {
        eventually(&format!("the ISR {expected:?} on broker {broker}"), || {
            (isr(cluster, broker) == expected).then_some(())
        });
    }
}

/// Restarts broker 3, and checks that the ISR has only the other voters meanwhile.
fn restart_third_voter(cluster: &mut Cluster) {
    cluster.node_mut(3).kill();
    wait_isr(cluster, &[1, 2]);
    cluster.start_brokers([3]);
}

#[test]
fn an_adding_replica_joins_the_isr_when_it_has_caught_up_but_never_hides_a_lost_voter() {
    let mut cluster = Cluster::start_with(5, &[]);
    let kafka = cluster.kafka();
    for (topic, replicas) in [(FILLED, &[1, 2, 3][..]), (PAIR, &[1, 2])] {
        kafka.create(topic, 1, &[]);
        start_reassignment(&kafka, topic, 1, replicas);
        wait_reassigned(&kafka, topic);
    }
    fill(&kafka, 0, 16);
    throttle(&kafka, FILLED, 10_000);
    // The reassignment cannot complete without broker 5.
    cluster.node_mut(5).kill();
    let kafka = Kafka::new(&cluster.address(1));
    start_reassignment(&kafka, PAIR, 1, &[1, 2, 4, 5]);
    start_reassignment(&kafka, FILLED, 1, &[1, 2, 3, 4, 5]);
    eventually("the throttled replica to be created", || {
        let is_created = stored_partitions(&cluster.address(4), FILLED) == [0];
        for broker in 1..=4 {
            assert!(!isr(&cluster, broker).contains(&4), "on broker {broker}");
        }
        is_created.then_some(())
    });
    // The restart makes the leader report again, now with the throttled replica as a member.
    restart_third_voter(&mut cluster);
    wait_isr(&cluster, &[1, 2, 3]);

    throttle(&kafka, FILLED, 1 << 40);
    wait_isr(&cluster, &[1, 2, 3, 4]);
    restart_third_voter(&mut cluster);
    wait_isr(&cluster, &[1, 2, 3, 4]);
    assert_eq!(ongoing(&kafka, FILLED).len(), 1);
    assert!(!partitions(&kafka, PAIR)[&0].isr_nodes.contains(&4.into()));

    cluster.node_mut(2).kill();
    cluster.node_mut(3).kill();
    eventually("the leader to step down", || {
        (partitions(&kafka, FILLED)[&0].leader_id.0 < 0).then_some(())
    });
    wait_isr(&cluster, &[1]);
}
