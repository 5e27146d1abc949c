//! The log cleaner never fills the disk, and can still free space on a full disk.

use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::cluster::filler::{Filler, Shape, fill};
use crate::cluster::small_disk::{self, FileSystem, MIB};
use crate::steps::StartBrokers;

const DISK: FileSystem = FileSystem::Tmpfs(256 * MIB);
const CLEANER_OFF: [&str; 1] = ["--log-cleaner-backoff-ms=3600000"];
const COMPACTED: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("segment.ms", "100"),
];
/// Time limit for compaction. It is long because the cleaner has a low CPU priority.
const CLEANING_LIMIT: Duration = Duration::from_secs(180);

fn restart_with_cleaner(cluster: &mut Cluster, filler: &mut Filler) {
    cluster.node_mut(1).kill();
    cluster
        .node_mut(1)
        .set_flag("log-cleaner-backoff-ms", "100");
    cluster.start_and_wait([1]);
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

#[test]
fn a_compaction_round_that_exceeds_the_free_space_is_postponed_or_split() {
    let Some((mut cluster, _disk)) = small_disk::start(DISK, &CLEANER_OFF) else {
        return;
    };
    let mut distinct = Filler::create(&cluster, "distinct", Shape::LARGE, &COMPACTED);
    distinct.write(150 * MIB);
    restart_with_cleaner(&mut cluster, &mut distinct);
    let log = cluster.node(1).log();
    let is_postponed = || {
        let log = std::fs::read_to_string(&log).expect("the broker's log");
        log.contains("compaction is postponed for lack of disk space")
    };
    wait_for_cleaner(&mut cluster, |cluster| {
        let metric = |name| cluster.node(1).metric(name);
        let is_clean = metric("drave_cleaner_rounds_total") > 0.0
            && metric("drave_cleaner_dirty_ratio_max") <= 0.01;
        is_clean || (is_postponed() && metric("drave_cleaner_postponed_total") > 0.0)
    });
    restart_with_cleaner(&mut cluster, &mut distinct);
    Filler::create(&cluster, "other", Shape::LARGE, &[]).write(5 * MIB);
    distinct.check();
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
    let Some((mut cluster, _disk)) = small_disk::start(DISK, &CLEANER_OFF) else {
        return;
    };
    let shape = Shape {
        records: 900_000 / value_bytes as i64,
        value_bytes,
        keys: 100,
        ..Shape::LARGE
    };
    let mut updates = Filler::create(&cluster, "updates", shape, &COMPACTED);
    let mut other = Filler::create(&cluster, "other", Shape::LARGE, &[]);
    fill(&mut [(&mut updates, 1)]);
    assert!(updates.bytes() > 180 * MIB, "{} bytes", updates.bytes());
    restart_with_cleaner(&mut cluster, &mut updates);
    wait_for_cleaner(&mut cluster, |cluster| {
        cluster.node(1).metric("drave_disk_free_bytes") as u64 > 128 * MIB
    });
    other.reconnect(&cluster);
    other.write(100 * MIB);
    updates.check();
}

#[test]
fn a_round_is_postponed_if_another_program_takes_its_reserved_space() {
    let flags = ["--log-cleaner-backoff-ms=100"];
    let Some((mut cluster, disk)) = small_disk::start(DISK, &flags) else {
        return;
    };
    let configure = |cluster: &Cluster, command: &str| {
        let output = cluster.cli(1, command);
        assert!(output.status.success(), "{output:?}");
    };
    let limit = "cluster config --config log.cleaner.io.max.bytes.per.second";
    let mut distinct = Filler::create(&cluster, "distinct", Shape::LARGE, &COMPACTED[1..]);
    distinct.write(40 * MIB);
    let free = |cluster: &Cluster| cluster.node(1).metric("drave_disk_free_bytes") as u64;
    configure(&cluster, &format!("{limit}=1"));
    configure(&cluster, "topic alter distinct -c cleanup.policy=compact");
    // The records and the round's reservation each take over 40 MiB.
    wait_for_cleaner(&mut cluster, |cluster| free(cluster) < 170 * MIB);
    disk.fill_completely();
    wait_for_cleaner(&mut cluster, |cluster| free(cluster) == 0);
    configure(&cluster, &format!("{limit}=1000000000"));
    wait_for_cleaner(&mut cluster, |cluster| {
        cluster.node(1).metric("drave_cleaner_postponed_total") > 0.0
    });
    distinct.check();
}
