//! The compaction scenario: producers write and delete keys while the cleaners are far apart.
//! [`readers`] move between the replicas, and the [`checker`] compares what they get with the
//! committed records.
//!
//! The seed selects the [`Disks`]. On large disks, the cluster is also upgraded, reassigns its
//! partitions or loses a disk. Small disks fill up, and only compaction frees their space.

mod checker;
mod model;
mod readers;
mod tests;
mod writers;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Error, Result};
use drave_metadata::state::image::PARTITION_GROUP_MIN;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use turmoil::Sim;

use self::model::{PLACES, Scenario};
use crate::capacity::Capacity;
use crate::cleaners::Cleaners;
use crate::cluster::{Cluster, TopicPartition};
use crate::faults::Faults;
use crate::run::{Run, SETTLED_MS_MAX};
use crate::trace::{self, now_ms};
use crate::{call_faults, reassignments, replicas, upgrade};

/// Seeds above this value run the compaction scenario.
pub(crate) const SEED_BASE: u64 = 18_000_000;
/// The number of seeds for each kind of [`Disks`].
const SEED_SPAN: u64 = 300_000;
/// In this time, each replica gets a compacted prefix.
const WARM_UP_MS: u64 = 3_000;
/// Exceeds the time for which a pass waits for space.
const FILLED_MS: u64 = 7_000;
const STALL_MS: u64 = 4 * model::DELETE_RETENTION_MS;
/// In this time, the leaders purge entries that a stopped broker lacks.
const OUTAGE_MS: u64 = 4_000;
const FAULTS_MS: u64 = 12_000;
/// During the faults, a broker crashes after one step of a copy in N.
const INTERRUPTED_STEPS: u64 = 40;
/// The reserve of a small disk. The cleaner's share of it holds about 3 of the largest pieces.
const RESERVE_BYTES: u64 = 128 << 10;
/// The bytes of a small disk besides its reserve. The compacted logs need up to 80 KiB.
const USABLE_BYTES: std::ops::Range<u64> = 160 << 10..240 << 10;

/// The disks of a run, and the load on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disks {
    /// The disks never fill up.
    Large,
    /// A follower on a small disk refuses these batches well before its reserve is used up.
    SmallWithLargeBatches,
    /// Batches below 4 KiB may use more of a follower's reserve.
    SmallWithSmallBatches,
}

impl Disks {
    fn of(seed: u64) -> Disks {
        match (seed - SEED_BASE) / SEED_SPAN {
            0 => Disks::Large,
            1 => Disks::SmallWithLargeBatches,
            _ => Disks::SmallWithSmallBatches,
        }
    }

    /// The seeds above this value use these disks.
    fn seed_base(self) -> u64 {
        SEED_BASE + self as u64 * SEED_SPAN
    }

    /// The size of the value that each batch writes to the same key, to fill the disks.
    fn padding_bytes(self) -> usize {
        match self {
            Disks::Large => 0,
            Disks::SmallWithLargeBatches => 4_096,
            Disks::SmallWithSmallBatches => 2_500,
        }
    }
}

/// What happens to the cluster during the random faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    None,
    Upgrade,
    Reassignments,
    LostDisk,
}

impl Change {
    /// Any 4 consecutive seeds with large disks cover every change.
    fn of(seed: u64) -> Change {
        match (Disks::of(seed), seed % 4) {
            (Disks::Large, 0) => Change::Upgrade,
            (Disks::Large, 2) => Change::Reassignments,
            (Disks::Large, 3) => Change::LostDisk,
            _ => Change::None,
        }
    }
}

struct Driver<'a> {
    run: Run<'a>,
    scenario: Arc<Scenario>,
    cleaners: Arc<Cleaners>,
    change: Change,
}

