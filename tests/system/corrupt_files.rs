//! Truncates or corrupts one file of a stopped broker at a time. After a restart, the broker either
//! repairs the file or exits with a one-line remedy. Clients always read the written records.
//!
//! `storage/tests/corruption.rs` corrupts every file at many positions. This test uses real brokers
//! and one file of each kind.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::cluster::corruption::{self, copy, files, noise, read_with_retries};
use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::replication::{directory_id, wait_fully_replicated};
use crate::steps::{ProduceOk, StartBrokers};

const TOPIC: &str = "handled-with-care";
const PARTITIONS: i32 = 3;
const RECORDS: i64 = 20;

fn value(partition: i32, offset: i64) -> String {
    noise((partition as u64) << 32 | offset as u64, 20_000)
}

fn check(kafka: &Kafka) {
    for partition in 0..PARTITIONS {
        let (records, _) = read_with_retries(kafka, TOPIC, partition, RECORDS);
        for (record, offset) in records.iter().zip(0..) {
            assert!(
                record.value == value(partition, offset).as_bytes(),
                "partition {partition}, offset {offset}"
            );
        }
    }
}

fn kind_of(path: &Path) -> String {
    let name = path.file_name().expect("a name").to_string_lossy();
    match path.extension() {
        Some(_) if name.starts_with("LOG") => "LOG".to_owned(),
        Some(_) if name.starts_with("LOG") => "LOG".to_owned(),
        Some(kind) => format!(".{}", kind.to_string_lossy()),
        None => name.split('-').next().expect("a name").to_owned(),
    }
}

/// State of a broker after its start.
enum Outcome {
    Serves,
    Refused(String),
}

/// Starts a broker and waits until it serves requests or exits.
fn outcome(cluster: &mut Cluster, id: i32) -> Outcome {
    let before = fs::read_to_string(cluster.node(id).log())
        .expect("a log")
        .len();
    cluster.node_mut(id).start();
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        if let Some(status) = cluster.node_mut(id).exit_status() {
            cluster.node_mut(id).wait();
            assert!(!status.success(), "it gave up without an error");
            let log = fs::read_to_string(cluster.node(id).log()).expect("a log");
            return Outcome::Refused(log[before..].to_owned());
        }
        let kafka = Kafka::new(&cluster.address(id));
        if kafka
            .metadata(&[])
            .is_ok_and(|metadata| metadata.brokers.len() == 3)
        {
            return Outcome::Serves;
        }
        assert!(
            Instant::now() < deadline,
            "the broker neither serves nor exits"
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_broker_repairs_a_corrupt_file_or_exits_with_a_remedy() {
    let mut cluster = Cluster::start_with(3, &["--on-corruption=stop"]);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, PARTITIONS, &[]);
    for partition in 0..PARTITIONS {
        for offset in 0..RECORDS {
            let batch = Batch::of(&[("k", &value(partition, offset))]).encode();
            kafka.produce_at(TOPIC, partition, batch, offset);
        }
    }
    let id = 3;
    let data = cluster.node(id).data();
    assert!(cluster.node_mut(id).terminate().success());

    let mut kinds: Vec<String> = files(&data).iter().map(|path| kind_of(path)).collect();
    kinds.sort();
    kinds.dedup();
    for wanted in [".journal", ".sst", ".json", "CURRENT", "MANIFEST", "synced"] {
        assert!(
            kinds.iter().any(|kind| kind == wanted),
            "no {wanted} in {kinds:?}"
        );
    }
    let (mut served, mut refused) = (Vec::new(), Vec::new());
    for (number, kind) in kinds.iter().enumerate() {
        let of_kind = |path: &PathBuf| {
            // Only one file of each kind is corrupted, and among JSON files that is the identity.
            kind_of(path) == *kind
                && !path.ends_with("steps.json")
                && path.metadata().is_ok_and(|found| found.len() > 0)
        };
        let Some(path) = files(&data).into_iter().rfind(of_kind) else {
            continue;
        };
        let kept = tempfile::tempdir().expect("a folder");
        copy(&data, kept.path());
        let bytes = path.metadata().expect("a file").len();
        // Alternate between truncation and a flipped bit, at a different position each time.
        let at = (number as u64 * 7_919 + 4_001) % bytes;
        let what = if number % 2 == 0 {
            corruption::cut(&path, at);
            format!("{kind} cut at {at} of {bytes}")
        } else {
            corruption::flip(&path, at);
            format!("{kind} flipped at {at} of {bytes}")
        };
        match outcome(&mut cluster, id) {
            Outcome::Serves => {
                check(&kafka);
                assert!(cluster.node_mut(id).terminate().success(), "{what}");
                served.push(what);
            }
            Outcome::Refused(log) => {
                let lines: Vec<_> = log
                    .lines()
                    .filter(|line| line.contains("rename the data directory"))
                    .collect();
                assert_eq!(lines.len(), 1, "{what}:\n{log}");
                assert!(
                    lines[0].contains(&*data.to_string_lossy()),
                    "{what}:\n{log}"
                );
                refused.push(what);
                check(&kafka);
                // The broker has served nothing, so the backup may replace its directory. The
                // backup needs the latest incarnations, because peers may have seen them.
                if kind != ".json" {
                    let names = ["identity.json", "steps.json"];
                    for name in names.into_iter().filter(|it| data.join(it).exists()) {
                        fs::copy(data.join(name), kept.path().join(name)).expect("a copy");
                    }
                }
                fs::remove_dir_all(&data).expect("the corrupt directory is removed");
                copy(kept.path(), &data);
            }
        }
    }
    println!("served: {served:#?}\nrefused: {refused:#?}");
    assert!(!served.is_empty() && !refused.is_empty());

    cluster.start_and_wait([id]);
    let here = Kafka::new(&cluster.address(id));
    eventually("the broker to lead what it prefers to lead", || {
        let leaders = here.leaders(TOPIC).ok()?;
        (leaders.len() == PARTITIONS as usize && leaders.values().any(|leader| *leader == id))
            .then_some(())
    });
    check(&kafka);
    for partition in 0..PARTITIONS {
        kafka.produce_at(TOPIC, partition, Batch::of(&[("k", "v")]).encode(), RECORDS);
    }
}

/// Flips a bit near the start of the largest file of a kind, where an SST file has its data.
fn corrupt_largest(data: &Path, kind: &str) {
    let of_kind = files(data).into_iter().filter(|path| kind_of(path) == kind);
    let largest = of_kind.max_by_key(|path| path.metadata().expect("a file").len());
    corruption::flip(&largest.expect("one of the kind"), 10);
}

/// Data directories that a broker has quarantined.
fn quarantined(data: &Path) -> Vec<PathBuf> {
    let beside = fs::read_dir(data.parent().expect("a folder")).expect("a folder");
    let paths = beside.map(|entry| entry.expect("an entry").path());
    paths
        .filter(|path| path.to_string_lossy().contains("/data.damaged-"))
        .collect()
}

/// Starts a cluster and writes all records.
fn filled() -> Cluster {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, PARTITIONS, &[]);
    for partition in 0..PARTITIONS {
        for offset in 0..RECORDS {
            let batch = Batch::of(&[("k", &value(partition, offset))]).encode();
            kafka.produce_ok(TOPIC, partition, batch);
        }
    }
    cluster.wait_ready();
    wait_fully_replicated(&cluster, 1);
    cluster
}

