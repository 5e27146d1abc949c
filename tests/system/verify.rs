//! `drave cluster verify` on replicas that really differ: the stores of stopped brokers are changed
//! so that every checksum stays valid.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use drave_storage::{Engine, EngineOptions, LogStore, SharedLog, Write};
use serde_json::{Value, json};

use crate::cli;
use crate::cluster::batch::{self, Batch};
use crate::cluster::corruption::{self, noise};
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::replication::wait_fully_replicated;
use crate::cluster::{self, Cluster, reassignments};
use crate::steps::{ProduceOk, StartBrokers};

const TOPIC: &str = "orders";
const FAST_CLEANER: &str = "--log-cleaner-backoff-ms=100";
const COMPACTED: [(&str, &str); 3] = [
    ("cleanup.policy", "compact,delete"),
    ("segment.ms", "100"),
    ("min.cleanable.dirty.ratio", "0"),
];

/// Returns the exit code and the standard output and error.
fn run(cluster: &Cluster, arguments: &[&str]) -> (i32, String, String) {
    let output = Command::new(cluster::drave())
        .args(["cluster", "verify", "--bootstrap", &cluster.bootstrap()])
        .args(arguments)
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let code = output.status.code().unwrap();
    (code, text(output.stdout), text(output.stderr))
}

/// Expects this exit code, and returns the JSON report.
fn verify(cluster: &Cluster, arguments: &[&str], expected: i32) -> Value {
    let (code, report, errors) = run(cluster, &[arguments, &["--output", "json"]].concat());
    assert_eq!(code, expected, "{report}\n{errors}");
    serde_json::from_str(&report).unwrap()
}

/// Returns the broker, kind, and first and last offset of each difference in the only finding.
fn differences(report: &Value) -> Value {
    assert_eq!(report["findings"].as_array().unwrap().len(), 1, "{report}");
    let differences = report["findings"][0]["differences"].as_array().unwrap();
    let fields = ["broker", "kind", "first_offset", "last_offset"];
    let brief = differences
        .iter()
        .map(|it| json!(fields.map(|name| &it[name])));
    brief.collect()
}

fn value(offset: i64) -> String {
    format!("genuine-{offset:04}")
}

/// Writes ten batches of ten records, each with a key of its own.
fn fill(cluster: &Cluster, configs: &[(&str, &str)]) -> Kafka {
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, configs);
    for first in (0..100).step_by(10) {
        let values: Vec<String> = (first..first + 10).map(value).collect();
        let records: Vec<_> = values.iter().map(|it| (it.as_str(), it.as_str())).collect();
        let produced = kafka.produce(TOPIC, 0, Batch::of(&records).encode());
        assert_eq!(produced.base_offset, first);
    }
    kafka
}

/// Changes the newest partition's log in the store of a broker, which is stopped meanwhile.
fn tamper(cluster: &mut Cluster, id: i32, change: impl FnOnce(&SharedLog)) {
    assert!(cluster.node_mut(id).terminate().success());
    {
        let path = cluster.node(id).data().join("store");
        let engine = Engine::open(&path, EngineOptions::default()).unwrap();
        let group = engine.groups().unwrap().into_iter().max().unwrap();
        change(&engine.log(group).unwrap());
    }
    cluster.start_and_wait([id]);
    wait_fully_replicated(cluster, id);
}

/// Overwrites the start of a record's value in the log with `word`, and updates the checksums.
fn forge(log: &SharedLog, offset: i64, word: &[u8]) {
    let mut entries = log.read(1, u64::MAX, usize::MAX).unwrap();
    let text = value(offset).into_bytes();
    let find = |payload: &[u8]| payload.windows(text.len()).rposition(|it| it == text);
    let entry = entries.iter_mut().find(|it| find(&it.payload).is_some());
    let entry = entry.unwrap();
    let mut payload = entry.payload.to_vec();
    let at = find(&payload).unwrap();
    payload[at..at + word.len()].copy_from_slice(word);
    batch::seal(&mut payload);
    (entry.checksum, entry.payload) = (crc_fast::crc32_iscsi(&payload), payload.into());
    log.submit(Write::Truncate { last: Some(0) }, None);
    log.submit(Write::Append(entries), None);
}

