//! The scenario of `retention.groups`. Two consumer groups and a share group read a local and a
//! tiered topic, while brokers and the store fail. One group stops for many retention periods.
//!
//! No replica may delete a record that a group has not consumed, and retention must delete all
//! other records. Each commit requests an expiry of its offset, which must not happen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::{Context, Result, ensure};
use drave_config::Config;
use futures_util::future::{try_join_all, try_join4};
use tokio::time::sleep;

use super::driver::Driver;
use super::operator::create_topic;
use super::run_with;
use crate::client::{Client, To};
use crate::cluster::{Cluster, TopicPartition};
use crate::consumer::{commit_request, fetch, fetch_offset};
use crate::producer::{Outgoing, Producer};
use crate::seeds::assert_range_passes;
use crate::share_consumers::{self, GROUP as WORKERS};
use crate::share_session::{ACCEPT, ShareSession};
use crate::trace::now_ms;

/// Seeds above this value run this scenario.
pub(crate) const SEED_BASE: u64 = 9_000_000;
const PLACES: [TopicPartition; 3] = [("local", 0), ("local", 1), ("tiered", 0)];
const GROUPS: [&str; 3] = ["billing", "audit", WORKERS];
const RETENTION_MS: u64 = 1_000;
const FAULTS_MS: u64 = 8_000;
const PAUSE_MS: u64 = 2_500;
const CHECK_MS: u64 = 50;

#[derive(Default)]
struct Model {
    ends: BTreeMap<TopicPartition, i64>,
    /// The first offset that a group has not yet tried to commit or to accept.
    positions: BTreeMap<(TopicPartition, &'static str), i64>,
    stopped: Option<&'static str>,
}

impl Model {
    fn first_needed(&self, place: TopicPartition) -> i64 {
        let positions = GROUPS.map(|it| self.positions.get(&(place, it)).copied().unwrap_or(0));
        positions.into_iter().min().unwrap()
    }
}

struct Clients {
    cluster: Arc<Cluster>,
    model: Mutex<Model>,
}

/// Runs a seed. Returns its summary and its first violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    run_with(seed, configure, drive)
}

fn configure(_: u64, config: &mut Config) {
    config.offsets_retention_check_interval_ms = RETENTION_MS;
}

fn drive(driver: &mut Driver<'_>, seed: u64) -> Result<()> {
    let cluster = driver.run.cluster.clone();
    driver.scenario.model().logs.clear();
    cluster.retention_check_ms.store(500, Ordering::Relaxed);
    driver.await_first_backup()?;
    driver.stage("topic creation", prepare(cluster.clone()))?;
    let clients = Arc::new(Clients {
        cluster: cluster.clone(),
        model: Mutex::default(),
    });
    // The slow group has no offset at first.
    let slow = GROUPS[seed as usize % GROUPS.len()];
    clients.model().stopped = Some(slow);
    cluster.writing.store(true, Ordering::Relaxed);
    let shared = clients.clone();
    driver.run.sim.client("applications", async move {
        if let Err(error) = try_join_all(PLACES.map(|it| shared.run(it))).await {
            shared.cluster.oracle().violated(format!("{error:#}"));
        }
        Ok(())
    });
    observe(driver, &clients, 3 * RETENTION_MS)?;
    clients.model().stopped = None;
    driver.inject(FAULTS_MS, FAULTS_MS);
    observe(driver, &clients, cluster.random(0..FAULTS_MS))?;
    clients.model().stopped = Some(slow);
    observe(driver, &clients, FAULTS_MS)?;
    driver.inject(0, 0);
    // One of these pauses silences the slow group's coordinator.
    for node in 0..cluster.shape.nodes {
        observe(driver, &clients, 2 * RETENTION_MS)?;
        driver.faults.pause(node, now_ms() + PAUSE_MS);
        observe(driver, &clients, PAUSE_MS)?;
    }
    cluster.writing.store(false, Ordering::Relaxed);
    clients.model().stopped = None;
    driver.until("deletion of consumed records", |_| {
        for (place, start) in clients.starts() {
            let end = clients.model().ends[&place];
            ensure!(start == end, "{place:?} keeps offsets {start}..{end}");
        }
        Ok(())
    })?;
    observe(driver, &clients, CHECK_MS)
}

async fn prepare(cluster: Arc<Cluster>) -> Result<()> {
    let client = &mut Client::new(&cluster);
    let groups = GROUPS.join(",");
    let local = format!("retention.ms={RETENTION_MS} retention.groups={groups}");
    let tiered = format!("{local} remote.storage.enable=true local.retention.ms=200");
    share_consumers::configure(&cluster).await;
    create_topic(client, "local", (2, 3), &local).await?;
    create_topic(client, "tiered", (1, 3), &tiered).await
}

