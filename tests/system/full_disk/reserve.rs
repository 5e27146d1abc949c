//! Producers are refused before the disk is completely full, for any batch size and after a resize.

use std::time::Duration;

use crate::cluster::filler::{Filler, Shape, fill};
use crate::cluster::kafka::eventually;
use crate::cluster::small_disk::{self, FileSystem, MIB};
use crate::steps::StartBrokers;

/// Small batches go into the index, which can't use the space of spare journal files.
#[test]
fn small_batches_are_refused_before_the_disk_fills_despite_spare_journal_files() {
    let Some((mut cluster, disk)) = small_disk::start(FileSystem::Tmpfs(256 * MIB), &[]) else {
        return;
    };
    let mut deleted = Filler::create(&cluster, "deleted", Shape::LARGE, &[]);
    let mut small = Filler::create(&cluster, "small", Shape::SMALL, &[]);
    // The number of spare journal files is proportional to the number of files in use.
    Filler::create(&cluster, "kept", Shape::LARGE, &[]).write(68 * MIB);
    deleted.write(64 * MIB);
    let metric = |name| cluster.node(1).metric(name) as u64;
    let free_before = disk.free_bytes();
    cluster.kafka().delete(&deleted.topic);
    let mut last = 0;
    eventually("the topic's space to be free", || {
        std::thread::sleep(Duration::from_secs(1));
        let free = disk.free_bytes();
        (std::mem::replace(&mut last, free) == free && free > free_before + 16 * MIB).then_some(())
    });
    // Filling the whole disk would take half a million batches. Leave 6 MiB for producers,
    // according to the broker's free-space metric.
    let excess = metric("drave_disk_free_bytes") - metric("drave_disk_reserve_bytes") - 6 * MIB;
    disk.leave_free(disk.free_bytes().saturating_sub(excess));
    fill(&mut [(&mut small, 1)]);
    assert!(small.bytes() > 0, "nothing was accepted");

    assert!(cluster.node_mut(1).terminate().success());
    cluster.start_and_wait([1]);
    small.reconnect(&cluster);
    small.check();
}

#[test]
fn a_burst_is_refused_right_after_another_program_has_taken_the_space() {
    let Some((cluster, disk)) = small_disk::start(FileSystem::Tmpfs(256 * MIB), &[]) else {
        return;
    };
    let mut filler = Filler::create(&cluster, "filler", Shape::LARGE, &[]);
    // The burst starts just after a periodic measurement.
    for free in [160 * MIB, 110 * MIB] {
        disk.leave_free(free);
        eventually("a measurement", || {
            (cluster.node(1).metric("drave_disk_free_bytes") <= free as f64).then_some(())
        });
    }
    disk.leave_free(16 * MIB);
    fill(&mut [(&mut filler, 1)]);
    let ballast = cluster.node(1).data().join("store/ballast");
    assert!(ballast.exists(), "the burst has filled the disk");
    filler.check();
}

#[test]
fn the_reserve_grows_with_the_volume() {
    let Some((cluster, disk)) = small_disk::start(FileSystem::Tmpfs(200 * MIB), &[]) else {
        return;
    };
    let reserve = || cluster.node(1).metric("drave_disk_reserve_bytes") as u64;
    let mut filler = Filler::create(&cluster, "filler", Shape::LARGE, &[]);
    fill(&mut [(&mut filler, 1)]);
    let small_reserve = reserve();
    disk.resize(1_000 * MIB);
    // The reserve is 5% of the disk.
    eventually("the reserve to grow", || {
        (reserve() >= 50 * MIB).then_some(())
    });
    assert!(reserve() > small_reserve);
    disk.leave_free(200 * MIB);
    filler.write(50 * MIB);
    fill(&mut [(&mut filler, 1)]);
    let free = disk.free_bytes();
    assert!(free > reserve() / 2, "{free} bytes are free");
    filler.check();
}