/// Runs a seed. Returns its summary and its first violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    let mut rng = StdRng::seed_from_u64(seed);
    let run = Run::new(seed, &mut rng);
    let cluster = run.cluster.clone();
    let disks = Disks::of(seed);
    let change = Change::of(seed);
    if disks != Disks::Large {
        limit_disks(&cluster);
    }
    if change == Change::Upgrade {
        upgrade::start_with_old_brokers(&cluster);
    }
    if cluster.random(0..2) == 0 {
        // Room for 24, 48 and 96 keys.
        cluster.key_buffer_bytes.store(768, Ordering::Relaxed);
    }
    call_faults::inject(cluster.clone(), 6);
    let mut driver = Driver {
        run,
        scenario: Scenario::new(cluster.clone(), disks.padding_bytes()),
        cleaners: Cleaners::inject(&cluster),
        change,
    };
    let driven = driver.drive(rng.random());
    let model = driver.scenario.model();
    let summary = format!(
        "seed {seed} trace {:016x} {disks:?} {change:?} records {} reached {:?} ended_ms {}",
        trace::hash(),
        model.committed_count(),
        model.reached,
        now_ms()
    );
    (summary, driven.err().map(|error| format!("{error:#}")))
}

/// Gives each node a small disk of another size.
fn limit_disks(cluster: &Cluster) {
    let capacities = (0..cluster.shape.nodes).map(|_| {
        Arc::new(Capacity {
            bytes: RESERVE_BYTES + cluster.random(USABLE_BYTES),
            reserve_bytes: RESERVE_BYTES,
            first_group: PARTITION_GROUP_MIN,
            is_filled: AtomicBool::new(false),
        })
    });
    cluster.capacities.set(capacities.collect()).unwrap();
}

