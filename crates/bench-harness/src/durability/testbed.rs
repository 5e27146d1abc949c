//! The interface between a scenario and the cluster under test: the brokers, the faults so far, and
//! methods to inject new faults.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::history::{Bound, Doubt, Fault, Rollback};
use anyhow::{Context, bail, ensure};
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use tokio::time::{Instant, sleep};

use super::brokers::Brokers;
use super::clock::Clock;
use super::deployment::Deployment;
use super::driver::Driver;
use super::observer::Observer;
use super::producers::Counters;
use super::progress::Progress;
use super::verb::Verb;
use drave_client::Cluster;

/// Time limit for the replicas to catch up after a fault.
const SYNC_TIMEOUT: Duration = Duration::from_secs(180);
/// Time limit for the election of a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for the effect of a fault. Kafka removes a replica from the ISR within 45 s.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(45);
const PAUSE: Duration = Duration::from_millis(50);

/// A cluster under load, in which a scenario injects faults.
pub(super) struct Testbed<'a> {
    pub(super) driver: Driver<'a>,
    pub(super) observer: Observer,
    /// A client whose connections are not shared with other clients.
    pub(super) cluster: Cluster,
    pub(super) topic: &'a str,
    pub(super) clock: Clock,
    /// Chooses brokers and pauses.
    pub(super) rng: StdRng,
    pub(super) progress: &'a Progress,
    pub(super) counters: &'a Counters,
    pub(super) faults: Vec<Fault>,
    /// Whether the last fault has not ended.
    is_in_fault: bool,
    /// The brokers that the driver's last fault is meant to hit.
    pub(super) targets: Vec<u32>,
    pub(super) doubts: Vec<Doubt>,
    /// Availability that the checker will require.
    pub(super) bounds: Vec<Bound>,
    /// Notes for the report.
    pub(super) notes: Vec<String>,
    pub(super) flipped: Vec<FlippedBit>,
    /// The interval that was lost because the cluster was restored to an earlier state.
    pub(super) rollback: Option<Rollback>,
}

/// A flipped bit in a file of a stopped broker.
pub(super) struct FlippedBit {
    pub(super) broker: u32,
    /// Path below the broker's data directory.
    pub(super) file: PathBuf,
    /// Position of the changed byte.
    pub(super) at: usize,
    /// Length of the broker's log file when the bit was flipped.
    pub(super) log_bytes: usize,
}

