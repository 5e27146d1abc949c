//! Followers with full disks do not block the deletion that frees them, and catch up afterwards.

use std::iter::repeat_with;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::cluster::corruption::noise;
use crate::cluster::filler::{Filler, Shape};
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::reassignments::{partitions, start_reassignment, wait_reassigned};
use crate::cluster::small_disk::{self, FileSystem, MIB, SmallDisk};
use crate::compaction::has_compacted;
use crate::topics::configs::alter;

const DISK: FileSystem = FileSystem::Tmpfs(128 * MIB);
const TOPIC: &str = "filled";
const VALUE_BYTES: usize = 100_000;
/// Time limit for catching up. It allows for compaction, which has a low CPU priority.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(180);

fn make_broker_1_the_leader(kafka: &Kafka) {
    start_reassignment(kafka, TOPIC, 1, &[1, 2, 3]);
    wait_reassigned(kafka, TOPIC);
    eventually("the large broker to lead", || {
        (kafka.leaders(TOPIC).ok()?.get(&0) == Some(&1)).then_some(())
    });
}

fn set_policy(kafka: &Kafka, policy: &str) {
    assert_eq!(alter(kafka, TOPIC, "cleanup.policy", policy).0, code::NONE);
}

fn wait_for_compaction(is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + CATCH_UP_LIMIT;
    while !is_done() {
        assert!(Instant::now() < deadline, "broker 3 does not compact");
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn write_160_mib(_: &Cluster, filler: &mut Filler) {
    filler.write(160 * MIB);
}

/// `fill` writes more than the disk of broker 3 can store, and `free` makes enough of it obsolete.
/// Broker 3 must then catch up, and have the same records as the others.
fn check_full_follower_catches_up(
    shape: Shape,
    fill: impl FnOnce(&Cluster, &mut Filler),
    free: impl FnOnce(&Kafka),
) {
    check_with_cleaner_rate(None, shape, fill, free);
}

/// Brokers 1 and 2 compact at `rate` bytes per second.
fn check_with_cleaner_rate(
    rate: Option<&str>,
    shape: Shape,
    fill: impl FnOnce(&Cluster, &mut Filler),
    free: impl FnOnce(&Kafka),
) {
    let flags = [
        "--replica-lag-time-max-ms=1000",
        "--log-cleaner-backoff-ms=100",
    ];
    let Some((mut cluster, _disk)) = small_disk::prepare(3, 3, DISK, &flags) else {
        return;
    };
    if let Some(rate) = rate {
        for id in [1, 2] {
            let flag = "log-cleaner-io-max-bytes-per-second";
            cluster.node_mut(id).set_flag(flag, rate);
        }
    }
    let cluster = cluster.start_all();
    let kafka = cluster.kafka();
    let mut filler = Filler::create(&cluster, TOPIC, shape, &[]);
    make_broker_1_the_leader(&kafka);
    fill(&cluster, &mut filler);
    let is_in_sync = || partitions(&kafka, TOPIC)[&0].isr_nodes.contains(&3.into());
    eventually("broker 3 to lag", || (!is_in_sync()).then_some(()));
    free(&kafka);
    let deadline = Instant::now() + CATCH_UP_LIMIT;
    while !is_in_sync() {
        assert!(Instant::now() < deadline, "broker 3 does not catch up");
        std::thread::sleep(Duration::from_millis(200));
    }
    super::drave(&cluster, &["cluster", "verify", TOPIC]);
}

#[test]
fn a_full_follower_purges_deleted_records_before_the_deletion_reaches_it() {
    // The follower has about 1,200 records, so the leader sends no snapshot.
    check_full_follower_catches_up(Shape::LARGE, write_160_mib, |kafka| {
        assert_eq!(kafka.delete_before(TOPIC, 1_000).0, code::NONE);
    });
}

#[test]
fn a_full_follower_purges_compacted_records_to_copy_the_compacted_log() {
    let shape = Shape {
        keys: 100,
        ..Shape::LARGE
    };
    check_full_follower_catches_up(shape, write_160_mib, |kafka| set_policy(kafka, "compact"));
}

#[test]
fn a_full_follower_beyond_the_leaders_last_checkpoint_catches_up_after_compaction() {
    let shape = Shape {
        keys: 100,
        ..Shape::LARGE
    };
    // The leader's last checkpoint is at 98 MiB. Broker 3 fills up between that and the log end.
    let fill = |cluster: &Cluster, filler: &mut Filler| {
        let file = cluster
            .node(3)
            .data()
            .with_file_name("disk")
            .join("another-program");
        std::fs::write(file, vec![1_u8; 15 * MIB as usize]).expect("a large file");
        filler.write(112 * MIB);
    };
    check_full_follower_catches_up(shape, fill, |kafka| set_policy(kafka, "compact"));
}

#[test]
fn a_full_follower_frees_its_disk_by_compacting_although_no_other_replica_has() {
    let shape = Shape {
        keys: 100,
        ..Shape::LARGE
    };
    check_with_cleaner_rate(Some("1"), shape, write_160_mib, |kafka| {
        set_policy(kafka, "compact");
    });
}

/// Broker 3 compacts 423 records with distinct keys, and later records fill its disk. All records
/// that are then deleted are in its compacted prefix, so purging the Raft log frees nothing.
fn check_deletion_in_the_prefix(rate: Option<&str>) {
    let fill = |cluster: &Cluster, filler: &mut Filler| {
        let kafka = cluster.kafka();
        filler.write(40 * MIB);
        set_policy(&kafka, "compact");
        wait_for_compaction(|| has_compacted(cluster, 3, TOPIC, 0, 423));
        set_policy(&kafka, "delete");
        filler.write(95 * MIB);
    };
    check_with_cleaner_rate(rate, Shape::LARGE, fill, |kafka| {
        assert_eq!(kafka.delete_before(TOPIC, 420).0, code::NONE);
    });
}

#[test]
fn a_full_follower_trims_its_compacted_prefix_before_the_deletion_reaches_it() {
    check_deletion_in_the_prefix(None);
}

#[test]
fn a_full_follower_trims_a_compacted_prefix_that_its_leader_does_not_have() {
    check_deletion_in_the_prefix(Some("1"));
}

#[test]
fn records_can_be_deleted_when_both_followers_are_full() {
    let Some((cluster, second)) = small_disk::prepare(3, 2, DISK, &[]) else {
        return;
    };
    let third = SmallDisk::under(cluster.node(3), DISK).expect("a second small disk");
    let cluster = cluster.start_all();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &[]);
    make_broker_1_the_leader(&kafka);
    let batch = Batch::of(&[("k", &noise(1, VALUE_BYTES))]).encode();
    let produce = || kafka.produce(TOPIC, 0, batch.clone());
    let refused = std::thread::scope(|scope| {
        let (progress, produced) = mpsc::channel();
        // Free space can shrink while a batch waits for the followers, for example when the journal
        // preallocates. That batch must still fit, or no deletion can be committed.
        let disks = [&second, &third];
        scope.spawn(move || {
            let wait = || produced.recv_timeout(Duration::from_secs(1));
            if repeat_with(wait).find_map(Result::err) == Some(RecvTimeoutError::Timeout) {
                for disk in disks {
                    disk.leave_free(disk.free_bytes().saturating_sub(MIB * 3 / 4));
                }
            }
        });
        let mut responses = (0..128 * MIB / VALUE_BYTES as u64).map(|_| {
            progress.send(()).ok();
            produce()
        });
        responses.find(|it| it.error_code != code::NONE)
    });
    let refused = refused.expect("a refusal");
    assert_eq!(refused.error_code, code::KAFKA_STORAGE_ERROR);
    let reason = refused.error_message.expect("a reason");
    assert!(reason.contains("no majority"), "{reason}");
    assert_eq!(kafka.delete_before(TOPIC, -1).0, code::NONE);
    eventually("producers to be served", || {
        (produce().error_code == code::NONE).then_some(())
    });
}
