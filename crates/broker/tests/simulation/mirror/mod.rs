//! The mirror scenario: three brokers copy a model of Kafka, and promote some topics as planned and
//! the others by force. Each stage begins under faults, and must finish after they have ended.
//!
//! An exactly-once [`application`] and a share group run in the source from the start. After their
//! [`cutover`], their output must be exact, apart from the repetitions that the [`account`] has.
//!
//! `SIM_LOG=simulation=info,simulation::mirror=debug` also prints the mirror's descriptions.

mod account;
mod application;
mod checker;
mod clients;
mod commands;
mod cutover;
pub(crate) mod feed;
pub(crate) mod limits;
mod model;
mod moved_application;
mod requests;
mod source;
mod source_log;
mod tests;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context, Error, Result, ensure};
use drave_mirror::Mirroring;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tracing::info;

use self::application::ORDERS;
use self::model::{PLACES, Scenario};
use crate::cleaners::Cleaners;
use crate::faults::Faults;
use crate::replicas;
use crate::run::{Run, SETTLED_MS_MAX};
use crate::trace::{self, now_ms};

/// Seeds above this value run the mirror scenario.
pub(crate) const SEED_BASE: u64 = 1_000_000;
/// A stage finishes within this time after its last fault has begun.
const STAGE_MS_MAX: u64 = 40_000;
/// The cutover also waits for `promote --arm`: 2 commands each need 2 passes of 3 s, and one more
/// reports a stalled high watermark only at its timeout of 8 s.
const ARMING_MS: u64 = 2 * 2 * 3_000 + 8_000;
/// The interval between phase checks. A crashed broker stays down for at least this long.
const STEP_MS: u64 = 5;
/// The interval between two comparisons of a random replica with the source.
const COMPARE_MS: u64 = 200;
/// The interval between two writes to each source partition. Shorter than the quiet period.
const WRITE_MS: u64 = 250;

struct Migration<'a> {
    run: Run<'a>,
    scenario: Arc<Scenario>,
    /// The time at which a broker loses its disk.
    disk_lost_ms: Option<u64>,
}

/// Runs a seed. Returns its summary and its first violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    let run = Run::new(seed, &mut StdRng::seed_from_u64(seed));
    let scenario = Scenario::new(run.cluster.clone(), seed - SEED_BASE);
    Cleaners::inject(&run.cluster);
    Mirroring::simulate_source(source::dial(scenario.clone()));
    let mut migration = Migration {
        run,
        scenario,
        disk_lost_ms: None,
    };
    let violation = migration.drive().err().map(|error| format!("{error:#}"));
    let Migration { run, scenario, .. } = &migration;
    let records: usize = scenario
        .model()
        .logs
        .values()
        .map(|it| it.written.len())
        .sum();
    let summary = format!(
        "seed {seed} trace {:016x} faults {} records {records} planned {:?} ended_ms {}",
        trace::hash(),
        run.faults,
        scenario.planned,
        now_ms()
    );
    (summary, violation)
}

