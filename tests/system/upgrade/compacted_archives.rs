//! Data directories with a compacted topic that has tombstones and transactions.
//!
//! They were written on the directories of `tests/levels`, without finalizing. Those up to level 15
//! are from 0.7.0, which keeps to the formats of a directory's feature level.

use std::fs;
use std::path::{Path, PathBuf};

use kafka_protocol::records::Compression;

use super::{crash_while_starting, earlier, level, newest_level, pack, unpack, upgrade};
use crate::cluster::isolation::read_committed;
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::keyed::{KeyedBatch, Pair, pair, read};
use crate::cluster::transactions::{Producer, Protocol};
use crate::cluster::{Cluster, Node, drave};
use crate::steps::{ProduceOk, StartBrokers};

/// The levels that added compaction, partial rounds and packs, the last two levels with rounds, and
/// the level that added pieces.
const LEVELS: [i64; 5] = [3, 8, 14, 15, 16];
/// Environment variable with a level whose directory the test writes first. It uses `TEST_EARLIER`
/// if that is set, and otherwise this version.
const UPDATE: &str = "DRAVE_UPDATE_COMPACTED";
const TOPIC: &str = "compacted";
/// The directories of the later levels have ACLs.
const FLAGS: [&str; 1] = ["--authorizer=off"];

fn archive(level: i64) -> PathBuf {
    PathBuf::from(format!("tests/levels/compacted/{level}.tar.gz"))
}

fn write(kafka: &Kafka, pairs: &[Pair]) {
    let batch = KeyedBatch {
        // This timestamp is in the past even for a broker whose clock is set back.
        timestamp: 1,
        ..KeyedBatch::of(pairs)
    };
    kafka.produce_ok(TOPIC, 0, batch.encode());
}

fn tombstone(key: &str) -> Pair {
    (Some(key.to_owned()), None)
}

/// Waits until the log has exactly these records, including uncommitted ones.
#[track_caller]
fn wait_for(kafka: &Kafka, expected: &[(i64, Pair)]) {
    eventually("the compacted records", || {
        let records = read(kafka, TOPIC, 0).into_iter();
        let found: Vec<_> = records.map(|it| (it.offset, it.pair)).collect();
        (found == expected).then_some(())
    });
}

/// The records that compaction has left of offsets 0 to 8. Offsets 6 and 8 were markers.
fn compacted() -> Vec<(i64, Pair)> {
    vec![
        (2, pair("kept", "first")),
        (3, pair("updated", "second")),
        (4, tombstone("deleted")),
        (5, pair("transacted", "committed")),
    ]
}

fn transact(producer: &mut Producer, value: &str) {
    let pairs = [pair("transacted", value)];
    let error = producer.produce_pairs(TOPIC, Compression::None, &pairs);
    assert_eq!(error, code::NONE);
}

fn keep(program: &Path, at_level: i64) {
    let mut cluster = Cluster::prepared(1, &FLAGS);
    let node = cluster.node_mut(1);
    unpack(format!("tests/levels/{at_level}.tar.gz").as_ref(), node);
    fs::remove_dir_all(node.data().join("bucket")).ok();
    // The time of the new lock file tells the test when the directory was written.
    fs::remove_file(node.data().join("lock")).expect("a lock file");
    node.set_clock_ahead("+0");
    node.set_binary(program);
    let mut cluster = cluster.start_all();
    let kafka = cluster.kafka();
    let backoff = cluster.cli(1, "cluster config --config log.cleaner.backoff.ms=50");
    assert!(backoff.status.success(), "{backoff:?}");
    let configs = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "1"),
        ("delete.retention.ms", "3153600000000"),
    ];
    kafka.create(TOPIC, 1, &configs);
    write(
        &kafka,
        &[pair("updated", "first"), pair("deleted", "first")],
    );
    write(&kafka, &[pair("kept", "first"), pair("updated", "second")]);
    write(&kafka, &[tombstone("deleted")]);
    let mut producer = Producer::start(&kafka, Protocol::One, TOPIC, 900_000);
    for (value, commits) in [("committed", true), ("aborted", false)] {
        transact(&mut producer, value);
        assert_eq!(producer.end(commits), code::NONE);
    }
    wait_for(&kafka, &compacted());
    transact(&mut producer, "open");
    assert_eq!(level(&cluster), at_level);
    assert!(cluster.node_mut(1).terminate().success());
    fs::create_dir_all("tests/levels/compacted").expect("a folder");
    pack(&cluster.node(1).data(), &archive(at_level));
}

