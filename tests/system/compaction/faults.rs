//! Compacted topics on brokers that are killed during passes, lose their disks, or read corrupt
//! data.

use std::fs;
use std::path::Path;

use drave_storage::{Engine, EngineOptions, LogStore, Write};

use super::*;
use crate::cluster::corruption::{files, flip_after, flip_payload, noise};
use crate::cluster::keyed_writer::KeyedWriter;
use crate::cluster::reassignments::{
    start_reassignment, throttle, wait_reassigned, wait_reassigned_within,
};
use crate::cluster::replication::wait_fully_replicated;
use crate::lost_disk::lose_disk;
use crate::recover::wait_held;
use crate::steps::StartBrokers;
use crate::topics::configs::alter;

const PARTITIONS: i32 = 3;
const COPIED: &str = "copied the compacted log of another replica";

fn writers(cluster: &Cluster) -> Vec<KeyedWriter> {
    KeyedWriter::all(TOPIC, PARTITIONS, || cluster.kafka())
}

/// Whether any broker has logged these words.
fn logged(cluster: &Cluster, words: &str) -> bool {
    (1..=3).any(|id| {
        let log = fs::read_to_string(cluster.node(id).log()).expect("a log");
        log.contains(words)
    })
}

/// Asserts that no compacted log has lost records, and that the replicas have the same keys.
fn assert_agreed(cluster: &Cluster) {
    assert!(!logged(cluster, "lacks records"));
    let verified = cluster.cli(1, &format!("cluster verify {TOPIC}"));
    assert!(verified.status.success(), "{verified:?}");
}

#[test]
fn kills_during_compaction_neither_lose_nor_resurrect_keys() {
    let mut cluster = Cluster::start_with(3, FLAGS);
    // Tombstones expire whenever all brokers are up, so an older value that outlives its tombstone
    // would reappear.
    let configs = [&COMPACTED[..], &[("delete.retention.ms", "1")]].concat();
    cluster.kafka().create(TOPIC, PARTITIONS, &configs);
    let mut writers = writers(&cluster);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for writer in &mut writers {
            scope.spawn(|| {
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let value = (number % 3 > 0).then(|| number.to_string());
                    writer.write(format!("k{}", number * 5 % 31), value);
                }
            });
        }
        for id in [1, 2, 3, 1] {
            std::thread::sleep(Duration::from_millis(400));
            cluster.node_mut(id).kill();
            std::thread::sleep(Duration::from_millis(400));
            cluster.start_and_wait([id]);
        }
        stop.store(true, Ordering::Relaxed);
    });
    wait_fully_replicated(&cluster, 1);
    for writer in &mut writers {
        writer.write("end".to_owned(), Some("end".to_owned()));
        writer.check(&cluster.kafka());
    }
    assert_agreed(&cluster);
}

/// Deletes the first batch of each piece of a stopped broker, as a bug could.
fn forget_first_batches(data: &Path) -> usize {
    let store = Engine::open(&data.join("store"), EngineOptions::default()).expect("the store");
    let mut forgotten = 0;
    for group in store.groups().expect("groups") {
        let log = store.log(group).expect("a log");
        for run in log.runs().expect("runs") {
            let first = log.read_run(run, 0, 1).expect("readable")[0].position;
            let before = first + 1;
            log.submit(Write::TrimRun { run, before }, None);
            forgotten += 1;
        }
    }
    forgotten
}

#[test]
fn a_replica_that_has_lost_a_compacted_batch_copies_the_log_of_another() {
    let mut cluster = Cluster::start_with(3, FLAGS);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &COMPACTED);
    for key in ["a", "b", "c"] {
        write(&kafka, TOPIC, &[pair(key, "1")]);
    }
    let leader = kafka.leaders(TOPIC).expect("leaders")[&0];
    wait_compacted(&cluster, &[1, 2, 3], 3);
    assert!(cluster.node_mut(leader).terminate().success());
    assert!(forget_first_batches(&cluster.node(leader).data()) > 0);
    cluster.start_and_wait([leader]);
    write(&kafka, TOPIC, &[pair("d", "1")]);
    let line = eventually("the replica to be rebuilt", || {
        let log = fs::read_to_string(cluster.node(leader).log()).expect("a log");
        let mut lines = log.lines().map(str::to_owned);
        lines.find(|line| line.contains(COPIED))
    });
    for word in ["topic=\"accounts\"", "partition=0"] {
        assert!(line.contains(word), "{word}: {line}");
    }
    eventually("the broker to lead again what it prefers to lead", || {
        (kafka.leaders(TOPIC).ok()?.get(&0) == Some(&leader)).then_some(())
    });
    let expected = ["a", "b", "c", "d"].map(|key| pair(key, "1"));
    wait_remaining(&kafka, TOPIC, &(0..).zip(expected).collect::<Vec<_>>());
}

/// Appends more than one checkpoint interval of records.
fn write_past_a_checkpoint(kafka: &Kafka) {
    for number in 0..24 {
        write(kafka, TOPIC, &[pair("large", &noise(number, 800_000))]);
    }
}

