//! A broker with a full disk refuses producers with a retriable error, serves all other requests,
//! and accepts writes again when space is freed. A follower with a full disk does not delay the
//! other replicas, and catches up later.
//!
//! The small disk is a tmpfs, which only root can mount; otherwise these tests are skipped, with a
//! message.

mod cleaner;
mod compacted_replicas;
mod deletion;
mod followers;
mod reserve;
mod table;

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use crate::cli;
use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::cluster::corruption::{files, noise, read_with_retries};
use crate::cluster::kafka::{self, Kafka, code, eventually};
use crate::cluster::small_disk::{self, FileSystem, SmallDisk};
use crate::steps::StartBrokers;

const DISK_BYTES: u64 = 300 << 20;
/// 5% of the disk.
const RESERVE: u64 = 15 << 20;
/// Free bytes at which the broker accepts producers again.
const SERVED_FROM: u64 = RESERVE / 4 * 5;
const VALUE_BYTES: usize = 900_000;
/// More batches than fit on the disk.
const BATCHES: i64 = 400;

/// Consecutive refusals, 100 ms apart, after which the disk counts as full. This leaves the broker
/// enough time to delete its write-ahead logs.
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

/// Fills a partition until batches are refused persistently, since deleting write-ahead logs can
/// free space briefly. Returns the number of accepted batches and the error message.
fn fill(kafka: &Kafka, topic: &str, partition: i32, batches: i64) -> (i64, Option<String>) {
    let (mut offset, mut refusals) = (0, 0);
    while offset < batches {
        let batch = Batch::of(&[("k", &value(offset))]).encode();
        let response = kafka.produce(topic, partition, batch);
        match response.error_code {
            code::NONE => {
                assert_eq!(response.base_offset, offset);
                (offset, refusals) = (offset + 1, 0);
            }
            code::KAFKA_STORAGE_ERROR if refusals < REFUSALS_MIN => {
                refusals += 1;
                std::thread::sleep(Duration::from_millis(100));
            }
            code::KAFKA_STORAGE_ERROR => {
                let message = response.error_message.expect("a reason").to_string();
                return (offset, Some(message));
            }
            error => panic!(
                "offset {offset}: error {error}, {:?}",
                response.error_message
            ),
        }
    }
    (batches, None)
}

fn check(kafka: &Kafka, topic: &str, partition: i32, end: i64) {
    let (records, errors) = read_with_retries(kafka, topic, partition, end);
    assert!(errors.is_empty(), "{errors:?}");
    for (record, offset) in records.iter().zip(0..) {
        assert!(record.value == value(offset).as_bytes(), "offset {offset}");
    }
}

fn drave(cluster: &Cluster, args: &[&str]) -> String {
    let output = cli::run_at(&cluster.bootstrap(), args);
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// A broker's free disk space according to `drave cluster status`.
fn free_bytes(cluster: &Cluster, id: usize) -> u64 {
    let status = drave(cluster, &["cluster", "status", "--output", "json"]);
    let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
    let free = &status["brokers"][id - 1]["disk_free_bytes"];
    free.as_u64().expect("a number")
}

#[test]
fn a_full_disk_refuses_producers_and_serves_all_other_requests() {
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
    // Deleting the write-ahead logs would not free enough space to accept producers again.
    let logs = files(&cluster.node(1).data()).into_iter();
    let logs = logs.filter(|file| file.extension().is_some_and(|it| it == "log"));
    let logs = logs.filter_map(|log| log.metadata().ok());
    let logs_bytes: u64 = logs.map(|log| log.len()).sum();
    assert!(logs_bytes < RESERVE / 4, "{logs_bytes} bytes of logs");
    let mut leader = kafka.leader("kept", 0).expect("a leader");
    let batch = Batch::of(&[("k", &value(3))]).encode();
    let response = kafka::produce(&mut leader, "kept", 0, batch).expect("Produce");
    assert_eq!(response.error_code, code::KAFKA_STORAGE_ERROR);
    assert_eq!(cluster.node_mut(1).exit_status(), None);

    // Reads, offset commits and metadata still work, also after a restart.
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
    cluster.restart_and_wait(1);
    kafka.wait_leaders("kept", 1);
    check(&kafka, "kept", 0, 3);

    // Deletion works too, and frees space.
    kafka.delete("filler");
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let mut leader = kafka.leader("kept", 0).expect("a leader");
        let batch = Batch::of(&[("k", &value(3))]).encode();
        let response = kafka::produce(&mut leader, "kept", 0, batch).expect("Produce");
        match response.error_code {
            code::NONE => break assert_eq!(response.base_offset, 3),
            error => assert!(code::RETRIABLE.contains(&error), "error {error}"),
        }
        assert!(
            Instant::now() < deadline,
            "still refused: {:?}",
            response.error_message
        );
        std::thread::sleep(Duration::from_millis(200));
    }
    check(&kafka, "kept", 0, 4);
}

#[test]
fn a_full_follower_does_not_block_writes_and_catches_up_later() {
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
