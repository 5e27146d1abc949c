//! The interface between a scenario and the cluster under test: the brokers, the faults so far, and
//! methods to inject new faults.

use std::collections::{BTreeMap, BTreeSet};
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
use super::failure::Failure;
use super::observer::{Observer, Targets};
use super::producers::Counters;
use super::sentinels::Sentinels;
use super::verb::Verb;
use super::waiting::Patience;
use drave_client::Cluster;

/// Time limit for the effect of a fault. Kafka removes a replica from the ISR within 45 s. Drivers
/// end a fault by themselves after 120 s.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);

/// A cluster under load, in which a scenario injects faults.
pub(super) struct Testbed<'a> {
    pub(super) driver: Driver<'a>,
    pub(super) observer: Observer,
    pub(super) sentinels: Sentinels,
    /// A client whose connections are not shared with other clients.
    pub(super) cluster: Cluster,
    pub(super) topic: &'a str,
    pub(super) clock: Clock,
    /// Chooses brokers and pauses.
    pub(super) rng: StdRng,
    pub(super) patience: Patience<'a>,
    pub(super) counters: &'a Counters,
    pub(super) faults: Vec<Fault>,
    /// The kinds of failure that a random schedule has injected.
    pub(super) failures: BTreeSet<Failure>,
    /// Whether the last fault has not ended.
    is_in_fault: bool,
    /// The brokers that the driver's last fault is meant to affect.
    pub(super) targets: Targets,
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
        patience: Patience<'a>,
        counters: &'a Counters,
    ) -> Testbed<'a> {
        Testbed {
            observer: Observer::start(&cluster, topic, driver.addresses()),
            sentinels: Sentinels::default(),
            driver,
            cluster,
            topic,
            clock,
            rng,
            patience,
            counters,
            faults: Vec::new(),
            failures: BTreeSet::new(),
            is_in_fault: false,
            targets: Targets::default(),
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
        self.driver.deployment()
    }

    /// Waits until all local brokers run, or until the whole deployed cluster is healthy.
    pub(super) async fn wait_ready(&mut self) -> anyhow::Result<()> {
        let brokers = match &mut self.driver {
            Driver::Local(brokers) => brokers,
            Driver::Deployed(deployment) => return deployment.wait_healthy(self.patience).await,
        };
        let wait = self.patience.begin(PAUSE);
        while let Some(unready) = brokers.unready().await? {
            wait.pause(&unready).await?;
        }
        Ok(())
    }

    /// Waits for a new response of each of these brokers to the observer. An older poll could still
    /// fail because of a fault that has ended.
    pub(super) async fn wait_responding(&self, ids: &[u32]) -> anyhow::Result<()> {
        let since = Instant::now();
        let wait = self.patience.begin(PAUSE);
        for &id in ids {
            while !self.observer.has_responded(id, since) {
                wait.pause(&format!("broker {id} does not respond")).await?;
            }
        }
        Ok(())
    }

    /// Waits until the cluster can tolerate a fault, and the observer would notice it.
    pub(super) async fn wait_until_safe(&mut self) -> anyhow::Result<()> {
        if let Some(deployment) = self.deployment() {
            deployment.ensure_alone().await?;
        }
        let wait = self.patience.begin(5 * PAUSE);
        loop {
            self.wait_ready().await?;
            match self
                .ids()
                .into_iter()
                .find(|id| !self.observer.responds(*id))
            {
                Some(id) => wait.pause(&format!("broker {id} does not respond")).await?,
                None => return Ok(()),
            }
        }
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
        match verb {
            Verb::Cut { peer } => self.targets.disconnected = [ids, &[peer]].concat(),
            _ => self.targets.hit = ids.to_vec(),
        }
        self.hit(verb, ids).await
    }

    /// Injects a part of the current fault.
    pub(super) async fn hit(&mut self, verb: Verb, ids: &[u32]) -> anyhow::Result<()> {
        if let Some(deployment) = self.deployment() {
            for &id in ids {
                self.sentinels.watch(deployment, verb, id).await?;
            }
        }
        self.driver.inject(verb, ids, &mut self.notes).await
    }

    /// A platform restarts a broker that has crashed, which would hide the crash.
    pub(super) fn ensure_no_bystander(&self) -> anyhow::Result<()> {
        if self.deployment().is_some()
            && let Some(failure) = self.observer.other_failure(&self.targets)
        {
            bail!("{failure} without a fault of its own");
        }
        Ok(())
    }

    /// Waits until the fault has had an effect on each of these brokers, and on all at once.
    pub(super) async fn confirm(&self, verb: Verb, ids: &[u32]) -> anyhow::Result<()> {
        let [name, _] = verb.names();
        for &id in ids {
            // The driver may have hit another broker.
            let is_decided = || self.has_effect(verb, id) || self.ensure_no_bystander().is_err();
            holds_within(EFFECT_TIMEOUT, is_decided).await;
            ensure!(
                self.has_effect(verb, id),
                "`{name}` had no observed effect on broker {id}"
            );
        }
        if ids.len() > 1 {
            let observer = &self.observer;
            let has_returned = || ids.iter().any(|id| observer.responds(*id));
            let is_decided = || observer.were_down_together(ids) || has_returned();
            holds_within(EFFECT_TIMEOUT, is_decided).await;
            ensure!(
                observer.were_down_together(ids),
                "`{name}` did not stop all its brokers at once: one returned before the last was \
                 down"
            );
        }
        Ok(())
    }

    fn has_effect(&self, verb: Verb, id: u32) -> bool {
        match verb {
            Verb::Kill | Verb::Stop | Verb::Pause | Verb::Reset => self.observer.was_lost(id),
            Verb::Isolate | Verb::Mute => self.observer.is_isolated(id),
            // The simulated network needs no evidence, so it can also cut two followers apart.
            Verb::Cut { peer } => {
                let victims = self.observer.victims();
                self.deployment().is_none() || victims.contains(&id) || victims.contains(&peer)
            }
        }
    }

    /// Repairs the fault of [`Testbed::inject`] once it has had an effect, and ends it.
    pub(super) async fn repair(&mut self, verb: Verb, ids: &[u32]) -> anyhow::Result<()> {
        self.confirm(verb, ids).await?;
        self.observer.mark_injected();
        self.driver.repair(verb, ids, self.patience).await?;
        self.recover().await?;
        self.pause(500, 1_500).await;
        Ok(())
    }

    /// Records the beginning of a fault, which lasts until [`Testbed::end_fault`].
    pub(super) fn begin_fault(&mut self, name: String) {
        self.observer.reset();
        self.targets = Targets::default();
        self.record_fault(name, self.clock.now_us());
    }

    /// Records a fault that began earlier.
    pub(super) fn record_fault(&mut self, name: String, from_us: u64) {
        self.patience.progress.fault(&name);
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
            self.observer.describe(fault, &self.targets.all());
        }
    }

    /// Waits until all replicas are in sync, and records the end of the fault.
    pub(super) async fn end_fault(&mut self) -> anyhow::Result<()> {
        self.wait_in_sync().await?;
        self.close_fault();
        self.observer.forget(&std::mem::take(&mut self.targets));
        self.sentinels.finish()?;
        self.patience.progress.fault("");
        Ok(())
    }

    /// Like [`Testbed::end_fault`], after [`Testbed::wait_ready`].
    pub(super) async fn recover(&mut self) -> anyhow::Result<()> {
        self.wait_ready().await?;
        self.wait_responding(&self.targets.hit).await?;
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
            deployment.wait_healthy(self.patience).await?;
        }
        let wait = self.patience.begin(PAUSE);
        loop {
            if let Ok(leaders) = self.cluster.leaders(self.topic, false).await
                && let Some(leader) = choose(&leaders).filter(|leader| **leader >= 0)
            {
                return Ok(*leader as u32);
            }
            wait.pause("a partition has no leader").await?;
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
        let wait = self.patience.begin(PAUSE);
        loop {
            if let Ok(metadata) = self.cluster.metadata(None, false).await
                && let Ok(controller) = u32::try_from(metadata.controller_id.0)
            {
                return Ok(controller);
            }
            wait.pause("there is no controller").await?;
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

    fn ids(&self) -> Vec<u32> {
        self.driver.addresses().iter().map(|it| it.0).collect()
    }

    /// All brokers in random order.
    pub(super) fn shuffled(&mut self) -> Vec<u32> {
        let mut all = self.ids();
        all.shuffle(&mut self.rng);
        all
    }

    /// Waits for a random time between these limits, in milliseconds.
    pub(super) async fn pause(&mut self, from_ms: u64, to_ms: u64) {
        let pause = self.rng.random_range(from_ms..=to_ms);
        sleep(Duration::from_millis(pause)).await;
    }

    /// Waits until all partitions of the scenario's topic and of the internal topics have a leader
    /// and a full ISR.
    pub(super) async fn wait_in_sync(&mut self) -> anyhow::Result<()> {
        let topic = self.topic;
        self.wait_topics_in_sync(|name| name == topic).await
    }

    /// Like [`Testbed::wait_in_sync`], for all topics whose names `is_wanted` accepts.
    pub(super) async fn wait_topics_in_sync(
        &mut self,
        is_wanted: impl Fn(&str) -> bool,
    ) -> anyhow::Result<()> {
        let wait = self.patience.begin(PAUSE);
        loop {
            let behind = match self.cluster.metadata(None, false).await {
                Ok(metadata) => {
                    let mut topics = metadata.topics.iter();
                    topics.find_map(|topic| first_behind(topic, &is_wanted))
                }
                Err(error) => Some(error.to_string()),
            };
            let Some(behind) = behind else {
                return Ok(());
            };
            if let Driver::Local(brokers) = &mut self.driver {
                brokers.ensure_none_exited()?;
            }
            wait.pause(&behind).await?;
        }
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

/// Describes the first partition of an internal or wanted topic that is not fully replicated.
fn first_behind(topic: &MetadataResponseTopic, is_wanted: impl Fn(&str) -> bool) -> Option<String> {
    let name = topic.name.as_ref()?.as_str();
    let behind = topic.partitions.iter().find(|partition| {
        *partition.leader_id < 0 || partition.isr_nodes.len() < partition.replica_nodes.len()
    })?;
    let in_sync: Vec<i32> = behind.isr_nodes.iter().map(|id| id.0).collect();
    (topic.is_internal || is_wanted(name))
        .then(|| format!("{name}-{} has the ISR {in_sync:?}", behind.partition_index))
}
