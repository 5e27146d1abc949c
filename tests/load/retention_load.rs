//! Retention while producers write at full rate: disk space is freed as fast as records are
//! written, memory stays flat, a slow consumer gets OFFSET_OUT_OF_RANGE, and a follower that was
//! down catches up.
//!
//! `DRAVE_RETENTION_SECONDS=180` writes the data of 3 minutes at full rate, which takes longer on a
//! slower machine. The test prints the path of a CSV file with the measurements of each second.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::cluster::batch::{self, Batch};
use crate::cluster::kafka::{self, Kafka, code};
use crate::cluster::ledger::wait_in_sync;
use crate::cluster::{self, Cluster};
use crate::print_line;

const TOPIC: &str = "flow";
const PARTITIONS: i32 = 6;
const RETENTION_BYTES: u64 = 100_000_000;
/// Total produce rate over all partitions.
const BYTES_PER_SECOND: u64 = 50_000_000;
const VALUE_BYTES: usize = 10_000;
const BATCH_RECORDS: i64 = 25;
const SECONDS: u64 = 60;
/// Factor by which a slower machine may take longer than at full rate.
const SLOWER_MAX: u64 = 10;
/// Greatest ratio of a broker's disk use to the retained bytes.
const DISK_MAX: f64 = 2.2;
/// The broker that is down during the middle third of the run.
const DOWN: i32 = 3;
const EARLIEST: i64 = -2;

/// Measurements of one second of the load.
struct Sample {
    second: f64,
    /// Disk use of each broker, in MB.
    disk: [f64; 3],
    resident: [f64; 3],
    p99_ms: f64,
}

#[test]
fn retention_frees_space_as_fast_as_records_are_written() {
    let _alone = crate::lock_machine();
    let seconds = std::env::var("DRAVE_RETENTION_SECONDS").map_or(SECONDS, |seconds| {
        seconds.parse().expect("a number of seconds")
    });
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    let retention = RETENTION_BYTES.to_string();
    kafka.create(
        TOPIC,
        PARTITIONS,
        &[
            ("retention.bytes", &retention),
            ("segment.bytes", "4194304"),
        ],
    );

    let stop = Arc::new(AtomicBool::new(false));
    let latencies: Arc<Mutex<Vec<Duration>>> = Arc::default();
    let written: Arc<AtomicU64> = Arc::default();
    let bootstrap = cluster.bootstrap_without(DOWN);
    let producers: Vec<_> = (0..PARTITIONS)
        .map(|partition| {
            let kafka = Kafka::new(&bootstrap);
            let (stop, written) = (Arc::clone(&stop), Arc::clone(&written));
            let latencies = Arc::clone(&latencies);
            std::thread::spawn(move || produce(&kafka, partition, &stop, &written, &latencies))
        })
        .collect();
    let slow = {
        let (kafka, stop) = (Kafka::new(&bootstrap), Arc::clone(&stop));
        std::thread::spawn(move || read_slowly(&kafka, &stop))
    };

    let mut samples = Vec::new();
    let began = Instant::now();
    let total = BYTES_PER_SECOND * seconds;
    for second in 1.. {
        // The run has three phases: all brokers up, one broker down, and all brokers up again.
        let is_running = cluster.node_mut(DOWN).is_running();
        match written.load(Ordering::Relaxed) * 3 / total {
            0 => {}
            1 if is_running => assert!(cluster.node_mut(DOWN).terminate().success()),
            2 if !is_running => cluster.node_mut(DOWN).start(),
            1 | 2 => {}
            _ => break,
        }
        assert!(second < seconds * SLOWER_MAX, "too slow to retain anything");
        std::thread::sleep(
            (began + Duration::from_secs(second)).saturating_duration_since(Instant::now()),
        );
        let mut latencies = std::mem::take(&mut *latencies.lock().expect("no panic"));
        samples.push(sample(&mut cluster, second, &mut latencies));
    }
    stop.store(true, Ordering::Relaxed);
    let took = began.elapsed().as_secs_f64();
    for producer in producers {
        producer.join().expect("a producer");
    }
    let resets = slow.join().expect("the slow reader");
    let csv = write_csv(&samples);

    wait_in_sync(&cluster.addresses(), &[TOPIC]);
    let retained = (RETENTION_BYTES * PARTITIONS as u64) as f64 / 1e6;
    let full = samples.len() / 3;
    let disk = highest(&samples, |sample| &sample.disk);
    let (early, late) = samples.split_at(samples.len() / 2);
    let (early, late) = (
        highest(&early[full.min(early.len() - 1)..], |sample| {
            &sample.resident
        }),
        highest(late, |sample| &sample.resident),
    );
    print_line(&format!(
        "{:.1} GB written in {took:.0} s ({:.0} MB/s), {retained:.0} MB retained a broker, {disk:.0} MB of disk at most \
         ({:.2}×), {early:.0} MB, later {late:.0} MB of memory at most, the slow reader was sent back to the log start {resets} times\n{}",
        total as f64 / 1e9,
        total as f64 / 1e6 / took,
        disk / retained,
        csv.display()
    ));
    assert!(disk < retained * DISK_MAX, "{disk:.0} MB of disk");
    assert!(resets > 0, "the slow reader never fell behind");
    assert!(
        late < early * 1.5 + 100.0,
        "memory grew from {early:.0} to {late:.0} MB"
    );
    check_everything(&mut cluster);
}

