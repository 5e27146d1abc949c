//! Runs scenarios on a deployed cluster, or on brokers that it starts.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use drave_client::{Cluster, ProducerConfig};
use futures_util::future::LocalBoxFuture;

use super::admins;
use super::ageing::Ageing;
use super::brokers::{BROKERS, Brokers, FaultInjection};
use super::clients::Load;
use super::deployment::Deployment;
use super::driver::Driver;
use super::implementation::Implementation;
use super::outcome::ScenarioOutcome;
use super::progress::Progress;
use super::scenario::Scenario;
use super::topics::create_topic;
use super::waiting::Patience;
use crate::disk::{NamesPolicy, Options, Torn};
use crate::load::{self, ProduceLoad};

const TOPIC: &str = "durability";
const WARM_UP_TOPIC: &str = "warm-up";

/// Runs scenarios.
pub struct Runner {
    /// Load during each scenario.
    pub load: Load,
    /// How often a scenario repeats its fault.
    pub rounds: u32,
    /// Seed for the choice and timing of faults.
    pub seed: u64,
    /// A longer time without acknowledgements in a partition is a violation, except in `ageing`.
    pub outage_max: Option<Duration>,
    /// How long the cluster may take to recover from a fault. The scenario is then aborted.
    pub recovery_timeout: Duration,
}

/// One run of a scenario, with its own topic and history.
pub(super) struct Attempt {
    pub(super) scenario: Scenario,
    pub(super) name: String,
    pub(super) seed: u64,
    pub(super) repetition: Repetition,
}

/// How often a scenario injects its faults.
#[derive(Clone, Copy)]
pub(super) enum Repetition {
    Rounds(u32),
    /// Rounds begin until this time has passed.
    Time(Duration),
}

/// The cluster that is started on this machine for each scenario.
pub struct LocalCluster {
    /// The broker implementation to start.
    pub implementation: Implementation,
    /// The effect of a power cut on unsynced bytes.
    pub torn: Torn,
    /// The effect of a power cut on unsynced directory entries.
    pub names: NamesPolicy,
    /// Size of the `ageing` scenario, which ignores the runner's load and rounds.
    pub ageing: Ageing,
}