impl<'a> Testbed<'a> {
    pub(super) fn new(
        driver: Driver<'a>,
        cluster: Cluster,
        topic: &'a str,
        clock: Clock,
        rng: StdRng,
        progress: &'a Progress,
        counters: &'a Counters,
    ) -> Testbed<'a> {
        Testbed {
            observer: Observer::start(&cluster, topic, driver.addresses()),
            driver,
            cluster,
            topic,
            clock,
            rng,
            progress,
            counters,
            faults: Vec::new(),
            is_in_fault: false,
            targets: Vec::new(),
            doubts: Vec::new(),
            bounds: Vec::new(),
            notes: Vec::new(),
            flipped: Vec::new(),
            rollback: None,
        }
    }

    /// See [`Driver::local`].
    pub(super) fn local(&mut self) -> anyhow::Result<&mut Brokers> {
        self.driver.local()
    }

    pub(super) fn deployment(&self) -> Option<&'a Deployment> {
        match self.driver {
            Driver::Local(_) => None,
            Driver::Deployed(deployment) => Some(deployment),
        }
    }

    /// Waits until all local brokers run, or until the whole deployed cluster is healthy.
    pub(super) async fn wait_ready(&mut self) -> anyhow::Result<()> {
        match &mut self.driver {
            Driver::Local(brokers) => brokers.wait_ready().await,
            Driver::Deployed(it) => it.wait_healthy(SYNC_TIMEOUT, self.progress).await,
        }
    }

    /// Waits until the cluster can tolerate a fault, and the observer would notice it.
    pub(super) async fn wait_until_safe(&mut self) -> anyhow::Result<()> {
        if let Some(deployment) = self.deployment() {
            deployment.ensure_alone().await?;
        }
        let deadline = Instant::now() + SYNC_TIMEOUT;
        self.wait_ready().await?;
        while !self.observer.all_respond() {
            ensure!(Instant::now() < deadline, "a broker does not respond");
            sleep(5 * PAUSE).await;
            self.wait_ready().await?;
        }
        Ok(())
    }

    /// Begins a fault of these brokers, once that is safe.
    pub(super) async fn inject(
        &mut self,
        name: String,
        verb: Verb,
        ids: &[u32],
    ) -> anyhow::Result<()> {
        self.wait_until_safe().await?;
        self.ensure_no_bystander()?;
        self.begin_fault(name);
        self.targets = ids.to_vec();
        self.driver.inject(verb, ids, &mut self.notes).await
    }

    /// A platform restarts a broker that has crashed, which would hide the crash.
    pub(super) fn ensure_no_bystander(&self) -> anyhow::Result<()> {
        let failure = self.observer.other_failure(&self.targets);
        match self.deployment().and(failure) {
            Some(failure) => bail!("{failure} without a fault of its own"),
            None => Ok(()),
        }
    }

    /// Waits until the fault has had an effect on each of these brokers.
    pub(super) async fn confirm(&self, verb: Verb, ids: &[u32]) -> anyhow::Result<()> {
        let observer = &self.observer;
        for &id in ids {
            let is_hit = || match verb {
                Verb::Isolate => observer.is_isolated(id),
                _ => observer.was_lost(id),
            };
            // The driver may have hit another broker.
            let is_missed = || self.ensure_no_bystander().is_err();
            holds_within(EFFECT_TIMEOUT, || is_hit() || is_missed()).await;
            ensure!(
                is_hit(),
                "`{}` had no observed effect on broker {id}",
                verb.names()[0]
            );
        }
        Ok(())
    }

    /// Repairs the fault of [`Testbed::inject`] once it has had an effect, and ends it.
    pub(super) async fn repair(&mut self, verb: Verb, ids: &[u32]) -> anyhow::Result<()> {
        self.confirm(verb, ids).await?;
        self.observer.mark_injected();
        self.driver.repair(verb, ids).await?;
        self.recover().await?;
        self.pause(500, 1_500).await;
        Ok(())
    }

    /// Records the beginning of a fault, which lasts until [`Testbed::end_fault`].
    pub(super) fn begin_fault(&mut self, name: String) {
        self.observer.reset();
        self.targets.clear();
        self.record_fault(name, self.clock.now_us());
    }

    /// Records a fault that began earlier.
    pub(super) fn record_fault(&mut self, name: String, from_us: u64) {
        self.progress.fault(&name);
        self.is_in_fault = true;
        self.faults.push(Fault {
            name,
            from_us,
            until_us: from_us,
            ..Fault::default()
        });
    }

    /// Ends the current fault without waiting, and begins the next.
    pub(super) fn next_fault(&mut self, name: String) {
        self.close_fault();
        self.begin_fault(name);
    }

    /// Records the end of the current fault, if any, and its effects.
    pub(super) fn close_fault(&mut self) {
        if let (true, Some(fault)) = (
            std::mem::take(&mut self.is_in_fault),
            self.faults.last_mut(),
        ) {
            fault.until_us = self.clock.now_us();
            self.observer.describe(fault, &self.targets);
        }
    }

    /// Waits until all replicas are in sync, and records the end of the fault.
    pub(super) async fn end_fault(&mut self) -> anyhow::Result<()> {
        self.wait_in_sync().await?;
        self.close_fault();
        (self.targets.drain(..)).for_each(|id| self.observer.forget(id));
        self.progress.fault("");
        Ok(())
    }

    /// Like [`Testbed::end_fault`], after [`Testbed::wait_ready`].
    pub(super) async fn recover(&mut self) -> anyhow::Result<()> {
        self.wait_ready().await?;
        self.end_fault().await
    }

    /// Returns the leader of partition 0; waits for one if necessary.
    pub(super) async fn leader(&self) -> anyhow::Result<u32> {
        self.leader_of(<[i32]>::first).await
    }

    /// Returns the leader of the last partition. In a new drave cluster the leader of partition
    /// 0 is also the controller; with several partitions, this is another broker.
    pub(super) async fn last_leader(&self) -> anyhow::Result<u32> {
        self.leader_of(<[i32]>::last).await
    }

    async fn leader_of(&self, choose: fn(&[i32]) -> Option<&i32>) -> anyhow::Result<u32> {
        // Leaderships move while the next fault waits for a healthy cluster.
        if let Some(deployment) = self.deployment().filter(|_| !self.is_in_fault) {
            deployment.wait_healthy(SYNC_TIMEOUT, self.progress).await?;
        }
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            if let Ok(leaders) = self.cluster.leaders(self.topic, false).await
                && let Some(leader) = choose(&leaders).filter(|leader| **leader >= 0)
            {
                return Ok(*leader as u32);
            }
            ensure!(Instant::now() < deadline, "a partition has no leader");
            sleep(PAUSE).await;
        }
    }

    /// Leaders of all partitions.
    pub(super) async fn leaders(&self) -> anyhow::Result<Vec<u32>> {
        self.leader().await?;
        let leaders = self.cluster.leaders(self.topic, false).await?;
        let there = leaders.into_iter().filter_map(|id| u32::try_from(id).ok());
        Ok(there.collect())
    }

    /// The brokers that have replicas, with their partitions.
    pub(super) async fn replicas(&self) -> anyhow::Result<BTreeMap<u32, Vec<u32>>> {
        let topics = [self.topic];
        let metadata = self.cluster.metadata_with_retry(Some(&topics)).await?;
        let partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
        let mut replicas: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
        for partition in partitions {
            for id in &partition.replica_nodes {
                let indexes = replicas.entry(id.0 as u32).or_default();
                indexes.push(partition.partition_index as u32);
            }
        }
        replicas.values_mut().for_each(|it| it.sort_unstable());
        ensure!(!replicas.is_empty(), "topic {} has disappeared", self.topic);
        Ok(replicas)
    }

    /// Returns the controller; waits for one if necessary.
    pub(super) async fn controller(&self) -> anyhow::Result<u32> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            if let Ok(metadata) = self.cluster.metadata(None, false).await
                && let Ok(controller) = u32::try_from(metadata.controller_id.0)
            {
                return Ok(controller);
            }
            ensure!(Instant::now() < deadline, "there is no controller");
            sleep(PAUSE).await;
        }
    }

    /// A follower of partition 0.
    pub(super) async fn follower(&mut self) -> anyhow::Result<u32> {
        let leader = self.leader().await?;
        let mut others = self.replicas().await?;
        others.retain(|id, partitions| *id != leader && partitions.contains(&0));
        Vec::from_iter(others.into_keys())
            .choose(&mut self.rng)
            .copied()
            .context("the cluster has no other broker")
    }

    /// All brokers in random order.
    pub(super) fn shuffled(&mut self) -> Vec<u32> {
        let mut all = Vec::from_iter(self.driver.addresses().iter().map(|it| it.0));
        all.shuffle(&mut self.rng);
        all
    }

    /// Waits for a random time between these limits, in milliseconds.
    pub(super) async fn pause(&mut self, from_ms: u64, to_ms: u64) {
        let pause = self.rng.random_range(from_ms..=to_ms);
        sleep(Duration::from_millis(pause)).await;
    }

    /// Waits until every partition has a leader and all replicas are in sync.
    pub(super) async fn wait_in_sync(&self) -> anyhow::Result<()> {
        wait_in_sync(&self.cluster, self.topic).await
    }
}

