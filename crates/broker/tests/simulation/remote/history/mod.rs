//! Scenarios for the backup's history and its consistent point. They share the store, the driver
//! and the checker of the remote storage scenario, but destroy no cluster.

mod resyncs;
mod slow_parts;

use anyhow::{Context, Result};
use drave_config::Config;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::checker::newest_catalog;
use super::driver::Driver;
use super::model::Scenario;
use crate::run::Run;
use crate::seeds::{assert_deterministic, assert_range_passes, number};
use crate::trace::{self, now_ms};

/// Seeds above this value run [`resyncs`].
pub(crate) const SEED_BASE: u64 = 8_000_000;
const SPAN: u64 = 500_000;
/// Seeds above this value run [`slow_parts`].
const SLOW_PARTS_BASE: u64 = SEED_BASE + SPAN;

/// Runs a seed. Returns its summary and its first violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    type Stages = (fn(u64, &mut Config), fn(&mut Driver<'_>, u64) -> Result<()>);
    let (configure, drive): Stages = if seed > SLOW_PARTS_BASE {
        (slow_parts::configure, slow_parts::drive)
    } else {
        (resyncs::configure, resyncs::drive)
    };
    let run = Run::new(seed, &mut StdRng::seed_from_u64(seed));
    let scenario = Scenario::new(run.cluster.clone());
    let shared = scenario.clone();
    run.cluster.remote_storage.get_or_init(|| {
        Box::new(move |node, config| {
            let connector = shared.configure(node, config);
            configure(seed, config);
            connector
        })
    });
    let mut driver = Driver::new(run, scenario.clone());
    let outcome = start(&mut driver).and_then(|()| drive(&mut driver, seed));
    let summary = format!(
        "seed {seed} trace {:016x} faults {} reached {:?} ended_ms {}",
        trace::hash(),
        driver.run.faults,
        scenario.model().reached,
        now_ms()
    );
    (summary, outcome.err().map(|error| format!("{error:#}")))
}

fn start(driver: &mut Driver<'_>) -> Result<()> {
    driver.await_in_sync()?;
    driver.until("first backup", |it| {
        newest_catalog(it).map(drop).context("there is no catalog")
    })
}

#[test]
fn a_point_in_time_restore_across_resyncs_is_complete_or_fails() {
    let outcomes = assert_range_passes(SEED_BASE, SPAN, 3);
    if number("SIM_SEEDS").or(number("SIM_FIRST")).is_none() {
        for event in ["replaced-log-restored", "restore-refused"] {
            assert!(
                outcomes.contains(event),
                "no seed reaches {event}: {outcomes}"
            );
        }
    }
}

#[test]
fn many_offsets_and_a_slow_consumer_do_not_hold_back_the_consistent_point() {
    assert_range_passes(SLOW_PARTS_BASE, SPAN, 1);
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
