//! Runs a source connector, which stores its position after each acknowledged record. No catalog
//! may have a position without its record, however long a partition is offline or uploads lag.

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use drave_config::Config;
use drave_partition::tiers::manifest::ChainKind;
use drave_remote::catalog::Catalog;
use tokio::time::sleep;

use super::super::checker::{entry_of, newest_catalog};
use super::super::driver::Driver;
use super::super::model::Scenario;
use super::super::operator::create_topic;
use super::super::store::Health;
use crate::client::Client;
use crate::producer::{Outgoing, Producer};
use crate::trace::now_ms;

const CHANGES: &str = "changes";
const POSITIONS: &str = "connect-offsets";
/// Every broker leads a partition of each topic.
const PARTITIONS: i32 = 3;
const INTERVAL_MS: u64 = 2_000;
const FAULTS_MS: u64 = 5_000;
const EPISODES: usize = 3;
/// Longer than the wait of group offsets for an upload, and than two searches of the collector.
const OUTAGE_MS: u64 = 8 * INTERVAL_MS;
/// Longer than the slowest call to the store.
const PROGRESS_MS_MAX: u64 = 60_000;

pub(super) fn configure(_: u64, config: &mut Config) {
    config.remote_backup_interval_ms = INTERVAL_MS;
}

pub(super) fn drive(driver: &mut Driver<'_>, seed: u64) -> Result<()> {
    driver.await_first_backup()?;
    let scenario = driver.scenario.clone();
    driver.stage("topic creation", create_topics(scenario.clone(), seed))?;
    driver.run.sim.client("connector", async move {
        if let Err(error) = connect(&scenario).await {
            scenario.cluster.oracle().violated(format!("{error:#}"));
        }
        Ok(())
    });
    for _ in 0..EPISODES {
        driver.inject(FAULTS_MS, FAULTS_MS);
        observe(driver, FAULTS_MS)?;
    }
    driver.inject(0, 0);
    observe(driver, INTERVAL_MS)?;
    // No round uploads all records, and the broker stops with records that only it has.
    driver.scenario.store().health = Health::Congested(now_ms());
    observe(driver, OUTAGE_MS)?;
    (driver.faults).crash(&mut driver.run.sim, 0, now_ms() + OUTAGE_MS);
    driver.scenario.store().health = Health::Healthy;
    observe(driver, OUTAGE_MS)
}

/// Checks the catalogs for `ms`, and then until the position in the backup advances.
fn observe(driver: &mut Driver<'_>, ms: u64) -> Result<()> {
    let (end_ms, mut before) = (now_ms() + ms, i64::MAX);
    while now_ms() < end_ms + PROGRESS_MS_MAX {
        driver.run_for(100)?;
        let catalog = newest_catalog(&driver.scenario).context("there is no catalog")?;
        let position = next_ids(&catalog, POSITIONS).max().unwrap() - i64::from(PARTITIONS);
        let missing = next_ids(&catalog, CHANGES).min().unwrap();
        ensure!(
            position < missing,
            "position {position} is ahead of its records, which end before {missing}"
        );
        if now_ms() > end_ms && position > before {
            return Ok(());
        }
        before = position;
    }
    bail!("the positions are not backed up")
}

/// Returns the id of the first record of each partition that the catalog lacks.
fn next_ids(catalog: &Catalog, topic: &'static str) -> impl Iterator<Item = i64> {
    (0..PARTITIONS).map(move |index| {
        let entry = entry_of(catalog, (topic, index));
        let end = entry.map_or(0, |it| it.manifest.end(ChainKind::Unstable));
        end * i64::from(PARTITIONS) + i64::from(index)
    })
}

/// With an even seed, the records are offline whenever their broker is.
async fn create_topics(scenario: Arc<Scenario>, seed: u64) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    let replicas = if seed.is_multiple_of(2) { 1 } else { 3 };
    for (topic, replicas) in [(CHANGES, replicas), (POSITIONS, 3)] {
        create_topic(
            client,
            topic,
            (PARTITIONS, replicas),
            "cleanup.policy=compact",
        )
        .await?;
    }
    Ok(())
}

async fn connect(scenario: &Scenario) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    let mut producer = Producer::init(client, None).await?;
    for id in 0..u64::MAX {
        for topic in [CHANGES, POSITIONS] {
            let place = (topic, (id % PARTITIONS as u64) as i32);
            let records = [Outgoing::keyed_by_id(id, None)];
            producer.send(client, place, &records, None).await?;
        }
        sleep(scenario.cluster.random_ms(0, 100)).await;
    }
    Ok(())
}
