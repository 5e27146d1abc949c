//! Compacted topics on three brokers: which records remain, and how they are read. [`faults`]
//! covers killed brokers and lost data.

mod backlog;
mod faults;
mod oracle;
mod policies;
mod reassignments;
mod settings;
mod shares;
mod stuck;
mod tombstones;
mod transactions;

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::cluster::batch::now_ms;
use crate::cluster::groups::commit;
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::keyed::{
    CODECS, KeyedBatch, Pair, StoredRecord, newest, pair, read, read_from,
};
use crate::cluster::{self, Cluster, Shared, Target};
use crate::names::unique;
use crate::topics::log_dir_bytes;

/// Makes leaders check continuously whether compaction is due.
const FLAGS: &[&str] = &["--log-cleaner-backoff-ms=50"];
/// Topic configs that trigger compaction as soon as there is a new record.
const COMPACTED: [(&str, &str); 2] = [
    ("cleanup.policy", "compact"),
    ("max.compaction.lag.ms", "1"),
];

/// The topic of the tests that have their own cluster.
const TOPIC: &str = "accounts";

fn shared() -> &'static Target {
    static COMPACTING: Shared = Shared::with(FLAGS);
    COMPACTING.target()
}

fn deleted(key: &str) -> Pair {
    (Some(key.to_owned()), None)
}

fn write(kafka: &Kafka, topic: &str, pairs: &[Pair]) -> i64 {
    let appended = kafka.produce(topic, 0, KeyedBatch::of(pairs).encode());
    assert_eq!(appended.error_code, code::NONE);
    appended.base_offset
}

/// Whether a broker has compacted its replica of a partition up to `offset`.
pub(crate) fn has_compacted(
    cluster: &Cluster,
    id: i32,
    topic: &str,
    partition: i32,
    offset: i64,
) -> bool {
    let labels = format!("{{topic=\"{topic}\",partition=\"{partition}\"}}");
    let line = format!("drave_partition_compacted_offset{labels} {offset}\n");
    cluster.node(id).metrics().contains(&line)
}

/// Waits until each of the brokers has compacted partition 0 of [`TOPIC`] up to `offset`.
fn wait_compacted(cluster: &Cluster, ids: &[i32], offset: i64) {
    for &id in ids {
        eventually(&format!("broker {id} to compact up to {offset}"), || {
            has_compacted(cluster, id, TOPIC, 0, offset).then_some(())
        });
    }
}

/// Waits until a broker's replica of [`TOPIC`] is smaller than `bytes`.
fn wait_smaller(cluster: &Cluster, id: i32, bytes: i64) {
    let kafka = Kafka::new(&cluster.address(id));
    eventually(&format!("broker {id} to purge its log"), || {
        (log_dir_bytes(&kafka, TOPIC) < bytes).then_some(())
    });
}

/// Lifts the rate limit of a broker's cleaner.
pub(crate) fn release_cleaner(cluster: &Cluster, id: i32) {
    let limit = "log.cleaner.io.max.bytes.per.second=1000000000";
    let output = cluster.cli(
        id,
        &format!("cluster config --broker {id} --config {limit}"),
    );
    assert!(output.status.success(), "{output:?}");
}

/// Waits until exactly these records remain in partition 0.
fn wait_remaining(kafka: &Kafka, topic: &str, expected: &[(i64, Pair)]) -> Vec<StoredRecord> {
    let mut last = Vec::new();
    let found = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        eventually("compaction", || {
            last = read(kafka, topic, 0);
            let pairs = last.iter().map(|left| (left.offset, left.pair.clone()));
            pairs.eq(expected.iter().cloned()).then_some(())
        });
    }));
    assert!(found.is_ok(), "left: {last:#?}\nexpected: {expected:#?}");
    last
}

#[test]
fn compaction_keeps_the_latest_value_of_each_key_while_producers_write() {
    const KEYS: usize = 40;
    let kafka = shared().kafka();
    let (stop, written) = (AtomicBool::new(false), AtomicUsize::new(0));
    let name = unique("profiles");
    let write_all = |topic: &str| {
        let kafka = shared().kafka();
        let mut expected = BTreeMap::new();
        for number in 0.. {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let pairs = (0..7).map(|at| (number * 7 + at) * 11 % KEYS);
            let pairs = pairs.map(|key| pair(&format!("k{key}"), &format!("{topic} {number}")));
            let pairs: Vec<Pair> = pairs.collect();
            write(&kafka, topic, &pairs);
            written.fetch_add(pairs.len(), Ordering::Relaxed);
            expected.extend(
                pairs
                    .into_iter()
                    .filter_map(|(key, value)| Some((key?, value))),
            );
        }
        expected
    };
    std::thread::scope(|scope| {
        let mut writers = Vec::new();
        for (codec, _) in CODECS {
            let topic = format!("{name}-{codec}");
            let configs = [&COMPACTED[..], &[("compression.type", codec)]].concat();
            kafka.create(&topic, 1, &configs);
            let writes = topic.clone();
            writers.push((topic, scope.spawn(move || write_all(&writes))));
        }
        // Each topic is compacted repeatedly, and never loses a key.
        for (topic, _) in &writers {
            eventually("a log to be cleaned during writes", || {
                let (end, left) = (kafka.end(topic, 0), read(&kafka, topic, 0));
                let is_whole = newest(&left).len() == KEYS;
                assert!(is_whole || end < 2 * KEYS as i64, "{topic}: {left:?}");
                (end > 4 * KEYS as i64 && left.len() < end as usize / 2).then_some(())
            });
        }
        stop.store(true, Ordering::Relaxed);
        for (topic, writer) in writers {
            let expected = writer.join().expect("a writer");
            let left = eventually("all of a log to be cleaned", || {
                let left = read(&kafka, &topic, 0);
                (left.len() == KEYS).then_some(left)
            });
            assert_eq!(newest(&left), expected, "{topic}");
        }
    });
    assert!(written.into_inner() > 5 * 4 * KEYS);
}

