//! Brokers that lose their disks restart with the same configuration and an empty data directory,
//! and the other brokers rebuild all their replicas. Records that were only on the lost disk are
//! reported as lost.

mod cloned_cluster;
mod in_sync;
mod restored;
mod snapshots;
mod synced_writes;

use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::cluster::batch::Batch;
use crate::cluster::corruption::{self, journal_files};
use crate::cluster::groups::{commit, committed};
use crate::cluster::kafka::{self, Kafka, code, eventually};
use crate::cluster::latency::is_speed_checked;
use crate::cluster::replication::{directory_id, status, wait_fully_replicated};
use crate::cluster::wire::Wire;
use crate::cluster::{Cluster, Node};
use crate::steps::{ProduceOk, StartBrokers};

const TOPIC: &str = "kept";
const PARTITIONS: i32 = 6;
/// A topic with one partition whose records are large, so that its log can be purged.
const TRIMMED: &str = "trimmed";
/// A topic for writes that may fail.
const PROBED: &str = "probed";
const TRIMMED_BYTES: usize = 900_000;

/// An idempotent producer of one partition, and its acknowledged records.
struct Writer {
    topic: &'static str,
    partition: i32,
    producer: (i64, i16),
    values: Vec<String>,
}

impl Writer {
    fn new(kafka: &Kafka, topic: &'static str, partition: i32) -> Writer {
        Writer {
            topic,
            partition,
            producer: kafka.producer_id().expect("a producer id"),
            values: Vec::new(),
        }
    }

    /// Sends a record until it is acknowledged. Idempotence prevents duplicates.
    fn write(&mut self, kafka: &Kafka, padding: usize) {
        let offset = self.values.len();
        let value = format!(
            "{} {} {offset} {}",
            self.topic,
            self.partition,
            noise(offset, padding)
        );
        let (id, epoch) = self.producer;
        let batch = Batch::of(&[("key", &value)])
            .by(id, epoch, offset as i32)
            .encode();
        let base = eventually("a record to be acknowledged", || {
            let mut wire = kafka.leader(self.topic, self.partition).ok()?;
            let response =
                kafka::produce(&mut wire, self.topic, self.partition, batch.clone()).ok()?;
            let error = response.error_code;
            assert!(
                error == code::NONE || code::RETRIABLE.contains(&error),
                "error {error}"
            );
            (error == code::NONE).then_some(response.base_offset)
        });
        assert_eq!(base, offset as i64);
        self.values.push(value);
    }

    /// Reads the partition, whose log start offset must be `start`, and compares every record.
    fn check(&self, kafka: &Kafka, start: usize) {
        let records = kafka.read_all(self.topic, self.partition);
        let what = format!("{} {}", self.topic, self.partition);
        assert_eq!(records.len(), self.values.len() - start, "{what}");
        for (record, offset) in records.iter().zip(start..) {
            assert_eq!(record.offset, offset as i64, "{what}");
            assert!(
                record.value == self.values[offset].as_bytes(),
                "{what}: offset {offset}"
            );
        }
    }
}

/// Random text, which is hardly compressible.
fn noise(seed: usize, length: usize) -> String {
    let mut state = seed as u64 * 2 + 1;
    let next = |_| {
        state =
            (state.wrapping_mul(6_364_136_223_846_793_005)).wrapping_add(1_442_695_040_888_963_407);
        char::from(33 + (state >> 58) as u8)
    };
    (0..length).map(next).collect()
}

/// Kills a broker and deletes its data directory; returns the old directory id.
pub(crate) fn lose_disk(cluster: &mut Cluster, id: i32) -> String {
    cluster.node_mut(id).kill();
    let data = cluster.node(id).data();
    let directory = directory_id(&data);
    fs::remove_dir_all(data).expect("removed");
    directory
}

