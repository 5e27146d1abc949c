//! Partitions are reassigned while clients write and read them.

use std::time::Duration;

use serde_json::Value;

use crate::cli;
use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::cluster::corruption::noise;
use crate::cluster::groups::{commit, committed};
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::keyed_writer::KeyedWriter;
use crate::cluster::ledger::{self, Writers};
use crate::cluster::reassignments::{
    ongoing, partitions, start_reassignment, stored_partitions, throttle, try_reassign,
    wait_reassigned,
};
use crate::steps::{ProduceOk, StartBrokers};

mod in_sync;
mod returning;

const TOPIC: &str = "moved";
const PARTITIONS: i32 = 4;

/// Creates the topic on the first three of five brokers.
fn cluster() -> (Cluster, Kafka) {
    let cluster = Cluster::start_with(5, &[]);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, PARTITIONS, &[]);
    start_reassignment(&kafka, TOPIC, PARTITIONS, &[1, 2, 3]);
    wait_reassigned(&kafka, TOPIC);
    (cluster, kafka)
}

fn check_placed(kafka: &Kafka, on: &[i32]) {
    for (index, shown) in partitions(kafka, TOPIC) {
        let replicas: Vec<i32> = shown.replica_nodes.iter().map(|it| it.0).collect();
        assert_eq!(replicas, on, "partition {index}");
        let leader = kafka.wait_leader(TOPIC, index);
        assert!(on.contains(&leader), "partition {index}");
    }
}

#[test]
fn partitions_are_reassigned_and_moved_back_while_producers_write() {
    let (cluster, kafka) = cluster();
    let mut writers = Writers::with_pauses(TOPIC, Duration::from_millis(2));
    (0..PARTITIONS).for_each(|partition| writers.follow(&cluster.bootstrap(), partition));
    writers.wait_started();
    for to in [[4, 5, 3], [2, 1, 3], [5, 1, 4]] {
        start_reassignment(&kafka, TOPIC, PARTITIONS, &to);
        wait_reassigned(&kafka, TOPIC);
        check_placed(&kafka, &to);
        for broker in (1..=5).filter(|broker| !to.contains(broker)) {
            eventually("its data to be deleted", || {
                stored_partitions(&cluster.address(broker), TOPIC)
                    .is_empty()
                    .then_some(())
            });
        }
    }
    let ledgers = writers.stop();
    assert!(ledger::check(&kafka, TOPIC, &ledgers) > 0);
    ledger::wait_in_sync(&cluster.addresses(), &[TOPIC]);
}

#[test]
fn reassignments_are_validated_listed_and_cancelled_as_in_kafka() {
    let (mut cluster, kafka) = cluster();
    const NO_REASSIGNMENT: i16 = 85;
    const INVALID_ASSIGNMENT: i16 = 39;
    let refused = try_reassign(
        &kafka,
        TOPIC,
        &[
            (0, None),
            (1, Some(&[])),
            (2, Some(&[1, 9, 3])),
            (3, Some(&[1, 1, 3])),
            (4, Some(&[1, 2, 3])),
        ],
    );
    let invalid = INVALID_ASSIGNMENT;
    let unknown = code::UNKNOWN_TOPIC_OR_PARTITION;
    assert_eq!(
        refused,
        [NO_REASSIGNMENT, invalid, invalid, invalid, unknown]
    );
    // A dead target blocks only the reassignment.
    cluster.node_mut(5).kill();
    let kafka = Kafka::new(&cluster.bootstrap_without(5));
    start_reassignment(&kafka, TOPIC, 2, &[4, 5, 3]);
    let moving = ongoing(&kafka, TOPIC);
    assert_eq!(moving.keys().copied().collect::<Vec<_>>(), [0, 1]);
    let ids = |ids: &[kafka_protocol::messages::BrokerId]| -> Vec<i32> {
        ids.iter().map(|id| id.0).collect()
    };
    let first = &moving[&0];
    assert_eq!(ids(&first.replicas), [4, 5, 3, 1, 2]);
    assert_eq!(ids(&first.adding_replicas), [4, 5]);
    assert_eq!(ids(&first.removing_replicas), [1, 2]);
    let mut writers = Writers::of(TOPIC);
    writers.follow(&cluster.bootstrap_without(5), 0);
    writers.wait_started();
    // The reassignment must not complete during this time.
    std::thread::sleep(Duration::from_secs(2));
    // Leadership may be moving to the preferred replica of the first reassignment.
    let shown = eventually("a leader with in-sync followers", || {
        let shown = partitions(&kafka, TOPIC).remove(&0)?;
        (shown.leader_id.0 >= 0 && shown.isr_nodes.len() >= 4).then_some(shown)
    });
    assert!([1, 2, 3].contains(&shown.leader_id.0));
    let mut in_sync = ids(&shown.isr_nodes);
    in_sync.sort_unstable();
    assert_eq!(in_sync, [1, 2, 3, 4]);
    assert_eq!(
        try_reassign(&kafka, TOPIC, &[(0, None), (1, None)]),
        [code::NONE; 2]
    );
    assert!(ongoing(&kafka, TOPIC).is_empty());
    check_placed(&kafka, &[1, 2, 3]);
    eventually("broker 4 to delete its replicas", || {
        stored_partitions(&cluster.address(4), TOPIC)
            .is_empty()
            .then_some(())
    });
    assert!(ledger::check(&kafka, TOPIC, &writers.stop()) > 0);
}

