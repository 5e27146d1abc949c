//! The tests that run seeds of the compaction scenario.

use super::{Disks, SEED_SPAN};
use crate::coverage::assert_events_pass;
use crate::seeds::assert_deterministic;

/// The events that the seeds with small disks must together cover.
const FULL_DISK_EVENTS: [&str; 4] = [
    "refused-producer",
    "cut-off-follower",
    "postponement",
    "copy",
];

fn assert_seeds_pass(disks: Disks, count: u64, events: &[&str]) {
    assert_events_pass(disks.seed_base(), SEED_SPAN, count, events);
}

#[test]
fn consumers_end_with_the_right_keys_although_cleaners_are_far_apart() {
    assert_seeds_pass(Disks::Large, 4, &["far-apart", "copy"]);
}

#[test]
fn compaction_frees_disks_that_large_batches_have_filled() {
    assert_seeds_pass(Disks::SmallWithLargeBatches, 2, &FULL_DISK_EVENTS);
}

#[test]
fn compaction_frees_disks_that_small_batches_have_filled() {
    assert_seeds_pass(Disks::SmallWithSmallBatches, 2, &FULL_DISK_EVENTS);
}

#[test]
fn a_run_with_small_disks_is_deterministic() {
    let seed = Disks::SmallWithLargeBatches.seed_base() + 1;
    assert_deterministic(seed..=seed);
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_checker_finds_each_planted_bug() {
    // Each planted bug, with a substring of the expected violation message.
    for (bug, violation) in [
        ("settle-alone", "the consumer keeps a deleted key"),
        ("mix-sources", "the replica keeps"),
        ("forget-deletions", "the replica has lost"),
    ] {
        let test = "consumers_end_with_the_right_keys";
        let is_found = crate::seeds::finds_bug(test, bug, violation, &[("SIM_SEEDS", "3")]);
        assert!(is_found, "{bug} was not found");
    }
}
