//! Runs the stages of the scenario: injects their faults, and calls the checker between steps.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context, Error, Result, ensure};
use drave_api::restore::Step;
use drave_remote::format::DATA_FOLDER;
use tracing::info;

use super::model::Scenario;
use super::store::{FAULTS, Health, Method, Moment, STEP_MS};
use super::{checker, claims, clients, operator, waste};
use crate::faults::Faults;
use crate::run::Run;
use crate::trace::now_ms;

/// A stage finishes within this time after its last fault has begun.
const STAGE_MS_MAX: u64 = 60_000;
const REPLICAS_CHECK_MS: u64 = 50;
const REFERENCES_CHECK_MS: u64 = 500;
const POLL_MS: u64 = 200;
/// The idle period, which exceeds the flush, backup and collector intervals.
const IDLE_MS: u64 = 2_000;
/// The maximum store calls by backups and the collector during the idle period.
const IDLE_CALLS_MAX: u64 = 70;

pub(super) struct Driver<'a> {
    pub(super) run: Run<'a>,
    pub(super) scenario: Arc<Scenario>,
    pub(super) faults: Faults,
    /// The steps of a restore in which the controller has yet to be interrupted.
    pub(super) armed_restore_steps: Vec<Step>,
    /// The store changes its health at this time.
    health_changes_ms: u64,
    store_faults_end_ms: u64,
    /// The latest time at which a random or triggered fault can begin.
    faults_end_ms: u64,
    hosts: usize,
    pub(super) clients_host: String,
}

impl<'a> Driver<'a> {
    pub(super) fn new(run: Run<'a>, scenario: Arc<Scenario>) -> Driver<'a> {
        let faults = Faults::new(run.cluster.nodes.clone(), 0, 0);
        Driver {
            run,
            scenario,
            faults,
            armed_restore_steps: Vec::new(),
            health_changes_ms: u64::MAX,
            store_faults_end_ms: 0,
            faults_end_ms: 0,
            hosts: 0,
            clients_host: String::new(),
        }
    }

    /// Ends the current faults, and injects random faults for the given times.
    pub(super) fn inject(&mut self, brokers_ms: u64, store_ms: u64) {
        let cluster = &self.run.cluster;
        self.faults.clear_expired(&mut self.run.sim, u64::MAX);
        self.run.faults += self.faults.count();
        self.faults = Faults::new(
            cluster.nodes.clone(),
            cluster.random(0..u64::MAX),
            now_ms() + brokers_ms,
        );
        (self.health_changes_ms, self.store_faults_end_ms) = (now_ms(), now_ms() + store_ms);
        self.faults_end_ms = now_ms() + brokers_ms.max(store_ms);
    }

    /// Starts the producers and consumers on a new host.
    pub(super) fn start_clients(&mut self) {
        self.hosts += 1;
        self.clients_host = format!("clients{}", self.hosts);
        let scenario = self.scenario.clone();
        scenario.cluster.writing.store(true, Ordering::Relaxed);
        scenario.cluster.busy.store(0, Ordering::Relaxed);
        self.run
            .sim
            .host(&*self.clients_host, move || clients::run(scenario.clone()));
    }

    /// Runs `work` on a new host.
    pub(super) fn stage<T: 'static>(
        &mut self,
        name: &str,
        work: impl Future<Output = Result<T>> + 'static,
    ) -> Result<T> {
        self.hosts += 1;
        let finished = self.run.spawn(&format!("operator{}", self.hosts), work);
        self.until(name, |_| finished.take().context("it does not finish"))?
            .context(name.to_owned())
    }

    /// Runs until `check` passes. Fails with its last error at the deadline.
    pub(super) fn until<T>(
        &mut self,
        name: &str,
        mut check: impl FnMut(&Scenario) -> Result<T>,
    ) -> Result<T> {
        info!(target: "simulation", name, "stage begins");
        let begun_ms = now_ms();
        loop {
            self.run_for(POLL_MS)?;
            let outcome = check(&self.scenario);
            if outcome.is_ok() || now_ms() > begun_ms.max(self.faults_end_ms) + STAGE_MS_MAX {
                return outcome.context(name.to_owned());
            }
        }
    }

    pub(super) fn run_for(&mut self, ms: u64) -> Result<()> {
        for _ in 0..ms / STEP_MS {
            self.faults.step(&mut self.run.sim, now_ms());
            self.run
                .cluster
                .faults_ended
                .store(now_ms() >= self.faults_end_ms, Ordering::Relaxed);
            self.step_store();
            for _ in 0..STEP_MS {
                self.run.run_for(1).map_err(Error::msg)?;
                self.interrupt_restore();
            }
            let triggered = std::mem::take(&mut self.scenario.store().triggered);
            triggered.into_iter().for_each(|node| self.interrupt(node));
            if now_ms().is_multiple_of(REPLICAS_CHECK_MS) {
                checker::check_replicas(&self.scenario)?;
                claims::check_status(&self.scenario)?;
            }
            if now_ms().is_multiple_of(REFERENCES_CHECK_MS)
                && !self.scenario.model().has_lost_objects
            {
                checker::check_references(&self.scenario)?;
            }
        }
        Ok(())
    }

