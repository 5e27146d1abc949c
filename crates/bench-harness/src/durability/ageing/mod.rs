//! The `ageing` scenario: overwrites small disks many times while brokers fail, so that retention,
//! compaction, tiering, garbage collection and space accounting all work on old data.
//!
//! Each workload in `topics` has a `writer` and a `reader`. Each partition has a `ledger`, which is
//! both the model and the checker. At the end, all brokers are restarted. Each broker in turn
//! becomes the leader of all partitions and is read completely, and every partition is written once
//! more. [`crate::checker`] is not used, because it needs a history of every record and
//! does not model retention or DeleteRecords.

mod admin;
mod content;
mod ledger;
#[cfg(test)]
mod ledger_tests;
mod reader;
mod state;
mod topics;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use drave_client::Cluster;
use futures_util::future::{join_all, try_join_all};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::state::State;
use self::topics::{STEADY, STEADY_PARTITIONS};
use self::writer::Writer;
use super::brokers::{BROKERS, Brokers};
use super::clock::Clock;
use super::driver::Driver;
use super::outcome::ScenarioOutcome;
use super::producers::Counters;
use super::scenario::Scenario;
use super::testbed::Testbed;
use super::waiting::Patience;
use crate::checker::FindingKind;
use crate::history::History;
use crate::poison::Unpoisoned;

/// A request that has not succeeded after this time is a permanent stall. Every fault is shorter.
const STALL_LIMIT: Duration = Duration::from_secs(120);

/// Size of the `ageing` scenario.
#[derive(Clone, Copy, Debug)]
pub struct Ageing {
    /// How long records are written and faults are injected.
    pub duration: Duration,
    /// Capacity of each broker's disk.
    pub disk_bytes: u64,
    /// Write rate of all untiered topics together; each broker stores all of it.
    pub bytes_per_second: u64,
    /// Whether all topics are backed up, and tiered topics add up to 25% to the write rate.
    pub remote_storage: bool,
}

impl Ageing {
    /// Runs the scenario on a new cluster. Fails if its topics can't be created. The history has
    /// the faults, and the writes from which the availability is measured.
    pub(super) async fn run(
        &self,
        brokers: &mut Brokers,
        seed: u64,
        patience: Patience<'_>,
    ) -> anyhow::Result<ScenarioOutcome> {
        let progress = patience.progress;
        let cluster = Cluster::with_retry_timeout(&brokers.bootstrap(), "drave-bench", STALL_LIMIT);
        let state = Arc::new(State {
            clock: Clock::start(),
            counters: Arc::new(Counters::new(STEADY_PARTITIONS)),
            results: Default::default(),
        });
        let mut rng = StdRng::seed_from_u64(seed);
        let writers = topics::workloads(self).into_iter().map(|workload| {
            let rng = StdRng::from_rng(&mut rng);
            Writer::create(state.clone(), cluster.with_own_connections(), workload, rng)
        });
        let writers = try_join_all(writers).await?;
        brokers.sync_disks()?;
        progress.scenario(&Scenario::Ageing.name(), &state.counters);
        let (driver, clock, counters) = (Driver::Local(brokers), state.clock, &state.counters);
        let mut testbed = Testbed::new(driver, cluster, STEADY, clock, rng, patience, counters);
        let (writers, stopped_us) = self.age(&mut testbed, &state, writers).await?;
        progress.fault("reading every replica");
        if let Err(error) = verify(&mut testbed, &state, writers).await {
            state.stalled("the restart of all brokers", &error);
        }
        progress.fault("");
        self.conclude(testbed, &state, stopped_us)
    }

    /// Runs the workloads and injects faults until the time is over or a request has stalled.
    /// Returns the writers, each with whether it is still healthy, and the time of the stop signal.
    async fn age(
        &self,
        testbed: &mut Testbed<'_>,
        state: &Arc<State>,
        writers: Vec<Writer>,
    ) -> anyhow::Result<(Vec<(Writer, bool)>, u64)> {
        let (stop, stopped) = watch::channel(false);
        let (mut writing, mut reading) = (JoinSet::new(), JoinSet::new());
        for mut writer in writers {
            let (state, stopped) = (state.clone(), stopped.clone());
            let cluster = testbed.cluster.with_own_connections();
            reading.spawn(reader::audit(state.clone(), cluster, writer.watch_topic()));
            writing.spawn(async move {
                let result = writer.run(stopped).await;
                let works = report_writer(&state, &writer, result);
                (writer, works)
            });
        }
        let deadline = Instant::now() + self.duration;
        loop {
            testbed.pause(3_000, 8_000).await;
            if Instant::now() >= deadline || state.results.lock().unpoisoned().has_stalled {
                break;
            }
            if let Err(error) = inject_fault(testbed, state).await {
                let fault = testbed.faults.last().map_or("", |fault| &fault.name);
                state.stalled(&format!("the recovery from \"{fault}\""), &error);
            }
        }
        let stopped_us = state.clock.now_us();
        stop.send_replace(true);
        let mut writers = Vec::new();
        while !writing.is_empty() {
            restart_exited(testbed, state)?;
            tokio::select! {
                Some(writer) = writing.join_next() => writers.push(writer.context("a writer task failed")?),
                () = sleep(Duration::from_secs(5)) => {}
            }
        }
        reading.abort_all();
        while let Some(ended) = reading.join_next().await {
            if let Err(error) = ended
                && error.is_panic()
            {
                return Err(error).context("a reader task failed");
            }
        }
        Ok((writers, stopped_us))
    }