fn observe(driver: &mut Driver<'_>, clients: &Clients, ms: u64) -> Result<()> {
    for _ in 0..ms / CHECK_MS {
        driver.run_for(CHECK_MS)?;
        for (place, start) in clients.starts() {
            let needed = clients.model().first_needed(place);
            ensure!(
                start <= needed,
                "{place:?} has lost unread records: {needed}..{start}"
            );
        }
        let tiers = (clients.cluster.brokers().iter()).find_map(|it| it.tiers("tiered", 0));
        if tiers.is_some_and(|it| it.local_start_offset > clients.model().first_needed(PLACES[2])) {
            driver.scenario.model().reached.extend(["held-in-bucket"]);
        }
    }
    Ok(())
}

impl Clients {
    fn model(&self) -> MutexGuard<'_, Model> {
        self.model.lock().unwrap()
    }

    /// The log start offset of each replica.
    fn starts(&self) -> Vec<(TopicPartition, i64)> {
        let mut starts = Vec::new();
        for broker in self.cluster.brokers() {
            for place in PLACES {
                starts.extend(
                    broker
                        .log_start_offset(place.0, place.1)
                        .map(|it| (place, it)),
                );
            }
        }
        starts
    }

    async fn run(&self, place: TopicPartition) -> Result<()> {
        let (billing, audit) = (
            self.consume(place, GROUPS[0]),
            self.consume(place, GROUPS[1]),
        );
        try_join4(self.produce(place), billing, audit, self.work(place))
            .await
            .map(drop)
    }

    async fn wait_for_turn(&self, group: &'static str) {
        loop {
            sleep(self.cluster.random_ms(50, 400)).await;
            if self.model().stopped != Some(group) {
                return;
            }
        }
    }

    async fn produce(&self, place: TopicPartition) -> Result<()> {
        let client = &mut Client::new(&self.cluster);
        let (mut producer, mut end) = (Producer::init(client, None).await?, 0);
        while self.cluster.is_writing() {
            let records = [end, end + 1].map(|id| Outgoing::keyed_by_id(id, Some(vec![b'v'; 20])));
            end += 2;
            self.model().ends.insert(place, end as i64);
            producer.send(client, place, &records, None).await?;
            sleep(self.cluster.random_ms(50, 600)).await;
        }
        Ok(())
    }

    async fn consume(&self, place: TopicPartition, group: &'static str) -> Result<()> {
        let (client, mut offset) = (&mut Client::new(&self.cluster), 0i64);
        loop {
            self.wait_for_turn(group).await;
            // In place of a missing offset, the broker returns the log start without metadata.
            let metadata = fetch_offset(client, group, place).await?.metadata;
            ensure!(
                offset == 0 || metadata.is_some_and(|it| !it.is_empty()),
                "the offset of {group} has expired"
            );
            let fetched = fetch(client, place, offset).await;
            let fetched = fetched.with_context(|| format!("{place:?} has lost unread records"))?;
            // Some commits are inside a batch.
            offset = offset.max(fetched.next_offset - self.cluster.random(0..2) as i64);
            self.model().positions.insert((place, group), offset);
            let mut request = commit_request(group, &[place], offset).with_retention_time_ms(1);
            request.topics[0].partitions[0].committed_metadata = Some("stored".into());
            let to = To::GroupCoordinator(group.to_owned());
            let reply = client.request(to, 4, &request, |it| it.topics[0].partitions[0].error_code);
            reply.await.into_result()?;
        }
    }

    async fn work(&self, place: TopicPartition) -> Result<()> {
        let (client, member) = (Client::new(&self.cluster), format!("{place:?}"));
        let mut session = ShareSession::new(client, WORKERS, &member, place).await;
        let mut accepted: BTreeSet<i64> = BTreeSet::new();
        loop {
            self.wait_for_turn(WORKERS).await;
            let Some(acquired) = session.fetch(50).await.filter(|it| !it.is_empty()) else {
                continue;
            };
            accepted.extend(acquired.iter().flat_map(|it| it.0..=it.1));
            let position = (0..).find(|it| !accepted.contains(it)).unwrap();
            self.model().positions.insert((place, WORKERS), position);
            session.acknowledge(&acquired, ACCEPT).await;
        }
    }
}

#[test]
fn stopped_groups_miss_no_records() {
    let outcomes = assert_range_passes(SEED_BASE, 1_000_000, 3);
    assert!(outcomes.contains("held-in-bucket"), "{outcomes}");
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_checker_finds_the_planted_bug() {
    let (test, bug) = ("stopped_groups_miss_no_records", "ignore-silent-groups");
    assert!(crate::seeds::finds_bug(
        test,
        bug,
        "has lost unread records",
        &[]
    ));
}
