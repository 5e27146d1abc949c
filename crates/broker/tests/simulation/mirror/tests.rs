//! The tests that run seeds of the mirror scenario.

use super::SEED_BASE;
use crate::disk::Breakage;
use crate::seeds::{assert_deterministic, number, run_until};

const SEEDS: u64 = 8;

#[test]
fn migrations_keep_every_offset() {
    let count = number("SIM_SEEDS").unwrap_or(SEEDS);
    let first = SEED_BASE + number("SIM_FIRST").unwrap_or(1);
    if let (_, Some(failed)) = run_until(first, count, Breakage::None, |it| !it.passed) {
        panic!(
            "seed {}: {}\n{}",
            failed.seed,
            failed.violation(),
            failed.output
        );
    }
}

#[test]
fn a_migration_is_deterministic() {
    assert_deterministic(SEED_BASE + 1..=SEED_BASE + 1);
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_checker_finds_each_planted_bug() {
    /// Each planted bug, with a part of the violation that it causes.
    const PLANTED_BUGS: [(&str, &str); 5] = [
        ("reset-epoch-at-resync", "reuses leader epoch"),
        ("restart-complete-copy", "was discarded"),
        ("check-imported-sequences", "the catch-up does not finish"),
        ("copy-source-epochs", "the committed leader epoch"),
        ("keep-imported-producers", "a new producer"),
    ];

    for (bug, violation) in PLANTED_BUGS {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command
            .arg("migrations_keep_every_offset")
            .arg("--nocapture");
        let output = command
            .env("SIM_SEEDS", "1")
            .env("DRAVE_PLANTED_BUG", bug)
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && printed.contains(violation),
            "{bug} was not found: {printed}"
        );
    }
}
