//! Fixed schedules for cases whose expected outcome the model alone does not determine.

use bytes::Bytes;
use rocksdb::WriteBatch;

use super::oracle::GROUPS;
use super::process::Job;
use super::world::World;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::keys::{self, EntryKey};
use crate::index::piece::Piece;
use crate::index::reader::Reader;
use crate::index::{self, family};
use crate::log::{Entry, Write};
use crate::space::ledger::Priority;
use crate::store::LogStore;

const KEPT: GroupId = GROUPS[0];
const DROPPED: GroupId = GROUPS[1];

pub(super) fn entry(index: u64, term: u64, bytes: usize) -> Entry {
    let payload = Bytes::from(vec![(1 + index + term) as u8; bytes]);
    Entry {
        index,
        term,
        tag: 3,
        stamp: 0,
        checksum: crc_fast::crc32_iscsi(&payload),
        payload,
    }
}

/// Two groups that share many segments. The retained group has 20% of the data.
fn shared_segments() -> World {
    let mut world = World::new(0, 1 << 30).unwrap();
    for index in 0..50 {
        for (group, bytes) in [(KEPT, 1_000), (DROPPED, 4_000)] {
            let append = Write::Append(vec![entry(index, 2, bytes)]);
            assert!(world.submit(group, append).unwrap());
        }
        world.process().drain().unwrap();
    }
    world
}

#[test]
fn garbage_collection_reports_a_corrupt_payload_and_frees_its_segment_after_the_repair() {
    let mut world = shared_segments();
    let process = world.process();
    let segments = &process.shared.index.segments;
    let Ok(Some(Piece::Placed(key, place))) = Reader::new(&process.shared.index).piece(KEPT, 2)
    else {
        panic!("the entry is in the journal")
    };
    let path = segments.get(place.segment).unwrap().path.clone();
    (world.device.state().files.get_mut(&path).unwrap()).flip(place.offset as usize, 1);
    world.oracle.flipped.insert((KEPT, 2, key.checksum));
    world.submit(DROPPED, Write::Drop).unwrap();
    world.settle().unwrap();
    let reported = process.engine.take_corrupt_entries();
    assert!(
        matches!(
            reported[..],
            [StorageError::Corrupt {
                group: KEPT,
                index: 2,
                ..
            }]
        ),
        "{reported:?}"
    );
    assert!(
        process.shared.index.bytes_of(place.segment) <= 3 * 4_096,
        "the rest is freed"
    );
    world.check_all().unwrap();
    world.repair_all().unwrap();
    world.settle().unwrap();
    assert!(segments.get(place.segment).is_none());
    world.check_all().unwrap();
}

#[test]
fn a_truncated_entry_restored_by_an_older_version_is_detected_and_repaired() {
    let mut world = shared_segments();
    let process = world.process();
    let (db, stale) = (&process.shared.index.db, entry(7, 1, 100));
    let (mut batch, log) = (WriteBatch::default(), family(db, keys::LOG));
    batch.delete_range_cf(&log, keys::entry_bound(KEPT, 7), keys::entry_bound(KEPT, 8));
    batch.put_cf(
        &log,
        EntryKey::of(KEPT, &stale, 7_100).encode(),
        &stale.payload,
    );
    index::write(db, batch).unwrap();
    let log = process.engine.log(KEPT).unwrap();
    assert_eq!(log.read(0, 50, usize::MAX).unwrap().len(), 7);
    let read = log.read(7, 50, usize::MAX);
    assert!(
        matches!(read, Err(StorageError::Corrupt { index: 7, .. })),
        "{read:?}"
    );
    world
        .oracle
        .flipped
        .insert((KEPT, 7, entry(7, 2, 1_000).checksum));
    world.repair_all().unwrap();
    world.check_all().unwrap();
}

#[test]
fn startup_fails_if_a_segment_with_live_payloads_is_missing() {
    let mut world = shared_segments();
    let process = world.process();
    let piece = Reader::new(&process.shared.index).piece(KEPT, 2);
    let place = piece.unwrap().unwrap().place().unwrap();
    let path = process
        .shared
        .index
        .segments
        .get(place.segment)
        .unwrap()
        .path
        .clone();
    process.shut_down().unwrap();
    drop(process);
    world.crash(false);
    world
        .device
        .state()
        .files
        .get_mut(&path)
        .unwrap()
        .flip(25, 0xff);
    let refusal = world.open().map(drop).unwrap_err().to_string();
    let reason = format!("segment 1 of the journal is missing, {}", path.display());
    assert!(refusal.contains(&reason), "{refusal}");
}

#[test]
fn hole_punching_frees_space_although_a_move_is_blocked() {
    let mut world = World::new(0, 2 << 20).unwrap();
    let sparse = GROUPS[2];
    // Small payloads of a dropped group leave garbage that only a move can free.
    for index in 0..60 {
        let others = if index < 30 {
            (DROPPED, index, 1_000)
        } else {
            (sparse, index - 30, 14_000)
        };
        for (group, index, bytes) in [(KEPT, index, 1_000), others] {
            let append = Write::Append(vec![entry(index, 2, bytes)]);
            assert!(world.submit(group, append).unwrap());
        }
        world.process().drain().unwrap();
    }
    let process = world.process();
    world.submit(DROPPED, Write::Drop).unwrap();
    process.drain().unwrap();
    process.shared.index.flush().unwrap();
    process.count_tables();
    let take_all = |left: u64| {
        let mut state = world.device.state();
        state.foreign_bytes += state.free().saturating_sub(left);
    };
    process.shared.ballast.free_up(u64::MAX).unwrap();
    while process.step(Job::Estimate).unwrap() {}
    take_all(8_192);
    while process.step(Job::Collect).unwrap() {
        take_all(8_192);
    }
    assert_eq!(process.engine.activity().gc_moved_bytes, 0, "no move fits");
    world.submit(sparse, Write::Drop).unwrap();
    world.settle().unwrap();
    assert!(world.device.state().free() > 30 * 10_000);
    world.check_all().unwrap();
}

#[test]
fn small_entries_may_use_half_of_a_deleted_ballast() {
    let mut world = World::new(0, 2 << 20).unwrap();
    world.crash(false);
    let free = world.device.state().free();
    world.device.state().foreign_bytes = free;
    world.start().unwrap();
    let process = world.process();
    let (ledger, ballast) = (&process.shared.ledger, process.shared.sizes.ballast_bytes);
    assert!(!ledger.take(Priority::Replication, 100));
    assert!(ledger.take(Priority::Control, ballast / 4));
    assert!(!ledger.take(Priority::Control, ballast / 4));
}
