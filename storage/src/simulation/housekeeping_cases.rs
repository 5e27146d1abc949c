//! Fixed schedules for the amount of work that housekeeping does, and for its boundaries.

use std::collections::BTreeSet;

use bytes::Bytes;
use rocksdb::WriteBatch;
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

use super::cases::entry;
use super::oracle::GROUPS;
use super::process::Job;
use super::world::World;
use crate::background::collector::Collector;
use crate::background::housekeeping;
use crate::group_id::GroupId;
use crate::index::keys::{self, Kind};
use crate::index::reader::Reader;
use crate::index::{self, family};
use crate::journal::Place;
use crate::log::{Checkpoint, Write};
use crate::planted_bugs::RESUME_AT_NEXT_KEY;
use crate::space::ledger::{Pressure, Priority};
use crate::store::LogStore;

const KEPT: GroupId = GROUPS[0];
const OTHER: GroupId = GROUPS[1];
/// An entry size that is too large for a pack.
const LARGE_BYTES: usize = 4_100;

fn world() -> World {
    World::new(0, 1 << 30).unwrap()
}

fn commit(world: &mut World, group: GroupId, write: Write) {
    assert!(world.submit(group, write).unwrap());
    world.process().drain().unwrap();
}

fn append(world: &mut World, group: GroupId, count: u64, bytes: usize) {
    let next = world.oracle.log(group).state().next_index();
    let entries = (next..next + count).map(|index| entry(index, 2, bytes));
    commit(world, group, Write::Append(entries.collect()));
}

fn place(world: &World, index: u64) -> Place {
    let piece = Reader::new(&world.process().shared.index).piece(KEPT, index);
    piece.unwrap().unwrap().place().unwrap()
}

/// Completes the current segment and allows its collection.
fn seal(world: &World) {
    let process = world.process();
    process.shared.writer.roll();
    process.drain().unwrap();
    process.shared.index.flush().unwrap();
    while process.step(Job::Estimate).unwrap() {}
}

fn restart(world: &mut World) {
    world.crash(true);
    world.start().unwrap();
}

/// The bytes that `work` reads from RocksDB's tables.
pub(super) fn table_bytes_read(work: impl FnOnce()) -> u64 {
    count(PerfMetric::BlockReadByte, work)
}

/// The keys that RocksDB's iterators pass during `work`.
fn keys_passed(work: impl FnOnce()) -> u64 {
    count(PerfMetric::InternalKeySkippedCount, work)
}

fn count(metric: PerfMetric, work: impl FnOnce()) -> u64 {
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut context = PerfContext::default();
    context.reset();
    work();
    context.metric(metric)
}

#[test]
fn a_large_entry_among_small_entries_is_moved_only_once() {
    let mut world = world();
    append(&mut world, KEPT, 1, LARGE_BYTES);
    let mut segments = BTreeSet::from([place(&world, 0).segment]);
    for _ in 0..12 {
        (0..16).for_each(|_| append(&mut world, KEPT, 4, 1_000));
        world.process().pack().unwrap();
        world.settle().unwrap();
        segments.insert(place(&world, 0).segment);
    }
    assert_eq!(segments.len(), 2, "{segments:?}");
    restart(&mut world);
}

#[test]
fn the_open_segment_of_moved_payloads_is_freed_after_their_deletion() {
    let mut world = world();
    append(&mut world, KEPT, 1, LARGE_BYTES);
    append(&mut world, OTHER, 20, 1_000);
    world.process().pack().unwrap();
    seal(&world);
    world.settle().unwrap();
    let (process, number) = (world.process(), place(&world, 0).segment);
    assert!(
        process
            .shared
            .index
            .segments
            .get(number)
            .unwrap()
            .is_for_packs
    );
    commit(&mut world, KEPT, Write::Drop);
    world.settle().unwrap();
    seal(&world);
    world.settle().unwrap();
    assert!(process.shared.index.segments.get(number).is_none());
}

/// A mostly dead segment with small entries of [`KEPT`] that the packer has not visited.
fn segment_awaiting_the_packer() -> World {
    let mut world = world();
    world.process().pack().unwrap();
    append(&mut world, KEPT, 4, 600);
    append(&mut world, OTHER, 5, LARGE_BYTES);
    seal(&world);
    commit(&mut world, OTHER, Write::Drop);
    world
}

