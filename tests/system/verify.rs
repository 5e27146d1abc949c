//! `drave cluster verify` on replicas that really differ: the stores of stopped brokers are changed
//! so that every checksum stays valid.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use drave_storage::{Engine, EngineOptions, LogStore, RunRecord, SharedLog, Write};
use kafka_protocol::records::Compression;
use serde_json::{Value, json};

use crate::cli;
use crate::cluster::batch::{self, Batch};
use crate::cluster::corruption::{self, noise};
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::keyed::{self, KeyedBatch, Pair, pair};
use crate::cluster::replication::wait_fully_replicated;
use crate::cluster::transactions::{Producer, Protocol};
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

/// Verifies the cluster `times` times, while another thread calls `write` with ascending numbers.
fn assert_consistent_during(
    cluster: &Cluster,
    times: usize,
    partitions: usize,
    write: impl Fn(i64) + Sync,
) {
    let is_done = AtomicBool::new(false);
    let reports: Vec<_> = std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in (0..20_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                write(number);
            }
        });
        eventually("a compaction", || compacted_offset(cluster, 1));
        let reports = (0..times).map(|_| run(cluster, &[])).collect();
        is_done.store(true, Ordering::Relaxed);
        reports
    });
    let summary = format!("{partitions} consistent");
    for (code, report, errors) in reports {
        assert!(code == 0 && report.contains(&summary), "{report}{errors}");
    }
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

fn deleted(key: &str) -> Pair {
    (Some(key.to_owned()), None)
}

/// Writes one batch, and returns its offset.
fn write(kafka: &Kafka, pairs: &[Pair]) -> i64 {
    let produced = kafka.produce(TOPIC, 0, KeyedBatch::of(pairs).encode());
    assert_eq!(produced.error_code, code::NONE);
    produced.base_offset
}

/// The offset up to which a broker has compacted its only compacted replica.
fn compacted_offset(cluster: &Cluster, id: i32) -> Option<i64> {
    let metrics = cluster.node(id).metrics();
    let line = metrics
        .lines()
        .find(|it| it.contains("compacted_offset{"))?;
    line.rsplit_once(' ')?.1.parse().ok()
}

fn wait_compacted(cluster: &Cluster, offset: i64) {
    eventually("the log to be compacted", || {
        let is_compacted = |id| compacted_offset(cluster, id) == Some(offset);
        (1..=3).all(is_compacted).then_some(())
    });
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
    let first = log.state().first_index().max(1);
    let mut entries = log.read(first, u64::MAX, usize::MAX).unwrap();
    let text = value(offset).into_bytes();
    let find = |payload: &[u8]| payload.windows(text.len()).rposition(|it| it == text);
    let place = entries.iter().position(|it| find(&it.payload).is_some());
    entries.drain(..place.unwrap());
    let entry = &mut entries[0];
    let mut payload = entry.payload.to_vec();
    let at = find(&payload).unwrap();
    payload[at..at + word.len()].copy_from_slice(word);
    batch::seal(&mut payload);
    (entry.checksum, entry.payload) = (crc_fast::crc32_iscsi(&payload), payload.into());
    let last = Some(entry.index - 1);
    log.submit(Write::Truncate { last }, None);
    log.submit(Write::Append(entries), None);
}

/// Changes the batches of a compacted log that is small enough to be one piece.
fn rewrite_piece(log: &SharedLog, change: impl FnOnce(&mut Vec<RunRecord>)) {
    let run = log.runs().unwrap().into_iter().max().unwrap();
    let mut records = log.read_run(run, 0, 1 << 20).unwrap();
    change(&mut records);
    let before = u64::MAX;
    log.submit(Write::TrimRun { run, before }, None);
    log.submit(Write::Run { run, records }, None);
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
    wait_compacted(&cluster, 100);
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
    wait_compacted(&cluster, 100);
    tamper(&mut cluster, 3, lose_first_batch);
    assert_eq!(differences(&verify(&cluster, &[], 3)), json!(lost));
}

#[test]
fn resurrected_lost_and_changed_records_of_a_compacted_log_are_reported() {
    let mut cluster = Cluster::start_with(3, &[FAST_CLEANER]);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &COMPACTED);
    for pair in [
        pair("a", "1"),
        pair("b", "1"),
        pair("b", "1"),
        deleted("gone"),
    ] {
        write(&kafka, &[pair]);
    }
    wait_compacted(&cluster, 4);
    verify(&cluster, &[], 0);

    let resurrect = |records: &mut Vec<RunRecord>| {
        let positions: Vec<u64> = records.iter().map(|it| it.position).collect();
        assert_eq!(positions, [0, 2, 3]);
        let position: u64 = 1;
        let bytes = [&position.to_be_bytes(), &records[1].bytes[8..]].concat();
        let bytes = bytes.into();
        records.insert(1, RunRecord { position, bytes });
    };
    tamper(&mut cluster, 3, |log| rewrite_piece(log, resurrect));
    let report = verify(&cluster, &["--repair"], 3);
    assert_eq!(differences(&report), json!([[3, "extra", 1, 1]]));

    // The piece gets its original size again, so only a comparison finds the loss.
    let lose_and_change = |records: &mut Vec<RunRecord>| {
        records.remove(2);
        let mut tombstone = records[2].bytes.to_vec();
        let key = tombstone.windows(4).rposition(|it| it == b"gone");
        tombstone[key.unwrap()] = b'n';
        batch::seal(&mut tombstone);
        records[2].bytes = tombstone.into();
    };
    tamper(&mut cluster, 3, |log| rewrite_piece(log, lose_and_change));
    assert_eq!(
        differences(&verify(&cluster, &[], 3)),
        json!([
            [3, "extra", 1, 1],
            [3, "missing", 2, 2],
            [3, "different", 3, 3]
        ])
    );
}

