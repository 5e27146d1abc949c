//! Checks exactly-once processing end to end. Applications copy an input topic to an output topic
//! while brokers and applications are killed alternately. At the end, the output must contain each
//! input record exactly once.

mod application;

use std::collections::HashMap;
use std::ffi::OsString;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::LocalBoxFuture;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::brokers::{BROKERS, Brokers, FaultInjection};
use super::final_reads::read_once;
use super::implementation::Implementation;
use super::testbed::wait_in_sync;
use super::topics::create_topic;
use crate::poison::Unpoisoned;
use crate::record::{self, RecordId};
use drave_client::{
    BatchReport, Cluster, LATEST, Producer, ProducerConfig, list_offsets, stable_offsets,
};

pub use application::Application;

const FROM: &str = "input";
const TO: &str = "output";
const PARTITIONS: u32 = 6;
const APPLICATIONS: u32 = 2;
const VALUE_BYTES: usize = 100;
/// Time limit for copying the last records after the last kill.
const END_TIMEOUT: Duration = Duration::from_secs(180);
const TICK: Duration = Duration::from_millis(20);

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Chaos {
    /// Duration of the phase in which processes are killed.
    pub time: Duration,
    /// Records per second.
    pub rate: u32,
    /// Seed for the order and the pauses of the kills.
    pub seed: u64,
}

/// The result of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChaosOutcome {
    /// Number of kills of brokers.
    pub brokers_killed: u32,
    /// Number of kills of applications.
    pub applications_killed: u32,
    /// Records that were acknowledged to the producer of the input.
    pub acknowledged: u64,
    /// Acknowledged records that the input topic lacks.
    pub lost: u64,
    /// Records of the input topic.
    pub input: u64,
    /// Records of the input that the output lacks.
    pub missing: u64,
    /// Records that appear in the output more than once.
    pub repeated: u64,
    /// Records of the output that the input lacks.
    pub unknown: u64,
}

impl ChaosOutcome {
    /// Whether the output has each record of the input exactly once.
    pub fn is_exactly_once(&self) -> bool {
        self.input > 0 && self.lost + self.missing + self.repeated + self.unknown == 0
    }
}

/// The processes of the application. Dropping this kills them.
struct Applications {
    /// Program and arguments of each instance.
    commands: Vec<Vec<OsString>>,
    children: Vec<Child>,
}

impl Applications {
    /// Starts the instances. `command` returns an instance's program and arguments.
    fn start(
        command: impl Fn(Application) -> Vec<OsString>,
        bootstrap: &str,
    ) -> anyhow::Result<Self> {
        let application = |number| Application {
            bootstrap: bootstrap.to_owned(),
            from: FROM.to_owned(),
            to: TO.to_owned(),
            number,
        };
        let commands: Vec<_> = (0..APPLICATIONS)
            .map(|it| command(application(it)))
            .collect();
        let mut all = Applications {
            commands,
            children: Vec::new(),
        };
        for number in 0..all.commands.len() {
            let child = all.spawn(number)?;
            all.children.push(child);
        }
        Ok(all)
    }

    fn spawn(&self, number: usize) -> anyhow::Result<Child> {
        let (program, arguments) = self.commands[number]
            .split_first()
            .context("the application's command line is empty")?;
        let mut command = Command::new(program);
        command
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command.spawn().context("cannot start an application")
    }

    fn kill(&mut self, number: usize) {
        let child = &mut self.children[number];
        // Fails if the process has already exited.
        child.kill().ok();
        child.wait().ok();
    }
}

impl Drop for Applications {
    fn drop(&mut self) {
        (0..self.children.len()).for_each(|number| self.kill(number));
    }
}