/// Waits until a broker that has just started on an empty disk is rebuilt. A rebuild cannot be
/// throttled, so on a loaded machine it can finish before the first status request.
fn wait_rebuilt(cluster: &Cluster, id: i32) {
    let was_catching_up = wait_fully_replicated(cluster, id);
    assert!(
        was_catching_up || !is_speed_checked(),
        "broker {id} was never shown as catching up"
    );
}

/// Offset in its journal file up to which a store is synced, according to its watermark file.
fn synced_offset(watermark: &Path) -> Option<u32> {
    let file = fs::read(watermark).ok()?;
    // Each of the two slots starts with a magic number, a segment number and the offset.
    let offsets = file.chunks(4_096).filter_map(|slot| {
        let offset: [u8; 4] = slot.get(12..16)?.try_into().ok()?;
        Some(u32::from_be_bytes(offset))
    });
    offsets.max()
}

#[test]
fn brokers_that_lose_their_disks_in_turn_are_fully_rebuilt() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, PARTITIONS, &[]);
    kafka.create(TRIMMED, 1, &[]);
    let mut writers: Vec<_> = (0..PARTITIONS)
        .map(|partition| Writer::new(&kafka, TOPIC, partition))
        .collect();
    let mut trimmed = Writer::new(&kafka, TRIMMED, 0);
    let mut write = |kafka: &Kafka, count: usize| {
        for writer in &mut writers {
            (0..count).for_each(|_| writer.write(kafka, 50));
        }
    };
    write(&kafka, 20);
    (0..40).for_each(|_| trimmed.write(&kafka, TRIMMED_BYTES));
    let groups: Vec<_> = (0..8).map(|n| format!("group-{n}")).collect();
    for (offset, group) in (1..).zip(&groups) {
        commit(&kafka, TOPIC, group, offset, "before");
    }
    // On a loaded machine, a replica of a new topic can still be catching up.
    let was_catching_up = wait_fully_replicated(&cluster, 1);
    assert!(
        !was_catching_up || !is_speed_checked(),
        "nothing was missing"
    );

    // Broker 1 is the initial voter that would form a new cluster. It also loses its new disk
    // immediately.
    let first = lose_disk(&mut cluster, 1);
    write(&kafka, 10);
    (0..40).for_each(|_| trimmed.write(&kafka, TRIMMED_BYTES));
    // With a checkpoint every 16 MiB, the log's start is purged while the broker is down.
    const START: i64 = 50;
    assert_eq!(kafka.delete_before(TRIMMED, START), (code::NONE, START));
    cluster.start_and_wait([1]);
    let second = lose_disk(&mut cluster, 1);
    cluster.node_mut(1).start();
    wait_rebuilt(&cluster, 1);
    let third = directory_id(&cluster.node(1).data());
    assert!(first != second && second != third && third != first);
    // The preferred leaders lead again.
    eventually("broker 1 to lead again", || {
        let led = kafka.leaders(TOPIC).ok()?;
        (led.values().filter(|leader| **leader == 1).count() == 2).then_some(())
    });

    // Another broker is down, so the rebuilt replica is needed for writes and reads.
    lose_disk(&mut cluster, 2);
    write(&kafka, 10);
    (0..5).for_each(|_| trimmed.write(&kafka, TRIMMED_BYTES));
    for (offset, group) in (11..).zip(&groups[..4]) {
        commit(&kafka, TOPIC, group, offset, "between");
    }
    cluster.node_mut(2).start();
    wait_rebuilt(&cluster, 2);

    // Only the two rebuilt brokers are left.
    cluster.node_mut(3).kill();
    for (topic, partitions) in [(TOPIC, PARTITIONS as usize), (TRIMMED, 1)] {
        eventually("other leaders", || {
            let led = kafka.leaders(topic).ok()?;
            let others = led.values().filter(|leader| [1, 2].contains(*leader));
            (others.count() == partitions).then_some(())
        });
    }
    write(&kafka, 1);
    for writer in &writers {
        writer.check(&kafka, 0);
    }
    trimmed.check(&kafka, START as usize);
    for (number, group) in (0..).zip(&groups) {
        let expected = match number {
            0..4 => (number + 11, "between".to_owned()),
            _ => (number + 1, "before".to_owned()),
        };
        assert_eq!(committed(&kafka, TOPIC, group), expected, "{group}");
    }

    // All brokers restart with metadata that still refers to the lost disks.
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    cluster.start_all_and_wait();
    for id in 1..=3 {
        let log = fs::read_to_string(cluster.node(id).log()).expect("a log");
        let alarm = log.lines().find(|line| line.contains("lost their disks"));
        assert_eq!(alarm, None, "broker {id} takes them for lost");
    }
}

