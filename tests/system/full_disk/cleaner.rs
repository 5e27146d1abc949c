//! The log cleaner never fills the disk, and can still free space on a full disk.

use std::time::{Duration, Instant};

use super::table::{self, Table, records_in};
use crate::cluster::Cluster;
use crate::cluster::filler::{Filler, Shape, fill};
use crate::cluster::small_disk::{self, FileSystem, MIB};
use crate::compaction::has_compacted;
use crate::steps::StartBrokers;

const DISK_MIB: u64 = 256;
const DISK: FileSystem = FileSystem::Tmpfs(DISK_MIB * MIB);
const FLAGS: [&str; 1] = ["--log-cleaner-backoff-ms=100"];
/// Configs that make compaction due as soon as the topic's policy allows it.
const EAGER: [(&str, &str); 2] = [("min.cleanable.dirty.ratio", "0.01"), ("segment.ms", "100")];
/// Time limit for compaction. It is long because the cleaner has a low CPU priority.
const CLEANING_LIMIT: Duration = Duration::from_secs(180);

fn configure(cluster: &Cluster, command: &str) {
    let output = cluster.cli(1, command);
    assert!(output.status.success(), "{output:?}");
}

fn enable_compaction(cluster: &Cluster, filler: &Filler) {
    let topic = &filler.topic;
    configure(
        cluster,
        &format!("topic alter {topic} -c cleanup.policy=compact"),
    );
}

fn restart(cluster: &mut Cluster, filler: &mut Filler) {
    cluster.restart_and_wait(1);
    filler.reconnect(cluster);
}

fn wait_for_cleaner(cluster: &mut Cluster, is_done: impl Fn(&Cluster) -> bool) {
    let deadline = Instant::now() + CLEANING_LIMIT;
    loop {
        assert_eq!(cluster.node_mut(1).exit_status(), None);
        if is_done(cluster) {
            return;
        }
        assert!(Instant::now() < deadline, "the cleaner made no progress");
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn wait_compacted(cluster: &mut Cluster, filler: &Filler) {
    let end = cluster.kafka().end(&filler.topic, 0);
    wait_for_cleaner(cluster, |cluster| {
        has_compacted(cluster, 1, &filler.topic, 0, end)
    });
}

#[test]
fn distinct_keys_that_exceed_the_free_space_are_compacted() {
    let Some((mut cluster, _disk)) = small_disk::start(DISK, &FLAGS) else {
        return;
    };
    let mut distinct = Filler::create(&cluster, "distinct", Shape::LARGE, &EAGER);
    distinct.write(150 * MIB);
    enable_compaction(&cluster, &distinct);
    wait_compacted(&mut cluster, &distinct);
    restart(&mut cluster, &mut distinct);
    Filler::create(&cluster, "other", Shape::LARGE, &[]).write(5 * MIB);
    distinct.check();
}

#[test]
fn live_keys_of_two_thirds_of_the_disk_accept_updates_of_hot_keys() {
    check_updates_of_a_large_table(|number| number % 100);
}

#[test]
fn live_keys_of_two_thirds_of_the_disk_accept_updates_of_uniform_keys() {
    check_updates_of_a_large_table(|number| number * 7_919);
}

/// Writes more updates than fit beside the live keys, to a topic with the default dirty ratio.
/// `key_of` maps the number of an update to its key, modulo the number of keys.
fn check_updates_of_a_large_table(key_of: fn(u64) -> u64) {
    let Some((mut cluster, _disk)) = small_disk::start(DISK, &FLAGS) else {
        return;
    };
    let compacted = [("cleanup.policy", "compact")];
    cluster.kafka().create(table::TOPIC, 1, &compacted);
    let keys = records_in(DISK_MIB) * 2 / 3;
    let mut table = Table::new(&cluster, 0);
    table.write(0..keys);
    table.write((0..records_in(DISK_MIB / 2)).map(|number| key_of(number) % keys));
    table.check();
    assert_eq!(cluster.node_mut(1).exit_status(), None);
}

#[test]
fn compaction_frees_a_disk_filled_by_a_topic_with_100_keys() {
    check_cleaning_frees_a_full_disk(20_000);
}

/// The live data is 30 MB, and the reserve is 12.8 MiB.
#[test]
fn compaction_frees_a_full_disk_whose_live_data_exceeds_the_reserve() {
    check_cleaning_frees_a_full_disk(300_000);
}

/// Fills the disk with updates of 100 keys, whose values have this size.
fn check_cleaning_frees_a_full_disk(value_bytes: usize) {
    let Some((mut cluster, _disk)) = small_disk::start(DISK, &FLAGS) else {
        return;
    };
    let shape = Shape {
        records: 900_000 / value_bytes as i64,
        value_bytes,
        keys: 100,
        ..Shape::LARGE
    };
    let mut updates = Filler::create(&cluster, "updates", shape, &EAGER);
    let mut other = Filler::create(&cluster, "other", Shape::LARGE, &[]);
    fill(&mut [(&mut updates, 1)]);
    assert!(updates.bytes() > 180 * MIB, "{} bytes", updates.bytes());
    restart(&mut cluster, &mut updates);
    enable_compaction(&cluster, &updates);
    wait_for_cleaner(&mut cluster, |cluster| {
        cluster.node(1).metric("drave_disk_free_bytes") as u64 > 128 * MIB
    });
    other.reconnect(&cluster);
    other.write(100 * MIB);
    updates.check();
}

#[test]
fn a_pass_is_postponed_while_another_program_fills_the_disk() {
    let Some((mut cluster, disk)) = small_disk::start(DISK, &FLAGS) else {
        return;
    };
    let limit = "cluster config --config log.cleaner.io.max.bytes.per.second";
    let mut distinct = Filler::create(&cluster, "distinct", Shape::LARGE, &EAGER);
    distinct.write(40 * MIB);
    configure(&cluster, &format!("{limit}=1"));
    enable_compaction(&cluster, &distinct);
    wait_for_cleaner(&mut cluster, |cluster| {
        cluster.node(1).metric("drave_cleaner_backlog_seconds") > 0.5
    });
    // The other program also takes the spare files that the broker deletes.
    wait_for_cleaner(&mut cluster, |cluster| {
        disk.fill_completely();
        cluster.node(1).metric("drave_disk_free_bytes") == 0.0
    });
    configure(&cluster, &format!("{limit}=1000000000"));
    wait_for_cleaner(&mut cluster, |cluster| {
        disk.fill_completely();
        let log = std::fs::read_to_string(cluster.node(1).log()).expect("the broker's log");
        log.contains("compaction is postponed for lack of disk space")
    });
    assert!(cluster.node(1).metric("drave_cleaner_postponed_total") > 0.0);
    distinct.check();

    disk.resize((DISK_MIB + 64) * MIB);
    wait_compacted(&mut cluster, &distinct);
    distinct.check();
}