/// Fills a partition with enough records that copying takes noticeable time.
pub(crate) fn fill(kafka: &Kafka, partition: i32, batches: u64) {
    for number in 0..batches {
        let value = noise(number, 500_000);
        let batch = Batch::of(&[("k", &value)]).encode();
        kafka.produce_ok(FILLED, partition, batch);
    }
}

pub(crate) const FILLED: &str = "filled";

#[test]
fn killing_brokers_during_a_reassignment_loses_no_records() {
    let mut cluster = Cluster::start_with(5, &[]);
    let kafka = cluster.kafka();
    kafka.create(FILLED, 2, &[]);
    start_reassignment(&kafka, FILLED, 2, &[1, 2, 3]);
    wait_reassigned(&kafka, FILLED);
    (0..2).for_each(|partition| fill(&kafka, partition, 16));
    let mut writers = Writers::with_pauses(FILLED, Duration::from_millis(2));
    (0..2).for_each(|partition| writers.follow(&cluster.bootstrap(), partition));
    writers.wait_started();
    // At this rate, copying the 8 MB would take 80 s.
    throttle(&kafka, FILLED, 100_000);
    start_reassignment(&kafka, FILLED, 2, &[4, 5, 3]);
    eventually("the new replicas to be created", || {
        let is_there = |broker| stored_partitions(&cluster.address(broker), FILLED) == [0, 1];
        (4..=5).all(is_there).then_some(())
    });
    let leader = kafka.wait_leader(FILLED, 0);
    assert!([1, 2, 3].contains(&leader), "the old ones lead: {leader}");
    let controller = kafka.metadata(&[]).expect("Metadata").controller_id.0;
    for broker in [leader, 4, controller] {
        cluster.node_mut(broker).kill();
        std::thread::sleep(Duration::from_secs(1));
        cluster.start_and_wait([broker]);
        assert_eq!(ongoing(&kafka, FILLED).len(), 2, "still in progress");
    }
    throttle(&kafka, FILLED, 1 << 40);
    wait_reassigned(&kafka, FILLED);
    let ledgers = writers.stop();
    ledger::wait_in_sync(&cluster.addresses(), &[FILLED]);
    for shown in partitions(&kafka, FILLED).values() {
        let replicas: Vec<i32> = shown.replica_nodes.iter().map(|it| it.0).collect();
        assert_eq!(replicas, [4, 5, 3]);
    }
    // The records that precede the writers' records have a different format.
    for ledger in &ledgers {
        let records = kafka.read_all(FILLED, ledger.partition);
        let (filled, written) = records.split_at(16);
        assert!(
            (0..)
                .zip(filled)
                .all(|(number, it)| it.value == noise(number, 500_000).as_bytes())
        );
        let acked = ledger.acked.len() * ledger::BATCH_RECORDS as usize;
        assert!(written.len() >= acked, "{} of {acked}", written.len());
        let first = ledger.acked.first().expect("a batch");
        assert_eq!(first.offset, 16);
        for (record, number) in written.iter().zip(0..) {
            let key = format!("{}-{number}", ledger.writer);
            assert_eq!(record.key, key.as_bytes(), "once and in order");
        }
    }
}

#[test]
fn cancelling_a_reassignment_during_the_copy_keeps_the_original_replicas() {
    let cluster = Cluster::start_with(6, &[]);
    let kafka = cluster.kafka();
    kafka.create(FILLED, 2, &[]);
    start_reassignment(&kafka, FILLED, 2, &[1, 2, 3]);
    wait_reassigned(&kafka, FILLED);
    (0..2).for_each(|partition| fill(&kafka, partition, 8));
    // At this rate, copying the 4 MB would take 40 s.
    throttle(&kafka, FILLED, 100_000);
    start_reassignment(&kafka, FILLED, 2, &[4, 5, 6]);
    eventually("the new replicas to be there", || {
        let is_there = |broker| stored_partitions(&cluster.address(broker), FILLED) == [0, 1];
        (4..=6).all(is_there).then_some(())
    });
    let cancelled = try_reassign(&kafka, FILLED, &[(0, None), (1, None)]);
    assert_eq!(cancelled, [code::NONE; 2]);
    for broker in 4..=6 {
        eventually("what was copied to be deleted", || {
            let held = stored_partitions(&cluster.address(broker), FILLED);
            held.is_empty().then_some(())
        });
    }
    for (partition, shown) in partitions(&kafka, FILLED) {
        let replicas: Vec<i32> = shown.replica_nodes.iter().map(|it| it.0).collect();
        assert_eq!(replicas, [1, 2, 3]);
        assert_eq!(kafka.read_all(FILLED, partition).len(), 8);
    }
}

