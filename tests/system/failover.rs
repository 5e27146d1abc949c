//! Availability while a broker is down: committed offsets, and discovery of the new coordinator.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use drave_client::{Consumer, ConsumerConfig};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::{
    DescribeClusterRequest, ElectLeadersRequest, TxnOffsetCommitRequest,
};

use crate::cluster::batch::Batch;
use crate::cluster::groups::{commit, committed, coordinator};
use crate::cluster::kafka::{Kafka, code, eventually, topic_name};
use crate::cluster::latency::assert_failover;
use crate::cluster::ledger::wait_in_sync;
use crate::cluster::wire::Wire;
use crate::cluster::{self, Cluster};
use crate::steps::{ProduceOk, StartBrokers};

const TOPIC: &str = "consumed";

#[test]
fn committed_offsets_survive_a_coordinator_failover() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &[]);
    for _ in 0..10 {
        kafka.produce_ok(TOPIC, 0, Batch::of(&[("k", "v")]).encode());
    }
    let groups: Vec<_> = (0..6).map(|n| format!("group-{n}")).collect();
    assert_eq!(committed(&kafka, TOPIC, &groups[0]), (-1, String::new()));
    for (offset, group) in (1..).zip(&groups) {
        commit(&kafka, TOPIC, group, offset, "as far as here");
        assert_eq!(
            committed(&kafka, TOPIC, group),
            (offset, "as far as here".to_owned())
        );
    }
    let (before, _) = coordinator(&kafka, &groups[0]).expect("a coordinator");
    cluster.node_mut(before).kill();
    let killed = Instant::now();
    for (offset, group) in (1..).zip(&groups) {
        assert_eq!(
            committed(&kafka, TOPIC, group),
            (offset, "as far as here".to_owned()),
            "{group} after the kill"
        );
        commit(&kafka, TOPIC, group, offset + 1, "");
    }
    assert_failover(
        "coordinator failover",
        killed.elapsed(),
        Duration::from_secs(10),
    );
    let (after, _) = coordinator(&kafka, &groups[0]).expect("a coordinator");
    assert_ne!(after, before);

    cluster.nodes_mut().iter_mut().for_each(cluster::Node::kill);
    cluster.start_all_and_wait();
    for (offset, group) in (1..).zip(&groups) {
        assert_eq!(
            committed(&kafka, TOPIC, group),
            (offset + 1, String::new()),
            "{group} after all were killed"
        );
    }
    // Offsets of a deleted topic don't apply to a new one with the same name.
    kafka.delete(TOPIC);
    kafka.create(TOPIC, 1, &[]);
    for group in &groups {
        eventually("the old commit to go", || {
            (committed(&kafka, TOPIC, group).0 == -1).then_some(())
        });
    }
}

#[test]
fn writes_succeed_with_two_of_three_brokers_but_not_with_one() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 3, &[]);
    let batch = || Batch::of(&[("k", "v")]).encode();
    cluster.node_mut(2).kill();
    for partition in 0..3 {
        eventually("two brokers to take a write", || {
            let mut wire = kafka.leader(TOPIC, partition).ok()?;
            let response = cluster::kafka::produce(&mut wire, TOPIC, partition, batch()).ok()?;
            (response.error_code == code::NONE).then_some(())
        });
    }
    let ends: Vec<_> = (0..3)
        .map(|partition| kafka.end(TOPIC, partition))
        .collect();
    cluster.node_mut(3).kill();
    let lone = Kafka::new(&cluster.address(1));
    for partition in 0..3 {
        let Ok(mut wire) = Wire::connect(&cluster.address(1)) else {
            panic!("broker 1 is down too")
        };
        wire.set_timeout(Duration::from_secs(3))
            .expect("a time-out");
        // The write must not be acknowledged: it gets an error or no response.
        if let Ok(response) = cluster::kafka::produce(&mut wire, TOPIC, partition, batch()) {
            assert_ne!(
                response.error_code,
                code::NONE,
                "partition {partition}: one broker of three acknowledged a write"
            );
        }
    }
    assert!(
        lone.any(
            12,
            &kafka_protocol::messages::MetadataRequest::default().with_topics(None)
        )
        .is_ok(),
        "the broker still returns its metadata"
    );
    cluster.start_and_wait([2, 3]);
    kafka.wait_leaders(TOPIC, 3);
    for (partition, end) in (0..).zip(ends) {
        let count = kafka.read_all(TOPIC, partition).len() as i64;
        // The unacknowledged write may have been committed later, at most once.
        assert!(
            (end..=end + 1).contains(&count),
            "partition {partition}: {count} records where {end} were acknowledged"
        );
    }
}