#[test]
fn entries_that_await_the_packer_are_not_copied() {
    // The packer leaves fewer than 4 entries in the journal.
    for (count, stays_unpacked) in [(4, false), (3, true)] {
        let mut world = world();
        append(&mut world, OTHER, 8, 2_000);
        world.process().pack().unwrap();
        append(&mut world, OTHER, 12, 2_000);
        world.process().begin_pass();
        append(&mut world, KEPT, count, 600);
        let (process, number) = (world.process(), place(&world, 0).segment);
        world.settle().unwrap();
        seal(&world);
        world.settle().unwrap();
        assert_eq!(process.engine.activity().gc_moved_bytes, 0);
        process.pack().unwrap();
        world.settle().unwrap();
        assert_eq!(process.engine.activity().gc_moved_bytes > 0, stays_unpacked);
        assert!(process.shared.index.segments.get(number).is_none());
        world.check_all().unwrap();
    }
}

#[test]
fn deleted_entries_are_freed_without_waiting_for_the_packer() {
    let world = segment_awaiting_the_packer();
    let before = place(&world, 0);
    world.settle().unwrap();
    assert_ne!(place(&world, 0).segment, before.segment);
}

/// A disk without pressure whose first `sparse` segments are mostly dead. The next `empty` segments
/// are completely dead.
fn well_filled_disk(sparse: usize, empty: usize, free_bytes: u64) -> World {
    let mut world = World::new(0, 8 << 20).unwrap();
    let process = world.process();
    for segment in 0.. {
        let dead = u64::from(segment < sparse + empty) * (6 - u64::from(segment < sparse));
        if dead > 0 {
            append(&mut world, OTHER, dead, LARGE_BYTES);
        }
        if dead < 6 {
            append(&mut world, KEPT, 6 - dead, LARGE_BYTES);
        }
        process.shared.writer.roll();
        process.drain().unwrap();
        process.pressure();
        if process.shared.ledger.space().free < free_bytes {
            break;
        }
    }
    commit(&mut world, OTHER, Write::Drop);
    seal(&world);
    assert_eq!(process.pressure(), Pressure::None);
    world
}

/// The bytes of the journal, its dead bytes, and the free bytes of the disk.
fn usage(world: &World) -> (u64, u64, u64) {
    let process = world.process();
    process.pressure();
    let index = &process.shared.index;
    let (all, dead) =
        (index.occupancy()).dead_in_flushed(index.flushed_segment(), |it| index.bytes_of(it));
    (all, dead, process.shared.journal_space())
}

#[test]
fn garbage_collection_does_not_hurry_while_spare_files_have_space() {
    let world = well_filled_disk(78, 14, 1_500_000);
    let shared = &world.process().shared;
    while shared.free_empty_segments().unwrap() {}
    let (_, dead, _) = usage(&world);
    let (free, spare) = (
        shared.ledger.space().free,
        shared.index.segments.spare_bytes(),
    );
    assert!(
        (free + 1..free + spare).contains(&dead),
        "{dead} dead, {free} free, {spare} spare"
    );
    let mut collector = Collector::default();
    collector.step(shared, Pressure::None).unwrap();
    assert!(!collector.is_behind());
}

#[test]
fn a_well_filled_disk_is_collected_before_it_is_under_pressure() {
    for (free_bytes, is_due) in [(2_000_000, false), (1_500_000, true)] {
        let mut world = well_filled_disk(42, 0, free_bytes);
        let (all, dead, free) = usage(&world);
        assert!(6 * dead < all, "{dead} of {all} bytes are dead");
        assert_eq!(2 * dead >= free, is_due, "{dead} dead, {free} free");
        world.settle().unwrap();
        assert_eq!(world.process().engine.activity().gc_moved_bytes > 0, is_due);
        let (_, dead, free) = usage(&world);
        assert!(2 * dead < free, "{dead} dead, {free} free");
        restart(&mut world);
        world.check_all().unwrap();
    }
}

#[test]
fn a_well_filled_disk_is_collected_without_pauses_while_garbage_exceeds_its_free_space() {
    for (sparse, is_behind) in [(60, false), (85, true)] {
        let mut world = well_filled_disk(sparse, 0, 1_500_000);
        let (all, dead, _) = usage(&world);
        assert!(3 * dead < all, "{dead} of {all} bytes are dead");
        let mut collector = Collector::default();
        (collector.step(&world.process().shared, Pressure::None)).unwrap();
        assert_eq!(collector.is_behind(), is_behind);
        // The power fails after each step of a move.
        for steps in 1..8 {
            for _ in 0..steps {
                world.process().drain().unwrap();
                world.process().step(Job::Collect).unwrap();
            }
            restart(&mut world);
            while world.process().step(Job::Estimate).unwrap() {}
        }
        world.settle().unwrap();
        let (_, dead, free) = usage(&world);
        assert!(2 * dead < free, "{dead} dead, {free} free");
        world.check_all().unwrap();
    }
}

