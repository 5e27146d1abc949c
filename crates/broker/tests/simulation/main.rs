//! Deterministic simulation of whole brokers: their partitions, coordinators and metadata. Clients
//! produce, commit transactions and consume, while a seed chooses the faults. The network, disks,
//! faults and seed runner come from crates/simulation-harness.
//!
//! ```text
//! SIM_SEEDS=1000 scripts/cargo-test --simulation seeds_uphold
//! ```
//!
//! A failed seed prints the command that replays it.
//!
//! Seeds from 1,000,001 on run the [`mirror`] scenario, those from 2,000,001 on the [`remote`] one,
//! those from 3,000,001 on [`overload`], those from 4,000,001 on [`delayed_rpcs`], those from
//! 5,000,001 on [`registry`], those from 6,000,001 on [`client_rules`], those from 7,000,001 on
//! [`operator_commands`], and those from 8,000,001 on [`remote::history`].
//! Those from 15,000,001 on run [`job_queue`].
//! Seeds from 12,000,001 on run [`live_resets`].
//! Seeds from 16,000,001 on run [`mirror::limits`], and from 17,000,001 on [`remote::fairness`].
//! Seeds from 18,000,001 on run [`compaction`], and from 19,000,001 on [`stale_disks`].

#![allow(clippy::unwrap_used, reason = "a test program")]

// Tasks that a node spawns belong to its simulated process.
extern crate drave_simulation as tokio;

mod admin;
mod call_faults;
mod cleaners;
mod client;
mod client_rules;
mod cluster;
mod compaction;
mod consumer;
mod copiers;
mod coverage;
mod data_directories;
mod delayed_rpcs;
mod group_history;
mod history;
mod in_sync;
mod job_queue;
mod links;
mod live_resets;
mod members;
mod mirror;
mod operator_commands;
mod oracle;
mod overload;
mod pipeline;
mod producer;
mod reassignments;
mod registry;
mod remote;
mod replicas;
mod retention;
mod run;
mod share_consumers;
mod share_session;
mod stale_disks;
mod transactional_producer;
mod transactions;
mod upgrade;

use drave_simulation_harness::{capacity, disk, faults, nodes, seeds, trace};

use self::seeds::{assert_all_pass, assert_deterministic, run_here};

/// The default number of seeds. `SIM_SEEDS` overrides it, and `SIM_FIRST` sets the first seed.
const SEEDS: u64 = 5;

/// Runs a seed. Returns its summary and its violation.
type Scenario = fn(u64) -> (String, Option<String>);
/// The scenarios other than the main one, in ascending order of their seeds.
const SCENARIOS: [(u64, Scenario); 15] = [
    (mirror::SEED_BASE, mirror::run),
    (remote::SEED_BASE, remote::run),
    (overload::SEED_BASE, overload::run),
    (delayed_rpcs::SEED_BASE, delayed_rpcs::run),
    (registry::SEED_BASE, registry::run),
    (client_rules::SEED_BASE, client_rules::run),
    (operator_commands::SEED_BASE, operator_commands::run),
    (remote::history::SEED_BASE, remote::history::run),
    (remote::holds::SEED_BASE, remote::holds::run),
    (live_resets::SEED_BASE, live_resets::run),
    (job_queue::SEED_BASE, job_queue::run),
    (mirror::limits::SEED_BASE, mirror::limits::run),
    (remote::fairness::SEED_BASE, remote::fairness::run),
    (compaction::SEED_BASE, compaction::run),
    (stale_disks::SEED_BASE, stale_disks::run),
];

#[test]
fn seeds_uphold_all_client_guarantees() {
    assert_all_pass(0, SEEDS);
}

#[test]
fn a_seed_produces_the_same_trace_on_every_run() {
    assert_deterministic(1..=1);
}

/// Runs one seed. All other tests run their seeds through this test.
#[test]
fn one_seed() {
    run_here(|seed, _| {
        if let Some((_, run)) = SCENARIOS.iter().rfind(|(base, _)| seed > *base) {
            return run(seed);
        }
        let outcome = run::run(seed);
        (outcome.to_string(), outcome.violation)
    });
}
