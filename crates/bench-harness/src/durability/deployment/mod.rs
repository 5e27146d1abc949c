//! A cluster that the user has deployed, and that can hold real data. The benchmark injects a
//! fault only while it is healthy, repairs every fault, and deletes only what it has created.

mod calls;
mod program;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, anyhow, bail};
use drave_client::{ClientError, Cluster, delete_group};
use futures_util::future::{LocalBoxFuture, join_all, try_join_all};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

pub use self::calls::shell_word;
use self::calls::{Call, OpenFaults, RETRY_PAUSE};
pub use self::program::Program;
use super::producers::Counters;
use super::progress::Progress;
use super::verb::Verb;
use super::waiting::Patience;
use super::{admins, committers, share_consumers, transformers};
use crate::history::System;

/// The prefix of the benchmark's topics, groups and transactional ids.
const PREFIX: &str = "drave-durability-";
/// Time limit for the command of `--on-fault`.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for the recovery after a scenario was aborted.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for deleting a group. The session of a crashed member lasts 45 s by default.
const GROUP_TIMEOUT: Duration = Duration::from_secs(50);
/// A scenario may write one in this many of the free bytes of the fullest disk.
const FREE_SPACE_SHARE: u64 = 10;
/// An estimate of the bytes that a record takes on a disk in addition to its value.
const RECORD_OVERHEAD_BYTES: u64 = 200;

/// A longer stall of this process would look like an outage of the cluster.
const STALL_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
#[error("the benchmark's own process was stopped or starved")]
pub(super) struct Stalled;

#[derive(Debug, thiserror::Error)]
#[error("all brokers have lost their data, and belong to a new cluster")]
pub(super) struct Replaced;

/// Who injects the faults.
pub enum Faults {
    /// A driver runs the scenarios.
    Driver(Program),
    /// A shell command begins and ends each fault.
    Command(String),
    /// The user does.
    ByHand,
}

/// Fails with the reasons unless the whole cluster is healthy.
pub type HealthCheck = Box<dyn Fn() -> LocalBoxFuture<'static, anyhow::Result<()>>>;

/// The syncs of a broker since it started.
#[derive(Clone, Copy, Debug)]
pub struct SyncTotals {
    /// Number of syncs.
    pub count: f64,
    /// Their total duration.
    pub seconds: f64,
}

/// Returns the totals of the brokers that report them, by broker id.
pub type SyncProbe = Box<dyn Fn() -> LocalBoxFuture<'static, BTreeMap<u32, SyncTotals>>>;

/// A deployed cluster of any implementation.
pub struct Deployment {
    pub(super) system: System,
    pub(super) cluster: Cluster,
    /// The id and the advertised address of each broker.
    pub(super) brokers: Vec<(u32, String)>,
    pub(super) faults: Faults,
    pub(super) open_faults: OpenFaults,
    health: HealthCheck,
    /// `None` once the sync times are measured.
    sync_probe: RefCell<Option<SyncProbe>>,
    /// The free space of the fullest disk before the run.
    free_bytes: u64,
    /// The prefix of this run's names.
    prefix: String,
    /// The topic of each scenario so far, until its cleanup has succeeded.
    topics: RefCell<Vec<String>>,
    interrupted: watch::Sender<bool>,
}

impl Deployment {
    /// Describes a cluster. Changes nothing.
    pub fn new(
        system: System,
        cluster: Cluster,
        brokers: Vec<(u32, String)>,
        faults: Faults,
        health: HealthCheck,
        sync_probe: SyncProbe,
        free_bytes: u64,
    ) -> Deployment {
        Deployment {
            system,
            cluster,
            brokers,
            faults,
            open_faults: OpenFaults::default(),
            health,
            sync_probe: RefCell::new(Some(sync_probe)),
            free_bytes,
            prefix: prefix(rand::random()),
            topics: RefCell::default(),
            interrupted: watch::Sender::new(false),
        }
    }

    /// Fails if another run may be injecting faults. Two runs could stop a majority together.
    pub async fn ensure_alone(&self) -> anyhow::Result<()> {
        let metadata = self.cluster.metadata_with_retry(None).await?;
        let mut prefixes = metadata.topics.iter().filter_map(|topic| {
            let (run, _) = topic.name.as_ref()?.strip_prefix(PREFIX)?.split_once('-')?;
            Some(prefix(
                u64::from_str_radix(run, 16)
                    .ok()
                    .filter(|_| run.len() == 16)?,
            ))
        });
        match (prefixes.find(|it| *it != self.prefix), &self.faults) {
            (Some(other), Faults::Driver(_)) => bail!(
                "another run of the benchmark has topics in this cluster; if it has ended, run \
                 `drave topic delete '{other}*'` with this cluster's connection options, and \
                 delete the groups with that prefix"
            ),
            _ => Ok(()),
        }
    }

