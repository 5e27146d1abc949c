//! The background scrubber finds and repairs corruption in data that no client reads.

use std::fs;

use crate::cluster::batch::Batch;
use crate::cluster::corruption::{self, noise, read_with_retries};
use crate::cluster::kafka::eventually;
use crate::cluster::replication::{directory_id, wait_fully_replicated};
use crate::cluster::{Cluster, Node};
use crate::packs::wait_packed;
use crate::steps::{ProduceOk, StartBrokers};

const TOPIC: &str = "archive";
const CONTINUOUSLY: &str = "--scrub-interval-ms=1000";
const UNPACKED: &str = "--pack-interval-ms=0";

/// Writes one record per batch. Each value is derived from its offset.
fn fill(cluster: &Cluster, records: u64, bytes: usize) {
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &[]);
    for offset in 0..records {
        let batch = Batch::of(&[("k", &noise(offset, bytes))]).encode();
        kafka.produce_ok(TOPIC, 0, batch);
    }
}

fn metric(node: &Node, name: &str) -> u64 {
    let (metrics, prefix) = (node.metrics(), format!("drave_scrub_{name} "));
    let value = metrics.lines().find_map(|line| line.strip_prefix(&prefix));
    value.expect(name).parse().unwrap()
}

fn wait_metric(node: &Node, name: &str, at_least: u64) {
    eventually(name, || (metric(node, name) >= at_least).then_some(()));
}

fn has_logged(node: &Node, text: &str) -> bool {
    fs::read_to_string(node.log()).unwrap().contains(text)
}

/// Stops a broker cleanly, so that its next start reads none of its records, and corrupts a file.
fn corrupt(cluster: &mut Cluster, id: i32, extension: &str, value: &str) {
    assert!(cluster.node_mut(id).terminate().success());
    let mut files = corruption::files(&cluster.node(id).data());
    files.retain(|path| path.extension().is_some_and(|it| it == extension));
    corruption::flip_after(&files, &value[..40]);
    cluster.node_mut(id).start();
}

#[test]
fn the_scrubber_repairs_a_flipped_bit_in_old_data_from_another_replica() {
    let mut cluster = Cluster::start_with(3, &[CONTINUOUSLY, UNPACKED]);
    fill(&cluster, 20, 20_000);
    wait_fully_replicated(&cluster, 3);
    corrupt(&mut cluster, 3, "journal", &noise(4, 20_000));
    cluster.wait_ready();
    let node = cluster.node(3);
    wait_metric(node, "repairs_total", 1);
    assert!(has_logged(node, "the scrubber found a corrupt log entry"));
    // A whole pass after the repair finds the entry intact on the device.
    let found = metric(node, "corruptions_total");
    wait_metric(node, "passes_total", metric(node, "passes_total") + 2);
    assert_eq!(metric(node, "corruptions_total"), found);
    assert_eq!(metric(node, "unrepaired"), 0);
    assert_eq!(metric(cluster.node(1), "corruptions_total"), 0);
}

#[test]
fn the_scrubber_repairs_a_flipped_bit_in_a_pack_from_another_replica() {
    let mut cluster = Cluster::start_with(3, &[CONTINUOUSLY, UNPACKED]);
    fill(&cluster, 20, 20_000);
    wait_fully_replicated(&cluster, 3);
    cluster.node_mut(3).terminate();
    cluster.node_mut(3).set_flag("pack-interval-ms", "100");
    cluster.start_and_wait([3]);
    wait_packed(cluster.node(3), 15 * 20_000);
    corrupt(&mut cluster, 3, "journal", &noise(4, 20_000));
    cluster.wait_ready();
    // Garbage collection may find the entry before the scrubber does.
    let node = cluster.node(3);
    eventually("a repair", || {
        has_logged(node, "repaired corrupt entries").then_some(())
    });
    wait_metric(node, "passes_total", metric(node, "passes_total") + 2);
    let found = metric(node, "corruptions_total");
    wait_metric(node, "passes_total", metric(node, "passes_total") + 2);
    assert_eq!(metric(node, "corruptions_total"), found);
}

#[test]
fn corruption_without_another_replica_stays_reported_and_the_broker_stays_up() {
    for (extension, bytes) in [("journal", 20_000), ("sst", 300)] {
        let mut cluster = Cluster::start_with(1, &[CONTINUOUSLY, UNPACKED]);
        fill(&cluster, 150, bytes);
        corrupt(&mut cluster, 1, extension, &noise(75, bytes));
        cluster.wait_ready();
        wait_metric(cluster.node(1), "corruptions_total", 2);
        assert_eq!(metric(cluster.node(1), "unrepaired"), 1, "{extension}");
        assert_eq!(metric(cluster.node(1), "repairs_total"), 0, "{extension}");
        let batch = Batch::of(&[("k", "v")]).encode();
        assert_eq!(cluster.kafka().produce(TOPIC, 0, batch).base_offset, 150);
    }
}

#[test]
fn a_broker_with_a_corrupt_table_is_rebuilt_from_the_other_replicas() {
    let mut cluster = Cluster::start_with(3, &[CONTINUOUSLY, UNPACKED]);
    // Payloads this small are stored in SST files.
    fill(&cluster, 150, 300);
    wait_fully_replicated(&cluster, 3);
    let data = cluster.node(3).data();
    let before = directory_id(&data);
    corrupt(&mut cluster, 3, "sst", &noise(75, 300));
    eventually("the data directory to be replaced", || {
        has_logged(cluster.node(3), "data.damaged-").then_some(())
    });
    cluster.wait_ready();
    wait_fully_replicated(&cluster, 3);
    assert_ne!(directory_id(&data), before);
    let (records, _) = read_with_retries(&cluster.kafka(), TOPIC, 0, 150);
    assert_eq!(records[75].value, noise(75, 300).as_bytes());
}

#[test]
fn a_scrub_pass_completes_across_broker_restarts() {
    let flags = [
        "--scrub-interval-ms=0",
        "--scrub-io-max-bytes-per-second=3000000",
    ];
    let mut cluster = Cluster::start_with(1, &flags);
    fill(&cluster, 20, 500_000);
    assert_eq!(metric(cluster.node(1), "bytes_total"), 0, "it is disabled");
    cluster.node_mut(1).set_flag("scrub-interval-ms", "1000");
    let is_complete = |node: &Node| has_logged(node, "the scrubber completed a pass");
    let mut starts = 0;
    while !is_complete(cluster.node(1)) {
        starts += 1;
        assert!(starts <= 4, "every start begins the pass again");
        cluster.restart_and_wait(1);
        let node = cluster.node(1);
        eventually("a third of a pass", || {
            (metric(node, "bytes_total") > 3_300_000 || is_complete(node)).then_some(())
        });
    }
}
