//! Runs the benchmark against an existing cluster, of any implementation. The user's command
//! injects the faults.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use crate::history::Fault;
use anyhow::{Context, ensure};
use futures_util::future::LocalBoxFuture;
use kafka_protocol::messages::DeleteTopicsRequest;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::clients::{Clients, Load};
use super::clock::Clock;
use super::producers::Counters;
use super::progress::Progress;
use super::runner::{ScenarioOutcome, TIME_WITHOUT_FAULTS, expected_ends};
use super::share_consumers::ShareGroup;
use super::testbed::wait_in_sync;
use super::topics::create_topic;
use super::{committers, consumers};
use drave_client::{Cluster, topic_name};

/// Time limit for the user's command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);
/// Time between the two calls of the command, which begin and end a fault.
const FAULT: Duration = Duration::from_secs(10);

/// An existing cluster and how to test it.
pub struct ExistingCluster {
    /// Bootstrap addresses, `HOST:PORT` separated by commas.
    pub bootstrap: String,
    /// Run with `sh -c` at the beginning and at the end of each fault. `None`: no faults.
    pub on_fault: Option<String>,
    /// Load during the whole test.
    pub load: Load,
    /// Number of faults.
    pub rounds: u32,
}

impl ExistingCluster {
    /// Tests the cluster with a new topic, which is deleted afterwards.
    pub fn run<'a>(
        &'a self,
        progress: &'a Progress,
    ) -> LocalBoxFuture<'a, anyhow::Result<ScenarioOutcome>> {
        Box::pin(self.run_on_new_topic(progress))
    }

    async fn run_on_new_topic(&self, progress: &Progress) -> anyhow::Result<ScenarioOutcome> {
        let cluster = || Cluster::new(&self.bootstrap, "drave-bench");
        let admin = cluster();
        let known = admin.metadata(Some(&[]), false).await?;
        let brokers = known.brokers.len();
        let replicas = brokers.min(3) as u32;
        let topic = format!("drave-durability-{}", uuid::Uuid::new_v4().simple());
        let configs = self.load.topic_configs();
        create_topic(&admin, &topic, self.load.partitions, replicas, configs).await?;
        let outcome = self.test(&topic, brokers, &cluster, progress).await;
        let by_name = DeleteTopicState::default().with_name(Some(topic_name(&topic)));
        let request = DeleteTopicsRequest::default()
            .with_topics(vec![by_name])
            .with_topic_names(vec![topic_name(&topic)])
            .with_timeout_ms(30_000);
        let deleted = admin.call(&request).await;
        let mut outcome = outcome?;
        if let Err(error) = deleted {
            let note = format!("topic {topic} could not be deleted: {error}");
            outcome.notes.push(note);
        }
        Ok(outcome)
    }

    async fn test(
        &self,
        topic: &str,
        brokers: usize,
        cluster: &dyn Fn() -> Cluster,
        progress: &Progress,
    ) -> anyhow::Result<ScenarioOutcome> {
        let (load, note) = self.load.prepare(topic, &cluster()).await?;
        let mut notes: Vec<String> = note.into_iter().collect();
        let share_group =
            ShareGroup::prepare(&cluster(), topic, load.share_consumers, &mut notes).await?;
        committers::prepare(&cluster(), topic).await?;
        let clock = Clock::start();
        let counters = Arc::new(Counters::new(self.load.partitions));
        progress.scenario("given", &counters);
        let clients = Clients::start(
            &load,
            share_group,
            topic,
            brokers,
            cluster,
            clock,
            &counters,
        );
        let mut history = self.load.history();
        let admin = cluster();
        sleep(TIME_WITHOUT_FAULTS).await;
        for round in 1..=self.rounds {
            let Some(command) = &self.on_fault else {
                sleep(FAULT).await;
                break;
            };
            let name = format!("fault {round}");
            progress.fault(&name);
            let from_us = clock.now_us();
            self.run_command(command, round, "begin", topic).await?;
            sleep(FAULT).await;
            self.run_command(command, round, "end", topic).await?;
            if let Err(error) = wait_in_sync(&admin, topic).await {
                notes.push(format!("after {name}: {error:#}"));
            }
            let until_us = clock.now_us();
            history.faults.push(Fault {
                name,
                from_us,
                until_us,
            });
            progress.fault("");
            sleep(TIME_WITHOUT_FAULTS).await;
        }
        clients.stop(clock, &mut history, &mut notes).await?;
        history.shares.had_time = true;
        history.shares.has_approximate_counts = true;
        progress.fault("reading all records back");
        history.finals =
            consumers::read_back(&admin, topic, "the cluster", None, &expected_ends(&history))
                .await;
        Ok(ScenarioOutcome {
            verdict: None,
            history,
            notes,
            broken_off: None,
        })
    }

    async fn run_command(
        &self,
        command: &str,
        round: u32,
        phase: &str,
        topic: &str,
    ) -> anyhow::Result<()> {
        let mut process = Command::new("sh")
            .args(["-c", command])
            .env("DRAVE_FAULT", phase)
            .env("DRAVE_ROUND", round.to_string())
            .env("DRAVE_TOPIC", topic)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .context("cannot run sh")?;
        let ended = timeout(COMMAND_TIMEOUT, process.wait()).await;
        let status = ended.with_context(|| format!("`{command}` timed out"))??;
        ensure!(status.success(), "`{command}` failed with {status}");
        Ok(())
    }
}
