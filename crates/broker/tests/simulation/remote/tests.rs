//! The tests that run seeds of the remote storage scenario.

use std::sync::Mutex;

use super::SEED_BASE;
use super::store::FAULTS;
use crate::disk::Breakage;
use crate::seeds::{assert_deterministic, number, replay, run_until};

const SEEDS: u64 = 4;
/// The seeds of CI together must reach each of these.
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
fn tiers_and_backups_keep_every_record() {
    let (count, first) = (number("SIM_SEEDS"), number("SIM_FIRST"));
    let outcomes = Mutex::new(String::new());
    let (_, failed) = run_until(
        SEED_BASE + first.unwrap_or(1),
        count.unwrap_or(SEEDS),
        Breakage::None,
        |ended| {
            outcomes.lock().unwrap().push_str(ended.outcome());
            !ended.passed
        },
    );
    if let Some(failed) = failed {
        panic!(
            "seed {}: {}\nreplay: {}\n{}",
            failed.seed,
            failed.violation(),
            replay(failed.seed, Breakage::None),
            failed.output
        );
    }
    if count.or(first).is_none() {
        let outcomes = outcomes.into_inner().unwrap();
        let faults = FAULTS.map(|it| format!("{it:?}"));
        for event in EVENTS.map(|it| format!("{it:?}")).iter().chain(&faults) {
            assert!(
                outcomes.contains(event),
                "no seed reaches {event}: {outcomes}"
            );
        }
    }
}

#[test]
fn a_restore_is_deterministic() {
    assert_deterministic(SEED_BASE + 3..=SEED_BASE + 3);
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_checker_finds_each_planted_bug() {
    /// Each planted bug, with a seed that runs the stage for it, and a part of the violation.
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
            let output = std::process::Command::new(std::env::current_exe().unwrap())
                .args(["tiers_and_backups_keep_every_record", "--nocapture"])
                .env("SIM_FIRST", seed.to_string())
                .env("SIM_SEEDS", "1")
                .env("DRAVE_PLANTED_BUG", bug)
                .output()
                .unwrap();
            let printed = String::from_utf8_lossy(&output.stderr);
            eprintln!("{bug}: {printed}");
            !output.status.success() && printed.contains(violation)
        });
        assert!(is_found, "{bug} was not found");
    }
}