impl Migration<'_> {
    fn drive(&mut self) -> Result<()> {
        let (scenario, cluster) = (self.scenario.clone(), self.run.cluster.clone());
        let [first, second] = self.stage("startup", 0, clients::prepare(scenario.clone()))?;
        let faults_ms = cluster.random(0..2) * 4_000;
        self.stage("catch-up", faults_ms, clients::create(scenario.clone()))?;
        self.stage("resync", 5_000, clients::resync(scenario.clone()))?;
        self.disk_lost_ms =
            (cluster.random(0..2) == 0).then(|| now_ms() + cluster.random(0..15_000));
        self.stage("mirroring", 6_000, clients::promote_early(scenario.clone()))?;
        let moves_first = cluster.random(0..2) == 0;
        if moves_first {
            self.move_application()?;
        }
        self.stage(
            "planned promotion",
            5_000,
            clients::promote(scenario.clone(), first),
        )?;
        if !moves_first {
            self.move_application()?;
        }
        self.stage(
            "forced promotion",
            4_000,
            clients::promote_now(scenario.clone(), second),
        )?;
        let counts = self.stage("account", 0, account::check_exact(scenario.clone()))?;
        self.settle().map_err(Error::msg)?;
        let mut faults = Faults::new(cluster.nodes.clone(), 0, 0);
        let restarted = self.run.restart_all(&mut faults);
        restarted.and_then(|()| self.settle()).map_err(Error::msg)?;
        self.stage("kept account", 0, account::check_kept(scenario, counts))
    }

    fn move_application(&mut self) -> Result<()> {
        let faults_ms = self.run.cluster.random(4_000..16_000);
        self.stage("cutover", faults_ms, cutover::run(self.scenario.clone()))?;
        let moved = moved_application::run(self.scenario.clone());
        self.stage("moved application", 3_000, moved)
    }

    /// Runs `work` on a new host, with faults for the first `faults_ms`.
    fn stage<T: 'static>(
        &mut self,
        name: &str,
        faults_ms: u64,
        work: impl Future<Output = Result<T>> + 'static,
    ) -> Result<T> {
        info!(target: "simulation", name, "stage begins");
        let finished = self.run.spawn(name, work);
        let (cluster, until_ms) = (self.run.cluster.clone(), now_ms() + faults_ms);
        let mut faults = Faults::new(cluster.nodes.clone(), cluster.random(0..u64::MAX), until_ms);
        let arming_ms = if name == "cutover" { ARMING_MS } else { 0 };
        // Random faults rarely hit the short time between a promotion's decision and its end.
        let mut crashes = cluster.random(0..3);
        loop {
            cluster
                .faults_ended
                .store(now_ms() >= until_ms, Ordering::Relaxed);
            faults.step(&mut self.run.sim, now_ms());
            let is_promoting = self.step()?;
            let node = cluster.random(0..cluster.shape.nodes as u64) as usize;
            let restart_ms = now_ms() + cluster.random(STEP_MS..1_000);
            if self.disk_lost_ms.take_if(|at| *at <= now_ms()).is_some() {
                faults.crash(&mut self.run.sim, node, restart_ms);
                cluster.replace_disk(node);
            } else if is_promoting && crashes > 0 && cluster.random(0..10) == 0 {
                faults.crash(&mut self.run.sim, node, restart_ms);
                crashes -= 1;
            }
            if now_ms() >= until_ms
                && let Some(result) = finished.take()
            {
                faults.clear_expired(&mut self.run.sim, u64::MAX);
                self.run.faults += faults.count();
                return result;
            }
            ensure!(
                now_ms() < until_ms + STAGE_MS_MAX + arming_ms,
                "the {name} does not finish"
            );
        }
    }

    /// Runs the brokers, the source's clients and the checker. Returns whether a decided promotion
    /// is incomplete.
    fn step(&mut self) -> Result<bool> {
        self.run.run_for(STEP_MS).map_err(Error::msg)?;
        let (scenario, cluster) = (&self.scenario, &self.run.cluster);
        let is_promoting = checker::check_phases(scenario)?;
        if now_ms().is_multiple_of(WRITE_MS) {
            scenario.work();
        }
        if now_ms().is_multiple_of(COMPARE_MS) {
            let node = cluster.random(0..cluster.shape.nodes as u64) as usize;
            let place = PLACES[(now_ms() / COMPARE_MS) as usize % PLACES.len()];
            if let Some(broker) = cluster.brokers().get(node) {
                checker::check_replica(scenario, broker, place)
                    .with_context(|| format!("{place:?} on node {node}"))?;
                if place == PLACES[0]
                    && let Ok(orders) = broker.replica(ORDERS.0, ORDERS.1)
                {
                    let copied = &mut scenario.model().application.copied;
                    *copied = orders.high_watermark.max(*copied);
                }
            }
        }
        Ok(is_promoting)
    }

    /// Runs until all replicas are complete and have the same records.
    fn settle(&mut self) -> Result<(), String> {
        let (scenario, deadline_ms) = (&self.scenario, now_ms() + SETTLED_MS_MAX);
        let cluster = &scenario.cluster;
        for place in PLACES {
            self.run.poll(deadline_ms, || {
                let state = replicas::settled(cluster, place)?;
                // Equal replicas may all be behind after a restart.
                let checked = checker::check_settled(scenario, place, &state);
                checked.map_err(|error| format!("{place:?}: {error:#}"))
            })?;
            replicas::check_every_offset(cluster, place)?;
        }
        self.run
            .poll(deadline_ms, || replicas::check_internal_groups(cluster))
    }
}
