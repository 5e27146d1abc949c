//! Fixed schedules for the layout of packs, and for every boundary of an operation on a pack.

use rocksdb::WriteBatch;

use super::cases::entry;
use super::oracle::{GROUPS, starts_with};
use super::process::Job;
use super::world::World;
use crate::background::pack_schedule::Logs;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::piece::Piece;
use crate::index::reader::Reader;
use crate::index::{TABLE_BYTES, family, keys, property, write};
use crate::log::{SharedLog, Write};
use crate::pack::Pack;
use crate::store::LogStore;

const GROUP: GroupId = GROUPS[0];

/// Interleaves `count` entries of each group, one per journal record.
fn interleaved(count: u64, bytes: usize) -> World {
    let mut world = World::new(0, 1 << 30).unwrap();
    for index in 0..count {
        for group in GROUPS {
            let append = Write::Append(vec![entry(index, 2, bytes)]);
            assert!(world.submit(group, append).unwrap());
            world.process().drain().unwrap();
        }
    }
    world
}

/// Creates a simulation in which [`GROUP`] has two packs of four entries each.
fn two_packs() -> World {
    let world = interleaved(8, 2_000);
    world.process().pack().unwrap();
    assert_eq!(ranges(&world), [(0, 3), (4, 7)]);
    world
}

fn pieces(world: &World) -> Vec<Piece> {
    let process = world.process();
    let mut iterator = Reader::new(&process.shared.index).pieces_from(GROUP, 0);
    let mut pieces = Vec::new();
    while let Some((key, value)) = iterator.item() {
        pieces.push(Piece::decode(GROUP, key, value).unwrap());
        iterator.next();
    }
    pieces
}

pub(super) fn ranges(world: &World) -> Vec<(u64, u64)> {
    let pieces = pieces(world).into_iter();
    pieces.map(|piece| (piece.first(), piece.last())).collect()
}

fn packs(world: &World) -> Vec<Pack> {
    let pack = |piece| match piece {
        Piece::Pack(pack) => Some(pack),
        _ => None,
    };
    pieces(world).into_iter().filter_map(pack).collect()
}

/// Checks all groups before and after garbage collection and a power cut.
pub(super) fn check_thoroughly(mut world: World) {
    world.check_all().unwrap();
    world.process().drain().unwrap();
    world.crash(true);
    world.start().unwrap();
    for group in &GROUPS[1..] {
        world.submit(*group, Write::Drop).unwrap();
    }
    world.settle().unwrap();
    world.check_all().unwrap();
}

#[test]
fn interleaved_entries_become_full_packs_and_their_journal_is_freed_without_moves() {
    for bytes in [150, 600] {
        let world = interleaved(400, bytes);
        let process = world.process();
        process.pack().unwrap();
        world.settle().unwrap();
        let (packs, index) = (packs(&world), &process.shared.index);
        assert_eq!(packs[0].first, 0);
        assert!(packs[packs.len() - 1].last >= 400 - 33, "{packs:?}");
        for pair in packs.windows(2) {
            assert_eq!(pair[0].last + 1, pair[1].first);
            let weight = pair[0].estimated_weight(pair[0].first);
            assert!(weight >= world.sizes.pack_bytes, "{pair:?}");
        }
        let (payloads, activity) = (3 * 400 * bytes as u64, process.engine.activity());
        assert!(activity.packed_bytes < payloads * 14 / 10, "{activity:?}");
        let is_journal = |number: &u32| !index.segments.get(*number).unwrap().is_for_packs;
        let journal = index.segments.numbers().into_iter().filter(is_journal);
        assert!(journal.count() <= 3, "{bytes}: {activity:?}");
        let log_bytes = property(&index.db, &family(&index.db, keys::LOG), TABLE_BYTES);
        assert!(log_bytes < payloads / 8, "{log_bytes}");
        world.check_all().unwrap();
    }
}

