//! A broker whose disk is full refuses producers with a retriable error, does everything else, and accepts
//! writes again when there is room. A follower with a full disk does not delay the others, and catches up
//! later.
//!
//! The small disk is a tmpfs, which only root can mount; without it these tests are skipped, with a message.

mod cleaner;
mod deletion;
mod followers;
mod reserve;

use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use crate::cluster::batch::Batch;
use crate::cluster::damage::{files, noise, read_patiently};
use crate::cluster::kafka::{self, Kafka, code, eventually};
use crate::cluster::small_disk::{self, FileSystem, SmallDisk};
use crate::cluster::{self, Cluster};

const DISK_BYTES: u64 = 300 << 20;
/// A twentieth of it.
const RESERVE: u64 = 15 << 20;
/// Free bytes from which on producers are served again.
const SERVED_FROM: u64 = RESERVE / 4 * 5;
const VALUE_BYTES: usize = 900_000;
/// More batches than the disk has room for.
const BATCHES: i64 = 400;

/// Refusals in a row, 100 ms apart, after which the disk counts as full. Logs are deleted within less.
const REFUSALS_MIN: u32 = 25;

/// A cluster with a broker on a small disk.
pub(crate) fn cluster_with_small_disk(count: u16, id: i32) -> Option<(Cluster, SmallDisk)> {
    let (cluster, disk) = small_disk::prepare(count, id, FileSystem::Tmpfs(DISK_BYTES), &[])?;
    Some((cluster.start_all(), disk))
}

fn value(offset: i64) -> String {
    static NOISE: LazyLock<[String; 7]> =
        LazyLock::new(|| std::array::from_fn(|seed| noise(seed as u64, VALUE_BYTES)));
    format!("{offset}:{}", NOISE[offset as usize % 7])
}

/// Fills a partition until batches are refused and stay so: write-ahead logs may make room for a moment. How many were taken, and what the
/// refusal says.
fn fill(kafka: &Kafka, topic: &str, partition: i32, batches: i64) -> (i64, Option<String>) {
    let (mut offset, mut refusals) = (0, 0);
    while offset < batches {
        let batch = Batch::of(&[("k", &value(offset))]).encode();
        let answer = kafka.produce(topic, partition, batch);
        match answer.error_code {
            code::NONE => {
                assert_eq!(answer.base_offset, offset);
                (offset, refusals) = (offset + 1, 0);
            }
            code::KAFKA_STORAGE_ERROR if refusals < REFUSALS_MIN => {
                refusals += 1;
                std::thread::sleep(Duration::from_millis(100));
            }
            code::KAFKA_STORAGE_ERROR => {
                let message = answer.error_message.expect("a reason").to_string();
                return (offset, Some(message));
            }
            error => panic!("offset {offset}: error {error}, {:?}", answer.error_message),
        }
    }
    (batches, None)
}

fn check(kafka: &Kafka, topic: &str, partition: i32, end: i64) {
    let (records, errors) = read_patiently(kafka, topic, partition, end);
    assert!(errors.is_empty(), "{errors:?}");
    for (record, offset) in records.iter().zip(0..) {
        assert!(record.value == value(offset).as_bytes(), "offset {offset}");
    }
}

