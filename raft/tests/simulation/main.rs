//! Deterministic simulation: nodes on a simulated network, with disks that lose unsynced writes and
//! faults chosen by a seed. An oracle records every acknowledged write. The same seed gives the
//! same run, byte for byte.
//!
//! ```text
//! SIM_SEEDS=10000 scripts/cargo-test --simulation hundreds
//! ```
//!
//! A failed seed prints the command that replays it.

#![allow(clippy::unwrap_used, reason = "a test program")]

// Tasks that a node spawns belong to its process.
extern crate drave_simulation as tokio;

mod cluster;
mod oracle;
mod placed_replicas;
mod placements;
mod run;

use drave_simulation_harness::{disk, faults, nodes, seeds, trace};

use self::disk::InjectedBug;
use self::seeds::{Ended, assert_all_pass, assert_deterministic, run_here, run_until};

/// Seeds of an ordinary run. `SIM_SEEDS` sets their number, and `SIM_FIRST` the first seed.
const SEEDS: u64 = 200;
/// Maximum seeds tried to detect a planted bug. About 1% of seeds detect the rarest bug.
const BROKEN_SEEDS: u64 = 1_000;

#[test]
fn hundreds_of_seeds_lose_no_acknowledged_write_and_recover() {
    assert_all_pass(0, SEEDS);
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    assert_deterministic(1..=4);
}

/// Asserts that the oracle detects `injected_bug`. `words` identify the oracle's own messages.
fn assert_caught(injected_bug: InjectedBug, words: &[&str]) {
    let caught = |ended: &Ended| words.iter().any(|word| ended.violation().contains(word));
    let (passed, caught) = run_until(1, BROKEN_SEEDS, injected_bug, caught);
    let caught = caught.unwrap_or_else(|| panic!("the oracle saw nothing, {passed} seeds passed"));
    let (name, seed) = (injected_bug.name(), caught.seed);
    println!("{name} was caught by seed {seed}: {}", caught.violation());
}

#[test]
fn the_oracle_detects_an_acknowledgement_before_the_sync() {
    let lost = ["was applied before", "is not there", "acknowledged before"];
    assert_caught(InjectedBug::AcknowledgesBeforeSync, &lost);
}

#[test]
fn the_oracle_detects_a_lost_vote() {
    assert_caught(InjectedBug::ForgetsVotes, &["has two leaders"]);
}

#[test]
fn the_oracle_detects_a_reused_replica_id() {
    let lost = ["was applied before", "is not there", "acknowledged before"];
    assert_caught(InjectedBug::ReusesReplicaIds, &lost);
}

#[test]
fn the_simulation_covers_writes_to_parked_leaders() {
    let has_wakes = |ended: &Ended| ended.passed && !ended.outcome().contains(" wakes 0 ");
    assert!(run_until(1, 10, InjectedBug::None, has_wakes).1.is_some());
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_oracle_detects_a_leader_that_resumes_its_term_after_a_crash() {
    let (bug, violation) = ("resume-term-after-crash", "was applied before");
    assert!(seeds::finds_bug("hundreds_of_seeds", bug, violation, &[]));
}

/// The entry point through which every other test runs its seeds.
#[test]
fn one_seed() {
    run_here(|seed, injected_bug| {
        let outcome = run::run(seed, injected_bug);
        (outcome.to_string(), outcome.violation)
    });
}
