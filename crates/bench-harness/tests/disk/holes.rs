//! Preallocation and holes: space accounting before and after power cuts.

use crate::fixture::{Rig, plain, torn};
use drave_bench::disk::Torn;
use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
use rustix::io::Errno;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};

const PAGE: u64 = 4096;
const PUNCH: FallocateFlags = FallocateFlags::PUNCH_HOLE.union(FallocateFlags::KEEP_SIZE);

fn filled(pages: u64) -> Vec<u8> {
    vec![7; (pages * PAGE) as usize]
}

/// Pages of a file according to `st_blocks`.
fn pages(rig: &Rig, name: &str) -> u64 {
    fs::metadata(rig.path(name)).expect("a file").blocks() * 512 / PAGE
}

fn free_pages(rig: &Rig) -> u64 {
    let space = rustix::fs::statvfs(rig.disk.path()).expect("statvfs");
    space.f_bavail * space.f_frsize / PAGE
}

#[test]
fn punching_a_hole_frees_whole_pages_on_a_full_disk() {
    let Some(rig) = plain() else { return };
    rig.disk.set_capacity(Some(10 * PAGE));
    let file = rig.synced("file", &filled(10));
    fallocate(&file, PUNCH, PAGE + 1, 4 * PAGE).expect("a hole");
    assert_eq!((pages(&rig, "file"), free_pages(&rig)), (7, 3));
    fallocate(&file, PUNCH, PAGE + 1, 4 * PAGE).expect("the same hole");
    assert_eq!((pages(&rig, "file"), free_pages(&rig)), (7, 3));
    assert_eq!(seek(&file, SeekFrom::Hole(5)), Ok(2 * PAGE));
    assert_eq!(seek(&file, SeekFrom::Data(2 * PAGE + 5)), Ok(5 * PAGE));
    assert_eq!(seek(&file, SeekFrom::Hole(5 * PAGE)), Ok(10 * PAGE));
    assert_eq!(seek(&file, SeekFrom::Data(10 * PAGE)), Err(Errno::NXIO));
    file.write_all_at(&[1], 3 * PAGE).expect("a write");
    assert_eq!((pages(&rig, "file"), free_pages(&rig)), (8, 2));
}

#[test]
fn synced_holes_and_preallocated_pages_survive_power_cuts() {
    let Some(rig) = plain() else { return };
    rig.disk.set_capacity(Some(100 * PAGE));
    let file = rig.synced("file", &filled(10));
    fallocate(&file, PUNCH, 0, 4 * PAGE).expect("a hole");
    fallocate(&file, FallocateFlags::empty(), 10 * PAGE, 20 * PAGE).expect("space");
    fallocate(&file, FallocateFlags::KEEP_SIZE, 30 * PAGE, 5 * PAGE).expect("space");
    file.sync_data().expect("a sync");
    // The power cut reverts the next three changes.
    file.write_all_at(&filled(2), 0).expect("a write");
    fallocate(&file, PUNCH, 6 * PAGE, 10 * PAGE).expect("a hole");
    fallocate(&file, FallocateFlags::KEEP_SIZE, 35 * PAGE, 50 * PAGE).expect("space");
    let mut expected = vec![0; 30 * PAGE as usize];
    expected[4 * PAGE as usize..10 * PAGE as usize].fill(7);
    for _ in 0..2 {
        rig.cut();
        assert_eq!((pages(&rig, "file"), free_pages(&rig)), (31, 69));
        assert!(rig.read("file") == expected);
    }
}

#[test]
fn a_hole_is_durable_once_another_file_needs_its_space() {
    for (other_pages, is_durable) in [(2, false), (3, true)] {
        let Some(rig) = plain() else { return };
        rig.disk.set_capacity(Some(12 * PAGE));
        let file = rig.synced("file", &filled(10));
        fallocate(&file, PUNCH, 0, 4 * PAGE).expect("a hole");
        rig.synced("other", &filled(other_pages));
        rig.cut();
        let hole = if is_durable { 4 } else { 0 };
        let mut expected = filled(10);
        expected[..(hole * PAGE) as usize].fill(0);
        assert!(rig.read("file") == expected);
        assert_eq!(free_pages(&rig), 2 + hole - other_pages);
    }
}

#[test]
fn a_torn_hole_punch_keeps_or_frees_whole_pages() {
    for unit in [Torn::Pages, Torn::Sectors] {
        let Some(rig) = torn(unit, 1) else { return };
        let file = rig.synced("file", &filled(64));
        fallocate(&file, PUNCH, 0, 64 * PAGE).expect("a hole");
        rig.cut();
        let content = rig.read("file");
        let count = |byte| {
            let all = content.chunks(PAGE as usize);
            all.filter(|page| *page == [byte; PAGE as usize]).count() as u64
        };
        assert!(count(0) > 0 && count(7) > 0);
        assert_eq!(count(0) + count(7), 64);
        assert_eq!(pages(&rig, "file"), count(7));
    }
}

#[test]
fn a_disk_without_hole_punching_still_preallocates() {
    let Some(rig) = plain() else { return };
    rig.disk.refuse_holes(true);
    let file = File::create(rig.path("file")).expect("a file");
    fallocate(&file, FallocateFlags::empty(), 0, 4 * PAGE).expect("space");
    assert_eq!(fallocate(&file, PUNCH, 0, PAGE), Err(Errno::OPNOTSUPP));
    assert_eq!(pages(&rig, "file"), 4);
}
