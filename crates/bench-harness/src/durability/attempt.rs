//! One run of a scenario, from a new topic to the recorded history.

use std::sync::Arc;
use std::time::Duration;

use drave_client::Cluster;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::brokers::BROKERS;
use super::clients::{Clients, Load};
use super::clock::Clock;
use super::deployment::{Deployment, Stalled};
use super::driver::Driver;
use super::job_queue::JobQueue;
use super::outcome::ScenarioOutcome;
use super::producers::Counters;
use super::progress::Progress;
use super::runner::{Attempt, Repetition, Runner};
use super::scenario::{Scenario, cleaner};
use super::share_consumers::ShareGroup;
use super::testbed::Testbed;
use super::topics::{create_topic, durability_settings};
use super::{activity, committers, final_reads, memory};
use crate::history::{Bound, Doubt, Explains, History, System};
use crate::poison::Unpoisoned;

/// Time without faults before the first fault and after the last.
pub(super) const TIME_WITHOUT_FAULTS: Duration = Duration::from_secs(3);
/// A scenario whose random faults have had no effect gets up to this many more rounds.
const EXTRA_ROUNDS_MAX: u32 = 5;

impl Runner {
    pub(super) async fn run(
        &self,
        attempt: &Attempt,
        mut driver: Driver<'_>,
        admin: &Cluster,
        topic: &str,
        progress: &Progress,
    ) -> anyhow::Result<ScenarioOutcome> {
        let Attempt { scenario, seed, .. } = *attempt;
        let system = driver.system();
        let load = self.load_of(scenario);
        let counters = Arc::new(Counters::new(load.partitions));
        progress.scenario(&attempt.name, &counters);
        let cluster = || admin.with_own_connections();
        let settings = create_scenario_topic(scenario, &load, &driver, admin, topic).await?;
        let (mut load, note) = load.prepare(topic, &cluster()).await?;
        let mut notes: Vec<String> = note.into_iter().collect();
        if load.rate != self.load.rate {
            notes.push(format!("the load was reduced to {} records/s", load.rate));
        }
        let share_group =
            ShareGroup::prepare(&cluster(), topic, load.share_consumers, &mut notes).await?;
        load.share_consumers = share_group.members;
        committers::prepare(&cluster(), topic).await?;
        let mut history = load.history();
        history.system = system;
        let mut rest_addresses = Vec::new();
        if let Ok(local) = driver.local() {
            local.sync_disks()?;
            rest_addresses = local.rest_addresses();
            if let Some(compaction) = &mut history.compaction
                && local.has_clocks()
            {
                compaction.delete_retention_ms = 0;
            }
        }
        let is_local_drave = system == System::Drave && driver.local().is_ok();
        let job_queue = match scenario {
            Scenario::JobQueue if is_local_drave => Some(JobQueue::start(&cluster(), seed).await?),
            Scenario::JobQueue => {
                notes.push("no job queue was run: the target lacks its group configs".to_owned());
                None
            }
            _ => None,
        };
        // In a deployed cluster, the admin clients' short-lived topics would raise alerts.
        let deployment = driver.deployment();
        let has_admins = deployment.is_none();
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
        let patience = self.patience(progress);
        let mut testbed = Testbed::new(driver, cluster(), topic, clock, rng, patience, &counters);
        testbed.notes = notes;
        let mut sync_times = None;
        let work = async {
            sync_times = settle(&testbed, &load).await;
            inject(attempt, &mut testbed, &load).await
        };
        let completed = self.unless_aborted(deployment, &counters, work).await;
        clients.stop_producing();
        self.end_faults(&mut testbed, &mut history, &completed)
            .await;
        progress.fault("waiting for the consumers");
        let mut stopped = clients.stop(clock, completed.is_ok(), &mut history).await;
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
        history.shares.has_approximate_counts = system != System::Drave;
        history.responders = std::mem::take(&mut counters.responders.lock().unpoisoned().changes);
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
        if let (Err(error), []) = (&read, &history.doubts[..]) {
            // A later check of the history must not pass either.
            let doubt = Doubt::new(&format!("{error:#}"), Explains::Nothing);
            history.doubts.push(doubt);
        }
        testbed.note_flipped_bits()?;
        progress.fault("");
        if scenario != Scenario::Overlap {
            testbed.failures.extend(scenario.failure());
        }
        Ok(ScenarioOutcome {
            history,
            verdict: None,
            failures: testbed.failures,
            settings,
            sync_times,
            notes: testbed.notes,
            broken_off: read.err().map(|error| format!("{error:#}")),
        })
    }

