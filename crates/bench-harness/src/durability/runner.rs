//! Runs one scenario, from a new topic to the recorded history.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use drave_client::{Cluster, ProducerConfig};
use futures_util::future::LocalBoxFuture;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::ageing::Ageing;
use super::brokers::{BROKERS, Brokers, FaultInjection};
use super::clients::{Clients, Load};
use super::clock::Clock;
use super::deployment::{Deployment, Faults, Stalled};
use super::driver::Driver;
use super::implementation::Implementation;
use super::job_queue::JobQueue;
use super::outcome::ScenarioOutcome;
use super::producers::Counters;
use super::progress::Progress;
use super::scenario::Scenario;
use super::share_consumers::ShareGroup;
use super::testbed::Testbed;
use super::topics::create_topic;
use super::{admins, committers, final_reads, memory};
use crate::disk::{NamesPolicy, Options, Torn};
use crate::history::{Bound, History};
use crate::load::{self, ProduceLoad};
use crate::poison::Unpoisoned;

/// Time without faults before the first fault and after the last.
pub(super) const TIME_WITHOUT_FAULTS: Duration = Duration::from_secs(3);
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
            let folder = folder.join(scenario.name());
            let seed = self.seed ^ scenario as u64;
            let (torn, names) = (local.torn, local.names);
            let mut fault_injection = scenario.fault_injection(Options { seed, torn, names });
            if scenario == Scenario::Ageing {
                return (self.run_ageing(local, fault_injection, seed, &folder, progress)).await;
            }
            fault_injection.cleaning = self.load_of(scenario).compacted;
            // The records of HTTP producers have no keys.
            fault_injection.rest &= !fault_injection.cleaning;
            let mut brokers =
                Brokers::start(&local.implementation, &folder, fault_injection).await?;
            let cluster = Cluster::new(&brokers.bootstrap(), "drave-bench");
            let driver = Driver::Local(&mut brokers);
            self.run(scenario, driver, cluster, TOPIC, progress).await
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
            let (cluster, topic) = (
                deployment.cluster.with_own_connections(),
                deployment.new_topic(),
            );
            let driver = Driver::Deployed(deployment);
            let outcome = self
                .run(scenario, driver, cluster, &topic, progress)
                .await?;
            if outcome.broken_off.is_none() {
                // This frees the space early. The cleanup reports a failure.
                admins::remove(&deployment.cluster.with_own_connections(), &topic)
                    .await
                    .ok();
            }
            Ok(outcome)
        })
    }

    fn load_of(&self, scenario: Scenario) -> Load {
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

    async fn run(
        &self,
        scenario: Scenario,
        mut driver: Driver<'_>,
        admin: Cluster,
        topic: &str,
        progress: &Progress,
    ) -> anyhow::Result<ScenarioOutcome> {
        let (seed, load) = (self.seed ^ scenario as u64, self.load_of(scenario));
        let counters = Arc::new(Counters::new(load.partitions));
        progress.scenario(&scenario.name(), &counters);
        let cluster = || admin.with_own_connections();
        let brokers = driver.addresses().len();
        let replicas = scenario.replicas().min(brokers as u32);
        let mut configs = load.topic_configs().to_vec();
        if replicas < BROKERS {
            configs.push(("min.insync.replicas", "1"));
        }
        if load.compacted {
            // The cleaner of a deployed Kafka runs rarely, and each segment is an open file.
            configs.push((
                "segment.ms",
                if driver.local().is_ok() {
                    "100"
                } else {
                    "2000"
                },
            ));
        }
        create_topic(&admin, topic, load.partitions, replicas, &configs).await?;
        let (load, note) = load.prepare(topic, &cluster()).await?;
        let mut notes: Vec<String> = note.into_iter().collect();
        if load.rate != self.load.rate {
            notes.push(format!("the load was reduced to {} records/s", load.rate));
        }
        let share_group =
            ShareGroup::prepare(&cluster(), topic, load.share_consumers, &mut notes).await?;
        committers::prepare(&cluster(), topic).await?;
        let (mut is_local_drave, mut rest_addresses) = (false, Vec::new());
        if let Ok(local) = driver.local() {
            self.warm_up(&cluster(), local.implementation.warm_up())
                .await?;
            local.sync_disks()?;
            is_local_drave = matches!(local.implementation, Implementation::Drave { .. });
            rest_addresses = local.rest_addresses();
        }
        let job_queue = match scenario {
            Scenario::JobQueue if is_local_drave => Some(JobQueue::start(&cluster(), seed).await?),
            Scenario::JobQueue => {
                notes.push("no job queue was run: the target lacks its group configs".to_owned());
                None
            }
            _ => None,
        };
        // In a deployed cluster, the admin clients' short-lived topics would raise alerts.
        let has_admins = driver.local().is_ok();
        let clock = Clock::start();
        let mut clients = Clients::start(
            &load,
            share_group,
            topic,
            has_admins,
            &cluster,
            clock,
            &counters,
        );
        clients.start_http(&load, &rest_addresses, clock);
        let rng = StdRng::seed_from_u64(seed);
        let mut testbed = Testbed::new(driver, cluster(), topic, clock, rng, progress, &counters);
        testbed.notes = notes;
        let mut history = load.history();
        let completed = self
            .inject(scenario, &mut testbed, &clients, &mut history)
            .await;
        progress.fault("waiting for the consumers");
        let mut stopped =
            (clients.stop(clock, completed.is_ok(), &mut history, &mut testbed.notes)).await;
        if let Some(job_queue) = job_queue {
            stopped = stopped.and(job_queue.stop().await.map(|it| history.queues.push(it)));
        }
        if let Err(error) = stopped {
            // The records of the failed client are lost, so the history can't be checked.
            return Ok(ScenarioOutcome {
                broken_off: Some(format!("a load client failed: {error:#}")),
                ..ScenarioOutcome::default()
            });
        }
        history.shares.has_approximate_counts = !is_local_drave;
        progress.fault("reading all records back");
        let mut read =
            final_reads::read_back(&mut testbed, &mut history, completed, is_local_drave).await;
        if scenario.is_overload() && is_local_drave {
            let peak_bytes = testbed.local()?.peak_bytes();
            let replicas = load.partitions.into();
            read = read.and(memory::check(peak_bytes, replicas, &mut testbed.notes));
        }
        if !rest_addresses.is_empty() {
            let requests = counters.http_requests.lock().unpoisoned();
            read = read.and(requests.check(scenario == Scenario::KillRolling, &mut testbed.notes));
        }
        testbed.note_flipped_bits()?;
        progress.fault("");
        Ok(ScenarioOutcome {
            history,
            verdict: None,
            notes: testbed.notes,
            broken_off: read.err().map(|error| format!("{error:#}")),
        })
    }

    /// Injects the faults, adds them to the history, and stops the producers. A deployed cluster
    /// is repaired at once if the scenario ends early.
    async fn inject(
        &self,
        scenario: Scenario,
        testbed: &mut Testbed<'_>,
        clients: &Clients,
        history: &mut History,
    ) -> anyhow::Result<()> {
        let (deployment, counters) = (testbed.deployment(), testbed.counters);
        let aborted = async { Some(deployment?.aborted(counters, self.load.value_bytes).await) };
        let faults = async {
            sleep(TIME_WITHOUT_FAULTS).await;
            scenario.run(testbed, self.rounds).await?;
            sleep(TIME_WITHOUT_FAULTS).await;
            let is_by_hand = deployment.is_some_and(|it| matches!(it.faults, Faults::ByHand));
            if scenario != Scenario::Given || !is_by_hand {
                testbed.ensure_no_bystander()?;
            }
            Ok(())
        };
        let completed = tokio::select! {
            biased;
            Some(error) = aborted => Err(error),
            completed = faults => completed,
        };
        clients.stop_producing();
        history.stopped_us = testbed.clock.now_us();
        testbed.close_fault();
        if let Some(deployment) = deployment {
            deployment.open_faults.repair_all().await;
        }
        history.faults = std::mem::take(&mut testbed.faults);
        history.doubts = std::mem::take(&mut testbed.doubts);
        history.rollback = testbed.rollback;
        history.bounds = std::mem::take(&mut testbed.bounds);
        let has_stalled = completed.as_ref().is_err_and(|it| it.is::<Stalled>());
        let outage_max = self.outage_max.filter(|_| !has_stalled);
        // The clients connect during the first seconds.
        history
            .bounds
            .extend(outage_max.map(|limit| Bound::Writable {
                during_us: TIME_WITHOUT_FAULTS.as_micros() as u64..history.stopped_us,
                limit_us: limit.as_micros() as u64,
            }));
        if let Some(compaction) = &mut history.compaction
            && scenario.fault_injection(Options::default()).clocks
        {
            compaction.delete_retention_ms = 0;
        }
        completed
    }

    async fn run_ageing(
        &self,
        local: &LocalCluster,
        mut fault_injection: FaultInjection,
        seed: u64,
        folder: &Path,
        progress: &Progress,
    ) -> anyhow::Result<ScenarioOutcome> {
        fault_injection.cleaning = true;
        let mut ageing = local.ageing;
        // Kafka needs a plugin for remote storage.
        ageing.remote_storage &= matches!(local.implementation, Implementation::Drave { .. });
        fault_injection.remote_storage = ageing.remote_storage;
        fault_injection.disk_bytes = Some(ageing.disk_bytes);
        fault_injection.without_holes = self.seed.is_multiple_of(3).then_some(BROKERS);
        let mut brokers = Brokers::start(&local.implementation, folder, fault_injection).await?;
        let mut aged = ageing.run(&mut brokers, seed, progress).await?;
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
