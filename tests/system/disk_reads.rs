//! The bytes that a broker reads from its files to serve consumers.

use crate::cluster::Cluster;
use crate::cluster::batch::{self, Batch};
use crate::cluster::groups::{configure, wait_for_feature};
use crate::cluster::kafka::{self, code, eventually};
use crate::share_groups::{Caller, another};
use crate::steps::{ProduceOk, StartBrokers};

const TOPIC: &str = "stored";

/// Starts a broker that has one batch for each of these value sizes, and none of them in memory.
fn stored(value_bytes: &[usize]) -> Cluster {
    let mut cluster = Cluster::start_with(1, &["--pack-interval-ms=0", "--scrub-interval-ms=0"]);
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "share.version");
    kafka.create(TOPIC, 1, &[]);
    let reset = configure(&kafka, TOPIC, "share.auto.offset.reset", Some("earliest"));
    assert_eq!(reset, code::NONE);
    for bytes in value_bytes {
        let value = "x".repeat(*bytes);
        kafka.produce_ok(TOPIC, 0, Batch::of(&[("k", value.as_str())]).encode());
    }
    cluster.restart_and_wait(1);
    cluster.kafka().end(TOPIC, 0);
    cluster
}

/// The bytes of the broker's read system calls, with or without the page cache.
fn read_bytes(cluster: &Cluster) -> usize {
    let path = format!("/proc/{}/io", cluster.node(1).pid());
    let text = std::fs::read_to_string(path).expect("the broker runs");
    let bytes = text.lines().find_map(|line| line.strip_prefix("rchar: "));
    bytes.and_then(|it| it.parse().ok()).expect("a count")
}

#[test]
fn a_consumer_of_mixed_batches_reads_each_batch_once() {
    let sizes = [150_000, 990_000].repeat(6);
    let cluster = stored(&sizes);
    let mut wire = cluster.kafka().leader(TOPIC, 0).expect("a leader");
    let (before, mut offset) = (read_bytes(&cluster), 0);
    while offset < sizes.len() {
        let data = kafka::fetch(&mut wire, TOPIC, 0, offset as i64, 1 << 20).expect("Fetch");
        assert_eq!(data.error_code, code::NONE);
        offset += batch::batches(&data.records.unwrap_or_default()).len();
    }
    let (read, total) = (read_bytes(&cluster) - before, sizes.iter().sum::<usize>());
    assert!(
        (total..total * 5 / 4).contains(&read),
        "read {read} bytes to deliver {total}"
    );
}

#[test]
fn a_fetch_from_disk_returns_as_many_bytes_as_it_requests() {
    let cluster = stored(&[990_000; 24]);
    let mut wire = cluster.kafka().leader(TOPIC, 0).expect("a leader");
    let before = read_bytes(&cluster);
    for offset in [0, 10] {
        let data = kafka::fetch_with_max_wait(&mut wire, TOPIC, 0, offset, 10 << 20, 60_000)
            .expect("Fetch");
        assert_eq!(batch::batches(&data.records.unwrap_or_default()).len(), 10);
    }
    eventually("the prefetch of the other batches", || {
        (read_bytes(&cluster) - before >= 24 * 990_000).then_some(())
    });
}

/// Returns the number of records that the next non-empty ShareFetch response acquires.
fn poll(member: &mut Caller, records_max: i32) -> i64 {
    member.records_max = records_max;
    eventually("records", || {
        let ranges = member.fetch(100).expect("a session").acquired_records;
        let counts = ranges.iter().map(|it| it.last_offset - it.first_offset + 1);
        Some(counts.sum()).filter(|count| *count > 0)
    })
}

#[test]
fn a_share_fetch_reads_about_as_many_records_as_it_acquires() {
    let cluster = stored(&[20_000; 100]);
    let mut member = another(&cluster.kafka(), TOPIC, "member");
    assert_eq!(poll(&mut member, 2), 2);
    let before = read_bytes(&cluster);
    for _ in 0..20 {
        assert_eq!(poll(&mut member, 2), 2);
    }
    // A read starts at an index point, and has at least 64 KiB.
    let per_poll = (read_bytes(&cluster) - before) / 20;
    assert!((40_000..200_000).contains(&per_poll), "{per_poll} bytes");
    assert_eq!(poll(&mut member, 40), 40, "a larger request is filled");
    assert_eq!(poll(&mut member, 40), 18);
}