#[test]
fn a_compacted_topic_is_reassigned_with_its_remaining_records() {
    let cluster = Cluster::start_with(5, &["--log-cleaner-backoff-ms=50"]);
    let kafka = cluster.kafka();
    let compacted = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "1"),
    ];
    kafka.create(TOPIC, 1, &compacted);
    start_reassignment(&kafka, TOPIC, 1, &[1, 2, 3]);
    wait_reassigned(&kafka, TOPIC);
    let mut writers = KeyedWriter::all(TOPIC, 1, || cluster.kafka());
    let writer = &mut writers[0];
    let mut write = |round: usize| {
        for key in 0..50 {
            let value = (key % 5 > 0).then(|| format!("{key} {round}"));
            writer.write(format!("key-{key}"), value);
        }
    };
    (0..4).for_each(&mut write);
    for to in [[4, 5, 3], [2, 1, 4], [3, 5, 2]] {
        start_reassignment(&kafka, TOPIC, 1, &to);
        write(to[0] as usize * 10);
        wait_reassigned(&kafka, TOPIC);
        check_placed(&kafka, &to);
    }
    writers[0].check(&kafka);
}

/// The output of `drave topic reassign --status`.
fn status(cluster: &Cluster, topic: &str, without: i32) -> Value {
    let output = cli::run_at(
        &cluster.bootstrap_without(without),
        &["topic", "reassign", topic, "--status", "--output", "json"],
    );
    let errors = String::from_utf8_lossy(&output.stderr);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("no JSON: {errors}"))
}

#[test]
fn a_full_or_dead_reassignment_target_is_reported() {
    let (mut cluster, kafka) = cluster();
    fill_small(&kafka);
    cluster.node_mut(5).terminate();
    cluster
        .node_mut(5)
        .set_flag("disk-reserve-bytes", &(1u64 << 60).to_string());
    cluster.start_and_wait([5]);
    start_reassignment(&kafka, TOPIC, 1, &[4, 5, 3]);
    let waits_for = |cluster: &Cluster, what: &str| {
        eventually(what, || {
            let shown = status(cluster, TOPIC, 5);
            let reasons = shown[0]["waits_for"].as_array()?.clone();
            let mut reasons = reasons.iter().filter_map(Value::as_str);
            reasons.any(|reason| reason.contains(what)).then_some(())
        });
    };
    waits_for(&cluster, "broker 5: the disk");
    cluster.node_mut(5).kill();
    waits_for(&cluster, "broker 5 is down");
    cluster.node_mut(5).set_flag("disk-reserve-bytes", "0");
    cluster.node_mut(5).start();
    wait_reassigned(&kafka, TOPIC);
}

/// Writes more than a broker with a full disk accepts.
fn fill_small(kafka: &Kafka) {
    let batch = Batch::of(&[("k", &noise(1, 100_000))]).encode();
    kafka.produce_ok(TOPIC, 0, batch);
}

#[test]
fn a_drained_broker_can_be_unregistered() {
    let mut cluster = Cluster::start_with(4, &[]);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, PARTITIONS, &[]);
    let groups: Vec<_> = (0..8).map(|number| format!("group-{number}")).collect();
    for (offset, group) in (1..).zip(&groups) {
        commit(&kafka, TOPIC, group, offset, "before");
    }
    let mut writers = Writers::with_pauses(TOPIC, Duration::from_millis(2));
    let bootstrap = cluster.bootstrap_without(1);
    (0..PARTITIONS).for_each(|partition| writers.follow(&bootstrap, partition));
    writers.wait_started();
    let run = |arguments: &[&str]| {
        let output = cli::run_at(&bootstrap, &[arguments, &["--timeout", "60"]].concat());
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {errors}");
    };
    run(&["cluster", "drain", "1"]);
    eventually("its data to be deleted", || {
        stored_partitions(&cluster.address(1), TOPIC)
            .is_empty()
            .then_some(())
    });
    run(&["cluster", "remove-voter", "1"]);
    cluster.node_mut(1).terminate();
    let kafka = Kafka::new(&bootstrap);
    eventually("the broker to be fenced", || {
        let brokers = kafka.metadata(&[]).ok()?.brokers;
        (brokers.len() == 3).then_some(())
    });
    run(&["cluster", "unregister", "1"]);
    assert!(ledger::check(&kafka, TOPIC, &writers.stop()) > 0);
    for (offset, group) in (1..).zip(&groups) {
        let (found, metadata) = committed(&kafka, TOPIC, group);
        assert_eq!((found, metadata.as_str()), (offset, "before"), "{group}");
    }
}
