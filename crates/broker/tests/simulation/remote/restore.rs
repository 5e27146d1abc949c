//! Restores a deleted topic, and a whole cluster after the loss of all brokers.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use drave_api::restore::{Progress, Request};
use drave_partition::tiers::manifest::ChainKind;
use drave_remote::catalog::{Catalog, Transactions};
use drave_remote::format::{CATALOG_FOLDER, Key, LATEST_KEY, MARKER_KEY};
use futures_util::future::try_join_all;
use tokio::time::sleep;
use tracing::info;

use super::checker::{entry_of, newest_catalog, read_catalog};
use super::claims::Restored;
use super::clients::{GROUP, LATEST, TRANSACTORS, list_offset, read_log};
use super::command::restore;
use super::driver::Driver;
use super::model::{BY_SIZE, LEDGER, Log, Model, Scenario, Sent, TEMPORARY};
use super::operator::{POLL, delete_topic};
use super::store::Method::{Get, List, Put};
use super::store::Moment::{AfterResponse, BeforeEffect, BeforeResponse};
use super::store::{ORIGINAL, SEPARATE, Step};
use crate::client::Client;
use crate::cluster::TopicPartition;
use crate::consumer::committed_offset;
use crate::trace::now_ms;

const COPY: TopicPartition = ("copy", 0);
const FAULTS_MS: u64 = 6_000;
const READ_STEPS: [Step; 2] = [
    (List, CATALOG_FOLDER, BeforeResponse),
    (Get, CATALOG_FOLDER, AfterResponse),
];
const ADOPTION_STEPS: [Step; 2] = [
    (Put, MARKER_KEY, BeforeEffect),
    (Put, MARKER_KEY, BeforeResponse),
];

/// Restores single topics from the cluster's own bucket.
pub(super) async fn restore_topics(scenario: &Scenario) -> Result<()> {
    undo_deletion(scenario).await?;
    // The copy shares objects with a topic whose records continue to be deleted.
    let (client, place) = (
        &mut Client::new(&scenario.cluster),
        scenario.choose(&[BY_SIZE, LEDGER]),
    );
    let request = Request {
        topic: Some(place.0.to_owned()),
        new_name: Some(COPY.0.to_owned()),
        ..Request::default()
    };
    if scenario.model().has_backup_gap {
        return Ok(());
    }
    let at_ms = restore(client, request).await?.0.partitions[0]
        .complete_at_ms
        .context("backup is off")?;
    let (start, records) = read_log(client, COPY).await?;
    scenario
        .model()
        .check_backup(place, &records, start, at_ms as u64)
        .context("the copy")
}

/// Deletes a topic that is in the backup, lets the collector run, and restores the topic.
async fn undo_deletion(scenario: &Scenario) -> Result<()> {
    let (client, end) = (
        &mut Client::new(&scenario.cluster),
        scenario.model().log(TEMPORARY).end(),
    );
    let has_all = |it: &Catalog| {
        entry_of(it, TEMPORARY).is_some_and(|it| it.manifest.end(ChainKind::Stable) == end)
    };
    let catalog = loop {
        match latest_catalog(scenario).filter(has_all) {
            Some(catalog) => break catalog,
            None => sleep(POLL).await,
        }
    };
    let (id, _) = catalog
        .topics
        .iter()
        .find(|it| it.1.name == TEMPORARY.0)
        .unwrap();
    let log = scenario.model().logs.remove(&TEMPORARY).unwrap();
    delete_topic(client, *id).await?;
    sleep(scenario.cluster.random_ms(0, 8_000)).await;
    let request = Request {
        topic: Some(TEMPORARY.0.to_owned()),
        download: scenario.choose(&[false, false, true]),
        ..Request::default()
    };
    restore(client, request).await?;
    scenario.model().logs.insert(TEMPORARY, log);
    scenario.model().reached.insert("undone-deletion");
    Ok(())
}

/// Returns the catalog that `latest.json` in the original bucket refers to. After a delayed write,
/// `latest.json` may refer to a deleted catalog.
fn latest_catalog(scenario: &Scenario) -> Option<Catalog> {
    let mut store = scenario.store();
    let bucket = store.bucket(ORIGINAL);
    let id = serde_json::from_slice(bucket.objects.get(LATEST_KEY)?).unwrap();
    read_catalog(bucket, &Key::Catalog(id).to_string())
}