impl Runner {
    /// Runs a scenario on a new cluster below `folder`. Fails if the cluster can't be started.
    pub fn run_local<'a>(
        &'a self,
        scenario: Scenario,
        local: &'a LocalCluster,
        folder: &'a Path,
        progress: &'a Progress,
    ) -> LocalBoxFuture<'a, anyhow::Result<ScenarioOutcome>> {
        Box::pin(async move {
            if scenario == Scenario::Ageing {
                return self.run_ageing(local, folder, progress).await;
            }
            let mut brokers = self.start_brokers(scenario, local, folder).await?;
            let cluster = Cluster::new(&brokers.bootstrap(), "drave-bench");
            let driver = Driver::Local(&mut brokers);
            let attempt = self.attempt(scenario);
            self.run(&attempt, driver, &cluster, TOPIC, progress).await
        })
    }

    /// Runs a scenario on a new topic of a deployed cluster. Fails if the load can't be started.
    /// [`Deployment::clean_up`] must follow the last scenario, even if it was cancelled.
    pub fn run_deployed<'a>(
        &'a self,
        scenario: Scenario,
        deployment: &'a Deployment,
        progress: &'a Progress,
    ) -> LocalBoxFuture<'a, anyhow::Result<ScenarioOutcome>> {
        Box::pin(async move {
            let attempt = self.attempt(scenario);
            self.run_on(deployment, &attempt, progress).await
        })
    }

    pub(super) async fn run_on(
        &self,
        deployment: &Deployment,
        attempt: &Attempt,
        progress: &Progress,
    ) -> anyhow::Result<ScenarioOutcome> {
        let cluster = deployment.cluster.with_own_connections();
        let topic = deployment.new_topic();
        let driver = Driver::Deployed(deployment);
        let outcome = self
            .run(attempt, driver, &cluster, &topic, progress)
            .await?;
        if outcome.broken_off.is_none() {
            // This frees the space early. The cleanup reports a failure.
            admins::remove(&cluster.with_own_connections(), &topic)
                .await
                .ok();
        }
        Ok(outcome)
    }

    fn attempt(&self, scenario: Scenario) -> Attempt {
        Attempt {
            scenario,
            name: scenario.name(),
            seed: self.seed_of(scenario),
            repetition: Repetition::Rounds(self.rounds),
        }
    }

    fn seed_of(&self, scenario: Scenario) -> u64 {
        self.seed ^ scenario as u64
    }

    pub(super) fn patience<'a>(&self, progress: &'a Progress) -> Patience<'a> {
        Patience {
            limit: self.recovery_timeout,
            progress,
        }
    }

    fn fault_injection(&self, scenario: Scenario, local: &LocalCluster) -> FaultInjection {
        scenario.fault_injection(Options {
            seed: self.seed_of(scenario),
            torn: local.torn,
            names: local.names,
        })
    }

    /// Starts and warms up the brokers for a scenario, below `folder`.
    pub(super) async fn start_brokers(
        &self,
        scenario: Scenario,
        local: &LocalCluster,
        folder: &Path,
    ) -> anyhow::Result<Brokers> {
        let mut fault_injection = self.fault_injection(scenario, local);
        fault_injection.cleaning = self.load_of(scenario).compacted;
        if fault_injection.cleaning {
            // The records of HTTP producers have no keys.
            fault_injection.rest = false;
            // With clock jumps, the checker could not require that tombstones are retained.
            fault_injection.clocks &= scenario != Scenario::Overlap;
        }
        let folder = folder.join(scenario.name());
        let brokers = Brokers::start(&local.implementation, &folder, fault_injection).await?;
        let cluster = Cluster::new(&brokers.bootstrap(), "drave-bench");
        self.warm_up(&cluster, local.implementation.warm_up())
            .await?;
        Ok(brokers)
    }

    pub(super) fn load_of(&self, scenario: Scenario) -> Load {
        match scenario {
            Scenario::Compaction => self.load.compacted(),
            Scenario::Snapshots | Scenario::JobQueue => self.load.without_groups(),
            Scenario::SaturatedKill | Scenario::SlowDisk | Scenario::DistantRebuild => {
                self.load.light()
            }
            // Kafka's share groups may not have initialized their state when the long fault begins.
            Scenario::HungDisk | Scenario::StalledConnection => Load {
                share_consumers: 0,
                ..self.load.clone()
            },
            _ => self.load.clone(),
        }
    }

    async fn run_ageing(
        &self,
        local: &LocalCluster,
        folder: &Path,
        progress: &Progress,
    ) -> anyhow::Result<ScenarioOutcome> {
        let mut fault_injection = self.fault_injection(Scenario::Ageing, local);
        fault_injection.cleaning = true;
        let mut ageing = local.ageing;
        // Kafka needs a plugin for remote storage.
        ageing.remote_storage &= matches!(local.implementation, Implementation::Drave { .. });
        fault_injection.remote_storage = ageing.remote_storage;
        fault_injection.disk_bytes = Some(ageing.disk_bytes);
        fault_injection.without_holes = self.seed.is_multiple_of(3).then_some(BROKERS);
        let folder = folder.join(Scenario::Ageing.name());
        let mut brokers = Brokers::start(&local.implementation, &folder, fault_injection).await?;
        let seed = self.seed_of(Scenario::Ageing);
        let mut aged = ageing
            .run(&mut brokers, seed, self.patience(progress))
            .await?;
        let note = |id| format!("the disk of broker {id} does not support hole punching");
        aged.notes.extend(fault_injection.without_holes.map(note));
        Ok(aged)
    }

    /// Produces to a separate topic for [`Implementation::warm_up`].
    async fn warm_up(&self, cluster: &Cluster, time: Duration) -> anyhow::Result<()> {
        if time.is_zero() {
            return Ok(());
        }
        create_topic(cluster, WARM_UP_TOPIC, self.load.partitions, BROKERS, &[]).await?;
        let load = ProduceLoad {
            topic: WARM_UP_TOPIC.to_owned(),
            record_bytes: self.load.value_bytes,
            keys: None,
            rate: Some(u64::from(self.load.rate)),
            warm_up: Duration::ZERO,
            measured: time,
            records_max: u64::MAX,
            producer: ProducerConfig::default(),
            pids: Vec::new(),
        };
        let warmed = load::produce(cluster, &load, &mut |_| {}).await;
        warmed.map(|_| ()).context("the warm-up failed")
    }
}
