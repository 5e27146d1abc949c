//! Deterministic simulation: runs the real engine under a seeded scheduler, and compares it with
//! the in-memory model.
//!
//! One thread interleaves writes, the steps of every background job, crashes, failed syncs, bit
//! flips and a full disk. The journal is on a simulated device. RocksDB is real, but flushes and
//! compacts only in a scheduled step. Sizes are scaled to a 2 MiB disk, so a few hundred steps
//! cross every size threshold. Most seeds have no tail cache, so that reads reach the device.
//!
//! `DRAVE_SEEDS=FIRST..END` selects the seeds.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod cases;
mod commit_cases;
mod erasure;
mod faults;
mod housekeeping_cases;
mod oracle;
mod pack_cache_cases;
mod pack_cases;
mod pack_faults;
mod process;
mod scale;
mod workload;
mod world;

use std::ops::Range;

use crate::planted_bugs::{self, PlantedBug};
use world::World;

/// Seeds of a run in CI.
const SEEDS: Range<u64> = 0..60;
/// A planted bug must be found within this many seeds.
const PLANTED_SEEDS_MAX: u64 = 1_000;

fn seeds(default: Range<u64>) -> Range<u64> {
    let Ok(seeds) = std::env::var("DRAVE_SEEDS") else {
        return default;
    };
    let (first, end) = seeds.split_once("..").expect("DRAVE_SEEDS=FIRST..END");
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn the_engine_agrees_with_the_model_under_every_schedule() {
    for seed in seeds(SEEDS) {
        if let Err(violation) = World::run(seed) {
            panic!(
                "{violation}\nreplay: DRAVE_SEEDS={seed}..{} cargo test --workspace --lib the_engine_agrees",
                seed + 1
            );
        }
    }
}

/// These seeds fill a disk that has no hole punching, and that frees space only with a commit.
#[test]
fn a_full_disk_without_holes_recovers_with_the_periodic_commit() {
    for seed in [105, 150, 778_543_440] {
        assert_eq!(World::run(seed).err(), None, "seed {seed}");
    }
}

#[test]
fn a_seed_replays_the_same_run() {
    for seed in 0..4 {
        assert_eq!(World::run(seed), World::run(seed), "seed {seed}");
    }
}

fn assert_found(bug: PlantedBug) {
    let violation = |seed| Some((seed, bug.planted_in(|| World::run(seed)).err()?));
    let (seed, violation) = (0..PLANTED_SEEDS_MAX)
        .find_map(violation)
        .expect("no seed finds the bug");
    println!("{}: seed {seed}: {violation}", bug.name());
    assert_eq!(
        World::run(seed).err(),
        None,
        "the seed fails without the bug"
    );
}

macro_rules! planted {
    ($($test:ident: $bug:ident,)*) => {$(
        #[test]
        fn $test() {
            assert_found(planted_bugs::$bug);
        }
    )*};
}

planted! {
    finds_a_trim_that_includes_its_end: TRIM_INCLUDES_END,
    finds_moves_of_truncated_entries: MOVE_TRUNCATED,
    finds_the_reuse_of_a_segment_with_a_corrupt_header: REUSE_UNRECOGNIZED_FILES,
    finds_corruption_mistaken_for_a_torn_write: CORRUPTION_AS_TORN,
    finds_trust_in_the_page_cache_after_a_failed_sync: TRUST_PAGE_CACHE,
    finds_an_unsynced_segment_header: SKIP_HEADER_SYNC,
    finds_false_corruption_during_garbage_collection: READ_STALE_PLACE,
    finds_a_ledger_that_reserves_no_space_for_rocksdb: SPARE_FILES_COUNT_AS_FREE,
    finds_a_startup_that_fails_on_a_full_disk: KEEP_BALLAST,
    finds_a_disk_that_stays_full: IGNORE_PRESSURE,
    finds_holes_that_free_no_space: TRUST_HOLES,
    finds_the_early_reuse_of_segments: REUSE_SEGMENTS_EARLY,
    finds_a_replay_that_skips_a_record: SKIP_RECORDS,
    finds_a_replay_that_stops_early: STOP_REPLAY_EARLY,
    finds_an_unsynced_record: SKIP_RECORD_SYNC,
    finds_a_sync_before_a_direct_write: SYNC_BEFORE_CHUNKS,
    finds_completions_out_of_order: COMPLETE_OUT_OF_ORDER,
    finds_a_record_that_overtakes_a_table: WRITE_BEFORE_TABLE,
    finds_a_truncation_that_drops_a_pack: TRUNCATION_DROPS_PACK,
    finds_a_repair_that_drops_a_pack: REPAIR_DROPS_PACK,
    finds_an_unverified_block: SKIP_BLOCK_CHECKSUM,
    finds_a_pack_segment_that_is_sealed_too_early: SEAL_BEFORE_INDEX,
    finds_false_corruption_during_packing: REPORT_DELETED_ENTRIES,
    finds_a_pack_of_an_unverified_cached_payload: PACK_UNVERIFIED_CACHE,
    finds_an_unsynced_pack: SKIP_PACK_SYNC,
    finds_a_rewrite_of_outdated_entries: IGNORE_REWRITES,
    finds_a_truncation_that_overlooks_a_queued_pack: TRUNCATE_BEFORE_PACK,
    finds_slices_missing_from_the_segment_occupancy: HOLD_ONLY_LAST_ENTRY,
    finds_packs_in_a_segment_from_before_a_drop: PACK_INTO_OLD_SEGMENT,
    finds_a_flush_that_forgets_the_open_pack_segment: FORGET_OPEN_PACKS,
    finds_a_gap_that_includes_its_end: GAP_INCLUDES_END,
    finds_a_hole_in_a_payload_of_an_earlier_window: PUNCH_ACROSS_WINDOWS,
    finds_moved_payloads_missing_from_the_segment_occupancy: FORGET_SURVIVORS,
    finds_a_key_deletion_that_includes_its_end: DELETE_KEYS_INCLUDES_END,
    finds_a_purge_of_the_boundary_checkpoint: PURGE_BOUNDARY_CHECKPOINT,
}