#[test]
fn frequent_passes_write_each_byte_once_and_need_no_garbage_collection_moves() {
    let mut world = World::new(0, 1 << 30).unwrap();
    for index in 0..300 {
        for group in GROUPS {
            let append = Write::Append(vec![entry(index, 2, 600)]);
            assert!(world.submit(group, append).unwrap());
        }
        world.process().drain().unwrap();
        if index % 20 == 19 {
            world.process().begin_pass();
            world.settle().unwrap();
        }
    }
    let activity = world.process().engine.activity();
    let packed: u64 = packs(&world)
        .iter()
        .map(|it| u64::from(it.place.bytes))
        .sum();
    assert_eq!(activity.packed_bytes, GROUPS.len() as u64 * packed);
    assert!(packed > 300 * 600);
    assert_eq!(activity.gc_moved_bytes, 0);
    check_thoroughly(world);
}

#[test]
fn a_pass_over_the_busy_logs_writes_no_pack_that_would_be_merged_later() {
    for (count, is_busy) in [(6, false), (7, true)] {
        let world = interleaved(count, 600);
        let process = world.process();
        process.begin_pass_over(Logs::Busy);
        process.finish_pass().unwrap();
        assert_eq!(packs(&world).len(), usize::from(is_busy));
        assert_eq!(process.packer.lock().needs_pass(), !is_busy);
        process.pack().unwrap();
        assert_eq!(ranges(&world), [(0, count - 1)]);
    }
}

#[test]
fn producers_do_not_wait_for_a_packer_that_reads_the_device() {
    for is_cold in [false, true] {
        let world = interleaved(8, 2_000);
        let process = world.process();
        process.begin_pass();
        process.shared.pack_schedule.written(1 << 30);
        if is_cold {
            world.device.state().evict();
        }
        process.step(Job::Pack).unwrap();
        assert_eq!(process.shared.pack_schedule.is_behind(), !is_cold);
    }
}

#[test]
fn the_packer_continues_with_other_logs_while_its_changes_are_queued() {
    let world = interleaved(4, 2_000);
    let process = world.process();
    process.begin_pass();
    while process.step(Job::Pack).unwrap() {}
    assert!(process.engine.activity().packed_bytes > GROUPS.len() as u64 * 8_000);
    assert_eq!(packs(&world), []);
    process.drain().unwrap();
    assert_eq!(ranges(&world), [(0, 3)]);
    drop(process);
    check_thoroughly(world);
}

#[test]
fn the_format_version_rises_with_the_first_pack() {
    let mut world = interleaved(8, 2_000);
    let version = |world: &World| {
        world
            .process()
            .shared
            .index
            .db
            .get(keys::FORMAT_KEY)
            .unwrap()
    };
    world.settle().unwrap();
    assert_eq!(version(&world), Some(vec![0, 0, 0, 2]));
    world.process().pack().unwrap();
    world.crash(true);
    world.start().unwrap();
    assert_eq!(version(&world), Some(vec![0, 0, 0, 3]));
}

#[test]
fn every_range_of_two_packs_is_read_exactly() {
    let world = two_packs();
    let (log, model) = (
        world.process().engine.log(GROUP).unwrap(),
        world.oracle.log(GROUP),
    );
    for (from, to) in (0..9).flat_map(|from| (from..10).map(move |to| (from, to))) {
        for bytes_max in (0..9).flat_map(|count| [count * 2_064, count * 2_064 + 2_063]) {
            let expected = model.read(from, to, bytes_max).unwrap();
            assert_eq!(log.read(from, to, bytes_max).unwrap(), expected);
        }
        assert_eq!(
            log.bytes_from(from).unwrap(),
            model.bytes_from(from).unwrap()
        );
    }
}

#[test]
fn a_truncation_at_every_index_keeps_the_entries_before_it() {
    for next in 0..8_u64 {
        let mut world = two_packs();
        let last = next.checked_sub(1);
        world.submit(GROUP, Write::Truncate { last }).unwrap();
        let entries = (next..next + 4).map(|index| entry(index, 3, 1_500));
        world
            .submit(GROUP, Write::Append(entries.collect()))
            .unwrap();
        world.process().pack().unwrap();
        assert_eq!(ranges(&world).last(), Some(&(next, next + 3)));
        check_thoroughly(world);
    }
}

