//! The application scenario: the cluster is destroyed at a random moment, often while a partition
//! is offline. After the restore, the [application](super::application) must have exactly one
//! invoice for each order, and a receipt for each job, apart from the losses in the preview.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context, Result, ensure};
use drave_metadata::restore_api::{Discarded, PartitionProgress, Progress, Request};
use drave_remote::catalog::{Catalog, Transactions};
use drave_remote::format::Key;
use tokio::time::sleep;

use super::application::{Application, BILLING, INVOICES, JOBS, ORDERS, RECEIPTS, Work};
use super::checker::{entry_of, newest_catalog, read_catalog};
use super::clients::read_log;
use super::driver::Driver;
use super::model::{BACKUP_INTERVAL_MS, Scenario};
use super::operator::{POLL, create_topic};
use super::restore::{destroy, preview, restore};
use super::store::{ORIGINAL, STEP_MS};
use crate::client::{Client, To};
use crate::cluster::TopicPartition;
use crate::consumer::committed_offset;
use crate::share_consumers::{self, ShareHistory};
use crate::trace::now_ms;

/// A partition with one replica, which no client uses.
const SCRATCH: TopicPartition = ("scratch", 0);
/// Each limit holds a few seconds of input.
const RETENTIONS: [&str; 4] = [
    "retention.bytes=10000",
    "retention.ms=4000",
    "retention.bytes=10000 remote.storage.enable=true local.retention.bytes=2000",
    "retention.ms=4000 remote.storage.enable=true local.retention.ms=500",
];
const FAULTS_MS: u64 = 6_000;
const OFFLINE_MS_MAX: u64 = 24_000;
/// The time between the restore and the start of the application, in which retention runs.
const DOWNTIME_MS: u64 = 5_000;
/// A backup reads the offsets of share groups within this time after the time of its point.
const SHARE_READ_MS: u64 = 100;

/// What the operator's commands have printed.
struct Report {
    discarded: Discarded,
    progress: Progress,
    /// The catalog that was restored.
    catalog: Catalog,
}

pub(super) fn drive(driver: &mut Driver<'_>, seed: u64) -> Result<()> {
    let (scenario, cluster) = (driver.scenario.clone(), driver.run.cluster.clone());
    scenario.model().logs.clear();
    cluster.retention_check_ms.store(500, Ordering::Relaxed);
    driver.await_first_backup()?;
    let application = Application::new(cluster.clone());
    let retention = RETENTIONS[seed as usize % RETENTIONS.len()];
    let lonely = driver.stage("topic creation", prepare(application.clone(), retention))?;
    cluster.writing.store(true, Ordering::Relaxed);
    let shared = application.clone();
    driver.run.sim.host("application", move || {
        let application = shared.clone();
        async move { Ok(application.run().await?) }
    });
    driver.until("first point", |it| {
        let point = newest_catalog(it).map(|it| it.transactions);
        ensure!(matches!(point, Some(Transactions::ConsistentAt(_))));
        Ok(())
    })?;
    let faults_ms = || scenario.choose(&[0, FAULTS_MS]);
    driver.inject(faults_ms(), faults_ms());
    observe(driver, &application, cluster.random(1_000..2 * FAULTS_MS))?;
    if !seed.is_multiple_of(3) {
        driver.inject(0, 0);
        (driver.faults).crash(&mut driver.run.sim, lonely, now_ms() + OFFLINE_MS_MAX);
        let offline_ms = cluster.random(OFFLINE_MS_MAX / 6..OFFLINE_MS_MAX);
        observe(driver, &application, offline_ms)?;
    }
    driver.run.sim.crash("application");
    cluster.writing.store(false, Ordering::Relaxed);
    cluster.oracle().shared = ShareHistory::default();
    let adopt = scenario.choose(&[false, true]);
    scenario.store().apply_delayed(u64::MAX);
    destroy(driver, adopt);
    driver.await_in_sync()?;
    driver.inject(faults_ms(), faults_ms());
    let report = driver.stage("restore", operate(scenario.clone(), adopt))?;
    driver.inject(0, 0);
    driver.run_for(DOWNTIME_MS)?;
    let reached = driver.stage("catch-up", check(application, report))?;
    scenario.model().reached.extend(reached);
    Ok(())
}