    /// Returns the name for the topic of a new scenario.
    pub(super) fn new_topic(&self) -> String {
        let mut topics = self.topics.borrow_mut();
        let topic = format!("{}{}", self.prefix, topics.len() + 1);
        topics.push(topic.clone());
        topic
    }

    /// Describes the brokers' sync times during `load`. Only the first call measures them.
    pub(super) async fn measure_syncs(&self, load: impl Future<Output = ()>) -> Option<String> {
        let Some(probe) = self.sync_probe.take() else {
            load.await;
            return None;
        };
        let before = probe().await;
        load.await;
        let mut times = Vec::new();
        for (id, after) in probe().await {
            if let Some(before) = before.get(&id)
                && after.count > before.count
            {
                let count = after.count - before.count;
                let mean_ms = 1e3 * (after.seconds - before.seconds) / count;
                times.push(format!("broker {id}: {mean_ms:.2} ms in {count} syncs"));
            }
        }
        (!times.is_empty()).then(|| times.join("; "))
    }

    pub(super) async fn wait_healthy(&self, patience: Patience<'_>) -> anyhow::Result<()> {
        let wait = patience.begin(POLL_INTERVAL);
        while let Err(error) = (self.health)().await {
            if is_other_cluster(error.downcast_ref()) && self.is_replaced().await {
                bail!(Replaced);
            }
            wait.pause(&format!("{error:#}")).await?;
        }
        self.open_faults.recovered();
        Ok(())
    }

    /// The reason why this fault cannot be injected into every broker, if any.
    pub(super) fn refusal(&self, verb: Verb) -> Option<String> {
        match &self.faults {
            Faults::Driver(program) => program.refusal(verb),
            Faults::Command(_) | Faults::ByHand => Some("it needs --driver".to_owned()),
        }
    }

    async fn is_replaced(&self) -> bool {
        let attempts = join_all(self.brokers.iter().map(|it| self.cluster.connection(&it.1))).await;
        attempts
            .iter()
            .all(|it| is_other_cluster(it.as_ref().err()))
    }

    /// Whether a fault may close the connections of the broker's clients.
    pub(super) fn closes_connections(&self, verb: Verb) -> bool {
        match verb {
            Verb::Kill | Verb::Stop | Verb::Reset => true,
            Verb::Isolate => matches!(&self.faults, Faults::Driver(it) if it.isolates_clients()),
            Verb::Pause | Verb::Cut { .. } | Verb::Mute => false,
        }
    }