#[test]
fn a_purge_at_every_index_keeps_the_entries_after_it() {
    for index in 0..9 {
        let mut world = two_packs();
        world
            .submit(GROUP, Write::Purge { index, term: 2 })
            .unwrap();
        world.process().drain().unwrap();
        let kept = [(0, 3), (4, 7)]
            .into_iter()
            .filter(|(_, last)| *last > index);
        assert_eq!(ranges(&world), kept.collect::<Vec<_>>());
        check_thoroughly(world);
    }
}

#[test]
fn a_corrupt_payload_at_every_index_affects_only_its_entry() {
    for index in 0..8 {
        let mut world = two_packs();
        let pack = packs(&world)[index as usize / 4];
        let table = Reader::new(&world.process().shared.index)
            .table(&pack)
            .unwrap();
        let row = table.rows_from(index)[0];
        world.flip(pack.place, row.offset.into());
        world.oracle.flipped.insert((GROUP, index, row.checksum));
        let read = world.process().engine.log(GROUP).unwrap().read(index, 8, 0);
        assert!(matches!(read, Err(StorageError::Corrupt { index: at, .. }) if at == index));
        world.check_all().unwrap();
        world.repair_all().unwrap();
        check_thoroughly(world);
    }
}

#[test]
fn a_pack_with_a_corrupt_table_can_be_repaired_in_parts_in_any_order() {
    for parts in [[4..6, 6..8], [6..8, 4..6], [5..7, 4..8]] {
        let mut world = two_packs();
        world.flip(packs(&world)[1].place, 17);
        let read = world.process().engine.log(GROUP).unwrap().read(5, 8, 0);
        assert!(matches!(read, Err(StorageError::Corrupt { index: 5, .. })));
        for part in parts {
            let entries = part.map(|index| entry(index, 2, 2_000)).collect();
            world.submit(GROUP, Write::Repair(entries)).unwrap();
        }
        world.process().drain().unwrap();
        assert_eq!(packs(&world).len(), 1);
        check_thoroughly(world);
    }
}

#[test]
fn the_packer_reports_a_corrupt_entry_and_packs_the_intact_entries() {
    let mut world = interleaved(8, 2_000);
    let Piece::Placed(key, place) = pieces(&world)[2] else {
        panic!("the entry is in the journal");
    };
    world.flip(place, 0);
    world.oracle.flipped.insert((GROUP, 2, key.checksum));
    world.process().pack().unwrap();
    assert_eq!(ranges(&world), [(0, 1), (2, 2), (3, 6), (7, 7)]);
    let reported = world.process().engine.take_corrupt_entries();
    assert!(matches!(
        reported[..],
        [StorageError::Corrupt { index: 2, .. }]
    ));
    world.repair_all().unwrap();
    check_thoroughly(world);
}

#[test]
fn a_duplicate_entry_key_from_an_older_version_does_not_make_packs_overlap() {
    for index in 0..8 {
        let world = interleaved(8, 2_000);
        let Piece::Placed(mut key, place) = pieces(&world)[index] else {
            panic!("the entry is in the journal");
        };
        key.end += 1;
        let (process, mut batch) = (world.process(), WriteBatch::default());
        let db = &process.shared.index.db;
        batch.put_cf(&family(db, keys::LOG), key.encode_placed(), place.encode());
        write(db, batch).unwrap();
        process.pack().unwrap();
        let read = |log: SharedLog| log.read(0, 8, usize::MAX).unwrap();
        assert!(read(process.engine.log(GROUP).unwrap()) == read(world.oracle.log(GROUP)));
    }
}

#[test]
fn an_aligned_read_splits_only_its_first_pack() {
    let mut world = two_packs();
    world.crash(false);
    world.start().unwrap();
    let log = world.process().engine.log(GROUP).unwrap();
    let weight = entry(0, 2, 2_000).weight();
    for (from, bytes_max, count) in [
        (0, 0, 1),
        (0, 4 * weight - 1, 3),
        (0, 4 * weight, 4),
        (0, 8 * weight - 1, 4),
        (0, 8 * weight, 8),
        (3, 4 * weight, 1),
    ] {
        let entries = log.read_aligned(from, 8, bytes_max).unwrap();
        assert_eq!(entries.len(), count, "{bytes_max} bytes from {from}");
    }
}

