//! A simulation run: a cluster, its injected faults, and the time to recover from them.

use std::fmt;
use std::sync::atomic::Ordering;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tracing::info;
use turmoil::Sim;

use super::cluster::{Cluster, choose_shape, run_node};
use super::disk::InjectedBug;
use super::faults::Faults;
use super::nodes::{name, step};
use super::placements::Director;
use super::trace;

/// Faults end at this time.
const FAULTS_UNTIL_MS: u64 = 8_000;
/// Every group must accept writes again within this time after the last fault has ended.
const PROGRESS_MS_MAX: u64 = 6_000;
/// Every replica must have applied all entries within this time after the last write.
const CATCH_UP_MS_MAX: u64 = 10_000;

#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) seed: u64,
    pub(crate) violation: Option<String>,
    trace: u64,
    faults: usize,
    terms: usize,
    acknowledged: usize,
    wakes: u64,
    recovered_ms: u64,
    ended_ms: u64,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {} trace {:016x} faults {} terms {} acknowledged {} wakes {} recovered_ms {} ended_ms {}",
            self.seed,
            self.trace,
            self.faults,
            self.terms,
            self.acknowledged,
            self.wakes,
            self.recovered_ms,
            self.ended_ms
        )
    }
}

/// Runs a seed on this thread, which must not have used randomness before.
pub(crate) fn run(seed: u64, injected_bug: InjectedBug) -> Outcome {
    let mut rng = StdRng::seed_from_u64(seed);
    let shape = choose_shape(&mut rng);
    let cluster = Cluster::new(rng.random(), shape, injected_bug);
    let mut sim = cluster.connect(rng.random());
    info!(target: "simulation", seed, ?shape, "begin");
    for node in 0..cluster.shape.nodes {
        let cluster = cluster.clone();
        sim.host(name(node), move || {
            let (nodes, cluster) = (cluster.nodes.clone(), cluster.clone());
            nodes.run(node, move |disk| run_node(cluster, node, disk))
        });
    }
    let mut faults = Faults::new(cluster.nodes.clone(), rng.random(), FAULTS_UNTIL_MS);
    let mut director = Director::new(cluster.clone(), rng.random());
    let mut recovered_ms = 0;
    let failed = drive(
        &mut sim,
        &cluster,
        &mut faults,
        &mut director,
        &mut recovered_ms,
    )
    .err();
    let oracle = cluster.oracle();
    let violation = oracle.violation().map(String::from).or(failed);
    Outcome {
        seed,
        violation,
        trace: trace::hash(),
        faults: faults.count(),
        terms: oracle.terms_count(),
        acknowledged: oracle.acknowledged_count(),
        wakes: cluster.wakes.load(Ordering::Relaxed),
        recovered_ms,
        ended_ms: trace::now_ms(),
    }
}

fn drive(
    sim: &mut Sim<'_>,
    cluster: &Cluster,
    faults: &mut Faults,
    director: &mut Director,
    recovered_ms: &mut u64,
) -> Result<(), String> {
    while trace::now_ms() < FAULTS_UNTIL_MS {
        faults.step(sim, trace::now_ms());
        if let Some((node, end)) = director.step(trace::now_ms()) {
            faults.crash(sim, node, end);
        }
        advance(sim, cluster)?;
    }
    // The commit index has to reach every replica without another write.
    cluster.writing.store(false, Ordering::Relaxed);
    faults.clear_expired(sim, u64::MAX);
    cluster.moving.store(false, Ordering::Relaxed);
    info!(target: "simulation", "all faults have ended");
    catch_up(sim, cluster, "all faults had ended")?;
    cluster.writing.store(true, Ordering::Relaxed);
    let ended = trace::now_ms();
    while !cluster.oracle().has_progressed(cluster.groups.count, ended) {
        if trace::now_ms() > ended + PROGRESS_MS_MAX {
            return Err(format!(
                "no progress: a group took no write for {PROGRESS_MS_MAX} ms after all faults had ended"
            ));
        }
        advance(sim, cluster)?;
    }
    *recovered_ms = trace::now_ms() - ended;
    cluster.writing.store(false, Ordering::Relaxed);
    let members = catch_up(sim, cluster, "the last write")?;
    cluster.oracle().final_check(&members);
    Ok(())
}

/// Runs until every replica has applied everything. Returns the nodes and groups of the replicas.
fn catch_up(
    sim: &mut Sim<'_>,
    cluster: &Cluster,
    event: &str,
) -> Result<Vec<(usize, u64)>, String> {
    let from = trace::now_ms();
    loop {
        let members = cluster.members();
        let behind = members.as_ref().map(|all| cluster.oracle().behind(all));
        if let (Some(members), Some([])) = (&members, behind.as_deref()) {
            return Ok(members.clone());
        }
        if trace::now_ms() > from + CATCH_UP_MS_MAX {
            return Err(format!(
                "{CATCH_UP_MS_MAX} ms after {event}, these have not applied everything \
                 (node, group; None: no leader, or a move that does not end): {behind:?}"
            ));
        }
        advance(sim, cluster)?;
    }
}

/// Runs every node for a millisecond. Fails at the first violation.
fn advance(sim: &mut Sim<'_>, cluster: &Cluster) -> Result<(), String> {
    step(sim)?;
    match cluster.oracle().violation() {
        Some(violation) => Err(violation.into()),
        None => Ok(()),
    }
}