#[test]
fn trailing_garbage_in_a_segment_is_truncated_without_moving_live_payloads() {
    let mut world = world();
    append(&mut world, KEPT, 1, 12_300);
    append(&mut world, KEPT, 1, 600);
    append(&mut world, OTHER, 1, 14_000);
    seal(&world);
    commit(&mut world, OTHER, Write::Drop);
    let before = place(&world, 1);
    world.settle().unwrap();
    assert_eq!(place(&world, 1), before);
    let end = u64::from(before.offset + before.bytes).next_multiple_of(4_096);
    assert_eq!(world.process().shared.index.bytes_of(before.segment), end);
    restart(&mut world);
}

#[test]
fn collecting_a_segment_does_not_scan_the_log_between_its_payloads() {
    let [short, long] = [5, 50].map(|appends| {
        let mut world = world();
        append(&mut world, KEPT, 1, 600);
        (0..appends).for_each(|_| append(&mut world, KEPT, 100, 10));
        seal(&world);
        // The repair puts the oldest entry next to the newest one.
        world.flip(place(&world, 0), 0);
        commit(&mut world, KEPT, Write::Repair(vec![entry(0, 2, 600)]));
        append(&mut world, KEPT, 1, 600);
        append(&mut world, OTHER, 5, LARGE_BYTES);
        seal(&world);
        world.settle().unwrap();
        restart(&mut world);
        commit(&mut world, OTHER, Write::Drop);
        let (process, before) = (world.process(), place(&world, 0));
        while process.step(Job::Estimate).unwrap() {}
        let keys = keys_passed(|| {
            while process.step(Job::Collect).unwrap() {
                process.drain().unwrap();
            }
        });
        assert_ne!(place(&world, 0), before);
        world.check_all().unwrap();
        keys
    });
    assert!(short > 0 && long < 2 * short, "{short} and {long} keys");
}

/// Truncates two packs to their first `kept` entries after some `steps` of their collection.
fn survives_truncation_between_steps(kept: u64, steps: usize) -> bool {
    let mut world = world();
    world.sizes.step_keys = 1;
    restart(&mut world);
    append(&mut world, KEPT, 6, 2_000);
    append(&mut world, OTHER, 6, 2_000);
    world.process().pack().unwrap();
    restart(&mut world);
    seal(&world);
    world.settle().unwrap();
    commit(&mut world, OTHER, Write::Drop);
    let process = world.process();
    while process.step(Job::Estimate).unwrap() {}
    // Under pressure, the listing decides which pages are freed.
    let used = world.device.state().used();
    world.device.state().foreign_bytes = (1 << 30) - used - (100 << 20);
    for _ in 0..steps {
        let keys = keys_passed(|| drop(process.step(Job::Collect)));
        assert!(keys <= 1, "a step has read {keys} keys");
    }
    let last = Some(kept - 1);
    commit(&mut world, KEPT, Write::Truncate { last });
    world.settle().and_then(|()| world.check_all()).is_ok()
}

#[test]
fn a_pack_truncated_during_a_segment_scan_stays_live() {
    let survives =
        || (1..6).all(|kept| (0..5).all(|it| survives_truncation_between_steps(kept, it)));
    assert!(survives());
    assert!(!RESUME_AT_NEXT_KEY.planted_in(survives));
}

#[test]
fn a_failing_job_is_reported_until_it_succeeds() {
    let world = segment_awaiting_the_packer();
    let (process, before) = (world.process(), place(&world, 0));
    let mut collector = Collector::default();
    world.device.state().fails_after = Some(0);
    while world.device.state().fails_after.is_some() {
        housekeeping::round(&process.shared, &Default::default(), &mut collector);
    }
    housekeeping::round(&process.shared, &Default::default(), &mut collector);
    let failure = process.engine.housekeeping_failure().unwrap();
    assert!(failure.starts_with("garbage collection: "), "{failure}");
    process.shared.index.occupancy().unpin_all();
    while place(&world, 0) == before || process.engine.housekeeping_failure().is_some() {
        housekeeping::round(&process.shared, &Default::default(), &mut collector);
    }
    world.check_all().unwrap();
}

const CHECKPOINT_BYTES: usize = 20_000;

fn checkpoint(index: u64, keep: impl IntoIterator<Item = u64>) -> Write {
    let (term, bytes) = (2, Bytes::from(vec![0; CHECKPOINT_BYTES]));
    Write::Checkpoint {
        checkpoint: Checkpoint { index, term, bytes },
        keep: keep.into_iter().collect(),
        keys: Vec::new(),
    }
}

/// A log that is purged up to 0, with a checkpoint at each index below 20.
fn checkpointed() -> World {
    let mut world = world();
    append(&mut world, KEPT, 30, 10);
    (0..20).for_each(|index| commit(&mut world, KEPT, checkpoint(index, 0..index)));
    commit(&mut world, KEPT, Write::Purge { index: 0, term: 2 });
    world
}