/// Waits until a broker has purged most of what [`write_past_a_checkpoint`] wrote.
fn wait_purged(cluster: &Cluster, id: i32) {
    wait_smaller(cluster, id, 10_000_000);
}

#[test]
fn a_follower_of_a_formerly_compacted_topic_catches_up_after_records_are_deleted() {
    let mut cluster = Cluster::start_with(3, FLAGS);
    cluster.kafka().create(TOPIC, 1, &COMPACTED);
    write(&cluster.kafka(), TOPIC, &[pair("a", "1"), pair("a", "2")]);
    wait_compacted(&cluster, &[1, 2, 3], 2);
    let (error, message) = alter(&cluster.kafka(), TOPIC, "cleanup.policy", "delete");
    assert_eq!(error, code::NONE, "{message}");
    assert!(cluster.node_mut(3).terminate().success());

    let kafka = Kafka::new(&cluster.bootstrap_without(3));
    eventually("the policy to hold", || {
        (kafka.delete_before(TOPIC, 1).0 == code::NONE).then_some(())
    });
    write_past_a_checkpoint(&kafka);
    let last = write(&kafka, TOPIC, &[pair("a", "3")]);
    assert_eq!(kafka.delete_before(TOPIC, last), (code::NONE, last));
    wait_purged(&cluster, 1);
    wait_purged(&cluster, 2);
    cluster.start_and_wait([3]);
    wait_fully_replicated(&cluster, 3);

    // From now on, no write can be committed without broker 3.
    cluster.node_mut(2).kill();
    let kafka = Kafka::new(&cluster.bootstrap_without(2));
    eventually("a write without broker 2", || {
        let batch = KeyedBatch::of(&[pair("b", "1")]).encode();
        (kafka.produce(TOPIC, 0, batch).error_code == code::NONE).then_some(())
    });
    assert_eq!(read_from(&kafka, TOPIC, 0, last)[0].pair, pair("a", "3"));
}

#[test]
fn a_corrupt_compacted_log_is_copied_only_after_every_replica_was_tried() {
    let mut cluster = Cluster::start_with(3, FLAGS);
    cluster.kafka().create(TOPIC, 1, &COMPACTED);
    write(&cluster.kafka(), TOPIC, &[pair("first", "1")]);
    wait_compacted(&cluster, &[1, 2, 3], 1);
    assert!(cluster.node_mut(3).terminate().success());
    let kafka = Kafka::new(&cluster.bootstrap_without(3));
    write_past_a_checkpoint(&kafka);
    wait_compacted(&cluster, &[1, 2], 25);
    for id in [1, 2] {
        wait_purged(&cluster, id);
    }
    for id in [1, 2] {
        assert!(cluster.node_mut(id).terminate().success());
        assert!(forget_first_batches(&cluster.node(id).data()) > 0);
        cluster.node_mut(id).start();
    }
    cluster.start_and_wait([3]);
    wait_fully_replicated(&cluster, 3);
    let log = fs::read_to_string(cluster.node(3).log()).expect("a log");
    assert_eq!(log.matches("trying the other replicas").count(), 2, "{log}");
    assert!(
        log.contains("no replica has an intact compacted log"),
        "{log}"
    );
}

#[test]
fn compaction_continues_after_an_entry_that_is_corrupt_on_all_replicas_is_deleted() {
    delete_a_lost_entry(&[1, 2, 3]);
}

#[test]
fn compaction_continues_after_a_corrupt_entry_that_one_replica_lacks_is_deleted() {
    delete_a_lost_entry(&[1, 2]);
}

/// Only the `holders` receive the entry.
fn delete_a_lost_entry(holders: &[i32]) {
    let mut cluster = Cluster::start_with(3, &[FLAGS[0], "--pack-interval-ms=0"]);
    cluster.kafka().create(TOPIC, 1, &[("segment.ms", "1000")]);
    wait_fully_replicated(&cluster, 3);
    if !holders.contains(&3) {
        assert!(cluster.node_mut(3).terminate().success());
    }
    let kafka = Kafka::new(&cluster.bootstrap_without(3));
    for offset in 0..=40 {
        let value = if offset == 20 {
            noise(99, 2_000)
        } else {
            offset.to_string()
        };
        write(&kafka, TOPIC, &[pair("a", &value)]);
    }
    for &id in holders {
        wait_held(&cluster, id, TOPIC, 0, 41);
    }
    for &id in holders {
        assert!(cluster.node_mut(id).terminate().success());
        flip_payload(&cluster.node(id).data(), &noise(99, 40));
    }
    cluster.start_and_wait([1, 2, 3]);
    let (error, message) = alter(&kafka, TOPIC, "cleanup.policy", "compact,delete");
    assert_eq!(error, code::NONE, "{message}");
    eventually("a pass that fails on every holder", || {
        let log = |id| fs::read_to_string(cluster.node(id).log()).expect("a log");
        let has_failed = |id| log(id).contains("log compaction failed");
        holders.iter().copied().all(has_failed).then_some(())
    });

    assert_eq!(kafka.delete_before(TOPIC, 21), (code::NONE, 21));
    wait_compacted(&cluster, &[1, 2, 3], 41);
    lose_disk(&mut cluster, 3);
    cluster.start_and_wait([3]);
    wait_fully_replicated(&cluster, 3);
    wait_compacted(&cluster, &[3], 41);
    let left = read_from(&kafka, TOPIC, 0, 21).into_iter();
    let left: Vec<_> = left.map(|it| (it.offset, it.pair)).collect();
    assert_eq!(left, [(40, pair("a", "40"))]);
    assert_agreed(&cluster);
}