    fn conclude(
        &self,
        mut testbed: Testbed<'_>,
        state: &State,
        stopped_us: u64,
    ) -> anyhow::Result<ScenarioOutcome> {
        report_exited(testbed.local()?, state);
        let mut results = std::mem::take(&mut *state.results.lock().unpoisoned());
        for ledger in results.topics.iter().flat_map(|topic| &topic.ledgers) {
            ledger
                .lock()
                .unpoisoned()
                .check_log_starts(&mut results.findings);
        }
        let mut counts = results.counts;
        counts.given_up = counts.sent - counts.acknowledged;
        let mut notes = std::mem::take(&mut testbed.notes);
        for id in testbed.local()?.ids() {
            let written = testbed.local()?.disk(id)?.stats().bytes_written;
            let (mib, times) = (
                self.disk_bytes >> 20,
                written as f64 / self.disk_bytes as f64,
            );
            notes.push(format!(
                "broker {id} wrote {times:.1} times its disk capacity of {mib} MiB"
            ));
        }
        notes.push(format!(
            "{} config changes, {} DeleteRecords requests, {} deleted topics",
            results.config_changes, results.record_deletions, results.topic_deletions
        ));
        for (workload, records) in results.remote_reads {
            notes.push(format!(
                "{workload}: {records} records were read from remote storage"
            ));
        }
        let history = History {
            partitions: STEADY_PARTITIONS,
            writes: results.steady_writes,
            faults: testbed.faults,
            stopped_us,
            ..History::default()
        };
        Ok(ScenarioOutcome {
            history,
            verdict: Some(results.findings.verdict(counts)),
            notes,
            ..ScenarioOutcome::default()
        })
    }
}

/// Injects one fault, and waits until all replicas of all topics are in sync again.
async fn inject_fault(testbed: &mut Testbed<'_>, state: &State) -> anyhow::Result<()> {
    if restart_exited(testbed, state)? {
        testbed.wait_ready().await?;
    }
    Scenario::Ageing.run(testbed, 1).await?;
    testbed.wait_topics_in_sync(|_| true).await
}

/// Restarts all brokers, reads every replica, and writes to every partition once more.
async fn verify(
    testbed: &mut Testbed<'_>,
    state: &State,
    mut writers: Vec<(Writer, bool)>,
) -> anyhow::Result<()> {
    let exited = report_exited(testbed.local()?, state);
    for id in testbed.local()?.ids() {
        if !exited.contains(&id)
            && let Err(error) = testbed.local()?.stop(id).await
        {
            testbed.notes.push(format!("{error:#}"));
        }
    }
    for id in testbed.local()?.ids() {
        testbed.local()?.start_process(id)?;
    }
    testbed.wait_ready().await?;
    for broker in 1..=BROKERS as i32 {
        let reads = writers.iter().map(async |(writer, _)| {
            let cluster = testbed.cluster.with_own_connections();
            reader::read_replica(state, &cluster, &writer.topic(), broker).await;
        });
        join_all(reads).await;
    }
    let working = writers.iter_mut().filter(|(_, works)| *works);
    let writes = working.map(async |(writer, _)| {
        let result = writer.write().await;
        report_writer(state, writer, result);
    });
    join_all(writes).await;
    Ok(())
}

/// Reports a writer if it has failed. Returns whether it is still healthy.
fn report_writer(state: &State, writer: &Writer, result: anyhow::Result<()>) -> bool {
    let report = |error: &_| state.stalled(&format!("topic {}", writer.topic().name), error);
    result.inspect_err(report).is_ok()
}

/// Reports the brokers that have exited without a fault, and returns their ids.
fn report_exited(brokers: &mut Brokers, state: &State) -> Vec<u32> {
    let mut exited = Vec::new();
    for id in brokers.ids() {
        if let Some(why) = brokers.exit_reason(id) {
            let sample = || format!("broker {id}, {why}");
            state.violation(FindingKind::BrokerExited, sample);
            exited.push(id);
        }
    }
    exited
}

/// Reports and restarts the brokers that have exited without a fault. Returns whether any broker
/// has exited.
fn restart_exited(testbed: &mut Testbed<'_>, state: &State) -> anyhow::Result<bool> {
    let exited = report_exited(testbed.local()?, state);
    for id in &exited {
        testbed.local()?.start_process(*id)?;
    }
    Ok(!exited.is_empty())
}