/// Makes a broker the leader, and returns the values that it serves.
fn served_by(cluster: &Cluster, id: i32) -> Vec<String> {
    let kafka = &cluster.kafka();
    reassignments::start_reassignment(kafka, TOPIC, 1, &[id, id % 3 + 1, (id + 1) % 3 + 1]);
    eventually("the broker to lead", || {
        cli::run_at(&cluster.bootstrap(), &["topic", "elect", TOPIC]);
        (kafka.leaders(TOPIC).ok()?.get(&0) == Some(&id)).then_some(())
    });
    let records = kafka.read_all(TOPIC, 0).into_iter();
    (records.map(|it| String::from_utf8(it.value).unwrap())).collect()
}

#[test]
fn a_diverged_leader_is_reported_and_rebuilt_from_the_majority() {
    let mut cluster = Cluster::start();
    let kafka = fill(&cluster, &[]);
    let clean = verify(&cluster, &[], 0);
    assert_eq!(
        (&clean["consistent"], &clean["findings"]),
        (&json!(1), &json!([]))
    );
    tamper(&mut cluster, 2, |log| {
        [0, 45, 55, 89]
            .iter()
            .for_each(|offset| forge(log, *offset, b"FORGED!"));
    });
    assert_eq!(served_by(&cluster, 2)[45], "FORGED!-0045");
    let expected = [(0, 9), (40, 59), (80, 89)].map(|(from, to)| json!([2, "different", from, to]));
    assert_eq!(differences(&verify(&cluster, &[], 3)), json!(expected));
    let (_, text, _) = run(&cluster, &[TOPIC]);
    let line = "orders-0: offsets 40 to 59: broker 2 has records that differ from the majority";
    assert!(text.contains(line), "{text}");

    let repaired = verify(&cluster, &[TOPIC, "--repair"], 0);
    assert_eq!(repaired["findings"][0]["rebuilt"], json!([2]));
    let replicas = &reassignments::partitions(&kafka, TOPIC)[&0].replica_nodes;
    assert_eq!(
        replicas.iter().map(|id| id.0).collect::<Vec<_>>(),
        [2, 3, 1]
    );
    assert_eq!(
        served_by(&cluster, 2),
        (0..100).map(value).collect::<Vec<_>>()
    );
}

#[test]
fn no_replica_is_repaired_unless_a_majority_agrees() {
    let mut cluster = Cluster::start();
    let kafka = fill(&cluster, &[]);
    let (code, _, errors) = run(&cluster, &["no-such-topic"]);
    assert!(code == 1 && errors.contains("no such topic"), "{errors}");
    verify(&cluster, &[], 0);
    tamper(&mut cluster, 1, |log| forge(log, 20, b"FIRST"));
    tamper(&mut cluster, 2, |log| forge(log, 20, b"SECOND"));
    let report = verify(&cluster, &["--repair"], 3);
    let mut found = differences(&report).as_array().unwrap().clone();
    found.sort_by_key(|it| it[0].as_i64());
    assert_eq!(
        found,
        [1, 2, 3].map(|id| json!([id, "no_majority", 20, 29]))
    );
    let error = report["findings"][0]["repair_error"].as_str().unwrap();
    assert!(error.contains("no majority"), "{error}");
    assert_eq!(served_by(&cluster, 3)[20], value(20));
    assert!(served_by(&cluster, 1)[20].starts_with("FIRST"));

    // A replica that was not compared must not count as identical.
    kafka.create("intact", 1, &[]);
    cluster.node_mut(3).kill();
    let report = verify(&cluster, &["intact", "--timeout", "5"], 4);
    assert_eq!(report["findings"][0]["unverified"][0]["broker"], 3);
}