#[test]
fn a_throttled_new_replica_catches_up_although_its_leader_compacts_the_entries_that_it_lacks() {
    let cluster = Cluster::start_with(3, FLAGS);
    let kafka = cluster.kafka();
    // The erasure lag makes the leader purge all that it may.
    kafka.create(
        TOPIC,
        1,
        &[COMPACTED[0], COMPACTED[1], ("erasure.lag.ms", "10000")],
    );
    start_reassignment(&kafka, TOPIC, 1, &[1]);
    wait_reassigned(&kafka, TOPIC);
    write_past_a_checkpoint(&kafka);
    wait_compacted(&cluster, &[1], 24);
    wait_smaller(&cluster, 1, 1_000_000);
    let set_policy =
        |policy| assert_eq!(alter(&kafka, TOPIC, "cleanup.policy", policy).0, code::NONE);
    set_policy("delete");
    write_past_a_checkpoint(&kafka);
    throttle(&kafka, TOPIC, 200_000);
    start_reassignment(&kafka, TOPIC, 1, &[1, 2]);
    let copies = || {
        let log = fs::read_to_string(cluster.node(2).log()).expect("a log");
        log.matches(COPIED).count()
    };
    eventually("a copy", || (copies() > 0).then_some(()));
    set_policy("compact");
    wait_reassigned_within(&kafka, TOPIC, Duration::from_secs(300));
    assert!(copies() <= 2, "at most one copy for each compaction");
    wait_compacted(&cluster, &[1, 2], 48);
    wait_purged(&cluster, 1);
    assert_agreed(&cluster);
}

/// Number of data directories that a broker has quarantined.
fn quarantined(data: &Path) -> usize {
    let beside = fs::read_dir(data.parent().expect("a folder")).expect("a folder");
    let names = beside.map(|entry| entry.expect("an entry").file_name());
    let is_quarantined =
        |name: &std::ffi::OsString| name.to_string_lossy().contains("data.damaged-");
    names.filter(is_quarantined).count()
}

#[test]
fn a_lost_disk_and_a_flipped_bit_are_repaired_from_other_compacted_logs() {
    let mut cluster = Cluster::start_with(3, FLAGS);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, PARTITIONS, &COMPACTED);
    let mut writers = writers(&cluster);
    // Write more than one checkpoint interval, so that the records before the second checkpoint
    // exist only in the compacted log.
    for number in 0..48 {
        let value = noise(number, 800_000);
        writers[0].write(format!("k{}", number % 7), Some(value));
    }
    for writer in &mut writers {
        writer.write("small".to_owned(), Some("1".to_owned()));
        writer.check(&kafka);
    }
    let led = kafka.leaders(TOPIC).expect("leaders")[&0];
    // The next leader sends its compacted log only if it has purged the start of its Raft log.
    wait_compacted(&cluster, &[1, 2, 3], kafka.end(TOPIC, 0));
    for id in 1..=3 {
        wait_smaller(&cluster, id, 48 * 800_000);
    }
    lose_disk(&mut cluster, led);
    cluster.start_and_wait([led]);
    wait_fully_replicated(&cluster, led);
    assert!(logged(&cluster, COPIED));

    // Restart twice, because the first restart only moves the journal's entries to tables.
    for _ in 0..2 {
        assert!(cluster.node_mut(led).terminate().success());
        cluster.start_and_wait([led]);
    }
    assert!(cluster.node_mut(led).terminate().success());
    let data = cluster.node(led).data();
    let mut tables = files(&data);
    tables.retain(|path| path.extension().is_some_and(|kind| kind == "sst"));
    flip_after(&tables, &noise(47, 60));
    cluster.node_mut(led).start();
    // The next pass reads all of the compacted log.
    writers[0].write("small".to_owned(), Some("2".to_owned()));
    eventually("the corruption to be detected", || {
        (quarantined(&data) == 1).then_some(())
    });
    cluster.wait_ready();
    wait_fully_replicated(&cluster, led);
    assert_agreed(&cluster);
    // The broker regains its preferred leaderships, and another broker is down.
    let other = (1..=3).find(|id| *id != led).expect("another broker");
    cluster.node_mut(other).kill();
    for writer in &writers {
        writer.check(&Kafka::new(&cluster.bootstrap_without(other)));
    }
}
