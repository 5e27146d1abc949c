//! Restores a whole cluster from point-in-time volume snapshots that were taken from its running
//! brokers one after another. Records written after the first snapshot are missing from some
//! volumes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use super::Writer;
use super::restored::refusal;
use crate::cluster::corruption::copy;
use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::reassignments::partition_sizes;
use crate::cluster::replication::{directory_id, wait_fully_replicated};
use crate::cluster::{self, Cluster, Node, signal};
use crate::steps::StartBrokers;

const TOPIC: &str = "snapshotted";
const PARTITIONS: i32 = 4;
/// Records between two snapshots, for each partition.
const EACH: usize = 30;
/// Time for a follower to get the commit notice (2 s) and to persist its commit index (1 s).
const COMMIT_INDEX_PERSISTED: Duration = Duration::from_secs(6);
/// A broker that has run for this long after a snapshot recognizes it.
pub(super) const OUTLIVED: Duration = Duration::from_secs(10);
/// Large enough for the logs to reach periodic checkpoints.
const PADDING: usize = 20_000;

/// The records written to each partition.
struct Records(Vec<Writer>);

impl Records {
    fn new(kafka: &Kafka) -> Records {
        kafka.create(TOPIC, PARTITIONS, &[]);
        let partitions = 0..PARTITIONS;
        Records(partitions.map(|it| Writer::new(kafka, TOPIC, it)).collect())
    }

    fn write(&mut self, kafka: &Kafka) {
        for writer in &mut self.0 {
            (0..EACH).for_each(|_| writer.write(kafka, PADDING));
        }
    }

    /// Waits until a broker has all records. An in-sync follower can still lack the newest records.
    fn wait_replicated(&self, cluster: &Cluster, id: i32) {
        eventually("the broker to have all records", || {
            let held = partition_sizes(&cluster.address(id), TOPIC);
            // Sizes suffice, because all batch headers together are smaller than one value.
            let is_complete = |writer: &Writer| {
                let bytes: usize = writer.values.iter().map(String::len).sum();
                held.get(&writer.partition) >= Some(&(bytes as i64))
            };
            self.0.iter().all(is_complete).then_some(())
        });
    }

    /// Discards the expected records after the first `count` of each partition.
    fn forget_after(&mut self, count: usize) {
        for writer in &mut self.0 {
            writer.values.truncate(count);
        }
    }

    /// Checks that each partition begins with the expected records. Returns the number of extra
    /// records.
    fn check(&self, kafka: &Kafka) -> Vec<usize> {
        let more = self.0.iter().map(|writer| {
            let found = kafka.read_all(TOPIC, writer.partition);
            let same = found.iter().zip(&writer.values);
            let same = same.take_while(|(record, value)| record.value == value.as_bytes());
            assert_eq!(same.count(), writer.values.len(), "{}", writer.partition);
            found.len() - writer.values.len()
        });
        more.collect()
    }
}

/// Takes a point-in-time copy of a running broker's directory.
pub(super) fn snapshot(cluster: &Cluster, id: i32) -> PathBuf {
    let (node, kept) = (
        cluster.node(id),
        cluster.dir().join(format!("snapshot-{id}")),
    );
    fs::remove_dir_all(&kept).ok();
    signal("STOP", node.pid());
    copy(&node.data(), &kept);
    signal("CONT", node.pid());
    kept
}

/// Gives a snapshot the steps of its stopped broker, as if the snapshot were only a moment old.
pub(super) fn keep_steps(data: &Path, snapshot: &Path) {
    let steps = data.join("steps.json");
    if steps.exists() {
        fs::copy(steps, snapshot.join("steps.json")).expect("copied");
    }
}

fn restore_dirs(cluster: &mut Cluster, snapshots: &[PathBuf]) {
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    for (node, kept) in cluster.nodes_mut().iter_mut().zip(snapshots) {
        fs::remove_dir_all(node.data()).expect("removed");
        copy(kept, &node.data());
    }
}

fn recover(node: &Node, way: &str, more: &[&str]) -> Output {
    let mut command = Command::new(cluster::drave());
    command.args(["recover", way]).args(node.flags()).args(more);
    let done = command.output().expect("drave runs");
    let printed = [&done.stdout[..], &done.stderr].concat();
    let printed = String::from_utf8_lossy(&printed);
    assert!(done.status.success(), "{way}: {printed}");
    done
}

/// Saves the `drave recover report` output of each stopped broker. Returns the paths.
fn reports(cluster: &Cluster) -> Vec<String> {
    let ids = 1..=3;
    let written = ids.map(|id| {
        let path = cluster.dir().join(format!("broker-{id}.json"));
        let report = recover(cluster.node(id), "report", &[]);
        fs::write(&path, report.stdout).expect("written");
        path.display().to_string()
    });
    written.collect()
}

/// Restores the cluster from the data of its stopped brokers. Returns the command's output for the
/// first broker.
fn restore(cluster: &mut Cluster) -> String {
    let reports = reports(cluster);
    let mut options: Vec<&str> = reports.iter().map(String::as_str).collect();
    options.push("--yes");
    let printed = (1..=3).map(|id| recover(cluster.node(id), "restore", &options).stdout);
    let printed: Vec<_> = printed.collect();
    cluster.start_all_and_wait();
    wait_fully_replicated(cluster, 1);
    String::from_utf8(printed[0].clone()).expect("text")
}