    /// Ends the work early if a deployed cluster must be left alone.
    async fn unless_aborted(
        &self,
        deployment: Option<&Deployment>,
        counters: &Counters,
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let aborted = async { Some(deployment?.aborted(counters, self.load.value_bytes).await) };
        tokio::select! {
            biased;
            Some(error) = aborted => Err(error),
            completed = work => completed,
        }
    }

    /// Adds the faults to the history, once the producers are stopped. A deployed cluster is
    /// repaired at once if the scenario has ended early.
    async fn end_faults(
        &self,
        testbed: &mut Testbed<'_>,
        history: &mut History,
        completed: &anyhow::Result<()>,
    ) {
        history.stopped_us = testbed.clock.now_us();
        testbed.close_fault();
        if let Some(deployment) = testbed.deployment() {
            if completed.is_err() {
                testbed
                    .patience
                    .progress
                    .fault("waiting for the repair of the faults");
            }
            deployment.open_faults.repair_all().await;
        }
        history.faults = std::mem::take(&mut testbed.faults);
        history.doubts = std::mem::take(&mut testbed.doubts);
        history.rollback = testbed.rollback;
        history.bounds = std::mem::take(&mut testbed.bounds);
        let has_stalled = completed.as_ref().is_err_and(|it| it.is::<Stalled>());
        if let Some(limit) = self.outage_max
            && !has_stalled
        {
            // The clients connect during the first seconds.
            history.bounds.push(Bound::MaxOutage {
                during_us: TIME_WITHOUT_FAULTS.as_micros() as u64..history.stopped_us,
                limit_us: limit.as_micros() as u64,
            });
        }
    }
}

/// Creates the topic. Returns its settings, unless the scenario changes its replicas.
async fn create_scenario_topic(
    scenario: Scenario,
    load: &Load,
    driver: &Driver<'_>,
    admin: &Cluster,
    topic: &str,
) -> anyhow::Result<Option<String>> {
    let replicas = scenario.replicas().min(driver.addresses().len() as u32);
    let mut configs = load.topic_configs().to_vec();
    if replicas < BROKERS {
        configs.push(("min.insync.replicas", "1"));
    }
    if load.compacted {
        // The cleaner of a deployed Kafka runs rarely, and each segment is an open file.
        let segment_ms = driver.deployment().map_or("100", |_| "2000");
        configs.push(("segment.ms", segment_ms));
    }
    create_topic(admin, topic, load.partitions, replicas, &configs).await?;
    if scenario.replicas() < BROKERS {
        return Ok(None);
    }
    let settings = match durability_settings(admin, topic, driver.system()).await {
        Ok(settings) => settings.join(", "),
        Err(error) => format!("unknown configs ({error})"),
    };
    Ok(Some(format!("replication factor {replicas}, {settings}")))
}

/// Runs the load before the first fault. Returns the sync times of a deployed cluster.
async fn settle(testbed: &Testbed<'_>, load: &Load) -> Option<String> {
    let calm = async {
        sleep(TIME_WITHOUT_FAULTS).await;
        if load.compacted {
            cleaner::wait_for_compaction(testbed).await;
        }
    };
    match testbed.deployment() {
        Some(deployment) => deployment.measure_syncs(calm).await,
        None => {
            calm.await;
            None
        }
    }
}

/// Injects and repairs the faults, and waits until all clients work again.
async fn inject(attempt: &Attempt, testbed: &mut Testbed<'_>, load: &Load) -> anyhow::Result<()> {
    let scenario = attempt.scenario;
    let (rounds, time) = match attempt.repetition {
        Repetition::Rounds(rounds) => (rounds, Duration::ZERO),
        Repetition::Time(time) => (1, time),
    };
    let until = Instant::now() + time;
    loop {
        scenario.run(testbed, rounds).await?;
        if Instant::now() >= until {
            break;
        }
    }
    for _ in 0..EXTRA_ROUNDS_MAX {
        if scenario.doubt(testbed).is_some() {
            scenario.run(testbed, 1).await?;
        }
    }
    let recovered_us = testbed.faults.last().map_or(0, |it| it.until_us);
    sleep(TIME_WITHOUT_FAULTS).await;
    let progress = testbed.patience.progress;
    let idle = activity::wait_for_clients(load, testbed.counters, recovered_us, progress).await;
    testbed.doubts.extend(idle);
    let unobserved = scenario.doubt(testbed);
    testbed.doubts.extend(unobserved);
    testbed.ensure_no_bystander()
}
