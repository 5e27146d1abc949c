//! Data directories of three brokers from the last version without feature levels. In that cluster,
//! retention had trimmed a log, and a broker had lost its disk.

use std::fs;
use std::path::{Path, PathBuf};

use drave_metadata::state::feature_level::BASELINE;

use super::{TOPIC, assert_intact, crash_while_starting, fill, level, pack, unpack};
use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::ledger::wait_in_sync;
use crate::steps::{ProduceOk, StartBrokers};

/// Environment variable with the path of the last binary without feature levels, which
/// `scripts/earlier fdec004` builds. If it is set, the test first rewrites the directories.
const BEFORE_LEVELS: &str = "TEST_BEFORE_LEVELS";
pub(super) const TRIMMED: &str = "trimmed";
/// Number of records in the trimmed log, including the deleted ones.
const RECORDS: i64 = 50;
const DELETED: i64 = 40;
const VALUE_BYTES: usize = 900_000;
/// The broker that has lost its disk.
const WIPED: i32 = 3;
/// The ListOffsets timestamp for the log start offset.
const EARLIEST: i64 = -2;

fn archive(broker: i32) -> PathBuf {
    PathBuf::from(format!("tests/levels/before/{broker}.tar.gz"))
}

fn value(offset: i64) -> String {
    format!("{offset}:{}", "0".repeat(VALUE_BYTES))
}

/// Writes the directories with the old binary.
fn keep(program: &Path) {
    let mut cluster = Cluster::start_binary(program, 3);
    let kafka = cluster.kafka();
    kafka.create(TRIMMED, 1, &[("retention.ms", "-1")]);
    let append = |offset: i64| {
        let mut batch = Batch::of(&[("k", &value(offset))]);
        // This timestamp is in the past for every broker.
        batch.base_timestamp = 1;
        kafka.produce_at(TRIMMED, 0, batch.encode(), offset);
    };
    (0..DELETED).for_each(append);
    assert_eq!(kafka.delete_before(TRIMMED, DELETED), (code::NONE, DELETED));
    fill(&kafka);
    cluster.node_mut(WIPED).kill();
    fs::remove_dir_all(cluster.node(WIPED).data()).expect("removed");
    cluster.start_and_wait([WIPED]);
    wait_in_sync(&cluster.addresses(), &[TOPIC, TRIMMED]);
    (DELETED..RECORDS).for_each(append);
    wait_in_sync(&cluster.addresses(), &[TOPIC, TRIMMED]);
    fs::create_dir_all("tests/levels/before").expect("a folder");
    for broker in 1..=3 {
        assert!(cluster.node_mut(broker).terminate().success());
        pack(&cluster.node(broker).data(), &archive(broker));
    }
}

/// Three stopped brokers on the directories.
pub(super) fn unpacked() -> Cluster {
    let mut cluster = Cluster::prepared(3, &[]);
    for broker in 1..=3 {
        unpack(&archive(broker), cluster.node_mut(broker));
    }
    cluster
}

/// Checks all written data, on whichever broker leads.
pub(super) fn assert_all_data(kafka: &Kafka) {
    assert_intact(kafka);
    assert_eq!(kafka.offset(TRIMMED, 0, EARLIEST).offset, DELETED);
    let records = kafka.read_all(TRIMMED, 0);
    assert_eq!(records.len() as i64, RECORDS - DELETED);
    for (record, offset) in records.iter().zip(DELETED..) {
        assert!(record.offset == offset && record.value == value(offset).as_bytes());
    }
}

#[test]
fn directories_from_before_feature_levels_open_without_loss() {
    if let Some(program) = std::env::var_os(BEFORE_LEVELS) {
        keep(Path::new(&program));
    }
    assert_opens_whole(unpacked().start_all());
}

#[test]
fn directories_from_before_feature_levels_survive_crashes_during_their_first_start() {
    let mut cluster = unpacked();
    // With one other broker, the crashing broker is needed for the majority that raises the level.
    cluster.start_brokers([2]);
    crash_while_starting(cluster.node_mut(1));
    cluster.node_mut(2).kill();
    assert_opens_whole(cluster.start_all());
}

fn assert_opens_whole(mut cluster: Cluster) {
    let topics = [TOPIC, TRIMMED];
    wait_in_sync(&cluster.addresses(), &topics);
    assert_eq!(level(&cluster), i64::from(BASELINE.0));
    assert_all_data(&cluster.kafka());
    // Every broker has all data, so it stays available with any one broker down.
    for broker in 1..=3 {
        cluster.node_mut(broker).kill();
        let others = Kafka::new(&cluster.bootstrap_without(broker));
        eventually("other leaders", || {
            let led = |topic: &&str| {
                let leaders = others.leaders(topic).ok();
                leaders.is_some_and(|leaders| leaders.values().all(|it| *it > 0 && *it != broker))
            };
            topics.iter().all(led).then_some(())
        });
        assert_all_data(&others);
        cluster.start_and_wait([broker]);
        wait_in_sync(&cluster.addresses(), &topics);
    }
}