/// Aborts an update and a deletion, commits others, and aborts a new key.
fn write_transactions(kafka: &Kafka) {
    let mut producer = Producer::start(kafka, Protocol::Two, TOPIC, 60_000);
    for (pairs, commits) in [
        ([pair("kept", "aborted"), deleted("updated")], false),
        ([pair("updated", "2"), deleted("deleted")], true),
        ([pair("updated", "3"), pair("new", "1")], true),
        ([pair("new", "aborted"), pair("never", "aborted")], false),
    ] {
        let error = producer.produce_pairs(TOPIC, Compression::Zstd, &pairs);
        assert_eq!(error, code::NONE);
        assert_eq!(producer.end(commits), code::NONE);
    }
}

#[test]
fn a_replica_with_a_stuck_cleaner_differs_only_in_records_that_must_be_kept() {
    let mut cluster = Cluster::start_with(3, &[FAST_CLEANER]);
    let kafka = cluster.kafka();
    let configs = [&COMPACTED[..], &[("delete.retention.ms", "0")]].concat();
    kafka.create(TOPIC, 1, &configs);
    let values = ["kept", "updated", "deleted", "expired"].map(|key| pair(key, "1"));
    write(&kafka, &[&values[..], &[deleted("expired")]].concat());
    wait_compacted(&cluster, 5);

    // At this rate, a cleaner never gets past a batch of more than 128 KiB.
    let stuck = kafka.wait_leader(TOPIC, 0) % 3 + 1;
    let limit = "log.cleaner.io.max.bytes.per.second=1";
    let line = format!("cluster config --broker {stuck} --config {limit}");
    assert!(cluster.cli(stuck, &line).status.success());
    write(&kafka, &[pair("large", &noise(0, 200_000))]);
    for offset in [6, 7] {
        assert_eq!(write(&kafka, &[pair("forged", &value(offset))]), offset);
    }
    write_transactions(&kafka);
    eventually(
        "the leader to remove a tombstone and aborted records",
        || {
            write(&kafka, &[pair("busy", "1")]);
            let keys = keyed::newest(&keyed::read(&kafka, TOPIC, 0));
            (!keys.contains_key("expired") && !keys.contains_key("never")).then_some(())
        },
    );
    assert_consistent_during(&cluster, 5, 1, |number| {
        write(&kafka, &[pair("busy", &value(number))]);
    });
    assert_eq!(compacted_offset(&cluster, stuck), Some(5));

    // The record at offset 6 is replaced, so its content does not matter.
    tamper(&mut cluster, stuck, |log| {
        forge(log, 6, b"FORGED!");
        forge(log, 7, b"FORGED!");
    });
    let report = verify(&cluster, &["--repair"], 0);
    assert_eq!(differences(&report), json!([[stuck, "different", 7, 7]]));
    assert_eq!(report["findings"][0]["rebuilt"], json!([stuck]));
}

/// Writes ten records, and flips a bit of the one at offset 4 in the journal of the last broker.
fn with_corrupt_entry(brokers: u16) -> Cluster {
    let mut cluster = Cluster::start_with(brokers, &[FAST_CLEANER]);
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
    let cluster = with_corrupt_entry(1);
    let report = verify(&cluster, &["--repair"], 3);
    assert_eq!(differences(&report), json!([[1, "unreadable", 4, 4]]));

    // The entry now stops the cleaner too, and the broker can't read the keys after it.
    let configs = "--config cleanup.policy=compact --config max.compaction.lag.ms=1";
    let line = format!("topic alter {TOPIC} {configs}");
    assert!(cluster.cli(1, &line).status.success());
    let report = eventually("the replica to be compacting", || {
        let (_, report, _) = run(&cluster, &["--timeout", "2", "--output", "json"]);
        report.contains("still compacting").then_some(report)
    });
    let report = serde_json::from_str(&report).unwrap();
    assert_eq!(differences(&report), json!([[1, "unreadable", 4, 4]]));
}

#[test]
fn producers_retention_and_compaction_cause_no_false_difference() {
    let cluster = Cluster::start_with(3, &[FAST_CLEANER]);
    let kafka = cluster.kafka();
    kafka.create("compacted", 1, &COMPACTED);
    kafka.create("trimmed", 1, &[]);
    assert_consistent_during(&cluster, 15, 2, |number| {
        let key = value(number % 30);
        let value = value(number);
        for topic in ["compacted", "trimmed"] {
            let batch = Batch::of(&[(&key, &value), (&value, &value)]).encode();
            let offset = kafka.produce(topic, 0, batch).base_offset;
            kafka.delete_before(topic, (offset - 101).max(0));
        }
    });
}