/// The metadata referred to another directory of this broker while the old disk was detached. That
/// must not make the broker erase the replicas on the old disk.
#[test]
fn a_reattached_old_disk_is_used_with_its_replicas() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 3, &[]);
    let writer = |partition| Writer::new(&kafka, TOPIC, partition);
    let mut writers: Vec<_> = (0..3).map(writer).collect();
    let mut write = || {
        for writer in &mut writers {
            (0..10).for_each(|_| writer.write(&kafka, 100));
        }
    };
    write();
    let (data, kept) = (cluster.node(2).data(), cluster.dir().join("kept"));
    cluster.node_mut(2).kill();
    fs::rename(&data, &kept).expect("moved");
    cluster.node_mut(2).start();
    wait_fully_replicated(&cluster, 2);
    write();
    let new = lose_disk(&mut cluster, 2);
    write();
    fs::rename(&kept, &data).expect("moved back");
    assert_ne!(directory_id(&data), new);
    cluster.node_mut(2).start();
    wait_fully_replicated(&cluster, 2);
    cluster.node_mut(3).kill();
    write();
    for writer in &writers {
        writer.check(&kafka, 0);
    }
    let log = fs::read_to_string(cluster.node(2).log()).expect("a log");
    assert!(!log.contains("deleting replicas"), "its data was deleted");
}

#[test]
fn a_partition_whose_only_replica_is_lost_is_not_recreated_empty() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    assert_eq!(kafka.try_create("single", 3, 1, &[]).0, code::NONE);
    kafka.wait_leaders("single", 3);
    kafka.create("goes", 3, &[]);
    let produce = |partition: i32| {
        let batch = Batch::of(&[("k", "v")]).encode();
        let mut wire = kafka.leader("single", partition).ok()?;
        wire.set_timeout(Duration::from_secs(10)).ok()?;
        Some(
            kafka::produce(&mut wire, "single", partition, batch)
                .ok()?
                .error_code,
        )
    };
    assert_eq!(
        (0..3).map(produce).collect::<Vec<_>>(),
        [Some(code::NONE); 3]
    );
    let leaders = kafka.leaders("single").expect("leaders");
    let lost = leaders.iter().find(|(_, leader)| **leader == 3);
    let lost = *lost.expect("each broker leads one").0;

    // Topics are created and deleted while the broker is down, with and without a replica on it.
    cluster.node_mut(3).kill();
    let (error, message) = kafka.try_create("comes", 3, -1, &[]);
    assert_eq!(error, code::NONE, "{message}");
    kafka.delete("goes");
    fs::remove_dir_all(cluster.node(3).data()).expect("removed");
    cluster.start_and_wait([3]);
    kafka.wait_leaders("comes", 3);
    let log = cluster.node(3).log();
    eventually("broker 3 to report the loss", || {
        let printed = fs::read_to_string(&log).ok()?;
        printed.contains(&format!("single-{lost}")).then_some(())
    });
    let shown = eventually("the status to settle", || {
        let status = status(&cluster.address(1))?;
        let settled = status["brokers"].as_array()?.iter().all(|broker| {
            let lost = if broker["id"] == 3 { 1 } else { 0 };
            broker["alive"] == true && broker["catching_up"] == lost
        });
        settled.then_some(status)
    });
    assert_eq!(shown["without_leader"], 1, "{shown:#}");
    assert_ne!(produce(lost), Some(code::NONE));
    for partition in (0..3).filter(|partition| *partition != lost) {
        assert_eq!(produce(partition), Some(code::NONE));
    }

    // A topic that was created while the broker was down accepts writes.
    kafka.produce_ok("comes", 0, Batch::of(&[("k", "v")]).encode());
    // Apply the documented remedy.
    kafka.delete("single");
    assert_eq!(kafka.try_create("single", 3, 1, &[]).0, code::NONE);
    kafka.wait_leaders("single", 3);
    assert_eq!(
        (0..3).map(produce).collect::<Vec<_>>(),
        [Some(code::NONE); 3]
    );
    wait_fully_replicated(&cluster, 3);
}