/// Runs the cluster, and records when retention deletes jobs.
fn observe(driver: &mut Driver<'_>, application: &Application, ms: u64) -> Result<()> {
    for _ in 0..ms / STEP_MS {
        driver.run_for(STEP_MS)?;
        for broker in application.cluster.brokers() {
            if let Some(start) = broker.log_start_offset(JOBS.0, JOBS.1) {
                let starts = &mut application.work().job_starts;
                starts.entry(start).or_insert(now_ms());
            }
        }
    }
    Ok(())
}

/// Whether retention had deleted a job at the point, before the worker finished it. The share
/// group's start offset follows the log start offset, so no backup has a trace of that job.
fn was_overtaken(work: &Work, offset: i64, processed_ms: u64, point_ms: u64) -> bool {
    let mut later_starts = work.job_starts.range(offset + 1..);
    processed_ms > point_ms && later_starts.any(|(_, ms)| *ms <= point_ms + SHARE_READ_MS)
}

/// Creates the topics. Returns the node with the only replica of [`SCRATCH`].
async fn prepare(application: Arc<Application>, retention: &str) -> Result<usize> {
    let client = &mut Client::new(&application.cluster);
    create_topic(client, ORDERS.0, (2, 3), retention).await?;
    create_topic(client, INVOICES.0, (2, 3), "").await?;
    create_topic(client, SCRATCH.0, (1, 1), "").await?;
    share_consumers::configure(&application.cluster).await;
    loop {
        match client.find(&To::Leader(SCRATCH)).await {
            Some(node) => return Ok(node),
            None => sleep(POLL).await,
        }
    }
}

/// Does what `drave remote restore` does, and checks that exactly an old or missing point needs a
/// choice.
async fn operate(scenario: Arc<Scenario>, adopt: bool) -> Result<Report> {
    let mut client = Client::new(&scenario.cluster);
    let from = Some(ORIGINAL.to_owned());
    let mut discarded = preview(&mut client, &from)
        .await
        .context("the preview is missing")?;
    let request = Request {
        from,
        adopt,
        ..Request::default()
    };
    let (progress, has_chosen) = restore(&mut client, request, Some(&mut discarded)).await?;
    let age_ms = discarded.backup_at_ms - discarded.point_at_ms.unwrap_or(0);
    ensure!(
        has_chosen == (age_ms > 3 * BACKUP_INTERVAL_MS as i64),
        "the point is {age_ms} ms old, and a choice is required: {has_chosen}"
    );
    let key = Key::Catalog(discarded.catalog.context("the preview has no catalog")?).to_string();
    let catalog = read_catalog(scenario.store().bucket(ORIGINAL), &key);
    Ok(Report {
        catalog: catalog.context("the restored catalog is missing")?,
        discarded,
        progress,
    })
}

impl Report {
    fn of(&self, place: TopicPartition) -> &PartitionProgress {
        let mut all = self.progress.partitions.iter();
        all.find(|it| (&*it.topic, it.partition) == place).unwrap()
    }

    /// Whether the backup has seen the group that reads a partition. No restore can protect the input
    /// of a group that started after the last catalog.
    fn has_group(&self, place: TopicPartition) -> bool {
        entry_of(&self.catalog, place).is_some_and(|it| {
            let at_point = (it.point.iter()).map(|it| it.offsets.len() + it.share_offsets.len());
            it.offsets.len() + it.share_offsets.len() + at_point.sum::<usize>() > 0
        })
    }

