//! Runs one scenario, from an empty cluster to the recorded history.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::disk::{NamesPolicy, Options, Torn};
use crate::history::{self, History};
use anyhow::{Context, ensure};
use futures_util::future::LocalBoxFuture;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::ageing::Ageing;
use super::brokers::{BROKERS, Brokers, FaultInjection};
use super::clients::{Clients, Load};
use super::clock::Clock;
use super::committers;
use super::consumers::{read_back, read_back_settled};
use super::implementation::Implementation;
use super::job_queue::JobQueue;
use super::memory;
use super::producers::Counters;
use super::progress::Progress;
use super::scenario::Scenario;
use super::share_consumers::ShareGroup;
use super::testbed::Testbed;
use super::topics::create_topic;
use crate::checker::Verdict;
use crate::load::{self, ProduceLoad};
use crate::poison::Unpoisoned;
use drave_client::{Cluster, ProducerConfig};

/// Time without faults before the first fault and after the last.
pub(super) const TIME_WITHOUT_FAULTS: Duration = Duration::from_secs(3);
const TOPIC: &str = "durability";
const WARM_UP_TOPIC: &str = "warm-up";

/// Runs scenarios on new clusters of one implementation.
pub struct Runner {
    /// The broker implementation to start.
    pub implementation: Implementation,
    /// Load during each scenario.
    pub load: Load,
    /// How often a scenario repeats its fault.
    pub rounds: u32,
    /// Seed for the choice and timing of faults.
    pub seed: u64,
    /// The effect of a power cut on unsynced bytes.
    pub torn: Torn,
    /// The effect of a power cut on unsynced directory entries.
    pub names: NamesPolicy,
    /// Size of the `ageing` scenario, which ignores `load` and `rounds`.
    pub ageing: Ageing,
}

/// Result of a scenario.
#[derive(Debug, Default)]
pub struct ScenarioOutcome {
    /// Input of the checker.
    pub history: History,
    /// Findings of a scenario that has its own checker. The general checker skips its history.
    pub verdict: Option<Verdict>,
    /// Notes for the report.
    pub notes: Vec<String>,
    /// The reason why the scenario ended early, if any. The history covers the time until then.
    pub broken_off: Option<String>,
}

