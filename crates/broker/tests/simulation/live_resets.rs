//! A scenario in which an operator pauses, resets and resumes running share groups beside faults.
//! [`share`] has the clients and the checks.

mod share;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::cluster::Cluster;
use super::run::{Run, SETTLED_MS_MAX};
use super::seeds::assert_all_pass;
use super::trace;

pub(crate) const SEED_BASE: u64 = 12_000_000;
const SEEDS: u64 = 3;
const FAULTS_MS: u64 = 25_000;

/// Runs a seed. Returns its summary and its violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut run = Run::new(seed, &mut rng);
    run.host_clients(run_clients);
    let failed = drive(&mut run, rng.random()).err();
    (format!("seed {seed} trace {:016x}", trace::hash()), failed)
}

fn drive(run: &mut Run<'_>, seed: u64) -> Result<(), String> {
    let cluster = run.cluster.clone();
    run.wait_for(SETTLED_MS_MAX, &cluster.is_formed)?;
    run.run_faults(seed, FAULTS_MS, |_, _| {})?;
    run.wait_for(trace::now_ms() + SETTLED_MS_MAX, &cluster.is_settled)
}

async fn run_clients(cluster: Arc<Cluster>) -> turmoil::Result {
    share::prepare(&cluster).await;
    cluster.is_formed.store(true, Ordering::Relaxed);
    share::operate(&cluster).await;
    cluster.is_settled.store(true, Ordering::Relaxed);
    std::future::pending().await
}

#[test]
fn running_groups_continue_at_the_target_of_each_reset() {
    assert_all_pass(SEED_BASE, SEEDS);
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_scenario_finds_each_planted_bug() {
    let test = "running_groups_continue";
    let bug = "ignore-pause-fence";
    let violation = "while it was drained";
    let is_found = crate::seeds::finds_bug(test, bug, violation, &[("SIM_SEEDS", "10")]);
    assert!(is_found, "{bug} was not found");
}
