//! Replicas on nearly full disks compact and copy their logs without waiting for each other.

use std::collections::BTreeSet;

use super::table::{TOPIC, Table, records_in};
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::reassignments::{start_reassignment, wait_reassigned};
use crate::cluster::replication::wait_fully_replicated;
use crate::cluster::small_disk::{self, FileSystem, MIB, SmallDisk};
use crate::compaction::release_cleaner;
use crate::steps::StartBrokers;
use crate::topics::configs::alter;
use crate::topics::log_dir_bytes;

const DISK_BYTES: u64 = 128 * MIB;
const DISK: FileSystem = FileSystem::Tmpfs(DISK_BYTES);
/// The balancer would move a single replica off its small disk.
const FLAGS: &[&str] = &["--log-cleaner-backoff-ms=100", "--balancer-enable=false"];
/// Makes every record due as soon as the topic is compacted.
const NO_LAG: [(&str, &str); 1] = [("max.compaction.lag.ms", "1")];

fn set_policy(kafka: &Kafka, policy: &str) {
    assert_eq!(alter(kafka, TOPIC, "cleanup.policy", policy).0, code::NONE);
}

fn reassign(kafka: &Kafka, to: &[i32]) {
    start_reassignment(kafka, TOPIC, 1, to);
    wait_reassigned(kafka, TOPIC);
}

#[test]
fn three_leaders_with_nearly_full_disks_compact_all_partitions() {
    const LIVE_MIB: u64 = 15;
    // The rate limit makes the passes of the three brokers overlap.
    let flags = [FLAGS[0], "--log-cleaner-io-max-bytes-per-second=40000000"];
    let Some((mut cluster, first)) = small_disk::prepare(3, 1, DISK, &flags) else {
        return;
    };
    let others = [2, 3].map(|id| SmallDisk::under(cluster.node(id), DISK).expect("a small disk"));
    cluster.start_all_and_wait();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 3, &NO_LAG);
    let mut tables = [0, 1, 2].map(|partition| Table::new(&cluster, partition));
    for table in &mut tables {
        table.write_twice(LIVE_MIB);
    }
    wait_fully_replicated(&cluster, 1);
    eventually("each broker to lead a partition", || {
        let leaders = BTreeSet::from_iter(kafka.leaders(TOPIC).ok()?.into_values());
        (leaders.len() == 3).then_some(())
    });
    for disk in others.iter().chain([&first]) {
        disk.leave_free(DISK_BYTES / 5);
    }

    set_policy(&kafka, "compact");
    for table in &tables {
        (1..=3).for_each(|id| table.wait_compacted(&cluster, id));
        assert_eq!(table.check(), records_in(LIVE_MIB));
    }
    // These records fit only into the space that compaction has freed.
    set_policy(&kafka, "delete");
    for table in &mut tables {
        table.write(0..records_in(9));
    }
    wait_fully_replicated(&cluster, 1);
    super::drave(&cluster, &["cluster", "verify", TOPIC]);
}

#[test]
fn a_nearly_full_target_compacts_after_a_reassignment_from_a_broker_that_is_down() {
    const LIVE_MIB: u64 = 40;
    let Some((mut cluster, disk)) = small_disk::prepare(3, 3, DISK, FLAGS) else {
        return;
    };
    let target = cluster.node_mut(3);
    target.set_flag("log-cleaner-io-max-bytes-per-second", "1");
    cluster.start_all_and_wait();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &NO_LAG);
    let mut table = Table::new(&cluster, 0);
    table.write_twice(LIVE_MIB);
    set_policy(&kafka, "compact");
    table.wait_compacted(&cluster, 1);
    wait_fully_replicated(&cluster, 3);
    disk.leave_free(DISK_BYTES / 8);

    assert!(cluster.node_mut(1).terminate().success());
    reassign(&Kafka::new(&cluster.bootstrap_without(1)), &[3]);
    release_cleaner(&cluster, 3);
    table.wait_compacted(&cluster, 3);
    assert_eq!(table.check(), records_in(LIVE_MIB));
    table.write(0..records_in(20));
    table.wait_compacted(&cluster, 3);
    assert_eq!(table.check(), records_in(LIVE_MIB));
}

#[test]
fn a_follower_whose_live_keys_take_over_half_of_its_disk_catches_up_by_a_copy() {
    const LIVE_MIB: u64 = 70;
    let Some((mut cluster, _disk)) = small_disk::prepare(3, 3, DISK, FLAGS) else {
        return;
    };
    cluster.start_all_and_wait();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &NO_LAG);
    let mut table = Table::new(&cluster, 0);
    table.write(0..records_in(LIVE_MIB));
    set_policy(&kafka, "compact");
    (1..=3).for_each(|id| table.wait_compacted(&cluster, id));
    set_policy(&kafka, "delete");

    // The updates replace half of each piece, and pass two checkpoints of the Raft log.
    assert!(cluster.node_mut(3).terminate().success());
    table.write((0..records_in(LIVE_MIB)).step_by(2));
    set_policy(&Kafka::new(&cluster.bootstrap_without(3)), "compact");
    for id in [1, 2] {
        table.wait_compacted(&cluster, id);
        let broker = Kafka::new(&cluster.address(id));
        eventually("the purge of the entries that broker 3 lacks", || {
            let bytes = log_dir_bytes(&broker, TOPIC) as u64;
            (bytes < (LIVE_MIB + 24) * MIB).then_some(())
        });
    }
    cluster.start_and_wait([3]);
    table.wait_compacted(&cluster, 3);
    wait_fully_replicated(&cluster, 3);
    let log = std::fs::read_to_string(cluster.node(3).log()).expect("the broker's log");
    assert!(log.contains("copied the compacted log"), "{log}");
    reassign(&kafka, &[3]);
    assert_eq!(table.check(), records_in(LIVE_MIB));
}