#[test]
fn a_broker_that_lost_synced_data_does_not_start_until_its_directory_is_removed() {
    let mut cluster = Cluster::start_with(3, &["--on-corruption=stop"]);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 3, &[]);
    kafka.create(PROBED, 1, &[]);
    let mut writers: Vec<_> = (0..3)
        .map(|partition| Writer::new(&kafka, TOPIC, partition))
        .collect();
    for writer in &mut writers {
        (0..20).for_each(|_| writer.write(&kafka, 2_000));
    }
    wait_fully_replicated(&cluster, 2);
    let data = cluster.node(2).data();
    let synced = data.join("store/synced");
    // The journal is truncated to 8,000 bytes below.
    eventually("the watermark to pass the truncation point", || {
        (synced_offset(&synced)? > 16_000).then_some(())
    });
    cluster.node_mut(2).kill();
    let kept = fs::read(&synced).expect("a record of what was synced");
    fs::remove_file(&synced).expect("removed");
    let refuse = |cluster: &mut Cluster, words: &[&str]| {
        cluster.node_mut(2).start();
        let exit = cluster.node_mut(2).wait();
        assert_eq!(exit.code(), Some(1));
        let log = fs::read_to_string(cluster.node(2).log()).expect("a log");
        let last = log.lines().last().expect("a line");
        assert!(last.starts_with("error: "), "{last}");
        for word in words {
            assert!(last.contains(word), "{word}: {last}");
        }
    };
    let data_shown = data.display().to_string();
    let remedy = "rename the data directory";
    refuse(&mut cluster, &[&data_shown, "watermark file", remedy]);
    fs::write(&synced, kept).expect("restored");

    for file in journal_files(&data) {
        corruption::cut(&file, 8_000);
    }
    refuse(&mut cluster, &[&data_shown, "synced data was lost", remedy]);
    // Removing only the store is refused: the empty broker would vote under its old directory id.
    fs::remove_dir_all(data.join("store")).expect("removed");
    refuse(&mut cluster, &[&data_shown, "lost its store", remedy]);
    let before = directory_id(&data);
    fs::remove_dir_all(&data).expect("removed");

    // Another broker is down at the same time, so no Raft group has a majority until it returns.
    cluster.node_mut(3).kill();
    cluster.node_mut(2).start();
    std::thread::sleep(Duration::from_secs(3));
    let mut wire = Wire::connect(&cluster.address(1)).expect("broker 1 lives");
    wire.set_timeout(Duration::from_secs(3))
        .expect("a time-out");
    let response = kafka::produce(&mut wire, PROBED, 0, Batch::of(&[("k", "v")]).encode());
    assert!(response.is_err() || response.is_ok_and(|response| response.error_code != code::NONE));
    cluster.start_and_wait([3]);
    wait_fully_replicated(&cluster, 2);
    assert_ne!(directory_id(&data), before);
    cluster.node_mut(1).kill();
    for writer in &mut writers {
        writer.write(&kafka, 2_000);
        writer.check(&kafka, 0);
    }
}
