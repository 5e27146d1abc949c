//! The tests that run seeds of the mirror scenario.

use super::SEED_BASE;
use crate::seeds::{assert_all_pass, assert_deterministic};

const SEEDS: u64 = 8;

#[test]
fn migrations_preserve_all_offsets() {
    assert_all_pass(SEED_BASE, SEEDS);
}

#[test]
fn a_migration_is_deterministic() {
    assert_deterministic(SEED_BASE + 1..=SEED_BASE + 1);
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_checker_finds_each_planted_bug() {
    /// Each planted bug, with a substring of the expected violation message.
    const PLANTED_BUGS: [(&str, &str); 9] = [
        ("forget-comparison", "wrong account"),
        ("reset-epoch-at-resync", "reuses leader epoch"),
        ("restart-complete-copy", "was discarded"),
        ("check-imported-sequences", "the catch-up does not finish"),
        ("copy-source-epochs", "the committed leader epoch"),
        ("keep-imported-producers", "a new producer"),
        ("ignore-source-log-end", "has no invoice"),
        ("ignore-late-commits", "has several invoices"),
        ("ignore-share-groups", "the share group skips"),
    ];

    for (bug, violation) in PLANTED_BUGS {
        let test = "migrations_preserve_all_offsets";
        // A run ends at its first violation, which may be another one, so each seed runs alone.
        let is_found = ["1", "2", "3", "4"].into_iter().any(|seed| {
            let variables = [("SIM_FIRST", seed), ("SIM_SEEDS", "1")];
            crate::seeds::finds_bug(test, bug, violation, &variables)
        });
        assert!(is_found, "{bug} was not found");
    }
}
