//! Corrupt records on one broker's disk are never served, are logged with file, group and index,
//! and are repaired from the other replicas.

use std::time::Duration;

use drave_storage::{Engine, EngineOptions, LogStore};

use crate::cluster::batch::Batch;
use crate::cluster::corruption::{self, journal_files, noise, read_with_retries};
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::reassignments::{partitions, start_reassignment, wait_reassigned};
use crate::cluster::{self, Cluster};
use crate::steps::{ProduceOk, StartBrokers};

const VALUE_BYTES: usize = 300_000;
/// More than one checkpoint interval, so that a starting broker does not read the oldest records.
const RECORDS: i64 = 80;

fn value(offset: i64) -> String {
    noise(offset as u64 + 1, VALUE_BYTES)
}

fn produce(kafka: &Kafka, topic: &str, offsets: std::ops::Range<i64>) {
    for offset in offsets {
        kafka.produce_at(
            topic,
            0,
            Batch::of(&[("k", &value(offset))]).encode(),
            offset,
        );
    }
}

/// Reads and compares all records; returns the retriable errors.
fn check(kafka: &Kafka, topic: &str) -> Vec<i16> {
    let (records, errors) = read_with_retries(kafka, topic, 0, RECORDS);
    for (record, offset) in records.iter().zip(0..) {
        assert!(record.value == value(offset).as_bytes(), "offset {offset}");
    }
    errors
}

/// Kills a broker, restarts it, and kills it again once it is ready.
fn stop_after_a_start(cluster: &mut Cluster, id: i32) {
    cluster.restart_and_wait(id);
    cluster.node_mut(id).kill();
}

/// Returns the lines of a broker's log that contain all of these words.
fn logged(cluster: &Cluster, id: i32, words: &[&str]) -> Vec<String> {
    let log = std::fs::read_to_string(cluster.node(id).log()).expect("a log");
    let has = |line: &&str| words.iter().all(|word| line.contains(word));
    log.lines().filter(has).map(str::to_owned).collect()
}

/// Waits until this broker leads the partition again, and all replicas are in sync.
fn wait_led_by(cluster: &Cluster, topic: &str, id: i32) {
    let kafka = Kafka::new(&cluster.address(id));
    eventually("the restarted broker to lead", || {
        let metadata = kafka.metadata(&[topic]).ok()?;
        let partition = &metadata.topics[0].partitions[0];
        (partition.leader_id.0 == id && partition.isr_nodes.len() == 3).then_some(())
    });
}

#[test]
fn a_leader_serves_no_corrupt_data_and_repairs_it_from_other_replicas() {
    let mut cluster = Cluster::start();
    let topic = "rotten";
    let kafka = cluster.kafka();
    kafka.create(topic, 1, &[]);
    produce(&kafka, topic, 0..RECORDS);
    // Only the preferred replica leads again after a restart.
    let leader = partitions(&kafka, topic)[&0].replica_nodes[0].0;
    wait_led_by(&cluster, topic, leader);
    stop_after_a_start(&mut cluster, leader);

    // Corrupt one entry that only fetches read, and one that is replayed at startup.
    let data = cluster.node(leader).data();
    let file = corruption::flip_payload(&data, &value(3)[..40]);
    corruption::flip_payload(&data, &value(RECORDS - 2)[..40]);
    cluster.start_and_wait([leader]);
    wait_led_by(&cluster, topic, leader);
    check(&kafka, topic);
    let lines = logged(&cluster, leader, &["ERROR", "found a corrupt entry"]);
    assert_eq!(lines.len(), 2, "{lines:#?}");
    assert!(
        lines
            .iter()
            .all(|line| line.contains("group=g") && line.contains("index=")),
        "{lines:#?}"
    );
    assert!(
        lines.iter().any(|line| line.contains(&file)),
        "{file}: {lines:#?}"
    );
    // An entry is readable before its repair is logged.
    let repairs = eventually("both repairs to be logged", || {
        let repairs = logged(&cluster, leader, &["repaired corrupt entries"]).len();
        (repairs >= 2).then_some(repairs)
    });
    assert_eq!(repairs, 2);

    // Truncate every file to half its size.
    cluster.node_mut(leader).kill();
    for path in journal_files(&data) {
        let bytes = path.metadata().expect("a file").len();
        corruption::cut(&path, bytes / 2);
    }
    cluster.start_and_wait([leader]);
    wait_led_by(&cluster, topic, leader);
    check(&kafka, topic);

    // The repaired entries are on the broker's disk, so it serves them without the other replicas.
    assert!(cluster.node_mut(leader).terminate().success());
    let store = Engine::open(&data.join("store"), EngineOptions::default()).expect("the store");
    let mut entries = 0;
    for group in store.groups().expect("groups") {
        let log = store.log(group).expect("a group");
        let state = log.state();
        let (mut next, end) = (state.first_index(), state.next_index());
        while next < end {
            let read = log.read(next, end, 8 << 20);
            let read = read.unwrap_or_else(|error| panic!("{error}"));
            next = read.last().expect("an entry").index + 1;
            entries += read.len();
        }
    }
    assert!(entries as i64 > RECORDS, "{entries} entries");
}