    pub(super) async fn inject(&self, verb: Verb, ids: &[u32]) -> anyhow::Result<()> {
        #[expect(
            clippy::disallowed_methods,
            reason = "other machines compare it with their clocks"
        )]
        let now = UNIX_EPOCH.elapsed()?.as_secs();
        let calls = ids.iter().map(async |id| {
            let mut calls = self.calls(verb, *id)?;
            calls[0]
                .variables
                .extend((ids.len() > 1).then(|| ("DRIVER_TIME", now.to_string())));
            let result = self.open_faults.inject(calls).await;
            result.with_context(|| format!("the driver could not {} broker {id}", verb.names()[0]))
        });
        try_join_all(calls).await.map(drop)
    }

    /// Repeats a failed repair, because a machine that is booting is unreachable.
    pub(super) async fn repair(
        &self,
        verb: Verb,
        ids: &[u32],
        patience: Patience<'_>,
    ) -> anyhow::Result<()> {
        let [_, name] = verb.names();
        let calls = ids.iter().map(async |id| {
            let [_, repair] = self.calls(verb, *id)?;
            let wait = patience.begin(RETRY_PAUSE);
            let running = format!("the driver's `{name}` of broker {id} has not returned");
            while let Err(error) = wait
                .show(&running, self.open_faults.run(repair.clone()))
                .await
            {
                let failure = format!("the driver could not {name} broker {id}: {error:#}");
                wait.pause(&failure).await?;
            }
            anyhow::Ok(())
        });
        try_join_all(calls).await.map(drop)
    }

    fn calls(&self, verb: Verb, id: u32) -> anyhow::Result<[Call; 2]> {
        match &self.faults {
            Faults::Driver(program) => program.calls(verb, id),
            Faults::Command(_) | Faults::ByHand => bail!("there is no driver"),
        }
    }

    /// Begins a fault with the user's shell command, and ends it after `meanwhile`.
    pub(super) async fn run_command(
        &self,
        command: &str,
        round: usize,
        topic: &str,
        meanwhile: impl Future<Output = ()>,
    ) -> anyhow::Result<()> {
        let call = |phase: &str| Call {
            variables: vec![
                ("DRAVE_FAULT", phase.to_owned()),
                ("DRAVE_ROUND", round.to_string()),
                ("DRAVE_TOPIC", topic.to_owned()),
            ],
            words: ["sh", "-c", command].map(String::from).to_vec(),
            has_terminal: true,
            timeout: COMMAND_TIMEOUT,
        };
        let begun = self.open_faults.inject(["begin", "end"].map(call)).await;
        // The errors enter the report, and the command can contain a password.
        begun.context("the command of --on-fault could not begin the fault")?;
        meanwhile.await;
        let ended = self.open_faults.run(call("end")).await;
        ended.context("the command of --on-fault could not end the fault")
    }

    /// Makes the current scenario repair its fault and end.
    pub fn interrupt(&self) {
        self.interrupted.send_replace(true);
    }

    /// Resolves after [`Deployment::interrupt`].
    pub async fn interrupted(&self) {
        self.interrupted.subscribe().wait_for(|it| *it).await.ok();
    }

    /// Resolves with the reason once a scenario must end early.
    pub(super) async fn aborted(&self, counters: &Counters, value_bytes: usize) -> anyhow::Error {
        let record_bytes = value_bytes as u64 + RECORD_OVERHEAD_BYTES;
        let records_max = self.free_bytes / FREE_SPACE_SHARE / record_bytes;
        while counters.acknowledged.load(Ordering::Relaxed) < records_max {
            let slept = Instant::now();
            tokio::select! {
                () = self.interrupted() => return anyhow!("interrupted"),
                () = sleep(POLL_INTERVAL / 10) => {}
            }
            if slept.elapsed() > STALL_MAX {
                return Stalled.into();
            }
        }
        anyhow!("the load has used a tenth of the free space of a disk: lower --rate")
    }

    /// Repairs the open faults, and deletes the benchmark's topics and groups.
    pub async fn clean_up(&self, progress: &Progress) {
        progress.fault("cleaning up");
        self.open_faults.repair_all().await;
        // A failure is among the leftovers.
        let patience = Patience {
            limit: CLEANUP_TIMEOUT,
            progress,
        };
        let recovered = self.wait_healthy(patience).await;
        if recovered.is_err_and(|it| it.is::<Replaced>()) {
            self.open_faults.recovered();
            self.topics.borrow_mut().clear();
        }
        let topics = self.topics.borrow().clone();
        join_all(topics.iter().map(async |topic| {
            let cluster = &self.cluster.with_own_connections();
            admins::remove(cluster, topic).await?;
            for group in groups(topic) {
                delete_group(cluster, &group, GROUP_TIMEOUT).await?;
            }
            share_consumers::remove_configs(cluster, topic).await;
            self.topics.borrow_mut().retain(|it| it != topic);
            anyhow::Ok(())
        }))
        .await;
    }

    /// What is not repaired or deleted, each with the command that does it.
    pub fn leftovers(&self) -> Vec<String> {
        let repairs = self.open_faults.repairs().into_iter();
        let mut all = Vec::from_iter(repairs.map(|(command, is_done)| {
            if is_done {
                format!("the cluster has not recovered yet; repeat the repair with: {command}")
            } else {
                format!("a fault is not repaired; repair it with: {command}")
            }
        }));
        let groups = Vec::from_iter(self.topics.borrow().iter().flat_map(|it| groups(it)));
        all.extend((!groups.is_empty()).then(|| {
            format!(
                "topics and groups may remain; with this cluster's connection options, run: drave \
                 topic delete '{}*'; drave group delete {}",
                self.prefix,
                groups.join(" ")
            )
        }));
        all
    }
}

fn is_other_cluster(error: Option<&ClientError>) -> bool {
    matches!(error, Some(ClientError::OtherCluster { .. }))
}

fn prefix(run: u64) -> String {
    format!("{PREFIX}{run:016x}-")
}

fn groups(topic: &str) -> Vec<String> {
    let mut groups = committers::groups(topic);
    groups.extend([transformers::group(topic), share_consumers::group(topic)]);
    groups
}