fn checkpoints_read_at_startup(world: &mut World) -> u64 {
    let process = world.process();
    let db = &process.shared.index.db;
    db.compact_range_cf(&family(db, keys::STATE), None::<&[u8]>, None::<&[u8]>);
    process.shut_down().unwrap();
    drop(process);
    world.crash(true);
    let process = world.open().unwrap();
    let bytes = table_bytes_read(|| drop(process.engine.log(KEPT)));
    world.adopt(process).unwrap();
    bytes / CHECKPOINT_BYTES as u64
}

#[test]
fn a_startup_reads_only_a_few_checkpoints_after_a_purge_at_any_index() {
    for index in [0, 1, 2, 3, 17, 18, 19, 20] {
        let mut world = checkpointed();
        commit(&mut world, KEPT, Write::Purge { index, term: 2 });
        let read = checkpoints_read_at_startup(&mut world);
        assert!(
            read <= 4 && (read > 0 || index == 20),
            "{read} after {index}"
        );
    }
}

#[test]
fn stale_checkpoint_markers_of_an_older_version_are_corrected() {
    for (write, markers) in [
        (Write::Vote("vote".into()), 0..0),
        (checkpoint(25, (0..20).filter(|it| *it != 9)), 0..20),
        (checkpoint(25, 0..19), 0..20),
        (checkpoint(19, 0..0), 0..20),
        (Write::Purge { index: 5, term: 2 }, 0..20),
        (Write::Purge { index: 25, term: 2 }, 0..20),
    ] {
        let mut world = checkpointed();
        commit(&mut world, KEPT, write);
        let (process, mut batch) = (world.process(), WriteBatch::default());
        let (db, marker) = (&process.shared.index.db, |it| {
            keys::numbered(KEPT, Kind::CheckpointMarker, it)
        });
        batch.delete_range_cf(&family(db, keys::STATE), marker(0), marker(99));
        markers.for_each(|index| batch.put_cf(&family(db, keys::STATE), marker(index), []));
        index::write(db, batch).unwrap();
        process.shut_down().unwrap();
        drop(process);
        restart(&mut world);
        commit(&mut world, KEPT, checkpoint(27, 0..27));
        assert!(checkpoints_read_at_startup(&mut world) <= 4);
    }
}

#[test]
fn deleting_any_key_range_keeps_all_other_keys() {
    let mut world = world();
    let keys = ["", "a", "a\0", "b"].map(Bytes::from);
    for from in keys.clone() {
        for to in keys.clone() {
            for group in GROUPS {
                let pairs = keys.clone().map(|key| (key, Some(Bytes::new())));
                commit(&mut world, group, Write::Keys(pairs.into()));
            }
            let from = from.clone();
            commit(&mut world, OTHER, Write::DeleteKeys { from, to });
            restart(&mut world);
        }
    }
}

#[test]
fn the_store_starts_after_another_process_has_used_the_released_ballast_space() {
    let mut world = World::new(0, 2 << 20).unwrap();
    append(&mut world, KEPT, 1, 600);
    for _ in 0..2 {
        world.process().shared.ballast.free_up(u64::MAX).unwrap();
        world.crash(true);
        let free = world.device.state().free();
        world.device.state().foreign_bytes += free;
        // A replay writes a table, and the first write begins a segment.
        let process = world.open().unwrap();
        assert!(world.device.state().free() > 0);
        world.adopt(process).unwrap();
    }
    world.device.state().foreign_bytes = 0;
    world.settle().unwrap();
    assert_eq!(world.process().shared.startup_reserve.missing_bytes(), 0);
}

#[test]
fn deletions_still_fit_after_three_startups_on_a_disk_that_keeps_filling() {
    let mut world = World::new(0, 16 << 20).unwrap();
    world.sizes.ballast_bytes = 2 << 20;
    restart(&mut world);
    for _ in 0..3 {
        let free = world.device.state().free();
        world.device.state().foreign_bytes += free;
        restart(&mut world);
        let shared = &world.process().shared;
        assert!(shared.ledger.take(Priority::Control, 4_000));
        assert!(shared.working_space(4_000).unwrap() >= 4_000);
        assert!(shared.startup_reserve.missing_bytes() < 2 << 20);
    }
}

#[test]
fn a_segment_is_not_pinned_if_its_move_runs_out_of_space() {
    let world = segment_awaiting_the_packer();
    let (process, mut collector) = (world.process(), Collector::default());
    while process.step(Job::Estimate).unwrap() {}
    while !collector.has_chunk() {
        collector.step(&process.shared, Pressure::None).unwrap();
    }
    world.device.state().foreign_bytes = 1 << 30;
    assert!(collector.step(&process.shared, Pressure::None).is_err());
    assert!(!process.shared.index.occupancy().has_pinned());
}