/// Starts a broker on the directory of a level after `prepare`, and checks its records.
fn open(level: i64, prepare: fn(&mut Node)) -> Cluster {
    let mut cluster = Cluster::prepared(1, &FLAGS);
    unpack(&archive(level), cluster.node_mut(1));
    prepare(cluster.node_mut(1));
    let cluster = cluster.start_all();
    let kafka = cluster.kafka();
    kafka.wait_leaders(TOPIC, 1);
    let mut expected = compacted();
    expected.push((9, pair("transacted", "open")));
    wait_for(&kafka, &expected);
    cluster
}

/// A new producer aborts the open transaction, whose marker gets offset 10.
fn abort_open_transaction(kafka: &Kafka) {
    Producer::start(kafka, Protocol::One, TOPIC, 60_000);
    eventually("the marker", || (kafka.end(TOPIC, 0) == 11).then_some(()));
}

#[test]
fn compacted_topics_of_old_feature_levels_open_whole_and_are_compacted_again() {
    if let Ok(level) = std::env::var(UPDATE) {
        let program = earlier().unwrap_or_else(|| drave().to_owned());
        keep(&program, level.parse().expect("a feature level"));
    }
    for level in LEVELS {
        let mut cluster = open(level, crash_while_starting);
        let kafka = cluster.kafka();
        abort_open_transaction(&kafka);
        write(
            &kafka,
            &[pair("updated", "third"), pair("deleted", "again")],
        );
        let expected = [
            (2, pair("kept", "first")),
            (5, pair("transacted", "committed")),
            (11, pair("updated", "third")),
            (12, pair("deleted", "again")),
        ];
        wait_for(&kafka, &expected);
        cluster.restart_and_wait(1);
        kafka.wait_leaders(TOPIC, 1);
        let values = read_committed(&kafka, TOPIC);
        assert_eq!(values, ["first", "committed", "third", "again"]);
    }
}

#[test]
fn compacted_topics_of_old_feature_levels_keep_their_keys_after_finalizing() {
    for written_at in LEVELS {
        let mut cluster = open(written_at, |_| {});
        upgrade(&cluster, "finalize");
        assert_eq!(level(&cluster), newest_level());
        let kafka = cluster.kafka();
        abort_open_transaction(&kafka);
        // The first compaction at this level reads the stored prefix, and keeps its tombstone.
        write(&kafka, &[pair("updated", "third"), pair("new", "first")]);
        let converted = [
            (2, pair("kept", "first")),
            (4, tombstone("deleted")),
            (5, pair("transacted", "committed")),
            (11, pair("updated", "third")),
            (12, pair("new", "first")),
        ];
        wait_for(&kafka, &converted);
        cluster.restart_and_wait(1);
        kafka.wait_leaders(TOPIC, 1);
        wait_for(&kafka, &converted);

        write(&kafka, &[tombstone("kept"), tombstone("new")]);
        write(&kafka, &[pair("deleted", "again")]);
        let expected = [
            (5, pair("transacted", "committed")),
            (11, pair("updated", "third")),
            (13, tombstone("kept")),
            (14, tombstone("new")),
            (15, pair("deleted", "again")),
        ];
        wait_for(&kafka, &expected);
        assert!(cluster.node_mut(1).terminate().success());
        cluster.start_and_wait([1]);
        kafka.wait_leaders(TOPIC, 1);
        wait_for(&kafka, &expected);
        let values = read_committed(&kafka, TOPIC);
        assert_eq!(values, ["committed", "third", "again"]);
    }
}
