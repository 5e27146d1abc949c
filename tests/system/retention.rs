//! Retention by time, by size and by DeleteRecords on every replica, and the space that it frees.

use std::path::Path;
use std::time::Duration;

use crate::cluster::batch::{self, Batch};
use crate::cluster::corruption::noise;
use crate::cluster::groups::{commit, committed};
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::reassignments::partition_sizes;
use crate::cluster::{self, Cluster};
use crate::mirror::operator::wait_for_metadata;
use crate::share_groups::another;
use crate::steps::{ProduceOk, StartBrokers};

/// The ListOffsets timestamp for the log start offset.
const EARLIEST: i64 = -2;
const VALUE_BYTES: usize = 900_000;

fn value(offset: i64) -> String {
    noise(offset as u64, VALUE_BYTES)
}

/// Bytes of the journal in a data directory.
fn journal_bytes(data: &Path) -> u64 {
    let entries = std::fs::read_dir(data).expect("a data directory");
    let size = |entry: std::fs::DirEntry| match entry.path() {
        path if path.is_dir() => journal_bytes(&path),
        path if path.extension().is_some_and(|kind| kind == "journal") => {
            // The file may have been deleted since it was listed.
            entry.metadata().map_or(0, |metadata| metadata.len())
        }
        _ => 0,
    };
    entries.flatten().map(size).sum()
}

#[test]
fn delete_records_advances_the_log_start_offset() {
    let kafka = cluster::shared().kafka();
    let topic = format!("deleted-{}", batch::now_ms());
    kafka.create(&topic, 1, &[]);
    for round in 0..10 {
        let records = [("k", "a"), ("k", "b"), ("k", "c")];
        let produced = kafka.produce(&topic, 0, Batch::of(&records).encode());
        assert_eq!(produced.base_offset, round * 3);
    }
    assert_eq!(kafka.delete_before(&topic, 31).0, code::OFFSET_OUT_OF_RANGE);
    assert_eq!(kafka.delete_before(&topic, -2).0, code::OFFSET_OUT_OF_RANGE);
    assert_eq!(kafka.delete_before(&topic, 7), (code::NONE, 7));
    assert_eq!(kafka.delete_before(&topic, 5), (code::NONE, 7));
    assert_eq!(kafka.offset(&topic, 0, EARLIEST).offset, 7);
    assert_eq!(
        kafka.fetch(&topic, 0, 6).error_code,
        code::OFFSET_OUT_OF_RANGE
    );
    let fetched = kafka.fetch(&topic, 0, 7);
    assert_eq!(
        (fetched.error_code, fetched.log_start_offset),
        (code::NONE, 7)
    );
    // The response has the whole batch that contains the offset, as in Kafka.
    let first = batch::batches(&fetched.records.unwrap_or_default())[0]
        .0
        .base_offset;
    assert_eq!(first, 6);
    assert_eq!(kafka.delete_before(&topic, -1), (code::NONE, 30));
    assert_eq!(
        (
            kafka.offset(&topic, 0, EARLIEST).offset,
            kafka.end(&topic, 0)
        ),
        (30, 30)
    );
    let produced = kafka.produce(&topic, 0, Batch::of(&[("k", "d")]).encode());
    assert_eq!((produced.base_offset, produced.log_start_offset), (30, 30));
    assert_eq!(kafka.fetch(&topic, 0, 30).error_code, code::NONE);
}

#[test]
fn a_new_group_starts_at_the_records_that_are_retained_for_it() {
    let cluster = Cluster::start_with(1, &[]);
    wait_for_metadata(&cluster);
    let kafka = cluster.kafka();
    // The share group has the name of the topic.
    kafka.create("kept", 1, &[("retention.groups", "listed,kept")]);
    kafka.produce_ok("kept", 0, Batch::of(&[("k", "v"); 10]).encode());
    let trimmed = cluster.cli(1, "topic trim kept --before-offset 3 --yes");
    assert!(trimmed.status.success(), "{trimmed:?}");

    assert_eq!(committed(&kafka, "kept", "listed").0, 3);
    assert_eq!(committed(&kafka, "kept", "unlisted").0, -1);
    for (offset, expected) in [(7, 7), (-1, 3)] {
        commit(&kafka, "kept", "listed", offset, "");
        assert_eq!(committed(&kafka, "kept", "listed").0, expected);
    }
    let acquired = another(&kafka, "kept", "worker").acquire(5_000);
    assert_eq!(acquired, [(3, 9, 1)]);
}

