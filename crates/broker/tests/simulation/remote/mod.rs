//! The remote storage scenario: three brokers tier and back up their topics to a faulty object
//! store. Then all brokers are destroyed, and a new cluster is restored from the bucket. The
//! upper half of the seeds checks the [`exactness`] of an application across such a restore.
//!
//! `SIM_LOG=simulation=info,simulation::store=debug` also prints every call to the store.

mod application;
mod checker;
mod claims;
mod clients;
mod command;
mod driver;
mod exactness;
pub(crate) mod fairness;
pub(crate) mod history;
pub(crate) mod holds;
mod model;
mod operator;
mod restore;
mod store;
mod tests;
mod waste;

use anyhow::{Context, Error, Result, bail, ensure};
use drave_config::Config;
use drave_remote::format::{CATALOG_FOLDER, DATA_FOLDER, LATEST_KEY};
use futures_util::future::try_join3;
use rand::SeedableRng;
use rand::rngs::StdRng;

use self::driver::Driver;
use self::model::{COLLECTOR_MS, COMPACTED, PLACES, Scenario, TEMPORARY, TOGGLED};
use self::store::Method::{Delete, List, Put, Verify};
use self::store::Moment::{AfterResponse, BeforeEffect, BeforeResponse};
use self::store::{FAULTS, Health, Hold, Step};
use crate::cleaners::Cleaners;
use crate::cluster::TopicPartition;
use crate::run::Run;
use crate::trace::{self, now_ms};

/// Seeds above this value run the remote storage scenario.
pub(crate) const SEED_BASE: u64 = 2_000_000;
/// The number of seeds of each of the two scenarios.
const SEED_SPAN: u64 = 500_000;
const FAULTS_MS: u64 = 12_000;
/// Maximum delay of a held response. Less than the default `remote.log.storage.timeout.ms`.
const HOLD_MS_MAX: u64 = 18_000;
/// Maximum duration of a write without broker faults, including the client's retries.
const PRODUCE_MS_MAX: u64 = 2_000;
/// The steps of an upload, a backup and a deletion.
const STEPS: [Step; 10] = [
    (Put, DATA_FOLDER, BeforeEffect),
    (Put, DATA_FOLDER, BeforeResponse),
    (Verify, DATA_FOLDER, AfterResponse),
    (Put, CATALOG_FOLDER, BeforeResponse),
    (Verify, CATALOG_FOLDER, AfterResponse),
    (Put, LATEST_KEY, BeforeEffect),
    (Put, LATEST_KEY, BeforeResponse),
    (List, DATA_FOLDER, BeforeResponse),
    (Delete, DATA_FOLDER, BeforeEffect),
    (Delete, DATA_FOLDER, BeforeResponse),
];

/// Runs a seed. Returns its summary and its first violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    let drive = if seed > SEED_BASE + SEED_SPAN {
        exactness::drive
    } else {
        drive
    };
    run_with(seed, |_, _| {}, drive)
}

