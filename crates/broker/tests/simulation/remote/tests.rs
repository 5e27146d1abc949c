//! The tests that run seeds of the remote storage scenario.

use super::store::FAULTS;
use super::{SEED_BASE, SEED_SPAN};
use crate::coverage::assert_events_pass;
use crate::seeds::{assert_deterministic, assert_range_passes};

const SEEDS: u64 = 4;
/// The seeds that CI runs must together cover all of these events.
const EVENTS: [&str; 11] = [
    "repacked-page",
    "catalog-delta",
    "older-point",
    "undone-deletion",
    "merge",
    "three-page-levels",
    "unstable-chain",
    "rebuilt-chain",
    "late-commit",
    "adopted",
    "not-adopted",
];

#[test]
fn tiered_storage_and_backups_lose_no_records() {
    let mut events = EVENTS.map(|it| format!("{it:?}")).to_vec();
    events.extend(FAULTS.map(|it| format!("{it:?}")));
    assert_events_pass(SEED_BASE, SEED_SPAN, SEEDS, &events);
}

/// With this seed, a former leader records gaps after its successor has imported the offsets.
#[test]
fn an_outdated_gap_of_a_former_leader_does_not_block_a_restore() {
    assert_range_passes(2_370_715, SEED_SPAN, 1);
}

/// With this seed, an idle cluster has two small blocks below the same pages.
#[test]
fn an_idle_cluster_stops_repacking() {
    assert_range_passes(2_395_513, SEED_SPAN, 1);
}

/// With this seed, the pages above a block shrink by 2 bytes after the collector's count.
#[test]
fn a_slightly_smaller_copy_of_a_page_requires_no_repack() {
    assert_range_passes(2_107_387, SEED_SPAN, 1);
}

#[test]
fn an_application_is_exact_after_a_restore() {
    let events = ["fresh-point", "exact-after-old-point", "counted-repeats"];
    assert_events_pass(SEED_BASE + SEED_SPAN, SEED_SPAN, 11, &events);
}

/// With this seed, a worker commits its receipts after the point, and after retention has deleted
/// its jobs.
#[test]
fn a_job_that_was_deleted_before_the_point_is_not_expected_after_a_restore() {
    assert_range_passes(2_811_146, SEED_SPAN, 1);
}

/// With this seed, the block after a gap begins with a deleted order.
#[test]
fn a_deleted_record_that_is_restored_does_not_count_as_lost() {
    assert_range_passes(2_665_915, SEED_SPAN, 1);
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_application_finds_input_that_expires_after_a_restore() {
    let (test, bug) = (
        "an_application_is_exact_after_a_restore",
        "expire-restored-input",
    );
    assert!(crate::seeds::finds_bug(
        test,
        bug,
        "is never processed",
        &[("SIM_SEEDS", "8")]
    ));
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_application_finds_repeats_that_the_account_omits() {
    let (test, seeds) = (
        "an_application_is_exact_after_a_restore",
        [("SIM_SEEDS", "2")],
    );
    assert!(crate::seeds::finds_bug(
        test,
        "ignore-rewinds",
        "are read again",
        &seeds
    ));
}

#[test]
fn a_restore_is_deterministic() {
    assert_deterministic(SEED_BASE + 3..=SEED_BASE + 3);
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_checker_finds_each_planted_bug() {
    /// Each planted bug, a seed that runs the relevant stage, and part of the violation message.
    const PLANTED_BUGS: [(&str, u64, &str); 6] = [
        ("skip-commit-pause", 1, "is torn"),
        ("evict-before-commit", 1, "are in neither tier"),
        ("commit-late-upload", 1, "are in the missing object"),
        ("delete-before-repack", 1, "are in the missing object"),
        ("repack-keeps-stamps", 1, "are in the missing object"),
        ("trust-listing", 3, "an outdated catalog"),
    ];

    for (bug, first, violation) in PLANTED_BUGS {
        // Any change to the broker changes the runs, so other seeds with that stage are tried too.
        let is_found = (first..).step_by(4).take(3).any(|seed| {
            let (test, seed) = (
                "tiered_storage_and_backups_lose_no_records",
                seed.to_string(),
            );
            let variables = [("SIM_FIRST", seed.as_str()), ("SIM_SEEDS", "1")];
            crate::seeds::finds_bug(test, bug, violation, &variables)
        });
        assert!(is_found, "{bug} was not found");
    }
}