    fn step_store(&mut self) {
        let (scenario, mut store) = (&self.scenario, self.scenario.store());
        store.apply_delayed(now_ms());
        if now_ms() < self.health_changes_ms {
            return;
        }
        (store.health, self.health_changes_ms) = (Health::Healthy, u64::MAX);
        if now_ms() < self.store_faults_end_ms {
            let failing = |prefix| Health::Failing(prefix, scenario.choose(&FAULTS));
            let folder = scenario.choose(&["data", "data", "catalog", "latest"]);
            store.health = scenario.choose(&[
                Health::Flaky(40),
                Health::Flaky(8),
                failing(""),
                failing(folder),
            ]);
            self.health_changes_ms = self
                .store_faults_end_ms
                .min(now_ms() + scenario.cluster.random(100..3_000));
        }
        info!(target: "simulation", health = ?store.health, "object store");
    }

    /// Triggers faults by restore step, because some steps make no call to the store.
    fn interrupt_restore(&mut self) {
        if self.armed_restore_steps.is_empty() {
            return;
        }
        for (node, step) in self
            .run
            .cluster
            .brokers()
            .iter()
            .filter_map(|it| it.controlled_restore())
        {
            if let Some(index) = self.armed_restore_steps.iter().position(|it| *it == step) {
                info!(target: "simulation", node = node - 1, ?step, "triggered");
                self.armed_restore_steps.remove(index);
                // Armed only now, so that these faults hit the download and not the preview.
                if step == Step::Topics {
                    let moments = [Moment::BeforeResponse, Moment::AfterResponse];
                    let reads = moments.map(|it| (Method::Get, DATA_FOLDER, it));
                    self.scenario.store().armed.extend(reads);
                }
                self.scenario.store().triggered.push(node as usize - 1);
            }
        }
    }

    /// Kills, pauses or isolates a broker.
    fn interrupt(&mut self, node: usize) {
        let (cluster, sim) = (&self.run.cluster, &mut self.run.sim);
        let end_ms = now_ms() + cluster.random(500..3_000);
        match cluster.random(0..4) {
            0 => self.faults.pause(node, end_ms),
            1 => self.faults.hold_messages(sim, node, end_ms),
            _ => self.faults.crash(sim, node, end_ms),
        }
        self.faults_end_ms = self.faults_end_ms.max(now_ms());
        self.run.faults += 1;
    }

    /// Waits until the brokers are in sync and have written their first catalog.
    pub(super) fn await_first_backup(&mut self) -> Result<()> {
        self.await_in_sync()?;
        self.until("first backup", |it| {
            checker::newest_catalog(it)
                .map(drop)
                .context("there is no catalog")
        })
    }

    pub(super) fn await_in_sync(&mut self) -> Result<()> {
        self.until("catch-up", |scenario| {
            let brokers = scenario.cluster.brokers();
            let in_sync = brokers.iter().filter(|it| it.reports_in_sync()).count();
            ensure!(
                in_sync == scenario.cluster.shape.nodes,
                "a broker is not in sync"
            );
            Ok(())
        })
    }

    /// Ends the faults and the writes, waits until the cluster is idle, and reads everything.
    pub(super) fn settle(&mut self) -> Result<()> {
        self.inject(0, 0);
        self.scenario.store().apply_delayed(u64::MAX);
        self.run.cluster.writing.store(false, Ordering::Relaxed);
        self.until("last writes", |scenario| {
            ensure!(
                scenario.cluster.busy.load(Ordering::Relaxed) == 0,
                "a client gets no response"
            );
            Ok(())
        })?;
        self.stage("reset", operator::reset(self.scenario.clone()))?;
        let (mut seen, mut since_ms, mut calls_before) = (None, 0, 0);
        let calls = self.until("settling", |scenario| {
            let applied: Vec<_> = scenario
                .model()
                .logs
                .values()
                .map(|it| Some(it.newest.as_ref()?.applied))
                .collect();
            let activity = Some((applied, scenario.store().data_calls));
            if seen != activity {
                (seen, since_ms, calls_before) = (activity, now_ms(), scenario.store().calls);
            }
            ensure!(
                now_ms() >= since_ms + IDLE_MS,
                "the cluster is not idle: {seen:?}"
            );
            checker::check_settled(scenario)?;
            waste::check_repacked(scenario)?;
            Ok((scenario.store().calls - calls_before) * IDLE_MS / (now_ms() - since_ms))
        })?;
        ensure!(
            calls <= IDLE_CALLS_MAX,
            "an idle cluster makes {calls} calls in {IDLE_MS} ms"
        );
        self.scenario.model().has_backup_gap = false;
        self.stage(
            "final read",
            clients::read_everything(self.scenario.clone()),
        )
    }
}