#[test]
fn a_broker_with_a_corrupt_store_is_rebuilt_automatically() {
    let mut cluster = filled();
    let data = cluster.node(3).data();
    // A corrupt manifest is detected at startup, and a corrupt table at runtime.
    for (times, kind) in (1..).zip(["MANIFEST", ".sst"]) {
        let before = directory_id(&data);
        assert!(cluster.node_mut(3).terminate().success());
        corrupt_largest(&data, kind);
        cluster.node_mut(3).start();
        let pid = cluster.node(3).pid();
        eventually("the directory to be quarantined", || {
            (quarantined(&data).len() == times).then_some(())
        });
        cluster.wait_ready();
        wait_fully_replicated(&cluster, 3);
        assert_eq!(
            (cluster.node(3).pid(), cluster.node_mut(3).exit_status()),
            (pid, None)
        );
        assert_ne!(directory_id(&data), before);
        let log = fs::read_to_string(cluster.node(3).log()).expect("a log");
        assert_eq!(log.contains("restarting the broker"), kind == ".sst");
        let kept = quarantined(&data);
        assert!(kept.iter().any(|kept| directory_id(kept) == before));
    }
    cluster.node_mut(1).kill();
    check(&cluster.kafka());
}

#[test]
fn two_corrupt_brokers_keep_their_data_if_only_one_intact_copy_would_remain() {
    let mut cluster = filled();
    for id in [2, 3] {
        assert!(cluster.node_mut(id).terminate().success());
        corrupt_largest(&cluster.node(id).data(), "MANIFEST");
    }
    cluster.start_brokers([2, 3]);
    for id in [2, 3] {
        assert_eq!(cluster.node_mut(id).wait().code(), Some(1));
        let data = cluster.node(id).data();
        assert_eq!(quarantined(&data), [] as [PathBuf; 0]);
        let log = fs::read_to_string(cluster.node(id).log()).expect("a log");
        let last = log.lines().last().expect("a line");
        for words in [
            "MANIFEST",
            "rename the data directory",
            "there is no controller",
        ] {
            assert!(last.contains(words), "{words}: {last}");
        }
        // Flipping the bit again undoes the corruption.
        corrupt_largest(&data, "MANIFEST");
    }
    // Once one broker is repaired, the other broker can be rebuilt.
    corrupt_largest(&cluster.node(3).data(), "MANIFEST");
    cluster.start_and_wait([2, 3]);
    wait_fully_replicated(&cluster, 3);
    assert_eq!(quarantined(&cluster.node(2).data()).len(), 0);
    assert_eq!(quarantined(&cluster.node(3).data()).len(), 1);
    cluster.node_mut(1).kill();
    check(&cluster.kafka());
}
