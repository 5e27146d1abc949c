//! Fixed schedules for packing from the tail cache. Four entries fill a pack.

use std::ops::Range;

use super::cases::entry;
use super::oracle::GROUPS;
use super::pack_cases::{check_thoroughly, ranges};
use super::process::Job;
use super::world::World;
use crate::group_id::GroupId;
use crate::log::Write;
use crate::store::LogStore;

const GROUP: GroupId = GROUPS[0];
const SMALL: usize = 2_000;
const CACHE_BYTES: usize = 64 << 10;

fn append(world: &mut World, group: GroupId, indexes: Range<u64>, bytes: usize) {
    for index in indexes {
        let append = Write::Append(vec![entry(index, 2, bytes)]);
        assert!(world.submit(group, append).unwrap());
        world.process().drain().unwrap();
    }
}

/// A log of `count` small entries, of which those from `first` on are cached.
fn cached_from(first: u64, count: u64, bytes: usize) -> World {
    let mut world = World::with_cache(0, 1 << 30, CACHE_BYTES).unwrap();
    append(&mut world, GROUP, 0..count, bytes);
    if let Some(last) = first.checked_sub(1) {
        let log = world.process().shared.group(GROUP).unwrap();
        log.lock().tail.purge(last);
    }
    world
}

/// Runs a pass with an empty page cache. Returns the bytes that it has read from the device.
fn pack_cold(world: &World) -> usize {
    world.device.state().evict();
    world.process().pack().unwrap();
    world.device.state().reads.bytes
}

fn check_on_disk(world: World) {
    world.process().evict_all().unwrap();
    assert!(world.process().engine.take_corrupt_entries().is_empty());
    check_thoroughly(world);
}

#[test]
fn the_packer_reads_only_the_entries_before_the_cache_from_the_device() {
    for first in 0..=8 {
        let world = cached_from(first, 8, SMALL);
        // The first record starts a page, and each has less than 200 bytes beside its payload.
        let (read, first) = (pack_cold(&world), first as usize);
        let expected = first * SMALL..=(first * (SMALL + 200)).next_multiple_of(4_096);
        assert!(expected.contains(&read), "{first}: {read} bytes");
        assert_eq!(ranges(&world), [(0, 3), (4, 7)]);
        check_on_disk(world);
    }
}

#[test]
fn a_small_pack_is_merged_from_the_cache_if_all_its_live_entries_are_cached() {
    for (purged, first) in (0..6).flat_map(|purged| (purged..8).map(move |it| (purged, it))) {
        let mut world = cached_from(0, 4, 600);
        assert_eq!(pack_cold(&world), 0);
        append(&mut world, GROUP, 4..12, 600);
        if let Some(index) = u64::checked_sub(purged, 1) {
            let purge = Write::Purge { index, term: 2 };
            world.submit(GROUP, purge).unwrap();
        }
        if let Some(last) = first.checked_sub(1) {
            let log = world.process().shared.group(GROUP).unwrap();
            log.lock().tail.purge(last);
        }
        assert_eq!(pack_cold(&world) == 0, first == purged, "{purged}, {first}");
        assert_eq!(ranges(&world), [(purged, 11)]);
        check_on_disk(world);
    }
}

#[test]
fn a_corrupt_cached_payload_at_every_index_is_read_from_disk() {
    for index in 0..8 {
        let world = cached_from(0, 8, SMALL);
        let log = world.process().shared.group(GROUP).unwrap();
        log.lock().tail.flip(index);
        assert!(pack_cold(&world) > 0);
        assert_eq!(ranges(&world), [(0, 3), (4, 7)]);
        check_on_disk(world);
    }
}

#[test]
fn writes_between_the_listing_and_the_read_of_the_cache_are_not_undone() {
    let replace = |next: u64, term, count| {
        let entries = (next..next + count).map(|index| entry(index, term, 1_500));
        let last = next.checked_sub(1);
        vec![Write::Truncate { last }, Write::Append(entries.collect())]
    };
    let mut cases = vec![
        vec![Write::Drop],
        vec![Write::Repair(vec![entry(0, 2, SMALL), entry(5, 2, SMALL)])],
    ];
    for index in 0..8 {
        cases.extend([
            replace(index, 2, 8),
            replace(index, 3, 8),
            replace(index, 2, 1),
        ]);
        cases.push(vec![Write::Purge { index, term: 2 }]);
    }
    for writes in cases {
        // The writes arrive while the packer reads entry 0 for the first of two packs.
        let mut world = cached_from(1, 8, SMALL);
        let process = world.process();
        let (shared, log) = (process.shared.clone(), process.shared.group(GROUP).unwrap());
        let record = |write| (world.oracle.record(GROUP, &write), write);
        let writes: Vec<_> = writes.into_iter().map(record).collect();
        world.device.state().before_read = Some(Box::new(move || {
            for (completion, write) in writes {
                shared.submit(&log, write, Some(completion)).unwrap();
            }
        }));
        process.pack().unwrap();
        assert!(world.device.state().before_read.is_none());
        process.pack().unwrap();
        drop(process);
        check_on_disk(world);
    }
}

#[test]
fn small_entries_stay_cached_behind_large_writes_only_while_the_packer_can_run() {
    for (is_enabled, has_space) in [(true, true), (false, true), (true, false)] {
        let mut world = World::with_cache(0, 2 << 20, CACHE_BYTES).unwrap();
        let process = world.process();
        if is_enabled {
            process.begin_pass();
        }
        append(&mut world, GROUP, 0..8, SMALL);
        if !has_space {
            world.device.state().foreign_bytes = 7 << 18;
            process.step(Job::Pack).unwrap();
            world.device.state().foreign_bytes = 0;
            process.pressure();
        }
        append(&mut world, GROUPS[1], 0..10, 12_000);
        let is_held = is_enabled && has_space;
        assert_eq!(pack_cold(&world) == 0, is_held);
        assert_eq!(ranges(&world), [(0, 3), (4, 7)]);
        append(&mut world, GROUPS[1], 10..12, 12_000);
        assert_eq!(process.engine.log(GROUP).unwrap().read_tail(7, 8, 0), None);
        drop(process);
        check_on_disk(world);
    }
}