#[test]
fn a_consumer_can_bootstrap_from_a_broker_that_has_not_reached_its_peers() {
    let mut cluster = Cluster::start();
    cluster.kafka().create(TOPIC, 1, &[]);
    cluster.nodes_mut().iter_mut().for_each(cluster::Node::kill);
    cluster.node_mut(1).start();
    eventually("broker 1 to listen", || {
        TcpStream::connect(cluster.address(1)).ok()
    });

    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (address, timeout) = (cluster.address(1), Duration::from_secs(120));
    let client = drave_client::Cluster::with_retry_timeout(&address, "test", timeout);
    let started = runtime.spawn(async move {
        let (from, config) = (BTreeMap::from([(0, 0)]), ConsumerConfig::default());
        Consumer::start(client, TOPIC, &from, config)
            .await
            .map(drop)
    });
    cluster.node_mut(2).start();
    cluster.node_mut(3).start();
    let started = runtime.block_on(started).expect("no panic");
    started.expect("it waits for the cluster's metadata");
}

#[test]
fn a_topic_created_while_a_broker_is_down_survives_the_next_broker_failure() {
    let mut cluster = Cluster::start();
    let kafka = Kafka::new(&cluster.bootstrap_without(1));
    cluster.node_mut(1).kill();
    eventually("the controller to fence it", || {
        let known = kafka.any(0, &DescribeClusterRequest::default()).ok()?;
        (known.brokers.len() == 2).then_some(())
    });
    kafka.create("made", 3, &[]);
    assert_eq!(kafka.try_create("asked", 1, 3, &[]).0, code::NONE);

    cluster.start_and_wait([1]);
    wait_in_sync(&cluster.addresses(), &["made", "asked"]);
    cluster.node_mut(2).kill();
    for partition in 0..3 {
        eventually("a partition that takes records", || {
            let produced = kafka.produce("made", partition, Batch::of(&[("k", "v")]).encode());
            (produced.error_code == code::NONE).then_some(())
        });
    }
}

#[test]
fn the_preferred_leader_is_elected_after_its_broker_restarts() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &[]);
    let preferred = kafka.leaders(TOPIC).expect("leaders")[&0];
    let elect = |timeout_ms| {
        let partitions = TopicPartitions::default()
            .with_topic(topic_name(TOPIC))
            .with_partitions(vec![0]);
        let request = ElectLeadersRequest::default()
            .with_topic_partitions(Some(vec![partitions]))
            .with_timeout_ms(timeout_ms);
        let response = kafka.any(2, &request).expect("a response");
        response.replica_election_results[0].partition_result[0].error_code
    };
    assert_eq!(elect(0), code::ELECTION_NOT_NEEDED);
    cluster.node_mut(preferred).kill();
    eventually("another leader", || {
        let leaders = kafka.leaders(TOPIC).ok()?;
        (leaders
            .get(&0)
            .is_some_and(|it| *it != preferred && *it >= 0))
        .then_some(())
    });
    eventually("the broker to count as dead", || {
        (elect(0) == code::PREFERRED_LEADER_NOT_AVAILABLE).then_some(())
    });
    cluster.start_and_wait([preferred]);
    assert_eq!(elect(25_000), code::NONE);
    assert_eq!(kafka.leaders(TOPIC).expect("leaders")[&0], preferred);
}

#[test]
fn a_stopping_coordinator_stays_in_the_metadata_while_it_redirects_transactional_producers() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &[]);
    let (id, address) = eventually("a coordinator", || coordinator(&kafka, "group"));
    let mut wire = Wire::connect(&address).unwrap();
    wire.call(3, &TxnOffsetCommitRequest::default()).unwrap();
    let others = Kafka::new(&cluster.bootstrap_without(id));
    std::thread::scope(|scope| {
        let began = Instant::now();
        scope.spawn(|| assert!(cluster.node_mut(id).terminate().success()));
        eventually("the broker to leave the metadata", || {
            let brokers = others.metadata(&[TOPIC]).ok()?.brokers;
            brokers.iter().all(|it| it.node_id.0 != id).then_some(())
        });
        assert!(began.elapsed() >= Duration::from_secs(3));
    });
}