/// Writes to one partition at its share of the rate.
fn produce(
    kafka: &Kafka,
    partition: i32,
    stop: &AtomicBool,
    written: &AtomicU64,
    latencies: &Mutex<Vec<Duration>>,
) {
    let batch_bytes = (VALUE_BYTES as u64) * BATCH_RECORDS as u64;
    let pause =
        Duration::from_secs_f64((batch_bytes * PARTITIONS as u64) as f64 / BYTES_PER_SECOND as f64);
    let (producer_id, epoch) = kafka.producer_id().expect("a producer id");
    let mut leader = None;
    let (mut next, mut sequence) = (Instant::now(), 0i64);
    while !stop.load(Ordering::Relaxed) {
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
        next += pause;
        let records: Vec<_> = (sequence..sequence + BATCH_RECORDS)
            .map(|n| (n.to_string(), value(partition, n)))
            .collect();
        let records: Vec<_> = records
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_str()))
            .collect();
        let batch = Batch::of(&records)
            .by(producer_id, epoch, sequence as i32)
            .encode();
        let asked = Instant::now();
        while !attempt(kafka, &mut leader, partition, &batch) {
            assert!(
                asked.elapsed() < Duration::from_secs(60),
                "no write for a minute"
            );
            leader = None;
            std::thread::sleep(Duration::from_millis(20));
        }
        latencies.lock().expect("no panic").push(asked.elapsed());
        sequence += BATCH_RECORDS;
        written.fetch_add(batch_bytes, Ordering::Relaxed);
    }
}

fn attempt(
    kafka: &Kafka,
    leader: &mut Option<cluster::wire::Wire>,
    partition: i32,
    batch: &[u8],
) -> bool {
    if leader.is_none() {
        *leader = kafka.leader(TOPIC, partition).ok();
    }
    let Some(wire) = leader else { return false };
    kafka::produce(wire, TOPIC, partition, batch.to_vec())
        .is_ok_and(|response| response.error_code == code::NONE)
}

/// The value of the record at an offset.
fn value(partition: i32, offset: i64) -> String {
    let mut value = format!("{partition}:{offset}:");
    let letter = char::from(b'a' + (offset % 26) as u8);
    value.extend(std::iter::repeat_n(letter, VALUE_BYTES - value.len()));
    value
}

/// Reads a few records per second. Returns how often retention overtook the reader, which then
/// continued at the log start offset.
fn read_slowly(kafka: &Kafka, stop: &AtomicBool) -> usize {
    let (mut next, mut resets) = (0, 0);
    while !stop.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_secs(1));
        let Ok(mut leader) = kafka.leader(TOPIC, 0) else {
            continue;
        };
        let Ok(data) = kafka::fetch(&mut leader, TOPIC, 0, next, 300_000) else {
            continue;
        };
        match data.error_code {
            code::OFFSET_OUT_OF_RANGE => {
                resets += 1;
                let start = kafka.offset(TOPIC, 0, EARLIEST).offset;
                assert!(
                    start > next,
                    "offset {next} was refused, {start} is the start"
                );
                next = start;
            }
            code::NONE => {
                for record in batch::records(data.records.as_deref().unwrap_or_default()) {
                    if record.offset >= next {
                        assert_eq!(record.offset, next, "a gap");
                        assert_record(0, &record);
                        next += 1;
                    }
                }
            }
            error => assert!(code::RETRIABLE.contains(&error), "Fetch: error {error}"),
        }
    }
    resets
}