#[test]
fn a_tombstone_is_removed_after_its_retention() {
    let kafka = shared().kafka();
    let topic = unique("deleted");
    let configs = [&COMPACTED[..], &[("delete.retention.ms", "500")]].concat();
    kafka.create(&topic, 1, &configs);
    write(&kafka, &topic, &[pair("a", "1"), pair("b", "1")]);
    write(&kafka, &topic, &[deleted("a")]);
    // Consumers see the tombstone first. After its retention, the next record triggers another
    // pass.
    wait_remaining(&kafka, &topic, &[(1, pair("b", "1")), (2, deleted("a"))]);
    eventually("the deletion to go", || {
        write(&kafka, &topic, &[pair("c", "1")]);
        std::thread::sleep(Duration::from_millis(100));
        let left = newest(&read(&kafka, &topic, 0));
        (!left.contains_key("a")).then(|| assert_eq!(left.len(), 2))
    });
}

#[test]
fn records_without_a_key_are_rejected_with_their_batch_indexes() {
    let kafka = shared().kafka();
    let topic = unique("keyless");
    kafka.create(&topic, 1, &COMPACTED);
    let keyless = || (None, Some("lost".to_owned()));
    for (codec, compression) in CODECS {
        let pairs = [pair("a", "1"), keyless(), pair("b", "1"), keyless()];
        let batch = KeyedBatch {
            compression,
            ..KeyedBatch::of(&pairs)
        };
        let refused = kafka.produce(&topic, 0, batch.encode());
        assert_eq!(refused.error_code, code::INVALID_RECORD, "{codec}");
        let places = refused.record_errors.iter().map(|error| error.batch_index);
        assert_eq!(places.collect::<Vec<_>>(), [1, 3], "{codec}");
    }
    assert_eq!(kafka.end(&topic, 0), 0);
}

/// Creates a topic of 7 records that compacts to offsets 1, 4 and 6. A record's timestamp is the
/// returned time plus 1,000 ms per offset.
fn with_holes(kafka: &Kafka) -> (String, i64) {
    let (topic, start) = (unique("holes"), now_ms() - 100_000);
    kafka.create(&topic, 1, &COMPACTED);
    for (offset, key) in (0..).zip(["a", "b", "a", "a", "c", "a", "a"]) {
        let batch = KeyedBatch {
            timestamp: start + offset * 1_000,
            ..KeyedBatch::of(&[pair(key, &offset.to_string())])
        };
        assert_eq!(kafka.produce(&topic, 0, batch.encode()).base_offset, offset);
    }
    let expected = [("b", 1), ("c", 4), ("a", 6)];
    let expected = expected.map(|(key, offset)| (offset, pair(key, &offset.to_string())));
    wait_remaining(kafka, &topic, &expected);
    (topic, start)
}

#[test]
fn consumers_find_the_record_after_a_gap_by_offset_timestamp_and_commit() {
    let kafka = shared().kafka();
    let (topic, start) = with_holes(&kafka);
    let next = [1, 1, 4, 4, 4, 6, 6];
    for (offset, next) in (0..).zip(next) {
        let left = read_from(&kafka, &topic, 0, offset);
        assert_eq!(left[0].offset, next, "from {offset}");
        assert_eq!(left[0].timestamp, start + next * 1_000);
        // A timestamp between two records resolves to the later record.
        let found = kafka.offset(&topic, 0, start + offset * 1_000 - 1);
        let found = (found.error_code, found.offset, found.timestamp);
        assert_eq!(found, (code::NONE, next, start + next * 1_000));
    }
    assert_eq!(kafka.offset(&topic, 0, start + 6_001).offset, -1);
    assert_eq!(kafka.offset(&topic, 0, -2).offset, 0, "the earliest");
    assert_eq!(kafka.offset(&topic, 0, -3).offset, 6, "the newest time");
    assert_eq!(kafka.end(&topic, 0), 7);

    commit(&kafka, &topic, &topic, 2, "");
    let consumed = Command::new(cluster::drave())
        .args(["consume", &topic, "--group", &topic, "--max-messages=2"])
        .args(["--timeout-ms=20000", "--print-offset"])
        .env("DRAVE_BOOTSTRAP", shared().bootstrap())
        .output()
        .expect("the built binary");
    let errors = String::from_utf8_lossy(&consumed.stderr);
    let printed = String::from_utf8_lossy(&consumed.stdout);
    let values = printed.lines().map(|line| line.split_whitespace().last());
    let values: Vec<_> = values.flatten().collect();
    assert_eq!(values, ["4", "6"], "{printed}{errors}");
}
