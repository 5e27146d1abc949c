//! Brokers crash at each step of compaction, as with kill -9. Afterwards all replicas must have the
//! same values: the latest of each key.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use drave_storage::{Engine, EngineOptions, LogStore, SharedLog};

use crate::cluster::Cluster;
use crate::cluster::corruption::noise;
use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::keyed::{StoredRecord, decoded, newest};
use crate::cluster::keyed_writer::{KeyedWriter, live};

/// The steps from a permit to its settlement, in order.
const STEPS: [&str; 7] = [
    "end-after-permit",
    "end-after-keys",
    "end-after-batches",
    "end-after-replacement",
    "end-after-deletion",
    "end-after-pass",
    "end-after-reports",
];
/// Each broker leads one partition.
const PARTITIONS: i32 = 3;
/// Tombstones expire at once, so an older value that outlives its tombstone would reappear.
const CONFIGS: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("max.compaction.lag.ms", "1"),
    ("delete.retention.ms", "1"),
];
/// A log has one key for each piece of its compacted prefix: this byte, and the piece's run.
const PIECE_KEY: u8 = b'u';

/// The remaining records of each partition, by its greatest key, which identifies the partition.
type Partitions = BTreeMap<String, Vec<StoredRecord>>;

/// Runs all writers until `work` returns.
fn write_while(writers: &mut [KeyedWriter], work: impl FnOnce()) {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for writer in writers {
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
        work();
        stop.store(true, Ordering::Relaxed);
    });
}

/// Restarts a broker, waits until it crashes at `step`, and starts it again.
fn end_at(cluster: &mut Cluster, id: i32, step: &str) {
    let node = cluster.node_mut(id);
    node.kill();
    node.set_planted_bug(Some(step));
    node.start();
    let status = eventually(step, || node.exit_status());
    assert_eq!(status.signal(), Some(9), "{step}: {status}");
    node.kill();
    node.set_planted_bug(None);
    node.start();
    cluster.wait_ready();
}

/// Reads each partition's compacted prefix from a stopped broker's data directory.
fn left(data: &Path) -> Partitions {
    let store = Engine::open(&data.join("store"), EngineOptions::default()).expect("the store");
    let mut partitions = Partitions::new();
    for group in store.groups().expect("groups") {
        let log = store.log(group).expect("a log");
        let left = read_pieces(&log);
        let names = left.iter().filter_map(|record| record.pair.0.clone());
        if let Some(name) = names.max() {
            partitions.insert(name, left);
        }
    }
    partitions
}

/// Reads the records of all pieces, in offset order. Other runs are replaced, and await deletion.
fn read_pieces(log: &SharedLog) -> Vec<StoredRecord> {
    let pieces = log.scan(&[PIECE_KEY], &[PIECE_KEY + 1], usize::MAX);
    let mut records = Vec::new();
    for (key, _) in pieces.expect("keys") {
        let run = u64::from_be_bytes(key[1..].try_into().expect("a run"));
        for batch in log.read_run(run, 0, usize::MAX).expect("readable") {
            records.extend(decoded(&batch.bytes));
        }
    }
    records.sort_by_key(|record| record.offset);
    records
}

/// Omits the tombstones, which expire on each replica at another time.
fn values(records: &[StoredRecord]) -> Vec<&StoredRecord> {
    records.iter().filter(|it| it.pair.1.is_some()).collect()
}

#[test]
fn a_crash_at_any_compaction_step_keeps_the_latest_record_of_each_key() {
    let mut cluster = Cluster::start_with(3, &["--log-cleaner-backoff-ms=50"]);
    let mut expected = BTreeMap::new();
    for (step, id) in STEPS.into_iter().zip([1, 2, 3].into_iter().cycle()) {
        cluster.kafka().create(step, PARTITIONS, &CONFIGS);
        let addresses = cluster.bootstrap();
        let kafka = || Kafka::new(&addresses);
        let mut writers = KeyedWriter::all(step, PARTITIONS, kafka);
        // With these records, a piece is too large for one read of the cleaner.
        for number in 0..2 {
            writers[0].write(format!("large{number}"), Some(noise(number, 600_000)));
        }
        write_while(&mut writers, || end_at(&mut cluster, id, step));
        for (partition, mut writer) in writers.into_iter().enumerate() {
            let name = format!("the end of {step}-{partition}");
            writer.write(name.clone(), Some(String::new()));
            expected.insert(name, (writer.live(), kafka().end(step, partition as i32)));
        }
    }
    let ends: Vec<i64> = expected.values().map(|(_, end)| *end).collect();
    for id in 1..=3 {
        eventually("all logs to be cleaned to their ends", || {
            let metrics = cluster.node(id).metrics();
            let mut offsets: Vec<&str> = metrics.lines().collect();
            offsets.retain(|line| line.starts_with("drave_partition_compacted_offset{"));
            let offset = |line: &&str| line.rsplit(' ').next()?.parse().ok();
            let mut found: Vec<i64> = offsets.iter().filter_map(offset).collect();
            let mut ends = ends.clone();
            ends.sort_unstable();
            found.sort_unstable();
            (found == ends).then_some(())
        });
    }
    cluster.nodes_mut().iter_mut().for_each(|node| node.kill());
    let replicas = [1, 2, 3].map(|id| left(&cluster.node(id).data()));
    for (name, (live_keys, _)) in &expected {
        let logs = replicas.each_ref().map(|it| it.get(name).expect(name));
        for log in logs {
            assert_eq!(newest(log).len(), log.len(), "{name}: a key is there twice");
            assert!(live(newest(log)) == *live_keys, "{name}: {log:?}");
            assert!(values(log) == values(logs[0]), "{name}: replicas differ");
        }
    }
}
