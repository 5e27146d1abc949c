//! The application scenario: the cluster is destroyed at a random moment, often while a partition
//! is offline. After the restore, the [application](super::application) must have exactly one
//! invoice for each order, and a receipt for each job, apart from the losses in the account.
//! The account must also match the input that is read again, and survive a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context, Error, Result, ensure};
use drave_admin::operate::restore::Command;
use drave_api::restore::{PartitionProgress, Progress, Request};
use drave_metadata::state::account::{Account, Cause, Row};
use drave_remote::catalog::{Catalog, Transactions};
use drave_remote::format::Key;
use tokio::time::sleep;

use super::application::{Application, BILLING, INVOICES, JOBS, ORDERS, RECEIPTS, Work};
use super::checker::{entry_of, newest_catalog, read_catalog};
use super::clients::read_log;
use super::command::{is_old, repeat, restore};
use super::driver::Driver;
use super::model::Scenario;
use super::operator::{POLL, create_topic};
use super::restore::destroy;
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
    command: Command,
    account: Account,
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
    if seed.is_multiple_of(2) {
        (driver.run.restart_all(&mut driver.faults)).map_err(Error::msg)?;
    }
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

/// Restores the cluster, and checks that an old point has needed a choice.
async fn operate(scenario: Arc<Scenario>, adopt: bool) -> Result<Report> {
    let request = Request {
        from: Some(ORIGINAL.to_owned()),
        adopt,
        ..Request::default()
    };
    let (progress, command) = restore(&mut Client::new(&scenario.cluster), request).await?;
    let key = Key::Catalog(progress.catalog).to_string();
    let catalog = read_catalog(scenario.store().bucket(ORIGINAL), &key);
    let catalog = catalog.context("the restored catalog is missing")?;
    if let Transactions::ConsistentAt(at_ms) = catalog.transactions {
        let has_chosen = command.choice.consistent || command.options.latest;
        ensure!(
            has_chosen || !is_old(catalog.taken_at_ms, Some(at_ms)),
            "an old point is restored without a choice"
        );
    }
    Ok(Report {
        account: progress.account.clone().context("there is no account")?,
        command,
        progress,
        catalog,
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

    /// The lost and the repeated records in the selected rows of the account.
    fn sum(&self, selects: impl Fn(&Row) -> bool) -> (u64, u64) {
        let rows = self.account.rows().iter().filter(|it| selects(it));
        rows.fold((0, 0), |sum, it| (sum.0 + it.lost, sum.1 + it.repeated))
    }

    /// The restored input that the group of a partition loses and repeats, according to the account.
    fn counted(&self, place: TopicPartition) -> (u64, u64) {
        self.sum(|row| {
            let group = row
                .group
                .as_deref()
                .filter(|_| row.cause != Cause::OffsetBeyondEnd);
            group.is_some_and(|it| (it == BILLING) == (place == ORDERS))
        })
    }

    fn is_unknown(&self, cause: Cause) -> bool {
        (self.account.rows().iter()).any(|it| it.unknown && it.cause == cause)
    }

    /// Checks the account against the input that was read `before` and `after` the restore.
    fn check_repeats(&self, before: &Work, after: &Work) -> Result<()> {
        let entry = entry_of(&self.catalog, ORDERS).context("the catalog has no orders")?;
        let committed = entry.offsets.iter().find(|it| it.group == BILLING);
        let committed = committed.map_or(0, |it| it.offset.max(0));
        let orders = after.read.range((ORDERS, 0)..(ORDERS, committed)).count() as u64;
        let jobs = after.read.intersection(&before.read);
        let jobs = jobs.filter(|it| it.0 == JOBS).count() as u64;
        ensure!(
            orders == self.counted(ORDERS).1
                && (jobs <= self.counted(JOBS).1 || !self.has_group(JOBS)),
            "{orders} orders and {jobs} jobs are read again, but the account is {:?}",
            self.account
        );
        Ok(())
    }

    /// Checks the account against the output that the restore has aborted.
    fn check_counts(&self, work: &Work, visible: &BTreeSet<(TopicPartition, i64)>) -> Result<()> {
        let aborted = (work.output.iter())
            .filter(|(it, _)| it.1 < self.of(it.0).backup_end_offset && !visible.contains(it));
        let requested = aborted.clone().count() as u64;
        let confirmed = aborted.filter(|it| *it.1).count() as u64;
        let [committed, open] = [Cause::AfterPoint, Cause::OpenTransaction]
            .map(|cause| self.sum(|it| it.cause == cause).0);
        ensure!(
            (confirmed <= committed + open && committed <= requested)
                || self.is_unknown(Cause::MissingRecords),
            "the restore has aborted {confirmed} to {requested} committed records: {:?}",
            self.account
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
    let (account, catalog) = (&report.account, &report.catalog);
    let later = repeat(client, report.command.clone()).await?.0.account;
    ensure!(
        later.as_ref() == Some(account),
        "{account:?} has become {later:?}"
    );
    let (Transactions::ConsistentAt(point_at_ms), false) =
        (catalog.transactions, report.command.options.latest)
    else {
        ensure!(report.is_unknown(Cause::PartialTransactions), "{account:?}");
        return Ok(vec!["no-point"]);
    };
    let mut visible = BTreeSet::new();
    for place in [INVOICES, RECEIPTS] {
        let records = read_log(client, place).await?.1;
        visible.extend(records.iter().map(|it| (place, it.offset)));
    }
    report.check_counts(&work, &visible)?;
    let start = report
        .of(ORDERS)
        .restored
        .as_ref()
        .map(|it| it.start_offset);
    let resumed = committed_offset(client, BILLING, ORDERS.1).await;
    let point = entry_of(catalog, ORDERS).and_then(|it| it.point.as_ref());
    let is_new = report.has_group(ORDERS) && point.is_some_and(|it| it.offsets.is_empty());
    ensure!(
        !is_new || Some(resumed) == start,
        "the new group does not resume at {start:?}"
    );
    application.work().read.clear();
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
            processed_ms.is_some() || offset >= resumed
        };
        if offset >= partition.backup_end_offset {
            ensure!(
                partition.complete_at_ms <= Some(*acknowledged_ms as i64),
                "offset {offset} of {place:?} is not in the backup"
            );
        } else if is_due && report.has_group(place) && !outputs.contains_key(id) {
            lost.push((place, offset));
        }
    }
    for place in [ORDERS, JOBS] {
        let counted = report.counted(place).0;
        ensure!(
            lost.iter().filter(|it| it.0 == place).count() as u64 <= counted,
            "input is never processed: {lost:?}, but the account is {account:?}"
        );
    }
    let unbilled = (0..report.of(ORDERS).backup_end_offset).filter(|offset| {
        let order = work.input.get(&(ORDERS, *offset));
        order.is_none_or(|it| !outputs.contains_key(&it.0))
    });
    let unbilled = unbilled.count() as u64;
    ensure!(
        report.counted(ORDERS).0 <= unbilled,
        "only {unbilled} orders have no invoice, but the account is {account:?}"
    );
    report.check_repeats(&work, &application.work())?;
    let is_old = is_old(catalog.taken_at_ms, Some(point_at_ms));
    let events = [
        ("fresh-point", !is_old),
        (
            "old-point",
            is_old && report.sum(|it| it.cause == Cause::AfterPoint).0 > 0,
        ),
        ("exact-after-old-point", is_old && lost.is_empty()),
        ("counted-repeats", report.counted(ORDERS).1 > 0),
        ("counted-loss", !lost.is_empty()),
    ];
    Ok(events.iter().filter(|it| it.1).map(|it| it.0).collect())
}