impl Runner {
    /// Runs a scenario on a new cluster below `folder`. Fails if the cluster can't be started.
    pub fn run<'a>(
        &'a self,
        scenario: Scenario,
        folder: &'a Path,
        progress: &'a Progress,
    ) -> LocalBoxFuture<'a, anyhow::Result<ScenarioOutcome>> {
        Box::pin(self.run_scenario(scenario, folder, progress))
    }

    async fn run_scenario(
        &self,
        scenario: Scenario,
        folder: &Path,
        progress: &Progress,
    ) -> anyhow::Result<ScenarioOutcome> {
        let folder = folder.join(scenario.name());
        let seed = self.seed ^ scenario as u64;
        let load = match scenario {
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
        };
        let mut fault_injection = scenario.fault_injection(Options {
            seed,
            torn: self.torn,
            names: self.names,
        });
        if scenario == Scenario::Ageing {
            return self
                .run_ageing(fault_injection, seed, &folder, progress)
                .await;
        }
        fault_injection.cleaning = load.compacted;
        // The records of HTTP producers have no keys.
        fault_injection.rest &= !load.compacted;
        let mut brokers = Brokers::start(&self.implementation, &folder, fault_injection).await?;
        let bootstrap = brokers.bootstrap();
        let cluster = || Cluster::new(&bootstrap, "drave-bench");
        let (replicas, mut configs) = (scenario.replicas(), load.topic_configs().to_vec());
        if replicas < BROKERS {
            configs.push(("min.insync.replicas", "1"));
        }
        create_topic(&cluster(), TOPIC, load.partitions, replicas, &configs).await?;
        let (load, note) = load.prepare(TOPIC, &cluster()).await?;
        let mut notes: Vec<String> = note.into_iter().collect();
        if load.rate != self.load.rate {
            notes.push(format!("the load was reduced to {} records/s", load.rate));
        }
        let share_group =
            ShareGroup::prepare(&cluster(), TOPIC, load.share_consumers, &mut notes).await?;
        committers::prepare(&cluster(), TOPIC).await?;
        self.warm_up(&cluster()).await?;
        brokers.sync_disks()?;
        let is_drave = matches!(self.implementation, Implementation::Drave { .. });
        let job_queue = match scenario {
            Scenario::JobQueue if is_drave => Some(JobQueue::start(&cluster(), seed).await?),
            Scenario::JobQueue => {
                notes.push("no job queue was run: the target lacks its group configs".to_owned());
                None
            }
            _ => None,
        };
        let clock = Clock::start();
        let counters = Arc::new(Counters::new(self.load.partitions));
        progress.scenario(&scenario.name(), &counters);
        let mut clients = Clients::start(
            &load,
            share_group,
            TOPIC,
            BROKERS as usize,
            &cluster,
            clock,
            &counters,
        );
        let rest_addresses = brokers.rest_addresses();
        clients.start_http(&load, &rest_addresses, clock);
        sleep(TIME_WITHOUT_FAULTS).await;
        let mut testbed = Testbed {
            brokers: &mut brokers,
            cluster: cluster(),
            topic: TOPIC,
            clock,
            rng: StdRng::seed_from_u64(seed),
            progress,
            counters: &counters,
            faults: Vec::new(),
            bounds: Vec::new(),
            notes,
            flipped: Vec::new(),
            rollback: None,
        };
        let completed = scenario.run(&mut testbed, self.rounds).await;
        sleep(TIME_WITHOUT_FAULTS).await;
        let mut history = load.history();
        history.rollback = testbed.rollback;
        history.bounds = std::mem::take(&mut testbed.bounds);
        if let Some(compaction) = history
            .compaction
            .as_mut()
            .filter(|_| fault_injection.clocks)
        {
            compaction.delete_retention_ms = 0;
        }
        let mut stopped = clients.stop(clock, &mut history, &mut testbed.notes).await;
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
        history.shares.had_time = completed.is_ok();
        history.shares.has_approximate_counts = !is_drave;
        progress.fault("reading all records back");
        let mut read = match completed {
            Ok(()) => {
                self.read_replicas(&mut testbed, &mut history, &cluster)
                    .await
            }
            Err(error) => {
                // The fault was not repaired. Check the data that is still readable.
                if let Some(fault) = testbed.faults.last_mut() {
                    fault.until_us = history.stopped_us;
                }
                let from = "what is left of the cluster";
                history.finals =
                    read_back(&cluster(), TOPIC, from, None, &expected_ends(&history)).await;
                Err(error)
            }
        };
        if scenario.is_overload() && is_drave {
            let peak_bytes = testbed.brokers.peak_bytes();
            let replicas = load.partitions.into();
            read = read.and(memory::check(peak_bytes, replicas, &mut testbed.notes));
        }
        if !rest_addresses.is_empty() {
            let requests = counters.http_requests.lock().unpoisoned();
            read = read.and(requests.check(scenario == Scenario::KillRolling, &mut testbed.notes));
        }
        testbed.note_flipped_bits();
        history.faults = std::mem::take(&mut testbed.faults);
        progress.fault("");
        Ok(ScenarioOutcome {
            history,
            verdict: None,
            notes: std::mem::take(&mut testbed.notes),
            broken_off: read.err().map(|error| format!("{error:#}")),
        })
    }

    async fn run_ageing(
        &self,
        mut fault_injection: FaultInjection,
        seed: u64,
        folder: &Path,
        progress: &Progress,
    ) -> anyhow::Result<ScenarioOutcome> {
        fault_injection.cleaning = true;
        let mut ageing = self.ageing;
        // Kafka needs a plugin for remote storage.
        ageing.remote_storage &= matches!(self.implementation, Implementation::Drave { .. });
        fault_injection.remote_storage = ageing.remote_storage;
        fault_injection.disk_bytes = Some(ageing.disk_bytes);
        fault_injection.without_holes = self.seed.is_multiple_of(3).then_some(BROKERS);
        let mut brokers = Brokers::start(&self.implementation, folder, fault_injection).await?;
        let mut aged = ageing.run(&mut brokers, seed, progress).await?;
        let note = |id| format!("the disk of broker {id} does not support hole punching");
        aged.notes.extend(fault_injection.without_holes.map(note));
        Ok(ScenarioOutcome {
            history: aged.history,
            verdict: Some(aged.verdict),
            notes: aged.notes,
            broken_off: None,
        })
    }

    /// Produces to a separate topic for [`Implementation::warm_up`].
    async fn warm_up(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let time = self.implementation.warm_up();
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

    /// Reads every replica: directly from its broker if followers serve consumers, or else with
    /// each broker stopped in turn, so that every replica leads at least once.
    async fn read_replicas(
        &self,
        testbed: &mut Testbed<'_>,
        history: &mut History,
        cluster: &dyn Fn() -> Cluster,
    ) -> anyhow::Result<()> {
        testbed.wait_in_sync().await?;
        let expected = expected_ends(history);
        let is_compacted = history.compaction.is_some();
        let read = async |from: &str, only_from| {
            if is_compacted {
                read_back_settled(&cluster(), TOPIC, from, only_from, &expected).await
            } else {
                read_back(&cluster(), TOPIC, from, only_from, &expected).await
            }
        };
        history.finals = read("all brokers", None).await;
        for id in testbed.replicas().await? {
            if self.implementation.followers_serve() {
                let from = format!("broker {id}");
                history.finals.extend(read(&from, Some(id)).await);
                continue;
            }
            let from = format!("all but broker {id}");
            let mut corruptions_max = testbed.flipped.len();
            loop {
                if let Err(error) = testbed.brokers.stop(id).await {
                    testbed.notes.push(format!("{error:#}"));
                }
                let finals = read(&from, None).await;
                testbed.brokers.start_process(id)?;
                let has_corruption = testbed.restart_corrupted()?;
                testbed.brokers.wait_ready().await?;
                testbed.wait_in_sync().await?;
                if !has_corruption {
                    history.finals.extend(finals);
                    break;
                }
                ensure!(
                    corruptions_max > 0,
                    "brokers detected more corruptions than were injected"
                );
                corruptions_max -= 1;
            }
        }
        Ok(())
    }
}

/// For each partition, the offset after the last record that must exist: acknowledged with
/// `acks=all`, and not in a transaction that may have been aborted.
pub(super) fn expected_ends(history: &History) -> Vec<i64> {
    let mut ends = vec![0; history.partitions as usize];
    let durable = |producer: u32| {
        let kind = history
            .producers
            .iter()
            .find(|kind| kind.producer == producer);
        kind.is_some_and(|kind| kind.acks == -1)
    };
    let committed = |number: u32| {
        let transactions = &history.transactions;
        let position = transactions.binary_search_by_key(&number, |it| it.number);
        position.is_ok_and(|position| {
            matches!(
                transactions[position].ending,
                history::Ending::Committed { .. }
            )
        })
    };
    for write in &history.writes {
        if let history::Outcome::Acknowledged {
            offset: Some(offset),
        } = write.outcome
            && durable(write.id.producer)
            && write.transaction.is_none_or(committed)
        {
            let end = &mut ends[write.partition as usize];
            *end = (*end).max(offset + 1);
        }
    }
    ends
}
