//! With `min.insync.replicas` above a majority, that many replicas have a record before it is
//! acknowledged or read.

use std::time::Duration;

use kafka_protocol::messages::fetch_response::PartitionData;

use crate::cluster::batch::Batch;
use crate::cluster::kafka::{Kafka, code, eventually, fetch, produce, produce_request};
use crate::cluster::ledger::wait_in_sync;
use crate::cluster::transactions::{Producer, Protocol};
use crate::cluster::{Cluster, signal};
use crate::conditional_append::{ENABLED, at, outcome, pipeline};
use crate::steps::StartBrokers;

const TOPIC: &str = "kept";

fn start() -> Cluster {
    start_with(&[])
}

fn start_with(configs: &[(&str, &str)]) -> Cluster {
    let cluster = Cluster::start();
    let kafka = cluster.kafka();
    let mut configs = configs.to_vec();
    configs.push(("min.insync.replicas", "3"));
    kafka.create(TOPIC, 1, &configs);
    wait_in_sync(&cluster.addresses(), &[TOPIC]);
    // All requests of a test must go to the same leader.
    eventually("the preferred leader", || {
        let metadata = kafka.metadata(&[TOPIC]).ok()?;
        let partition = &metadata.topics[0].partitions[0];
        (partition.leader_id == partition.replica_nodes[0]).then_some(())
    });
    cluster
}

fn record(value: &str) -> Vec<u8> {
    Batch::of(&[("k", value)]).encode()
}

fn values(kafka: &Kafka) -> Vec<String> {
    let records = kafka.read_all(TOPIC, 0).into_iter();
    let values = records.map(|record| String::from_utf8(record.value));
    values.collect::<Result<_, _>>().expect("text")
}

/// Appends a record with acks=all as soon as enough replicas are in sync. Returns its offset.
fn append(kafka: &Kafka, value: &str) -> i64 {
    let response = eventually("acks=all to be taken", || {
        let response = kafka.produce(TOPIC, 0, record(value));
        (response.error_code != code::NOT_ENOUGH_REPLICAS).then_some(response)
    });
    assert_eq!(response.error_code, code::NONE);
    response.base_offset
}

/// Returns a follower of the topic's only partition, and a client of the other brokers.
fn follower(cluster: &Cluster) -> (u32, Kafka) {
    let leader = cluster.kafka().leaders(TOPIC).expect("metadata")[&0];
    let follower = (1..=3).find(|id| *id != leader).expect("a follower");
    let others = Kafka::new(&cluster.bootstrap_without(follower));
    (cluster.node(follower).pid(), others)
}

/// Retries a write with `acks=1` until a leader accepts it.
fn append_with_acks_1(kafka: &Kafka, value: &str) {
    let request = produce_request(TOPIC, 0, 1, record(value));
    eventually("acks=1 to be taken", || {
        let mut leader = kafka.leader(TOPIC, 0).ok()?;
        let mut response = leader.call(9, &request).ok()?.responses;
        let response = response.remove(0).partition_responses.remove(0);
        (response.error_code == code::NONE).then_some(())
    });
}

#[test]
fn a_record_is_acknowledged_and_read_only_when_all_three_replicas_have_it() {
    let cluster = start();
    let (stopped, kafka) = follower(&cluster);
    assert_eq!(append(&kafka, "a"), 0);
    assert_eq!(kafka.end(TOPIC, 0), 1, "acknowledged, so it can be read");

    let mut leader = kafka.leader(TOPIC, 0).expect("a leader");
    let read = |offset| -> PartitionData {
        let mut leader = kafka.leader(TOPIC, 0).expect("a leader");
        fetch(&mut leader, TOPIC, 0, offset, 1 << 20).expect("Fetch")
    };
    signal("STOP", stopped);
    // The follower still counts as alive, but syncs nothing.
    let late = produce(&mut leader, TOPIC, 0, record("b")).expect("Produce");
    assert_eq!(late.error_code, code::NOT_ENOUGH_REPLICAS_AFTER_APPEND);
    let next = produce(&mut leader, TOPIC, 0, record("never")).expect("Produce");
    assert_eq!(next.error_code, code::NOT_ENOUGH_REPLICAS);
    // As in Kafka, acks=1 does not wait for the replicas, but the record is not visible to
    // consumers until they have it.
    let request = produce_request(TOPIC, 0, 1, record("c"));
    let mut one = leader.call(9, &request).expect("Produce").responses;
    let one = one.remove(0).partition_responses.remove(0);
    assert_eq!((one.error_code, one.base_offset), (code::NONE, 2));
    assert_eq!(kafka.end(TOPIC, 0), 1);
    for offset in [1, 2] {
        let read = read(offset);
        assert_eq!((read.error_code, read.high_watermark), (code::NONE, 1));
        assert!(read.records.is_none_or(|records| records.is_empty()));
    }
    assert_eq!(values(&kafka), ["a"]);

    signal("CONT", stopped);
    eventually("the records", || {
        (read(1).high_watermark == 3).then_some(())
    });
    assert_eq!(values(&kafka), ["a", "b", "c"]);
    assert_eq!(append(&kafka, "d"), 3);
}