fn drave(cluster: &Cluster, args: &[&str]) -> String {
    let output = Command::new(cluster::drave())
        .args(args)
        .args(["--bootstrap", &cluster.bootstrap()])
        .output()
        .expect("the built binary starts");
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// What `drave cluster status` says of a broker's disk.
fn free_bytes(cluster: &Cluster, id: usize) -> u64 {
    let status = drave(cluster, &["cluster", "status", "--output", "json"]);
    let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
    let free = &status["brokers"][id - 1]["disk_free_bytes"];
    free.as_u64().expect("a number")
}

#[test]
fn producers_wait_for_room_and_all_else_goes_on() {
    let Some((mut cluster, _disk)) = cluster_with_small_disk(1, 1) else {
        return;
    };
    let kafka = cluster.kafka();
    kafka.create("kept", 1, &[]);
    kafka.create("filler", 1, &[]);
    assert_eq!(fill(&kafka, "kept", 0, 3), (3, None));
    let (taken, refusal) = fill(&kafka, "filler", 0, BATCHES);
    let refusal = refusal.expect("the disk fills up");
    println!("{taken} batches were taken, then: {refusal}");
    assert!(
        refusal.starts_with("the disk of broker 1 has ")
            && refusal.contains("its reserve of 15.0 MiB was reached"),
        "{refusal}"
    );
    let taken_bytes = taken as u64 * VALUE_BYTES as u64;
    assert!(
        taken_bytes > (DISK_BYTES - RESERVE) * 9 / 10,
        "only {taken} batches fit"
    );
    // Nothing will make room by itself, and have producers served for a moment.
    let logs = files(&cluster.node(1).data()).into_iter();
    let logs = logs.filter(|file| file.extension().is_some_and(|it| it == "log"));
    let logs = logs.filter_map(|log| log.metadata().ok());
    let logs_bytes: u64 = logs.map(|log| log.len()).sum();
    assert!(logs_bytes < RESERVE / 4, "{logs_bytes} bytes of logs");
    let mut leader = kafka.leader("kept", 0).expect("a leader");
    let batch = Batch::of(&[("k", &value(3))]).encode();
    let answer = kafka::produce(&mut leader, "kept", 0, batch).expect("Produce");
    assert_eq!(answer.error_code, code::KAFKA_STORAGE_ERROR);
    assert_eq!(cluster.node_mut(1).exit_status(), None);

    // Reads, committed offsets and metadata go on, also after a restart.
    assert!(free_bytes(&cluster, 1) < SERVED_FROM);
    check(&kafka, "filler", 0, taken);
    let consume = [
        "consume",
        "kept",
        "--group",
        "readers",
        "--from-beginning",
        "--print-offset",
    ];
    let read = |count: &str| {
        drave(
            &cluster,
            &[&consume[..], &["--max-messages", count]].concat(),
        )
    };
    assert!(read("1").starts_with('0'));
    assert!(
        read("1").starts_with('1'),
        "the group's offset was committed"
    );
    assert!(drave(&cluster, &["cluster", "status"]).contains("DISK FREE"));
    cluster.node_mut(1).kill();
    cluster.node_mut(1).start();
    cluster.wait_ready();
    kafka.wait_leaders("kept", 1);
    check(&kafka, "kept", 0, 3);

    // Deletion works too, and makes room.
    kafka.delete("filler");
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let mut leader = kafka.leader("kept", 0).expect("a leader");
        let batch = Batch::of(&[("k", &value(3))]).encode();
        let answer = kafka::produce(&mut leader, "kept", 0, batch).expect("Produce");
        match answer.error_code {
            code::NONE => break assert_eq!(answer.base_offset, 3),
            error => assert!(code::RETRIABLE.contains(&error), "error {error}"),
        }
        assert!(
            Instant::now() < deadline,
            "still refused: {:?}",
            answer.error_message
        );
        std::thread::sleep(Duration::from_millis(200));
    }
    check(&kafka, "kept", 0, 4);
}

#[test]
fn a_follower_without_room_holds_nobody_up_and_catches_up_later() {
    let full = 3;
    let Some((mut cluster, _disk)) = cluster_with_small_disk(3, full) else {
        return;
    };
    let kafka = cluster.kafka();
    kafka.create("wide", 3, &[]);
    let leaders = kafka.leaders("wide").expect("leaders");
    let (partition, _) = leaders
        .iter()
        .find(|(_, leader)| **leader != full)
        .expect("another leader");
    assert_eq!(fill(&kafka, "wide", *partition, BATCHES), (BATCHES, None));
    assert_eq!(cluster.node_mut(full).exit_status(), None);
    let in_sync = |topic: &str, partition: i32| {
        let metadata = kafka.metadata(&[topic]).ok()?;
        let found = metadata.topics[0].partitions.iter();
        let mut found = found.filter(|found| found.partition_index == partition);
        found.next().map(|found| found.isr_nodes.len())
    };
    // The other two brokers have acknowledged the batches, so the follower may still be behind.
    eventually("the follower's disk to be full", || {
        (free_bytes(&cluster, full as usize) < RESERVE).then_some(())
    });
    // The follower is alive and accepts small entries.
    assert_eq!(kafka.metadata(&[]).expect("metadata").brokers.len(), 3);
    kafka.create("small", 1, &[]);
    let small = Batch::of(&[("k", "v")]).encode();
    eventually("a small record to be everywhere", || {
        let produced = kafka.produce("small", 0, small.clone());
        (produced.error_code == code::NONE && in_sync("small", 0) == Some(3)).then_some(())
    });
    kafka.delete("wide");
    kafka.create("next", 1, &[]);
    eventually("the follower to take records again", || {
        let produced = kafka.produce("next", 0, Batch::of(&[("k", &value(0))]).encode());
        (produced.error_code == code::NONE && in_sync("next", 0) == Some(3)).then_some(())
    });
    assert_eq!(cluster.node_mut(full).exit_status(), None);
}