fn assert_record(partition: i32, record: &batch::Record) {
    let expected = value(partition, record.offset);
    assert!(
        record.value == expected.as_bytes(),
        "partition {partition}, offset {}: another value",
        record.offset
    );
}

/// Checks all retained records on the current leaders, and then on the restarted broker.
fn check_everything(cluster: &mut Cluster) {
    let all: Vec<i32> = (0..PARTITIONS).collect();
    check(&cluster.kafka(), &all);
    // The restarted broker leads its partitions again, with one other broker for the majority.
    let other = Kafka::new(&cluster.address(DOWN));
    let led = kafka::eventually("leadership to come back", || {
        let leaders = other.leaders(TOPIC).ok()?;
        let led = leaders.into_iter().filter(|(_, leader)| *leader == DOWN);
        let led: Vec<i32> = led.map(|(partition, _)| partition).collect();
        (!led.is_empty()).then_some(led)
    });
    check(&other, &led);
}

fn check(kafka: &Kafka, partitions: &[i32]) {
    for partition in partitions {
        let start = kafka.offset(TOPIC, *partition, EARLIEST).offset;
        assert!(start > 0, "partition {partition} deleted nothing");
        let records = kafka.read_all(TOPIC, *partition);
        let bytes = records.len() as u64 * VALUE_BYTES as u64;
        assert!(
            bytes >= RETENTION_BYTES * 9 / 10,
            "partition {partition} has {bytes} bytes"
        );
        for record in &records {
            assert_record(*partition, record);
        }
    }
}

fn sample(cluster: &mut Cluster, second: u64, latencies: &mut [Duration]) -> Sample {
    latencies.sort();
    let p99 = latencies.get(latencies.len() * 99 / 100);
    let mut sample = Sample {
        second: second as f64,
        disk: [0.0; 3],
        resident: [0.0; 3],
        p99_ms: p99.map_or(0.0, |p99| p99.as_secs_f64() * 1e3),
    };
    for (index, node) in cluster.nodes_mut().iter_mut().enumerate() {
        sample.disk[index] = disk_bytes(&node.data()) as f64 / 1e6;
        if node.is_running() {
            sample.resident[index] = node.resident_bytes() as f64 / 1e6;
        }
    }
    sample
}

pub(crate) fn disk_bytes(folder: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(folder) else {
        return 0;
    };
    let size = |entry: std::fs::DirEntry| match entry.path() {
        // This file reserves a fixed amount of space, regardless of the topics' data.
        path if path.ends_with("startup-reserve") => 0,
        path if path.is_dir() => disk_bytes(&path),
        // The file may have been deleted since it was listed.
        path => path.metadata().map_or(0, |metadata| {
            std::os::unix::fs::MetadataExt::blocks(&metadata) * 512
        }),
    };
    entries.flatten().map(size).sum()
}

fn highest(samples: &[Sample], of: impl Fn(&Sample) -> &[f64; 3]) -> f64 {
    let values = samples.iter().flat_map(|sample| of(sample).iter().copied());
    values.fold(0.0, f64::max)
}

fn write_csv(samples: &[Sample]) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("retention.csv");
    let mut file = std::fs::File::create(&path).expect("a file");
    writeln!(file, "second,broker,disk_mb,resident_mb,p99_ms").expect("a header");
    for sample in samples {
        let (second, p99_ms) = (sample.second, sample.p99_ms);
        for (broker, (disk, resident)) in (1..).zip(sample.disk.iter().zip(sample.resident)) {
            writeln!(
                file,
                "{second},{broker},{disk:.0},{resident:.0},{p99_ms:.1}"
            )
            .expect("a row");
        }
    }
    path
}
