//! Resyncs mirrored partitions while brokers and the store fail, and restores them to earlier
//! times. A restore that reports success must have every record that consumers saw at that time.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use drave_api::mirror::{Action, TopicStatus};
use drave_api::remote;
use drave_api::restore::{Choice, DescribeRestore, Options, Request, Step};
use drave_config::Config;
use drave_metadata::state::mirrors::{Credentials, Settings};
use drave_remote::format::CATALOG_FOLDER;
use tokio::time::sleep;

use super::super::clients::read_log;
use super::super::driver::Driver;
use super::super::model::Scenario;
use super::super::operator::POLL;
use super::super::store::{Fault, Health};
use crate::admin::{alter_mirror, ask, describe_mirror};
use crate::client::Client;
use crate::cluster::{LEDGER, STATE, TRIMMED, TopicPartition};
use crate::history::ReadRecord;
use crate::mirror::feed::{BOOTSTRAP, Feed};
use crate::trace::now_ms;

const RESYNCS: usize = 3;
const FAULTS_MS: u64 = 3_000;
/// The names of the restored topics, one for each observation.
const COPIES: [&str; RESYNCS + 1] = ["copy0", "copy1", "copy2", "copy3"];

/// The records that a consumer has read at a time.
struct Observation {
    at_ms: i64,
    records: Vec<ReadRecord>,
}

fn has_history(seed: u64) -> bool {
    seed % 2 == 1
}

pub(super) fn configure(seed: u64, config: &mut Config) {
    config.remote_deleted_topic_retention_ms = 1_000;
    config.remote_backup_history_ms = if has_history(seed) { 3_600_000 } else { 0 };
}

pub(super) fn drive(driver: &mut Driver<'_>, seed: u64) -> Result<()> {
    driver.await_first_backup()?;
    let scenario = driver.scenario.clone();
    // The checker of these logs expects the clients of the remote storage scenario.
    scenario.model().logs.clear();
    let feed = Arc::new(Feed::start(scenario.cluster.clone()));
    let place = [(LEDGER, 1), TRIMMED, (STATE, 0)][seed as usize % 3];
    let create = Action::Create {
        settings: Settings {
            bootstrap: BOOTSTRAP.to_owned(),
            ..Settings::default()
        },
        credentials: Credentials::default(),
        url: None,
    };
    let mut client = Client::new(&scenario.cluster);
    driver.stage(
        "mirror",
        async move { alter_mirror(&mut client, &create).await },
    )?;
    let mut observations = Vec::new();
    loop {
        let end = feed.write(place, scenario.cluster.random(1..12));
        observations.push(driver.stage("observation", observe(scenario.clone(), place, end))?);
        if observations.len() > RESYNCS {
            break;
        }
        let faults_ms = scenario.choose(&[0, FAULTS_MS]);
        driver.inject(faults_ms, 0);
        driver.run_for(10)?;
        if scenario.choose(&[true, true, false]) {
            // The new log can overtake the old one before a catalog is written.
            scenario.store().health = Health::Failing(CATALOG_FOLDER, Fault::Unavailable);
        }
        driver.stage("resync", resync(scenario.clone(), feed.clone(), place))?;
        driver.run_for(scenario.choose(&[0, FAULTS_MS]))?;
        driver.inject(0, 0);
    }
    // The replaced logs expire, and the collector deletes their objects.
    driver.run_for(4_000)?;
    for (index, observation) in observations.into_iter().enumerate() {
        let (is_replaced, at_ms) = (index < RESYNCS, observation.at_ms);
        let restore = check_restore(scenario.clone(), place, COPIES[index], observation);
        let refusal = driver.stage("restore", restore)?;
        // Compaction leaves no history.
        let is_kept = place.0 != STATE && (has_history(seed) || !is_replaced);
        ensure!(
            refusal.is_none() || !is_kept,
            "{place:?} at {at_ms} ms is lost: {refusal:?}"
        );
        scenario.model().reached.extend(match refusal {
            Some(_) => Some("restore-refused"),
            None => is_replaced.then_some("replaced-log-restored"),
        });
    }
    Ok(())
}