#[test]
fn a_lost_compacted_batch_is_detected_even_if_every_replica_has_lost_it() {
    let mut cluster = Cluster::start_with(3, &[FAST_CLEANER]);
    let kafka = fill(&cluster, &COMPACTED);
    for id in 1..=3 {
        eventually("the log to be compacted", || {
            let metrics = cluster.node(id).metrics();
            let mut lines = metrics
                .lines()
                .filter(|it| it.contains("compacted_offset{"));
            lines.any(|line| line.ends_with(" 100")).then_some(())
        });
    }
    assert_eq!(kafka.delete_before(TOPIC, 34), (code::NONE, 34));
    verify(&cluster, &[], 0);
    let lose_first_batch = |log: &SharedLog| {
        for run in log.runs().unwrap() {
            log.submit(Write::TrimRun { run, before: 40 }, None);
        }
    };
    tamper(&mut cluster, 3, lose_first_batch);
    let report = verify(&cluster, &["--repair"], 0);
    assert_eq!(differences(&report), json!([[3, "unreadable", 34, 39]]));
    assert_eq!(report["findings"][0]["rebuilt"], json!([3]));

    // The only intact copy must not be replaced by the majority's copy.
    tamper(&mut cluster, 1, lose_first_batch);
    tamper(&mut cluster, 2, lose_first_batch);
    let lost = [1, 2, 3].map(|id| json!([id, "unreadable", 34, 39]));
    assert_eq!(
        differences(&verify(&cluster, &["--repair"], 3)),
        json!(lost[..2])
    );
    tamper(&mut cluster, 3, lose_first_batch);
    assert_eq!(differences(&verify(&cluster, &[], 3)), json!(lost));
}

/// Writes ten records, and flips a bit of the one at offset 4 in the journal of the last broker.
fn with_corrupt_entry(brokers: u16) -> Cluster {
    let mut cluster = Cluster::start_with(brokers, &[]);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &[]);
    // Each record is larger than the distance between two index points.
    let large = |offset| noise(offset, 70_000);
    for offset in 0..10 {
        let batch = Batch::of(&[("k", &large(offset))]).encode();
        kafka.produce_ok(TOPIC, 0, batch);
    }
    verify(&cluster, &[], 0);
    let node = cluster.node_mut(brokers.into());
    assert!(node.terminate().success());
    corruption::flip_payload(&node.data(), &large(4)[..40]);
    node.start();
    cluster.wait_ready();
    cluster
}

#[test]
fn a_corrupt_entry_is_repaired_by_its_broker_and_reported() {
    let report = verify(&with_corrupt_entry(3), &[], 0);
    let repaired = &report["findings"][0]["repaired_on_read"];
    assert_eq!(*repaired, json!([{"broker": 3, "first_offset": 4}]));
}

#[test]
fn unreadable_offsets_of_the_only_replica_are_reported() {
    let report = verify(&with_corrupt_entry(1), &["--repair"], 3);
    assert_eq!(differences(&report), json!([[1, "unreadable", 4, 4]]));
}

#[test]
fn producers_retention_and_compaction_cause_no_false_difference() {
    let cluster = Cluster::start_with(3, &[FAST_CLEANER]);
    let kafka = cluster.kafka();
    kafka.create("compacted", 1, &COMPACTED);
    kafka.create("trimmed", 1, &[]);
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in (0..20_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let (key, value) = (value(round % 30), value(round));
                for topic in ["compacted", "trimmed"] {
                    let batch = Batch::of(&[(&key, &value), (&value, &value)]).encode();
                    let offset = kafka.produce(topic, 0, batch).base_offset;
                    kafka.delete_before(topic, (offset - 101).max(0));
                }
            }
        });
        let compacted = |line: &str| line.contains("compacted_offset{") && !line.ends_with(" 0");
        eventually("a compaction round", || {
            cluster
                .node(1)
                .metrics()
                .lines()
                .any(compacted)
                .then_some(())
        });
        let reports: Vec<_> = (0..15).map(|_| run(&cluster, &[])).collect();
        is_done.store(true, Ordering::Relaxed);
        writer.join().unwrap();
        for (code, report, errors) in reports {
            assert!(
                code == 0 && report.contains("2 consistent"),
                "{report}{errors}"
            );
        }
    });
}
