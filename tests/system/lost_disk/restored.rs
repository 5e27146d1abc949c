//! Disks that return in an earlier state: restored from a backup, or copied for another process.
//! They have the right ids, but lack the records that were acknowledged since.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::cluster::batch::Batch;
use crate::cluster::corruption::{copy, read_with_retries};
use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::ports::free_ports;
use crate::cluster::replication::{directory_id, wait_fully_replicated};
use crate::cluster::{self, Cluster};
use crate::steps::{ProduceOk, StartBrokers};

pub(super) const TOPIC: &str = "promised";
const RECORDS: i64 = 1_000;
pub(super) const EACH: i64 = 50;
/// Time for a follower to get the commit notice (2 s) and to persist its commit index (1 s). The
/// other replicas could truncate entries after the persisted index.
const COMMIT_INDEX_PERSISTED: Duration = Duration::from_secs(6);

fn value(offset: i64) -> String {
    format!("record {offset}")
}

/// Writes records up to `end`; all are acknowledged.
pub(super) fn write(kafka: &Kafka, from: i64, end: i64) {
    for base in (from..end).step_by(EACH as usize) {
        let values: Vec<_> = (base..base + EACH).map(value).collect();
        let values: Vec<_> = values.iter().map(|value| ("k", value.as_str())).collect();
        kafka.produce_at(TOPIC, 0, Batch::of(&values).encode(), base);
    }
}

pub(super) fn check(kafka: &Kafka, end: i64) {
    let (found, _) = read_with_retries(kafka, TOPIC, 0, end);
    for (record, offset) in found.iter().zip(0..) {
        assert_eq!(record.value, value(offset).as_bytes());
    }
}

/// Waits until a broker exits with an error; returns the last line of its log.
pub(super) fn refusal(cluster: &mut Cluster, id: i32) -> String {
    let exit = cluster.node_mut(id).wait();
    assert_eq!(exit.code(), Some(1));
    last_line(&cluster.node(id).log())
}

fn last_line(log: &Path) -> String {
    let log = fs::read_to_string(log).expect("a log");
    log.lines().last().expect("a line").to_owned()
}

/// The cause and the remedy in the error of an outdated data directory.
const OUTDATED: [&str; 2] = [
    "older than the state that other brokers have seen",
    "rename the data directory",
];
/// The cause and the remedy in the error of a copy whose original is running.
const COPIED: [&str; 2] = [
    "a copy of this directory is running",
    "drave recover new-cluster",
];

fn assert_names(line: &str, data: &Path, [cause, remedy]: [&str; 2]) {
    let path = data.display().to_string();
    for words in ["error: data directory", &path, cause, remedy] {
        assert!(line.contains(words), "{words}: {line}");
    }
}

/// Returns a cluster with records and broker 3 stopped, that broker's data directory, and a copy.
fn stopped_and_copied() -> (Cluster, Kafka, PathBuf, PathBuf) {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &[]);
    write(&kafka, 0, EACH);
    assert!(cluster.node_mut(3).terminate().success());
    let (data, kept) = (cluster.node(3).data(), cluster.dir().join("kept"));
    copy(&data, &kept);
    (cluster, kafka, data, kept)
}

pub(super) fn restore_dir(kept: &Path, data: &Path) {
    fs::remove_dir_all(data).expect("removed");
    copy(kept, data);
}

#[test]
fn restoring_an_old_copy_of_a_disk_loses_no_acknowledged_record() {
    let (mut cluster, kafka, data, kept) = stopped_and_copied();
    cluster.start_and_wait([3]);
    wait_fully_replicated(&cluster, 3);

    assert!(cluster.node_mut(2).terminate().success());
    write(&kafka, EACH, RECORDS);
    cluster.node_mut(1).kill();
    cluster.node_mut(3).kill();
    restore_dir(&kept, &data);
    cluster.node_mut(2).start();
    cluster.node_mut(3).start();
    assert_names(&refusal(&mut cluster, 3), &data, OUTDATED);
    // The restored broker still exits when the brokers that saw its later state are down.
    cluster.node_mut(2).kill();
    cluster.node_mut(3).start();
    assert_names(&refusal(&mut cluster, 3), &data, OUTDATED);

    cluster.node_mut(1).start();
    cluster.node_mut(2).start();
    check(&kafka, RECORDS);
    let before = directory_id(&data);
    fs::remove_dir_all(&data).expect("removed");
    cluster.start_and_wait([3]);
    wait_fully_replicated(&cluster, 3);
    assert_ne!(directory_id(&data), before);
    cluster.node_mut(1).kill();
    check(&kafka, RECORDS);
    write(&kafka, RECORDS, RECORDS + EACH);
}