#[test]
fn a_block_contains_only_whole_packs_within_its_range() {
    let mut world = two_packs();
    world.crash(false);
    world.start().unwrap();
    let log = world.process().engine.log(GROUP).unwrap();
    let ranges =
        (0..8).flat_map(|from| (from + 1..=9).map(move |to| (from, to, usize::MAX, to.min(8))));
    let limits = [
        (0, 8, 0, 4),
        (0, 8, 15_999, 4),
        (0, 8, 16_000, 8),
        (3, 8, 10_000, 8),
    ];
    for (from, to, bytes_max, end) in ranges.chain(limits) {
        let expected: Vec<_> = (from..end).map(|index| entry(index, 2, 2_000)).collect();
        let block = log.read_block(from, to, bytes_max).unwrap();
        assert_eq!(
            block.entries.len(),
            expected.len(),
            "{from}..{to}, {bytes_max}"
        );
        assert!(starts_with(&expected, block), "{from}..{to}, {bytes_max}");
    }
    for (from, to) in [(3, 3), (8, 9)] {
        assert_eq!(log.read_block(from, to, 1).unwrap().entries, []);
    }
}

#[test]
fn packing_starts_after_the_last_blob_of_a_log() {
    const ENTRIES: u64 = 400;
    // For the first two positions, the search takes several steps.
    for blob in [0, 10, ENTRIES - 50, ENTRIES - 1] {
        let mut world = World::new(0, 1 << 30).unwrap();
        for index in 0..ENTRIES {
            let bytes = if index == blob { 2_000 } else { 100 };
            for (group, bytes) in [(GROUP, bytes), (GROUPS[1], 100)] {
                let append = Write::Append(vec![entry(index, 2, bytes)]);
                assert!(world.submit(group, append).unwrap());
            }
        }
        let (process, mut batch) = (world.process(), WriteBatch::default());
        process.drain().unwrap();
        let Piece::Placed(key, _) = pieces(&world)[blob as usize] else {
            panic!("the entry is in the journal");
        };
        let (index, db) = (&process.shared.index, &process.shared.index.db);
        let log = family(db, keys::LOG);
        let format_1 = [("enable_blob_files", "true"), ("min_blob_size", "512")];
        db.set_options_cf(&log, &format_1).unwrap();
        batch.delete_cf(&log, key.encode_placed());
        let payload = &world.oracle.log(GROUP).read(blob, blob + 1, 0).unwrap()[0].payload;
        batch.put_cf(&log, key.encode(), payload);
        write(db, batch).unwrap();
        index.flush().unwrap();
        process.pack().unwrap();
        let first_packed = packs(&world).first().map_or(ENTRIES, |pack| pack.first);
        assert_eq!(first_packed, blob + 1);
        let without_blobs = Reader::new(index).piece(GROUPS[1], 0).unwrap();
        assert!(matches!(without_blobs, Some(Piece::Pack(_))));
        let read = |log: SharedLog| log.read(0, ENTRIES, usize::MAX).unwrap();
        assert!(read(process.engine.log(GROUP).unwrap()) == read(world.oracle.log(GROUP)));
    }
}

#[test]
fn startup_fails_if_a_pack_segment_is_missing() {
    for is_flushed in [false, true] {
        let mut world = two_packs();
        let (process, number) = (world.process(), packs(&world)[0].place.segment);
        let path = process
            .shared
            .index
            .segments
            .get(number)
            .unwrap()
            .path
            .clone();
        if is_flushed {
            process.shut_down().unwrap();
        }
        drop(process);
        world.crash(false);
        world.device.state().files.remove(&path);
        let refusal = world.open().map(drop).unwrap_err().to_string();
        assert!(refusal.contains(&format!("segment {number} of the journal is missing")));
    }
}
