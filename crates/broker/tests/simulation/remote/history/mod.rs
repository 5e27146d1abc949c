//! Scenarios for the backup's history and its consistent point. They share the store, the driver
//! and the checker of the remote storage scenario, but destroy no cluster.

mod positions;
mod resyncs;
mod slow_parts;

use super::run_with;
use crate::coverage::assert_events_pass;
use crate::seeds::{assert_deterministic, assert_range_passes};

/// Seeds above this value run [`resyncs`].
pub(crate) const SEED_BASE: u64 = 8_000_000;
const SPAN: u64 = 500_000;
/// Seeds above this value run [`slow_parts`].
const SLOW_PARTS_BASE: u64 = SEED_BASE + SPAN;
/// Seeds above this value run [`positions`].
const POSITIONS_BASE: u64 = SLOW_PARTS_BASE + SPAN / 2;

/// Runs a seed. Returns its summary and its first violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    if seed > POSITIONS_BASE {
        run_with(seed, positions::configure, positions::drive)
    } else if seed > SLOW_PARTS_BASE {
        run_with(seed, slow_parts::configure, slow_parts::drive)
    } else {
        run_with(seed, resyncs::configure, resyncs::drive)
    }
}

#[test]
fn a_point_in_time_restore_across_resyncs_is_complete_or_fails() {
    let events = ["replaced-log-restored", "restore-refused"];
    assert_events_pass(SEED_BASE, SPAN, 3, &events);
}

#[test]
fn many_offsets_and_a_slow_consumer_do_not_hold_back_the_consistent_point() {
    assert_range_passes(SLOW_PARTS_BASE, SPAN / 2, 1);
}

#[test]
fn a_connector_position_is_never_backed_up_before_its_records() {
    assert_range_passes(POSITIONS_BASE, SPAN / 2, 2);
}

#[test]
fn resyncs_with_a_backup_are_deterministic() {
    assert_deterministic(SEED_BASE + 1..=SEED_BASE + 1);
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_checker_finds_each_planted_bug() {
    const RESYNCS: &str = "a_point_in_time_restore_across_resyncs";
    const SLOW_PARTS: &str = "many_offsets_and_a_slow_consumer";
    for (bug, test, violation) in [
        ("unordered-positions", "a_connector_position", "is ahead of"),
        (
            "collect-held-positions",
            "a_connector_position",
            "in the missing object",
        ),
        ("ignore-resync", RESYNCS, "reports success, but lacks"),
        ("read-offsets-in-pause", SLOW_PARTS, "have an old point"),
        ("expire-pinned", SLOW_PARTS, "have an old point"),
        ("leak-into-snapshot", SLOW_PARTS, "is torn"),
    ] {
        // Any change to the broker changes the runs, so other seeds are tried too.
        let is_found = ["1", "2", "3", "4"].into_iter().any(|seed| {
            let variables = [("SIM_FIRST", seed), ("SIM_SEEDS", "1")];
            crate::seeds::finds_bug(test, bug, violation, &variables)
        });
        assert!(is_found, "{bug} was not found");
    }
}