impl Driver<'_> {
    fn drive(&mut self, seed: u64) -> Result<()> {
        let scenario = self.scenario.clone();
        let cluster = self.run.cluster.clone();
        let created = self
            .run
            .spawn("topic", writers::create_topic(cluster.clone()));
        self.wait_for("the topic", &created)?;
        let written = self.run.spawn("writers", writers::run(scenario.clone()));
        let operated = self
            .run
            .spawn("operator", operate(cluster.clone(), self.change));
        self.run.spawn("readers", readers::run(scenario.clone()));
        self.run_for(WARM_UP_MS)?;

        self.hold_back_cleaners()?;
        self.outage()?;
        self.fail_at_random(seed)?;

        cluster.writing.store(false, Ordering::Relaxed);
        self.wait_for("the writers", &written)??;
        checker::check_observations(&mut scenario.model())?;
        self.wait_for("the operator", &operated)?;
        let expired = writers::write_until_tombstones_expire(scenario.clone());
        let expired = self.run.spawn("expiry", expired);
        self.wait_for("the expiry of the tombstones", &expired)??;
        self.settle()
    }

    /// Stalls one cleaner. On small disks, also takes one cleaner's space, and stalls all cleaners.
    fn hold_back_cleaners(&mut self) -> Result<()> {
        let cluster = self.run.cluster.clone();
        self.cleaners.stall(cluster.random_node(), STALL_MS);
        self.run_for(STALL_MS)?;
        let Some(capacities) = cluster.capacities.get() else {
            return Ok(());
        };
        let is_filled = &capacities[cluster.random_node()].is_filled;
        is_filled.store(true, Ordering::Relaxed);
        self.run_for(FILLED_MS)?;
        is_filled.store(false, Ordering::Relaxed);
        for node in 0..cluster.shape.nodes {
            self.cleaners.stall(node, STALL_MS);
        }
        self.run_for(STALL_MS)
    }

    /// Keeps a broker down, so that it must replace its prefixes with copies.
    fn outage(&mut self) -> Result<()> {
        let cluster = self.run.cluster.clone();
        let node = cluster.random_node();
        let mut faults = Faults::new(cluster.nodes.clone(), 0, 0);
        faults.crash(&mut self.run.sim, node, u64::MAX);
        *cluster.outage() = Some(node);
        self.run_for(OUTAGE_MS)?;
        *cluster.outage() = None;
        faults.clear_expired(&mut self.run.sim, u64::MAX);
        // The random faults would otherwise always begin before the copies.
        self.run_for(cluster.random(0..OUTAGE_MS / 2))
    }

    fn fail_at_random(&mut self, seed: u64) -> Result<()> {
        let scenario = &self.scenario;
        let cleaners = &self.cleaners;
        let cluster = &scenario.cluster;
        let change_ms = now_ms() + cluster.random(0..FAULTS_MS / 2);
        let loses_disk = self.change == Change::LostDisk;
        let failed = self.run.run_faults(seed, FAULTS_MS, |sim, faults| {
            upgrade::restart_old_brokers(cluster, change_ms, sim, faults);
            if loses_disk && now_ms() == change_ms {
                cluster.replace_disk(crash_any(cluster, sim, faults));
            }
            if cleaners.take_copier().is_some() {
                scenario.model().reached.insert("copy");
                if cluster.fails(INTERRUPTED_STEPS) {
                    crash_any(cluster, sim, faults);
                }
            }
        });
        failed.map(drop).map_err(Error::msg)
    }

    /// Runs until all replicas are compacted to their end, and checks them.
    fn settle(&mut self) -> Result<()> {
        let scenario = self.scenario.clone();
        let cluster = &scenario.cluster;
        let deadline_ms = now_ms() + SETTLED_MS_MAX;
        for place in PLACES {
            let compacted = self
                .run
                .poll(deadline_ms, || check_compacted(&scenario, place));
            compacted.map_err(Error::msg)?;
            replicas::check_every_offset(cluster, place).map_err(Error::msg)?;
            for node in 0..cluster.shape.nodes {
                let snapshot = readers::take_snapshot(&scenario, node, place)?;
                let snapshot = snapshot.context("a replica is unreadable")?;
                scenario.model().snapshots.push(snapshot);
            }
        }
        let applied = self
            .run
            .poll(deadline_ms, || replicas::check_internal_groups(cluster));
        applied.map_err(Error::msg)?;
        checker::check_observations(&mut scenario.model())
    }

    /// Runs until a client has stored its result.
    fn wait_for<T>(&mut self, what: &str, result: &Cell<Option<T>>) -> Result<T> {
        let deadline_ms = now_ms() + SETTLED_MS_MAX;
        let polled = self
            .run
            .poll(deadline_ms, || result.take().ok_or_else(|| what.to_owned()));
        polled
            .map_err(Error::msg)
            .with_context(|| self.describe_brokers())
    }

    fn describe_brokers(&self) -> String {
        let brokers = self.run.cluster.brokers();
        let states = brokers.iter().map(|broker| {
            let logs = PLACES.map(|(topic, partition)| broker.compaction(topic, partition));
            (broker.free_bytes(), logs)
        });
        format!("free bytes and logs {:?}", states.collect::<Vec<_>>())
    }

    fn run_for(&mut self, ms: u64) -> Result<()> {
        self.run.run_for(ms).map_err(Error::msg)
    }
}

/// Sends the requests that a change needs.
async fn operate(cluster: Arc<Cluster>, change: Change) {
    match change {
        Change::Upgrade => upgrade::finalize(cluster).await,
        Change::Reassignments => reassignments::run(cluster, PLACES.to_vec()).await,
        Change::None | Change::LostDisk => {}
    }
}

/// Crashes a random node for up to 1 s, and returns that node.
fn crash_any(cluster: &Cluster, sim: &mut Sim<'_>, faults: &mut Faults) -> usize {
    let node = cluster.random_node();
    faults.crash(sim, node, now_ms() + cluster.random(5..1_000));
    node
}

/// Fails unless the replicas have the same records, and are clean beyond the last committed record.
fn check_compacted(scenario: &Scenario, place: TopicPartition) -> Result<(), String> {
    let state = replicas::settled(&scenario.cluster, place)?;
    let clean_offset = state.compaction.clean_offset;
    let end = scenario
        .model()
        .committed_end(place)
        .max(state.high_watermark);
    if clean_offset < end {
        return Err(format!(
            "{place:?} is compacted only to offset {clean_offset} of {end}"
        ));
    }
    Ok(())
}