    /// Checks the preview against the output that the restore has aborted.
    fn check_counts(&self, work: &Work, visible: &BTreeSet<(TopicPartition, i64)>) -> Result<()> {
        let aborted = (work.output.iter())
            .filter(|(it, _)| it.1 < self.of(it.0).backup_end_offset && !visible.contains(it));
        let requested = aborted.clone().count() as u64;
        let confirmed = aborted.filter(|it| *it.1).count() as u64;
        let Discarded {
            committed, open, ..
        } = self.discarded;
        ensure!(
            confirmed <= committed.records + open.records && committed.records <= requested,
            "the restore has aborted {confirmed} to {requested} committed records: {:?}",
            self.discarded
        );
        Ok(())
    }
}

/// Lets the application catch up, and checks its output. Returns the rare events of the run.
async fn check(application: Arc<Application>, report: Report) -> Result<Vec<&'static str>> {
    let (client, work) = (
        &mut Client::new(&application.cluster),
        application.work().clone(),
    );
    let discarded = report.discarded;
    let Some(point_at_ms) = discarded.point_at_ms else {
        let mut warnings = report.progress.warnings.iter();
        ensure!(warnings.any(|it| it.contains("not a consistent point")));
        return Ok(vec!["no-point"]);
    };
    let mut visible = BTreeSet::new();
    for place in [INVOICES, RECEIPTS] {
        let records = read_log(client, place).await?.1;
        visible.extend(records.iter().map(|it| (place, it.offset)));
    }
    report.check_counts(&work, &visible)?;
    // An application that retention had already overtaken is not protected.
    let start = report
        .of(ORDERS)
        .restored
        .as_ref()
        .map(|it| it.start_offset);
    let resumed = Some(committed_offset(client, BILLING, ORDERS.1).await)
        .filter(|it| start.is_some_and(|start| *it > start));
    let mut warnings = report.progress.warnings.iter();
    if warnings.any(|it| it.contains("had no offset") && it.contains(BILLING)) {
        let offset = committed_offset(client, BILLING, ORDERS.1).await;
        ensure!(
            Some(offset) == start,
            "the new group does not resume at {start:?}"
        );
    }
    application.run().await?;

    let mut outputs = BTreeMap::new();
    for place in [INVOICES, RECEIPTS] {
        for record in read_log(client, place).await?.1 {
            let is_repeated = outputs.insert(record.id, record.offset).is_some();
            ensure!(
                !is_repeated || place == RECEIPTS,
                "{record:?} is billed twice"
            );
        }
    }
    let mut lost = Vec::new();
    for (&(place, offset), (id, acknowledged_ms)) in &work.input {
        let partition = report.of(place);
        let processed_ms = work.processed.get(id);
        let is_due = if place == JOBS {
            processed_ms.is_some_and(|ms| !was_overtaken(&work, offset, *ms, point_at_ms as u64))
        } else {
            processed_ms.is_some() || resumed.is_some_and(|it| offset >= it)
        };
        if offset >= partition.backup_end_offset {
            ensure!(
                partition.complete_at_ms <= Some(*acknowledged_ms as i64),
                "offset {offset} of {place:?} is not in the backup"
            );
        } else if is_due && report.has_group(place) && !outputs.contains_key(id) {
            lost.push((place.1, offset));
        }
    }
    ensure!(
        lost.len() as u64 <= discarded.deleted_input_at_point,
        "input is never processed: {lost:?}, but the preview is {discarded:?}"
    );
    let is_old = discarded.backup_at_ms - point_at_ms > 3 * BACKUP_INTERVAL_MS as i64;
    let events = [
        ("fresh-point", !is_old),
        ("old-point", is_old && discarded.committed.records > 0),
        ("exact-after-old-point", is_old && lost.is_empty()),
        ("counted-loss", !lost.is_empty()),
    ];
    Ok(events.iter().filter(|it| it.1).map(|it| it.0).collect())
}