#[test]
fn a_conditional_append_is_not_refused_for_a_record_that_consumers_cannot_read_yet() {
    let cluster = start_with(&[ENABLED]);
    let (stopped, kafka) = follower(&cluster);
    assert_eq!(append(&kafka, "a"), 0);
    let (id, epoch) = kafka.producer_id().expect("a producer id");
    let batches = [at(1, "winner").by(id, epoch, 0), at(1, "loser")];
    let is_retriable = |it: &Result<i64, i16>| it.is_err_and(|it| code::RETRIABLE.contains(&it));
    signal("STOP", stopped);
    let held = pipeline(&kafka, TOPIC, &batches);
    signal("CONT", stopped);
    assert!(held.iter().all(is_retriable), "{held:?}");
    let retried = batches.map(|batch| {
        eventually("a final response", || {
            Some(outcome(&kafka.produce(TOPIC, 0, batch.encode()))).filter(|it| !is_retriable(it))
        })
    });
    assert_eq!(retried, [Ok(1), Err(code::INVALID_RECORD)]);
    assert_eq!(values(&kafka), ["a", "winner"]);
}

#[test]
fn a_new_leader_serves_all_records_that_the_previous_leader_served() {
    let mut cluster = start();
    let kafka = cluster.kafka();
    for round in 1..=3 {
        assert_eq!(append(&kafka, "v"), round - 1);
        let leader = kafka.wait_leader(TOPIC, 0);
        cluster.node_mut(leader).kill();
        assert_eq!(kafka.end(TOPIC, 0), round, "while one replica is down");
        let refused = kafka.produce(TOPIC, 0, record("never"));
        assert_eq!(refused.error_code, code::NOT_ENOUGH_REPLICAS);
        cluster.start_and_wait([leader]);
        assert_eq!(kafka.end(TOPIC, 0), round);
    }
}

#[test]
fn a_new_leader_hides_records_above_the_previous_high_watermark() {
    let mut cluster = start();
    let kafka = cluster.kafka();
    assert_eq!(append(&kafka, "a"), 0);
    let first = kafka.leaders(TOPIC).expect("metadata")[&0];
    let behind = (1..=3).find(|id| *id != first).expect("a follower");
    cluster.node_mut(behind).kill();
    // Only two replicas have the record, so it is not visible.
    append_with_acks_1(&kafka, "b");
    assert_eq!(kafka.end(TOPIC, 0), 1);

    cluster.node_mut(first).kill();
    cluster.node_mut(behind).start();
    let others = Kafka::new(&cluster.bootstrap_without(first));
    eventually("another leader", || {
        let led = others.leaders(TOPIC).ok()?.get(&0).copied();
        led.filter(|leader| *leader > 0 && *leader != first)
    });
    // Two replicas have the record again, and the state of the third is unknown.
    let mut leader = others.leader(TOPIC, 0).expect("a leader");
    for offset in [0, 1, 2].repeat(10) {
        assert_eq!(others.end(TOPIC, 0), 1);
        let read = fetch(&mut leader, TOPIC, 0, offset, 1 << 20).expect("Fetch");
        assert_eq!((read.error_code, read.high_watermark), (code::NONE, 1));
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(values(&others), ["a"]);

    cluster.node_mut(first).start();
    eventually("the record", || (kafka.end(TOPIC, 0) == 2).then_some(()));
    assert_eq!(values(&kafka), ["a", "b"]);
    assert_eq!(append(&kafka, "c"), 2);
}

#[test]
fn no_leader_exposes_a_record_while_the_third_replica_is_down() {
    let mut cluster = start();
    let kafka = cluster.kafka();
    assert_eq!(append(&kafka, "a"), 0);
    let leader = || eventually("a leader", || kafka.leaders(TOPIC).ok()?.get(&0).copied());
    let first = leader();
    let away = (1..=3).find(|id| *id != first).expect("a follower");
    cluster.node_mut(away).kill();
    append_with_acks_1(&kafka, "b");
    // The high watermark is recorded in the log after 1 s.
    std::thread::sleep(Duration::from_secs(4));
    for _ in 0..3 {
        // The restarts clear the high watermark from the brokers' memory.
        let former = leader();
        cluster.node_mut(former).kill();
        cluster.node_mut(former).start();
        assert_eq!(kafka.end(TOPIC, 0), 1);
        assert_eq!(values(&kafka), ["a"]);
    }

    cluster.node_mut(away).start();
    eventually("the record", || (kafka.end(TOPIC, 0) == 2).then_some(()));
    assert_eq!(values(&kafka), ["a", "b"]);
    assert_eq!(append(&kafka, "c"), 2);
    cluster.node_mut(leader()).kill();
    assert_eq!(kafka.end(TOPIC, 0), 3, "it has been shown");
}

#[test]
fn a_transaction_ends_while_a_replica_is_down_and_is_visible_when_it_returns() {
    let cluster = start();
    let (stopped, kafka) = follower(&cluster);
    let stable_end = || {
        let mut leader = kafka.leader(TOPIC, 0).expect("a leader");
        let read = fetch(&mut leader, TOPIC, 0, 0, 1 << 20).expect("Fetch");
        read.last_stable_offset
    };
    let mut producer = Producer::start(&kafka, Protocol::Two, "t", 60_000);
    assert_eq!(producer.produce(TOPIC, 0, "a"), code::NONE);
    signal("STOP", stopped);
    assert_eq!(producer.end(true), code::NONE);
    assert_eq!(stable_end(), 0);
    signal("CONT", stopped);
    eventually("the transaction", || (stable_end() == 2).then_some(()));
}