/// Restores a cluster from snapshots. The last snapshot contains records that the other snapshots
/// lack. The first two brokers are running, and have continued without those records.
fn diverged_cluster() -> (Cluster, Kafka, Records) {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    let mut records = Records::new(&kafka);
    let mut snapshots = Vec::new();
    for id in 1..=3 {
        records.write(&kafka);
        wait_fully_replicated(&cluster, id);
        records.wait_replicated(&cluster, id);
        std::thread::sleep(COMMIT_INDEX_PERSISTED);
        snapshots.push(snapshot(&cluster, id));
    }
    // The brokers would otherwise recognize each other's snapshots.
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    for (id, snapshot) in (1..).zip(&snapshots) {
        keep_steps(&cluster.node(id).data(), snapshot);
    }
    restore_dirs(&mut cluster, &snapshots);
    cluster.start_brokers([1, 2]);
    // If broker 3 started during an election, it could win, and nothing would diverge.
    eventually("a leader of every partition", || {
        let led = kafka.leaders(TOPIC).ok()?;
        let running = led.values().filter(|leader| [1, 2].contains(*leader));
        (running.count() == PARTITIONS as usize).then_some(())
    });
    (cluster, kafka, records)
}

#[test]
fn a_diverged_broker_keeps_its_data_until_the_operator_decides() {
    let (mut cluster, kafka, mut records) = diverged_cluster();
    // The other brokers have the records from before the second snapshot.
    records.forget_after(2 * EACH);
    assert_eq!(records.check(&kafka), [0; PARTITIONS as usize]);
    records.write(&kafka);

    cluster.node_mut(3).start();
    let line = refusal(&mut cluster, 3);
    let lost = PARTITIONS as usize * EACH;
    for words in [
        "error: data directory",
        &format!("the cluster has lost {lost} records of {PARTITIONS} partitions"),
        "drave recover quarantine",
        "drave recover restore",
    ] {
        assert!(line.contains(words), "{words}: {line}");
    }
    for _ in 0..5 {
        cluster.node_mut(3).start();
        assert_eq!(refusal(&mut cluster, 3), line);
        records.write(&kafka);
    }

    // One remedy is to continue without the lost records.
    let before = directory_id(&cluster.node(3).data());
    recover(cluster.node(3), "quarantine", &["--yes"]);
    cluster.start_and_wait([3]);
    wait_fully_replicated(&cluster, 3);
    assert_ne!(directory_id(&cluster.node(3).data()), before);
    cluster.node_mut(1).kill();
    assert_eq!(records.check(&kafka), [0; PARTITIONS as usize]);
}

#[test]
fn records_that_exist_in_only_one_snapshot_can_be_restored() {
    let (mut cluster, kafka, records) = diverged_cluster();
    cluster.node_mut(3).start();
    refusal(&mut cluster, 3);
    for id in [1, 2] {
        assert!(cluster.node_mut(id).terminate().success());
    }
    restore(&mut cluster);
    assert_eq!(records.check(&kafka), [0; PARTITIONS as usize]);
    for id in 1..=3 {
        cluster.node_mut(id).kill();
        assert_eq!(
            records.check(&kafka),
            [0; PARTITIONS as usize],
            "without {id}"
        );
        cluster.start_and_wait([id]);
        wait_fully_replicated(&cluster, id);
    }
}

#[test]
fn a_majority_of_outdated_snapshots_keeps_its_data_until_the_cluster_is_restored() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    let mut records = Records::new(&kafka);
    records.write(&kafka);
    let [first, second] = [1, 2].map(|id| snapshot(&cluster, id));
    records.write(&kafka);
    records.wait_replicated(&cluster, 3);
    std::thread::sleep(OUTLIVED);
    let third = snapshot(&cluster, 3);
    restore_dirs(&mut cluster, &[first, second, third]);
    let ids = |cluster: &Cluster| [1, 2].map(|id| directory_id(&cluster.node(id).data()));
    let before = ids(&cluster);
    cluster.start_brokers([3, 2, 1]);
    for id in [1, 2] {
        let line = refusal(&mut cluster, id);
        assert!(line.contains("its disk lost synced writes"), "{line}");
    }
    assert_eq!(ids(&cluster), before);

    cluster.node_mut(3).kill();
    restore(&mut cluster);
    assert_eq!(records.check(&kafka), [0; PARTITIONS as usize]);
    assert_eq!(ids(&cluster), before);
}

#[test]
fn a_cluster_is_restored_from_the_most_complete_snapshots() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    let mut records = Records::new(&kafka);
    records.write(&kafka);
    wait_fully_replicated(&cluster, 1);
    let first = snapshot(&cluster, 1);
    // The other brokers have seen a later incarnation than the one in this copy.
    assert!(cluster.node_mut(1).terminate().success());
    cluster.start_and_wait([1]);
    records.write(&kafka);
    wait_fully_replicated(&cluster, 2);
    let second = snapshot(&cluster, 2);
    kafka.create("created-between", 2, &[]);
    records.write(&kafka);
    wait_fully_replicated(&cluster, 3);
    records.wait_replicated(&cluster, 3);
    let third = snapshot(&cluster, 3);
    for writer in &mut records.0 {
        writer.write(&kafka, PADDING);
    }
    restore_dirs(&mut cluster, &[first, second, third]);
    let printed = restore(&mut cluster);
    assert!(printed.contains("All later writes are lost"), "{printed}");
    // Only the records written after the last snapshot are lost.
    records.forget_after(3 * EACH);
    assert_eq!(records.check(&kafka), [0; PARTITIONS as usize]);
    kafka.wait_leaders("created-between", 2);
    records.write(&kafka);
    cluster.node_mut(3).kill();
    assert_eq!(records.check(&kafka), [0; PARTITIONS as usize]);
}