#[test]
fn an_entry_without_an_intact_replica_is_unreadable_and_other_entries_are_served() {
    let mut cluster = Cluster::start_with(1, &[]);
    let topic = "alone";
    let kafka = cluster.kafka();
    kafka.create(topic, 1, &[]);
    produce(&kafka, topic, 0..RECORDS);
    stop_after_a_start(&mut cluster, 1);
    corruption::flip_payload(&cluster.node(1).data(), &value(9)[..40]);
    cluster.start_and_wait([1]);
    kafka.wait_leaders(topic, 1);
    // The first responses may be retriable errors, while the broker requests the entry from other
    // replicas.
    let read_from = |offset: i64| {
        eventually("a response", || {
            let mut leader = kafka.leader(topic, 0).ok()?;
            let data = cluster::kafka::fetch(&mut leader, topic, 0, offset, 1 << 20).ok()?;
            match data.error_code {
                code::NONE => Some(cluster::batch::records(&data.records.unwrap_or_default())),
                code::KAFKA_STORAGE_ERROR => None,
                error => panic!("error {error}"),
            }
        })
    };
    for offset in [0, 8, 10, RECORDS - 1] {
        let records = read_from(offset);
        let first = &records[0];
        assert_eq!(first.offset, offset);
        assert!(first.value == value(offset).as_bytes(), "offset {offset}");
        assert!(records.iter().all(|record| record.offset != 9));
    }
    for _ in 0..5 {
        assert_eq!(
            kafka.fetch(topic, 0, 9).error_code,
            code::KAFKA_STORAGE_ERROR
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    produce(&kafka, topic, RECORDS..RECORDS + 1);
    assert_eq!(
        logged(&cluster, 1, &["no live replica has a valid copy"]).len(),
        1
    );
}

/// Creates a topic whose only replica, on broker 1, has 200 records of an idempotent producer. The
/// record at offset 9 is corrupt.
fn lose_a_record(topic: &str) -> Cluster {
    let mut cluster = Cluster::start_with(3, &["--pack-interval-ms=0"]);
    let kafka = cluster.kafka();
    kafka.create(topic, 1, &[]);
    start_reassignment(&kafka, topic, 1, &[1]);
    wait_reassigned(&kafka, topic);
    for sequence in 0..200 {
        kafka.produce_ok(topic, 0, small_batch(sequence));
    }
    assert!(cluster.node_mut(1).terminate().success());
    corruption::flip_payload(&cluster.node(1).data(), &noise(9, 40));
    cluster.start_and_wait([1]);
    kafka.wait_leaders(topic, 1);
    cluster
}

fn small_batch(sequence: i32) -> Vec<u8> {
    Batch::of(&[("k", &noise(sequence as u64, 2_000))])
        .by(7, 0, sequence)
        .encode()
}

/// Waits until only broker 2 has the partition, and checks its records and its producer state.
fn check_moved(kafka: &Kafka, topic: &str) {
    wait_reassigned(kafka, topic);
    eventually("broker 2 to lead", || {
        (kafka.wait_leader(topic, 0) == 2).then_some(())
    });
    let records = kafka
        .read_all(topic, 0)
        .into_iter()
        .map(|it| (it.offset as u64, it.value));
    assert!(records.eq((10..200).map(|offset| (offset, noise(offset, 2_000).into_bytes()))));
    assert_eq!(
        kafka.produce(topic, 0, small_batch(198)).base_offset,
        198,
        "a duplicate"
    );
    assert_eq!(kafka.produce(topic, 0, small_batch(200)).base_offset, 200);
}

#[test]
fn a_lost_entry_shows_in_health_until_it_is_deleted_and_purged() {
    let cluster = lose_a_record("lost");
    let (kafka, node) = (cluster.kafka(), cluster.node(1));
    eventually("a stuck task", || {
        cluster::kafka::fetch(&mut kafka.leader("lost", 0).ok()?, "lost", 0, 9, 1 << 20).ok()?;
        node.get("/health")
            .contains("in lost-0: no live replica has a valid copy")
            .then_some(())
    });
    assert_eq!(kafka.delete_before("lost", 10), (code::NONE, 10));
    eventually("the purge", || {
        (node.metric("drave_tasks_stuck") == 0.0).then_some(())
    });
    start_reassignment(&kafka, "lost", 1, &[2]);
    check_moved(&kafka, "lost");
}

#[test]
fn a_reassignment_blocked_by_a_lost_entry_resumes_when_the_entry_is_deleted() {
    let cluster = lose_a_record("lost");
    let kafka = cluster.kafka();
    start_reassignment(&kafka, "lost", 1, &[2]);
    eventually("the copy to reach the entry", || {
        logged(&cluster, 1, &["no live replica has a valid copy"]).pop()
    });
    assert_eq!(kafka.delete_before("lost", 10), (code::NONE, 10));
    check_moved(&kafka, "lost");
}