/// Waits for a condition. Returns whether it holds.
pub(super) async fn holds_within(limit: Duration, condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + limit;
    while !condition() && Instant::now() < deadline {
        sleep(PAUSE).await;
    }
    condition()
}

/// Waits until all partitions of `topic` and the internal topics have a leader and a full ISR.
pub(super) async fn wait_in_sync(cluster: &Cluster, topic: &str) -> anyhow::Result<()> {
    wait_topics_in_sync(cluster, |name| name == topic).await
}

/// Waits until all topics whose names `is_wanted` accepts have leaders and are in sync.
pub(super) async fn wait_topics_in_sync(
    cluster: &Cluster,
    is_wanted: impl Fn(&str) -> bool,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + SYNC_TIMEOUT;
    let first_behind = |topic: &MetadataResponseTopic| {
        let name = topic.name.as_ref()?.as_str();
        let behind = topic.partitions.iter().find(|partition| {
            *partition.leader_id < 0 || partition.isr_nodes.len() < partition.replica_nodes.len()
        })?;
        let in_sync: Vec<i32> = behind.isr_nodes.iter().map(|id| id.0).collect();
        (topic.is_internal || is_wanted(name))
            .then(|| format!("{name}-{} has the ISR {in_sync:?}", behind.partition_index))
    };
    loop {
        let behind = match cluster.metadata(None, false).await {
            Ok(metadata) => metadata.topics.iter().find_map(first_behind),
            Err(error) => Some(error.to_string()),
        };
        let Some(behind) = behind else {
            return Ok(());
        };
        ensure!(
            Instant::now() < deadline,
            "replicas are not in sync after {} s: {behind}",
            SYNC_TIMEOUT.as_secs()
        );
        sleep(PAUSE).await;
    }
}