#[test]
fn records_written_after_the_log_was_emptied_survive_a_restart() {
    let mut cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    let topic = "emptied";
    kafka.create(topic, 1, &[]);
    let produce = |value: &str| {
        kafka.produce_ok(topic, 0, Batch::of(&[("k", value)]).encode());
    };
    // The last large batch passes the first checkpoint. The small batches share an offset index
    // entry.
    let large = noise(1, VALUE_BYTES);
    (0..19).for_each(|_| produce(&large));
    (0..10).for_each(|_| produce("old"));
    assert_eq!(kafka.delete_before(topic, -1), (code::NONE, 29));
    (29..50).for_each(|offset| produce(&offset.to_string()));
    eventually("the log to be purged", || {
        (partition_sizes(&cluster.address(1), topic)[&0] < VALUE_BYTES as i64 * 2).then_some(())
    });
    assert!(cluster.node_mut(1).terminate().success());
    cluster.start_and_wait([1]);
    kafka.wait_leaders(topic, 1);
    let records = kafka.read_all(topic, 0);
    assert_eq!(records.len(), 21);
    for record in records {
        assert_eq!(record.value, record.offset.to_string().as_bytes());
    }
}

#[test]
fn a_leader_whose_clock_is_days_ahead_deletes_no_recent_records() {
    let mut cluster = Cluster::start_with(3, &["--log-retention-check-interval-ms=1000"]);
    cluster.node_mut(1).terminate();
    cluster.node_mut(1).set_clock_ahead("+9d");
    cluster.start_and_wait([1]);
    let kafka = cluster.kafka();
    let topic = "fresh";
    kafka.create(topic, 6, &[("retention.ms", "604800000")]);
    let led = eventually("the broker with the wrong clock to lead", || {
        let leaders = kafka.leaders(topic).ok()?;
        let led = leaders.iter().find(|(_, broker)| **broker == 1);
        led.map(|(partition, _)| *partition)
    });
    kafka.produce_at(topic, led, Batch::of(&[("k", "new")]).encode(), 0);
    let ahead = r#"drave_clock_ahead_seconds{broker="1"} "#;
    eventually("another broker to see the clock", || {
        let metrics = cluster.node(2).metrics();
        let line = metrics.lines().find_map(|line| line.strip_prefix(ahead))?;
        (line.parse::<i64>().ok()? > 8 * 86_400).then_some(())
    });
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(kafka.leaders(topic).expect("leaders")[&led], 1);
    assert_eq!(kafka.offset(topic, led, EARLIEST).offset, 0);
    let log = std::fs::read_to_string(cluster.node(2).log()).expect("a log");
    let warnings = log.matches("a broker's clock is skewed").count();
    assert_eq!(warnings, 1, "the warning is logged once");
}

/// A replica that missed the purge of the log's start resumes from a checkpoint, and can lead.
#[test]
fn retention_limits_the_log_size_and_a_replica_that_was_down_catches_up() {
    const KEPT_BYTES: u64 = 16 << 20;
    const RECORDS: i64 = 170;
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    let topic = "sized";
    kafka.create(topic, 1, &[("retention.bytes", &KEPT_BYTES.to_string())]);
    let produce = |offset: i64| {
        kafka.produce_at(
            topic,
            0,
            Batch::of(&[("k", &value(offset))]).encode(),
            offset,
        );
    };
    (0..5).for_each(produce);
    let leader = kafka.leaders(topic).expect("leaders")[&0];
    let down = (1..=3).find(|id| *id != leader).expect("a follower");
    cluster.node_mut(down).kill();
    (5..RECORDS).for_each(produce);
    let start = eventually("old records to go", || {
        let start = kafka.offset(topic, 0, EARLIEST).offset;
        let bytes = (RECORDS - start) as u64 * VALUE_BYTES as u64;
        // Above this size, retention would advance the log start offset during the reads below.
        (bytes <= KEPT_BYTES + KEPT_BYTES / 4).then_some(start)
    });
    assert!((RECORDS - start) as u64 * VALUE_BYTES as u64 >= KEPT_BYTES - VALUE_BYTES as u64);
    assert_eq!(
        kafka.fetch(topic, 0, start - 1).error_code,
        code::OFFSET_OUT_OF_RANGE
    );
    eventually("space to come back", || {
        let used = journal_bytes(&cluster.node(leader).data());
        (used < RECORDS as u64 * VALUE_BYTES as u64 * 4 / 5).then_some(())
    });

    cluster.start_and_wait([down]);
    eventually("the replica to catch up", || {
        let others: Vec<i32> = (1..=3).filter(|id| *id != leader).collect();
        let isr = kafka.metadata(&[topic]).ok()?.topics[0].partitions[0]
            .isr_nodes
            .clone();
        others
            .iter()
            .all(|id| isr.iter().any(|node| node.0 == *id))
            .then_some(())
    });
    // Only the replica that was down and one other replica stay up. A quorum needs both, and either
    // may lead.
    cluster.node_mut(leader).kill();
    let kafka = Kafka::new(&cluster.address(down));
    eventually("another leader", || {
        let now = *kafka.leaders(topic).ok()?.get(&0)?;
        (now >= 0 && now != leader).then_some(())
    });
    let kafka = cluster.kafka();
    let start = kafka.offset(topic, 0, EARLIEST).offset;
    let records = kafka.read_all(topic, 0);
    assert_eq!(records.len() as i64, RECORDS - start);
    for (record, offset) in records.iter().zip(start..) {
        assert_eq!(record.offset, offset);
        assert!(record.value == value(offset).as_bytes(), "offset {offset}");
    }
}
