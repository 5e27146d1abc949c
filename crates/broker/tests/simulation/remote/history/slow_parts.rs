//! Runs transactions beside more offsets than a pause of the commits can read, and beside a
//! consumer that retention keeps overtaking. The consistent point must advance with the catalogs,
//! and the checker of the claims verifies that each point is consistent.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use drave_config::Config;
use drave_remote::catalog::Transactions;
use futures_util::future::try_join_all;
use tokio::time::sleep;

use super::super::checker::newest_catalog;
use super::super::clients::{self, EARLIEST, commit, list_offset};
use super::super::driver::Driver;
use super::super::model::{BY_SIZE, PLACES, Scenario};
use super::super::operator::{self, POLL};
use crate::client::Client;

/// Each group has a page of offsets.
const GROUPS: usize = 400;
const COMMITTERS: usize = 20;
const CATALOGS: usize = 10;
/// Retention can decide just before a cut, and commit just after it.
const OLD_POINTS_MAX: usize = 2;

pub(super) fn configure(_: u64, config: &mut Config) {
    config.remote_backup_interval_ms = 6_000;
    config.remote_backup_commit_pause_max_ms = 500;
    config.remote_log_collector_interval_ms = 3_600_000;
}

pub(super) fn drive(driver: &mut Driver<'_>, _: u64) -> Result<()> {
    driver.await_first_backup()?;
    let scenario = driver.scenario.clone();
    driver.stage("topic creation", operator::create_topics(scenario.clone()))?;
    driver.stage("idle groups", commit_idle_groups(scenario.clone()))?;
    driver.start_clients();
    let shared = scenario.clone();
    driver.run.sim.client("slow consumer", async move {
        if let Err(error) = fall_behind(&shared).await {
            shared.cluster.oracle().violated(format!("{error:#}"));
        }
        Ok(())
    });
    driver.run_for(4_000)?;
    let mut is_current = BTreeMap::new();
    while is_current.len() < CATALOGS {
        driver.until("next catalog", |scenario| {
            let catalog = newest_catalog(scenario).context("there is no catalog")?;
            let has_point = catalog.transactions == Transactions::ConsistentAt(catalog.taken_at_ms);
            ensure!(is_current.insert(catalog.id, has_point).is_none());
            Ok(())
        })?;
    }
    let old = is_current.values().filter(|it| !**it).count();
    ensure!(
        old <= OLD_POINTS_MAX,
        "{old} of {CATALOGS} catalogs have an old point"
    );
    let log = scenario.model().log(BY_SIZE).clone();
    ensure!(
        log.newest
            .as_ref()
            .is_some_and(|it| it.manifest.start_offset > log.end() / 2),
        "retention is held back"
    );
    Ok(())
}

/// Commits offsets that no deletion can overtake.
async fn commit_idle_groups(scenario: Arc<Scenario>) -> Result<()> {
    let commit_some = async |first| {
        let client = &mut Client::new(&scenario.cluster);
        for number in (first..GROUPS).step_by(COMMITTERS) {
            commit(client, &format!("idle{number}"), &PLACES, i64::MAX / 2).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..COMMITTERS).map(commit_some))
        .await
        .map(drop)
}

/// Keeps a group at the start of a log that is written faster than the backup's rounds.
async fn fall_behind(scenario: &Arc<Scenario>) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    while scenario.cluster.is_writing() {
        clients::fill(scenario.clone(), BY_SIZE).await?;
        let start = list_offset(client, BY_SIZE, EARLIEST).await?;
        commit(client, "slow", &[BY_SIZE], start).await?;
        sleep(POLL).await;
    }
    Ok(())
}