/// Runs the stages of `drive`. `configure` adjusts each broker's config for the seed.
fn run_with(
    seed: u64,
    configure: fn(u64, &mut Config),
    drive: impl FnOnce(&mut Driver<'_>, u64) -> Result<()>,
) -> (String, Option<String>) {
    let run = Run::new(seed, &mut StdRng::seed_from_u64(seed));
    let scenario = Scenario::new(run.cluster.clone());
    let shared = scenario.clone();
    run.cluster.remote_storage.get_or_init(|| {
        Box::new(move |node, config| {
            let connector = shared.configure(node, config);
            configure(seed, config);
            connector
        })
    });
    let mut driver = Driver::new(run, scenario.clone());
    let violation = drive(&mut driver, seed)
        .err()
        .map(|error| format!("{error:#}"));
    let model = scenario.model();
    let summary = format!(
        "seed {seed} trace {:016x} faults {} {:?} records {} reached {:?} ended_ms {}",
        trace::hash(),
        driver.run.faults,
        scenario.store().injected,
        model.next_id,
        model.reached,
        now_ms()
    );
    (summary, violation)
}

/// Runs the stages that `seed` selects. Any 4 consecutive seeds cover every stage.
fn drive(driver: &mut Driver<'_>, seed: u64) -> Result<()> {
    let scenario = driver.scenario.clone();
    Cleaners::inject(&scenario.cluster);
    scenario.model().has_short_timeouts = matches!(seed % 4, 0 | 3);
    driver.await_first_backup()?;
    driver.stage("topic creation", operator::create_topics(scenario.clone()))?;
    if seed % 4 == 2 {
        lose_objects(driver)?;
    }
    driver.stage("first writes", clients::fill(scenario.clone(), TEMPORARY))?;
    driver.start_clients();
    driver.run_for(2_000)?;
    // Varies independently of the other stages.
    let adopt = (seed + seed / 4).is_multiple_of(2);
    match seed % 4 {
        1 => commit_late(driver)?,
        2 => fail_store_only(driver)?,
        3 if adopt => {
            // The second restore reads objects that two different clusters have written.
            restore::recover_from_disaster(driver, adopt, false)?;
            driver.start_clients();
            return restore::recover_from_disaster(driver, scenario.choose(&[false, true]), true);
        }
        3 => return restore::recover_from_disaster(driver, adopt, true),
        _ => {}
    }
    scenario.model().has_short_timeouts = true;
    driver
        .run
        .restart_all(&mut driver.faults)
        .map_err(Error::msg)?;
    if seed.is_multiple_of(2) {
        fail_at_each_step(driver)?;
    }
    if seed % 4 != 2 {
        fail_at_random(driver)?;
    }
    driver.settle()?;
    driver.start_clients();
    restore::recover_from_disaster(driver, adopt, scenario.choose(&[false, true]))
}

/// Deletes objects whose records are still local. The leader must upload them again, both when the
/// collector requests it and, without a request, before evicting the records.
fn lose_objects(driver: &mut Driver<'_>) -> Result<()> {
    let scenario = driver.scenario.clone();
    lose_objects_of(driver, TOGGLED, false)?;
    lose_objects_of(driver, COMPACTED, false)?;
    driver.stage(
        "collector off",
        operator::set_collector_interval(scenario.clone(), 3_600_000),
    )?;
    lose_objects_of(driver, TOGGLED, true)?;
    driver.stage(
        "collector on",
        operator::set_collector_interval(scenario, COLLECTOR_MS),
    )
}

fn lose_objects_of(driver: &mut Driver<'_>, place: TopicPartition, evicts: bool) -> Result<()> {
    let scenario = driver.scenario.clone();
    driver.stage("writes", clients::fill(scenario.clone(), place))?;
    driver.run_for(2_000)?;
    let (state, mut objects) = (scenario.model().log(place).newest.clone(), Vec::new());
    let manifest = state.context("no replica has a manifest")?.manifest;
    checker::walk(
        &scenario.store(),
        &manifest.stable.nodes,
        0,
        &mut |node, _| objects.push(node.extent.object),
    )?;
    ensure!(!objects.is_empty(), "{place:?} is not uploaded");
    scenario.model().has_lost_objects = true;
    for _ in 0..2 {
        scenario.store().lose(scenario.choose(&objects));
    }
    driver.stage("writes", clients::fill(scenario.clone(), place))?;
    if evicts {
        driver.stage("tiering", operator::enable_tiering(scenario.clone()))?;
    }
    driver.until("replacement of lost objects", checker::check_references)?;
    scenario.model().has_lost_objects = false;
    Ok(())
}

/// Delays the commit of an upload until its broker has lost the leadership, the collector has
/// deleted the object, and the broker leads again.
fn commit_late(driver: &mut Driver<'_>) -> Result<()> {
    driver.scenario.store().hold = Hold::Next;
    let (node, object) = driver.until("held upload", |scenario| match scenario.store().hold {
        Hold::Held(node, object) => Ok((node, object)),
        _ => bail!("nothing is uploaded"),
    })?;
    let (broker, deadline_ms) = (&driver.run.cluster.brokers()[node], now_ms() + HOLD_MS_MAX);
    let mut places = PLACES.to_vec();
    places.retain(|it| {
        broker
            .tiers(it.0, it.1)
            .is_some_and(|it| it.manifest.prepared.contains(&object))
    });
    driver.faults.pause(node, now_ms() + 2_500);
    driver.run_for(3_000)?;
    driver.until("late commit", |scenario| {
        let is_late = !scenario.store().data.contains_key(&object)
            && places.iter().all(|it| broker.leads(it.0, it.1));
        ensure!(is_late || now_ms() >= deadline_ms);
        scenario
            .model()
            .reached
            .extend(is_late.then_some("late-commit"));
        Ok(())
    })?;
    driver.scenario.store().hold = Hold::Off;
    driver.run_for(1_000)
}

/// Checks that producers do not notice any fault of the store.
fn fail_store_only(driver: &mut Driver<'_>) -> Result<()> {
    let begun_ms = now_ms();
    // Compaction overtakes the backup, and catalogs are written while it catches up.
    driver.scenario.store().health = Health::Congested(begun_ms + 3_000);
    driver.run_for(18_000)?;
    for fault in FAULTS {
        driver.scenario.store().health = Health::Failing("", fault);
        driver.until("store fault", |it| {
            it.store()
                .injected
                .get(&fault)
                .copied()
                .context("no call has the fault")
        })?;
        driver.run_for(800)?;
    }
    driver.run_for(PRODUCE_MS_MAX + 1_000)?;
    driver.scenario.store().health = Health::Healthy;
    for (place, log) in &driver.scenario.model().logs {
        for sent in log.sent.values().filter(|it| it.timestamp >= begun_ms) {
            let ms = sent.acknowledged_ms.unwrap_or(now_ms()) - sent.timestamp;
            ensure!(
                ms <= PRODUCE_MS_MAX,
                "a write to {place:?} takes {ms} ms while the store fails"
            );
        }
    }
    Ok(())
}

/// Interrupts a broker at each of the [`STEPS`], and then replaces a disk.
fn fail_at_each_step(driver: &mut Driver<'_>) -> Result<()> {
    for step in STEPS {
        driver.scenario.store().armed.push(step);
        driver.until("fault at a step", |it| it.store().check_all_triggered())?;
        driver.run_for(driver.run.cluster.random(0..1_500))?;
    }
    let cluster = driver.run.cluster.clone();
    let node = cluster.random(0..cluster.shape.nodes as u64) as usize;
    driver.inject(0, 3_000);
    driver.faults.crash(&mut driver.run.sim, node, 0);
    cluster.replace_disk(node);
    driver.run_for(3_000)?;
    driver.await_in_sync()
}

/// Changes topics and replicas while brokers and the store fail.
fn fail_at_random(driver: &mut Driver<'_>) -> Result<()> {
    let scenario = driver.scenario.clone();
    driver.inject(FAULTS_MS, FAULTS_MS);
    driver.stage("random faults", async move {
        let changes = try_join3(
            operator::reconfigure(&scenario),
            operator::move_replicas(&scenario),
            restore::restore_topics(&scenario),
        );
        changes.await.map(drop)
    })
}