#[test]
fn a_broker_restored_from_an_old_backup_is_rebuilt_once_its_peers_have_all_records() {
    let (mut cluster, kafka, data, kept) = stopped_and_copied();
    let before = directory_id(&data);
    cluster.start_and_wait([3]);
    write(&kafka, EACH, RECORDS);
    wait_fully_replicated(&cluster, 3);
    cluster.node_mut(3).kill();
    restore_dir(&kept, &data);
    cluster.node_mut(3).start();
    eventually("the copy to be quarantined", || {
        (data.join("identity.json").exists() && directory_id(&data) != before).then_some(())
    });
    cluster.wait_ready();
    wait_fully_replicated(&cluster, 3);
    cluster.node_mut(1).kill();
    check(&kafka, RECORDS);
}

#[test]
fn a_broker_keeps_committed_records_that_the_majority_has_lost() {
    let (mut cluster, kafka, data, kept) = stopped_and_copied();
    // Broker 2 is down when broker 3 next starts, so it does not know the later incarnation.
    assert!(cluster.node_mut(2).terminate().success());
    cluster.node_mut(3).start();
    eventually("a leader", || kafka.leader(TOPIC, 0).ok());
    write(&kafka, EACH, RECORDS);
    std::thread::sleep(COMMIT_INDEX_PERSISTED);
    cluster.node_mut(1).kill();
    cluster.node_mut(3).kill();
    restore_dir(&kept, &data);
    cluster.node_mut(2).start();
    cluster.node_mut(3).start();
    eventually("a leader", || kafka.leader(TOPIC, 0).ok());

    cluster.node_mut(1).start();
    assert!(!cluster.node_mut(1).wait().success());
    let log = fs::read_to_string(cluster.node(1).log()).expect("a log");
    assert!(
        log.contains("error: data directory") && log.contains("the cluster has lost"),
        "{log}"
    );
    // Broker 1 has all records, and continues after `drave recover`.
    cluster.node_mut(2).kill();
    cluster.node_mut(3).kill();
    let mut recover = Command::new(cluster::drave());
    recover
        .arg("recover")
        .args(cluster.node(1).flags())
        .args(["--lost=2,3", "--yes"]);
    let recovered = recover.stdout(Stdio::null()).status();
    assert!(recovered.expect("it runs").success());
    cluster.node_mut(1).start();
    check(&kafka, RECORDS);
}

/// Starts a broker on a copied directory, as on another machine. Returns its last log line.
pub(super) fn run_copy(cluster: &Cluster, id: i32, data: &Path) -> String {
    let ports = free_ports(3);
    let log = data.with_extension("log");
    let file = fs::File::create(&log).expect("a log");
    let moved = [
        format!("--listen=127.0.0.1:{}", ports[0]),
        format!("--advertise=127.0.0.1:{}", ports[0]),
        format!("--peer-listen=127.0.0.1:{}", ports[1]),
        format!("--http-listen=127.0.0.1:{}", ports[2]),
        format!("--data={}", data.display()),
    ];
    let name = |flag: &str| flag.split('=').next().map(str::to_owned);
    let flags = cluster.node(id).flags().iter();
    let kept = flags.filter(|flag| moved.iter().all(|moved| name(moved) != name(flag)));
    let mut process = Command::new(cluster::drave())
        .arg("server")
        .args(kept)
        .args(&moved)
        .env("DRAVE_CLUSTER_ID_FILE", "")
        .stdin(Stdio::null())
        .stdout(file.try_clone().expect("a log"))
        .stderr(file)
        .spawn()
        .expect("the built binary starts");
    let exit = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        eventually("the copy to exit", || process.try_wait().expect("a status"))
    }));
    process.kill().ok();
    process.wait().ok();
    assert_eq!(exit.expect("the process exits").code(), Some(1));
    last_line(&log)
}

#[test]
fn a_cloned_broker_cannot_run_alongside_the_original() {
    let (mut cluster, kafka, data, clone) = stopped_and_copied();
    let second = cluster.dir().join("second");
    copy(&data, &second);
    cluster.start_and_wait([3]);
    wait_fully_replicated(&cluster, 3);

    assert_names(&run_copy(&cluster, 3, &clone), &clone, COPIED);
    // A copy made while the broker runs lists all of the broker's incarnations.
    fs::copy(data.join("identity.json"), second.join("identity.json")).expect("copied");
    assert_names(&run_copy(&cluster, 3, &second), &second, COPIED);

    assert!(cluster.node_mut(3).exit_status().is_none());
    write(&kafka, EACH, 2 * EACH);
    wait_fully_replicated(&cluster, 3);
    cluster.node_mut(1).kill();
    check(&kafka, 2 * EACH);
}
