//! Runs a source connector, which stores its position after each acknowledged record. No catalog
//! may have a position without its record, even while a broker or the store fails briefly.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use drave_config::Config;
use drave_partition::tiers::manifest::ChainKind;
use drave_remote::catalog::Catalog;
use tokio::time::sleep;

use super::super::checker::{entry_of, newest_catalog};
use super::super::driver::Driver;
use super::super::model::Scenario;
use super::super::operator::create_topic;
use crate::client::Client;
use crate::producer::{Outgoing, Producer};
use crate::trace::now_ms;

const CHANGES: &str = "changes";
const POSITIONS: &str = "connect-offsets";
/// Every broker leads a partition of each topic.
const PARTITIONS: i32 = 3;
/// Positions wait for up to 2 intervals, which the faults of an episode do not exceed.
const INTERVAL_MS: u64 = 30_000;
const FAULTS_MS: u64 = 5_000;
const EPISODES: usize = 3;

pub(super) fn configure(_: u64, config: &mut Config) {
    config.remote_backup_interval_ms = INTERVAL_MS;
}

pub(super) fn drive(driver: &mut Driver<'_>, _: u64) -> Result<()> {
    driver.await_first_backup()?;
    let scenario = driver.scenario.clone();
    driver.stage("topic creation", create_topics(scenario.clone()))?;
    driver.run.sim.client("connector", async move {
        if let Err(error) = connect(&scenario).await {
            scenario.cluster.oracle().violated(format!("{error:#}"));
        }
        Ok(())
    });
    let mut position = 0;
    for _ in 0..EPISODES {
        driver.inject(FAULTS_MS, FAULTS_MS);
        let (before, end_ms) = (position, (now_ms() + FAULTS_MS) as i64);
        let missing;
        (position, missing) = driver.until("backup of new positions", |scenario| {
            let catalog = newest_catalog(scenario).context("there is no catalog")?;
            let position = next_ids(&catalog, POSITIONS).max().unwrap() - i64::from(PARTITIONS);
            let missing = next_ids(&catalog, CHANGES).min().unwrap();
            let mut entries = catalog.topics.values().flat_map(|it| &it.partitions);
            let is_done = position > before && entries.all(|it| it.complete_at_ms > end_ms);
            ensure!(is_done || position >= missing, "the backup is behind");
            Ok((position, missing))
        })?;
        ensure!(
            position < missing,
            "position {position} is ahead of its records, which end before {missing}"
        );
    }
    Ok(())
}

/// Returns the id of the first record of each partition that the catalog lacks.
fn next_ids(catalog: &Catalog, topic: &'static str) -> impl Iterator<Item = i64> {
    (0..PARTITIONS).map(move |index| {
        let entry = entry_of(catalog, (topic, index));
        let end = entry.map_or(0, |it| it.manifest.end(ChainKind::Unstable));
        end * i64::from(PARTITIONS) + i64::from(index)
    })
}

async fn create_topics(scenario: Arc<Scenario>) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    for topic in [CHANGES, POSITIONS] {
        create_topic(client, topic, (PARTITIONS, 3), "cleanup.policy=compact").await?;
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