impl Chaos {
    /// Runs brokers with data below `folder`. `command` returns an application's command line.
    pub fn run<'a>(
        &'a self,
        folder: &'a Path,
        command: &'a dyn Fn(Application) -> Vec<OsString>,
    ) -> LocalBoxFuture<'a, anyhow::Result<ChaosOutcome>> {
        Box::pin(self.run_with_kills(folder, command))
    }

    async fn run_with_kills(
        &self,
        folder: &Path,
        command: &dyn Fn(Application) -> Vec<OsString>,
    ) -> anyhow::Result<ChaosOutcome> {
        let no_faults = FaultInjection::default();
        let drave = Implementation::Drave { program: None };
        let mut brokers = Brokers::start(&drave, folder, no_faults).await?;
        let bootstrap = brokers.bootstrap();
        let cluster = Cluster::new(&bootstrap, "drave-chaos");
        for topic in [FROM, TO] {
            create_topic(&cluster, topic, PARTITIONS, BROKERS, &[]).await?;
        }
        let stop = watch::Sender::new(false);
        let input = tokio::spawn(write(cluster.clone(), self.rate, stop.subscribe()));
        let mut applications = Applications::start(command, &bootstrap)?;
        let mut outcome = ChaosOutcome::default();
        self.kill_by_turns(&mut brokers, &mut applications, &mut outcome)
            .await?;
        stop.send_replace(true);
        let acknowledged = input.await?.context("cannot produce to the input topic")?;
        for topic in [FROM, TO] {
            wait_in_sync(&cluster, topic).await?;
        }
        wait_copied(&cluster).await?;
        drop(applications);
        let (input, output) = (read(&cluster, FROM).await?, read(&cluster, TO).await?);
        outcome.acknowledged = acknowledged.len() as u64;
        let count = |found: usize| found as u64;
        outcome.lost = count(
            acknowledged
                .iter()
                .filter(|id| !input.contains_key(id))
                .count(),
        );
        outcome.input = count(input.len());
        outcome.missing = count(input.keys().filter(|id| !output.contains_key(id)).count());
        outcome.repeated = count(output.values().filter(|times| **times > 1).count());
        outcome.unknown = count(output.keys().filter(|id| !input.contains_key(id)).count());
        Ok(outcome)
    }

    /// Kills brokers and applications alternately. Each broker restarts before the next one is
    /// killed.
    async fn kill_by_turns(
        &self,
        brokers: &mut Brokers,
        applications: &mut Applications,
        outcome: &mut ChaosOutcome,
    ) -> anyhow::Result<()> {
        let mut rng = StdRng::seed_from_u64(self.seed);
        let until = Instant::now() + self.time;
        while Instant::now() < until {
            pause(&mut rng).await;
            let id = rng.random_range(1..=BROKERS);
            brokers.kill(id);
            outcome.brokers_killed += 1;
            pause(&mut rng).await;
            let number = rng.random_range(0..applications.children.len());
            applications.kill(number);
            outcome.applications_killed += 1;
            brokers.start_process(id)?;
            applications.children[number] = applications.spawn(number)?;
            brokers.wait_ready().await?;
        }
        Ok(())
    }
}

async fn pause(rng: &mut StdRng) {
    sleep(Duration::from_millis(rng.random_range(500..3_000))).await;
}

/// Writes the input until the stop signal. Returns the acknowledged records.
async fn write(
    cluster: Cluster,
    rate: u32,
    stop: watch::Receiver<bool>,
) -> anyhow::Result<Vec<RecordId>> {
    let reports: Arc<Mutex<Vec<BatchReport>>> = Arc::default();
    let collected = reports.clone();
    let config = ProducerConfig {
        delivery_timeout: END_TIMEOUT,
        ..ProducerConfig::default()
    };
    let report = move |report| collected.lock().unpoisoned().push(report);
    let producer = Producer::new(cluster, FROM, config, report).await?;
    let began = Instant::now();
    let mut sent: Vec<Vec<RecordId>> = vec![Vec::new(); PARTITIONS as usize];
    let mut sequence = 0;
    while !*stop.borrow() {
        sleep(TICK).await;
        let due = (began.elapsed().as_secs_f64() * f64::from(rate)) as u64;
        while sequence < due {
            let id = RecordId::new(0, sequence);
            let partition = sequence as usize % sent.len();
            producer
                .send(partition, None, Some(&record::encode(id, VALUE_BYTES)))
                .await?;
            sent[partition].push(id);
            sequence += 1;
        }
    }
    producer.flush().await?;
    let mut acknowledged = Vec::new();
    for report in reports.lock().unpoisoned().iter() {
        let first = report.first as usize;
        if report.outcome.is_ok() {
            let of = &sent[report.partition as usize];
            acknowledged.extend(&of[first..first + report.appended_at.len()]);
        }
    }
    Ok(acknowledged)
}

/// Waits until the group has committed the end of the input.
async fn wait_copied(cluster: &Cluster) -> anyhow::Result<()> {
    let deadline = Instant::now() + END_TIMEOUT;
    let partitions: Vec<i32> = (0..PARTITIONS as i32).collect();
    loop {
        let ends = list_offsets(cluster, FROM, LATEST).await?;
        let committed = stable_offsets(cluster, FROM, FROM, &partitions).await?;
        if ends == committed {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "the applications did not process all input in time: committed offsets {committed:?}, \
             log end offsets {ends:?}"
        );
        sleep(Duration::from_millis(200)).await;
    }
}

/// Number of copies of each record in a topic.
async fn read(cluster: &Cluster, topic: &str) -> anyhow::Result<HashMap<RecordId, u32>> {
    let mut found = HashMap::new();
    for read in read_once(
        cluster,
        topic,
        "the cluster",
        None,
        &[0; PARTITIONS as usize],
    )
    .await
    {
        let seen = read.seen.map_err(anyhow::Error::msg);
        for seen in seen.with_context(|| format!("{topic}-{}", read.partition))? {
            let id = seen.record.map_err(anyhow::Error::msg)?;
            *found.entry(id).or_default() += 1;
        }
    }
    Ok(found)
}