/// Changes the source's log, and copies it again.
async fn resync(scenario: Arc<Scenario>, feed: Arc<Feed>, place: TopicPartition) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    let before = first_term(client, place).await?;
    match scenario.cluster.random(0..4) {
        0 => feed.shrink(place),
        1 => feed.clear(place),
        _ => {
            let end = feed.write(place, 0);
            feed.clear(place);
            while feed.write(place, 1) <= end {}
        }
    }
    let end = feed.write(place, 1);
    let action = Action::Resync {
        topic: place.0.to_owned(),
        partitions: vec![place.1],
    };
    // The resync is refused while the source is down.
    while alter_mirror(client, &action).await.is_err() {
        sleep(POLL).await;
    }
    while first_term(client, place).await? <= before {
        sleep(POLL).await;
    }
    wait_until_copied(client, place, end).await
}

async fn describe(client: &mut Client, place: TopicPartition) -> Result<TopicStatus> {
    loop {
        let mirror = describe_mirror(client).await?;
        let mut topics = mirror.into_iter().flat_map(|it| it.topics);
        match topics.find(|it| it.name == place.0) {
            Some(topic) => return Ok(topic),
            None => sleep(POLL).await,
        }
    }
}

/// A number that increases with each resync.
async fn first_term(client: &mut Client, place: TopicPartition) -> Result<u64> {
    let state = describe(client, place).await?.state;
    Ok(state.copies.get(&place.1).map_or(0, |it| it.first_term))
}

async fn wait_until_copied(client: &mut Client, place: TopicPartition, end: i64) -> Result<()> {
    loop {
        let status = describe(client, place)
            .await?
            .partitions
            .swap_remove(place.1 as usize);
        if status.is_some_and(|it| it.end_offset == end && it.problem.is_none()) {
            return Ok(());
        }
        sleep(POLL).await;
    }
}

/// Reads the log at a time for which the backup promises a restore.
async fn observe(scenario: Arc<Scenario>, place: TopicPartition, end: i64) -> Result<Observation> {
    let client = &mut Client::new(&scenario.cluster);
    wait_until_copied(client, place, end).await?;
    // The history of a log begins with its first catalog.
    wait_for_backup(&scenario).await;
    let at_ms = now_ms() as i64;
    let (_, records) = read_log(client, place).await?;
    ensure!(!records.is_empty(), "{place:?} is empty");
    wait_for_backup(&scenario).await;
    Ok(Observation { at_ms, records })
}

/// Waits until the metadata names a catalog with all earlier records.
async fn wait_for_backup(scenario: &Scenario) {
    let begun_ms = Some(now_ms() as i64);
    loop {
        let brokers = scenario.cluster.brokers();
        let mut claims = brokers.iter().filter_map(|it| it.backup_claim());
        if claims.any(|it| it.complete_at_ms > begun_ms) {
            return;
        }
        drop(brokers);
        sleep(POLL).await;
    }
}

/// Restores the topic as `name`. Returns the reason if the restore is refused.
async fn check_restore(
    scenario: Arc<Scenario>,
    place: TopicPartition,
    name: &'static str,
    Observation { at_ms, records }: Observation,
) -> Result<Option<String>> {
    let client = &mut Client::new(&scenario.cluster);
    let request = Request {
        topic: Some(place.0.to_owned()),
        new_name: Some(name.to_owned()),
        until_ms: Some(at_ms),
        ..Request::default()
    };
    let restore = remote::Action::Restore {
        request: request.clone(),
        options: Options::default(),
        choice: Choice::default(),
    };
    ask(client, restore).await?;
    let progress = loop {
        let progress = ask(client, DescribeRestore).await?;
        match progress.filter(|it| it.request.new_name == request.new_name && !it.step.is_active())
        {
            Some(progress) => break progress,
            None => sleep(POLL).await,
        }
    };
    if progress.step == Step::Cancelled {
        return Ok(Some(progress.problem.context("the refusal has no reason")?));
    }
    let (_, restored) = read_log(client, (name, place.1)).await?;
    let missing = records.iter().find(|it| !restored.contains(it));
    ensure!(
        missing.is_none(),
        "the restore of {place:?} at {at_ms} ms reports success, but lacks {missing:?}"
    );
    let last = |records: &[ReadRecord]| records.last().map(|it| it.offset);
    ensure!(
        last(&restored) == last(&records),
        "the restore of {place:?} at {at_ms} ms has later records"
    );
    Ok(None)
}