/// Destroys the cluster under load, restores it under faults, and continues to use the restored
/// cluster.
pub(super) fn recover_from_disaster(
    driver: &mut Driver<'_>,
    adopt: bool,
    has_stale_listing: bool,
) -> Result<()> {
    use drave_api::restore::Step::{Offsets, Records, Security, Topics, Waiting};
    let scenario = driver.scenario.clone();
    driver.run_for(2_000)?;
    driver.inject(
        scenario.choose(&[0, FAULTS_MS]),
        scenario.choose(&[0, FAULTS_MS]),
    );
    driver.run_for(scenario.cluster.random(1_000..FAULTS_MS))?;
    driver.run.sim.crash(&*driver.clients_host);
    let (original, latest) = destroy(driver, adopt);
    if let Some(latest) = latest.as_ref().filter(|_| has_stale_listing) {
        let mut store = scenario.store();
        let bucket = store.bucket(ORIGINAL);
        bucket.listed_at_ms =
            Some(bucket.lifetimes[&Key::Catalog(latest.id).to_string()].start - 1);
    }
    driver.await_in_sync()?;

    driver.armed_restore_steps = vec![Security, Topics, Records, Offsets];
    scenario.store().armed = READ_STEPS.into();
    if adopt {
        driver.armed_restore_steps.push(Waiting);
        scenario.store().armed.extend(ADOPTION_STEPS);
    }
    driver.inject(scenario.choose(&[0, FAULTS_MS]), 2 * FAULTS_MS);
    let request = Request {
        from: Some(ORIGINAL.to_owned()),
        download: scenario.choose(&[false, false, true]),
        adopt,
        ..Request::default()
    };
    let mut client = Client::new(&scenario.cluster);
    let (progress, _) = driver.stage(
        "restore",
        async move { restore(&mut client, request).await },
    )?;
    ensure!(
        progress.has_adopted == adopt,
        "the adoption has failed: {:?}",
        progress.problem
    );
    ensure!(
        driver.armed_restore_steps.is_empty(),
        "no controller reaches {:?}",
        driver.armed_restore_steps
    );
    scenario.store().check_all_triggered()?;
    scenario.store().bucket(ORIGINAL).listed_at_ms = None;
    scenario
        .model()
        .reached
        .insert(if adopt { "adopted" } else { "not-adopted" });

    let logs = driver.stage(
        "read after the restore",
        check_restored(scenario.clone(), original, latest, progress),
    )?;
    scenario.model().logs = logs;
    scenario.model().restored_ms = now_ms();
    driver.stage(
        "end of the holds",
        super::operator::end_holds(scenario.clone()),
    )?;
    driver.start_clients();
    driver.run_for(3_000)?;
    driver.settle()
}

/// Replaces all brokers. Returns the model of the old cluster and its latest catalog.
pub(super) fn destroy(driver: &mut Driver<'_>, adopt: bool) -> (Model, Option<Catalog>) {
    let scenario = driver.scenario.clone();
    driver.inject(0, 0);
    for node in 0..scenario.cluster.shape.nodes {
        driver.faults.crash(&mut driver.run.sim, node, 0);
        scenario.cluster.replace_disk(node);
    }
    scenario.store().apply_delayed(u64::MAX);
    scenario.store().bucket(ORIGINAL).is_read_only = !adopt;
    let latest = latest_catalog(&scenario);
    info!(target: "simulation", latest = ?latest.as_ref().map(|it| it.id), newest = ?newest_catalog(&scenario).map(|it| it.id), "all brokers are destroyed");
    let mut model = scenario.model();
    let original = model.clone();
    model.logs.clear();
    model.commits.clear();
    model.checked_claim = None;
    model.group_offsets.clear();
    model.url = if adopt { ORIGINAL } else { SEPARATE };
    (original, latest)
}

/// Compares the restored cluster with the original. Returns the models of the restored logs.
async fn check_restored(
    scenario: Arc<Scenario>,
    original: Model,
    latest: Option<Catalog>,
    progress: Progress,
) -> Result<BTreeMap<TopicPartition, Log>> {
    let complete_at_ms = |place: TopicPartition| {
        let reported = progress
            .partitions
            .iter()
            .find(|it| (&*it.topic, it.partition) == place);
        let Some(ms) = reported.and_then(|it| it.complete_at_ms) else {
            bail!("{place:?} is not restored")
        };
        let promised = latest.as_ref().and_then(|catalog| {
            let at_ms = entry_of(catalog, place)?.complete_at_ms;
            Some(match catalog.transactions {
                Transactions::ConsistentAt(point_ms) => at_ms.min(point_ms),
                _ => at_ms,
            })
        });
        let promised = promised.unwrap_or(0);
        ensure!(
            ms >= promised,
            "{place:?} is restored from an outdated catalog: up to {ms} ms instead of {promised} ms"
        );
        Ok(ms as u64)
    };
    let logs = try_join_all(original.logs.keys().map(async |&place| {
        let at_ms = complete_at_ms(place)?;
        let (start, records) = read_log(&mut Client::new(&scenario.cluster), place).await?;
        original
            .check_backup(place, &records, start, at_ms)
            .with_context(|| format!("complete at {at_ms} ms"))?;
        let old = &original.logs[&place];
        let restored = |id| Sent {
            acknowledged_ms: Some(now_ms()),
            ..old.sent[&id].clone()
        };
        let log = Log {
            sent: records.iter().map(|it| (it.id, restored(it.id))).collect(),
            offsets: records.iter().map(|it| (it.offset, it.id)).collect(),
            retention_bytes: old.retention_bytes,
            ..Log::default()
        };
        anyhow::Ok(((place, log), (place, (start, records))))
    }))
    .await?;
    let client = &mut Client::new(&scenario.cluster);
    let at_ms = latest
        .as_ref()
        .and_then(Catalog::complete_at_ms)
        .unwrap_or(0) as u64;
    let committed = original
        .group_offsets
        .iter()
        .rfind(|it| it.0 < at_ms)
        .map_or(-1, |it| it.1);
    let (offset, end) = (
        committed_offset(client, GROUP, 0).await,
        list_offset(client, LEDGER, LATEST).await?,
    );
    ensure!(
        (committed..=end).contains(&offset),
        "the group resumes at {offset}, outside of {committed}..={end}"
    );
    let (logs, records) = logs.into_iter().unzip();
    let mut restored = Restored {
        logs: records,
        ..Restored::default()
    };
    for group in TRANSACTORS {
        restored
            .offsets
            .insert(group.to_owned(), committed_offset(client, group, 0).await);
    }
    restored.check_transactions(&original, at_ms)?;
    Ok(logs)
}
