//! Deleting a topic frees its space, although it shares the journal's files with other topics.

use crate::cluster::batch::Batch;
use crate::cluster::corruption::{flip_payload, noise};
use crate::cluster::filler::{Filler, Shape, check_deletion_frees_space, fill};
use crate::cluster::kafka::{code, eventually};
use crate::cluster::small_disk::{self, FileSystem, MIB};
use crate::steps::{ProduceOk, StartBrokers};

const DISK: FileSystem = FileSystem::Tmpfs(256 * MIB);

#[test]
fn writes_resume_after_a_busy_topic_is_deleted() {
    let Some((cluster, _disk)) = small_disk::start(DISK, &[]) else {
        return;
    };
    check_deletion_frees_space(&cluster, 1, 9);
}

#[test]
fn writes_resume_after_one_of_eight_equal_topics_is_deleted() {
    let Some((cluster, _disk)) = small_disk::start(DISK, &[]) else {
        return;
    };
    let create = |number| Filler::create(&cluster, &format!("topic-{number}"), Shape::LARGE, &[]);
    let mut fillers: Vec<Filler> = (0..8).map(create).collect();
    fill(&mut fillers.iter_mut().map(|it| (it, 1)).collect::<Vec<_>>());
    let deleted = fillers.remove(3);
    assert!(deleted.bytes() > 20 * MIB, "{} bytes", deleted.bytes());
    cluster.kafka().delete(&deleted.topic);
    fillers[0].write(deleted.bytes() / 2);
    fillers.iter_mut().for_each(Filler::check);
}

#[test]
fn a_broker_starts_and_deletes_topics_on_a_disk_filled_by_another_process() {
    check_startups_on_a_full_disk(1);
}

#[test]
fn a_broker_starts_and_deletes_topics_after_another_process_uses_the_ballast_space() {
    check_startups_on_a_full_disk(2);
}

/// Another process uses up all free space before each startup.
fn check_startups_on_a_full_disk(startups: usize) {
    let Some((mut cluster, disk)) = small_disk::start(DISK, &[]) else {
        return;
    };
    let mut kept = Filler::create(&cluster, "kept", Shape::LARGE, &[]);
    let mut small = Filler::create(&cluster, "small", Shape::SMALL, &[]);
    let mut deleted = Filler::create(&cluster, "deleted", Shape::LARGE, &[]);
    for _ in 0..10 {
        kept.write(1);
        small.write(1);
        deleted.write(8 * MIB);
    }
    for _ in 0..startups {
        cluster.node_mut(1).kill();
        disk.fill_completely();
        cluster.start_and_wait([1]);
    }
    for filler in [&mut kept, &mut small, &mut deleted] {
        filler.reconnect(&cluster);
        filler.check();
    }
    cluster.kafka().delete(&deleted.topic);
    kept.write(deleted.bytes() / 4);
    kept.check();
}

#[test]
fn deleting_a_corrupt_entry_frees_a_full_disk() {
    let Some((mut cluster, _disk)) = small_disk::start(DISK, &["--pack-interval-ms=0"]) else {
        return;
    };
    let kafka = cluster.kafka();
    kafka.create("lost", 1, &[]);
    let lost = Batch::of(&[("k", &noise(99, 2_000))]).encode();
    kafka.produce_ok("lost", 0, lost);
    let write = |offset| {
        let batch = Batch::of(&[("k", &super::value(offset))]).encode();
        (kafka.produce("lost", 0, batch).error_code == code::NONE).then_some(())
    };
    // Write less than the distance between two retained checkpoints.
    (1..=60).for_each(|offset| write(offset).unwrap());
    kafka.create("filler", 1, &[]);
    assert!(super::fill(&kafka, "filler", 0, super::BATCHES).1.is_some());
    assert!(cluster.node_mut(1).terminate().success());
    flip_payload(&cluster.node(1).data(), &noise(99, 40));
    cluster.start_and_wait([1]);
    kafka.wait_leaders("lost", 1);
    assert_eq!(kafka.delete_before("lost", 50), (code::NONE, 50));
    (61..80).for_each(|offset| eventually("free space", || write(offset)));
    let records = kafka.read_all("lost", 0).into_iter();
    let expected = (50..80).map(|offset| (offset, super::value(offset).into_bytes()));
    assert!(records.map(|it| (it.offset, it.value)).eq(expected));
}

#[test]
fn the_cli_finds_and_trims_the_topic_that_fills_the_disk() {
    let Some((cluster, _disk)) = small_disk::start(DISK, &[]) else {
        return;
    };
    let kafka = cluster.kafka();
    kafka.create("kept", 1, &[]);
    kafka.create("filler", 1, &[]);
    assert_eq!(super::fill(&kafka, "kept", 0, 3), (3, None));
    let (end, refusal) = super::fill(&kafka, "filler", 0, super::BATCHES);
    assert!(refusal.is_some());
    let sizes = super::drave(&cluster, &["topic", "sizes", "--by", "topic"]);
    assert!(
        sizes.lines().nth(1).unwrap().starts_with("filler"),
        "{sizes}"
    );
    let last = (end - 1).to_string();
    super::drave(
        &cluster,
        &["topic", "trim", "filler", "--before-offset", &last],
    );
    eventually("free space", || {
        let batch = Batch::of(&[("k", &super::value(end))]).encode();
        (kafka.produce("filler", 0, batch).error_code == code::NONE).then_some(())
    });
    let records = kafka.read_all("filler", 0).into_iter();
    assert!(records.map(|it| it.offset).eq([end - 1, end]));
    super::check(&kafka, "kept", 0, 3);
}
