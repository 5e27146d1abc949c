//! Repeats a scenario on one cluster for a given time.
//!
//! The time is divided into *periods*. Each has its own topic and history, which are checked and
//! dropped at its end, so that neither the benchmark's memory nor the brokers' disks fill up. A
//! record is therefore exposed only to the faults of its own period.

use std::path::Path;
use std::time::Duration;

use drave_client::Cluster;
use futures_util::future::LocalBoxFuture;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::admins;
use super::brokers::Brokers;
use super::deployment::Deployment;
use super::driver::Driver;
use super::outcome::ScenarioOutcome;
use super::progress::Progress;
use super::runner::{Attempt, LocalCluster, Repetition, Runner};
use super::scenario::Scenario;

/// The time of the faults in a period. Its last round is completed, and the final reads follow.
const PERIOD: Duration = Duration::from_secs(120);

/// The periods of a run.
pub struct Periods<'a> {
    runner: &'a Runner,
    scenario: Scenario,
    cluster: TestedCluster<'a>,
    until: Instant,
    /// Chooses the seed of each period.
    seeds: StdRng,
    finished: u32,
}

enum TestedCluster<'a> {
    Local(Box<Brokers>),
    Deployed(&'a Deployment),
}

impl<'a> Periods<'a> {
    /// Starts a cluster below `folder`.
    pub fn local(
        runner: &'a Runner,
        scenario: Scenario,
        duration: Duration,
        local: &'a LocalCluster,
        folder: &'a Path,
    ) -> LocalBoxFuture<'a, anyhow::Result<Periods<'a>>> {
        Box::pin(async move {
            let brokers = runner.start_brokers(scenario, local, folder).await?;
            let cluster = TestedCluster::Local(Box::new(brokers));
            Ok(Periods::new(runner, scenario, duration, cluster))
        })
    }

    /// [`Deployment::clean_up`] must follow the last period, even if it was cancelled.
    pub fn deployed(
        runner: &'a Runner,
        scenario: Scenario,
        duration: Duration,
        deployment: &'a Deployment,
    ) -> Periods<'a> {
        let cluster = TestedCluster::Deployed(deployment);
        Periods::new(runner, scenario, duration, cluster)
    }

    fn new(
        runner: &'a Runner,
        scenario: Scenario,
        duration: Duration,
        cluster: TestedCluster<'a>,
    ) -> Periods<'a> {
        Periods {
            runner,
            scenario,
            cluster,
            until: Instant::now() + duration,
            seeds: StdRng::seed_from_u64(runner.seed),
            finished: 0,
        }
    }

    /// The name of the next period; `None` once the time is up.
    pub fn next_name(&self) -> Option<String> {
        let has_time = self.finished == 0 || Instant::now() < self.until;
        has_time.then(|| self.name())
    }

    fn name(&self) -> String {
        format!("{}-{}", self.scenario.name(), self.finished + 1)
    }

    /// Runs the next period. No further period may follow one that has not passed.
    pub fn run_next<'b>(
        &'b mut self,
        progress: &'b Progress,
    ) -> LocalBoxFuture<'b, anyhow::Result<ScenarioOutcome>> {
        Box::pin(async move {
            let remaining = self.until.saturating_duration_since(Instant::now());
            let attempt = Attempt {
                scenario: self.scenario,
                name: self.name(),
                seed: self.seeds.random(),
                repetition: Repetition::Time(remaining.min(PERIOD)),
            };
            self.finished += 1;
            let brokers = match &mut self.cluster {
                TestedCluster::Local(brokers) => brokers,
                TestedCluster::Deployed(deployment) => {
                    return self.runner.run_on(deployment, &attempt, progress).await;
                }
            };
            let cluster = Cluster::new(&brokers.bootstrap(), "drave-bench");
            let topic = &attempt.name;
            let driver = Driver::Local(brokers);
            let outcome = self
                .runner
                .run(&attempt, driver, &cluster, topic, progress)
                .await?;
            if outcome.broken_off.is_none() {
                // A topic that remains only takes space.
                admins::remove(&cluster, topic).await.ok();
            }
            Ok(outcome)
        })
    }
}
