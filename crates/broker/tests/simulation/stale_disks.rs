//! A scenario in which disks ignore syncs, so that a power cut returns them to an earlier state.
//!
//! The brokers have real [data directories](super::data_directories). Each seed begins with the
//! faults of the main scenario, and continues with one [`Case`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tracing::info;

use super::client::Client;
use super::cluster::{Cluster, LEDGER, TopicPartition};
use super::consumer::read_all;
use super::data_directories::Files;
use super::disk::Disk;
use super::faults::Faults;
use super::run::{Run, SETTLED_MS_MAX, create_topics};
use super::seeds::assert_all_pass;
use super::{producer, replicas, trace};

pub(crate) const SEED_BASE: u64 = 19_000_000;
const SEEDS: u64 = 4;
const NODES: [usize; 3] = [0, 1, 2];
const PLACES: [TopicPartition; 2] = [(LEDGER, 0), (LEDGER, 1)];
const FAULTS_MS: u64 = 6_000;
/// Time in which the running brokers elect their leaders and catch up.
const RECOVERY_MS: u64 = 5_000;
/// A broker that has run for this long after a snapshot must recognize it.
const OUTLIVED_MS: u64 = 10_000;
const POLL_MS: u64 = 100;

/// Which disks lose synced writes. Any 4 consecutive seeds have all cases.
#[derive(Clone, Copy, Debug)]
enum Case {
    /// No disk does, although all brokers lose their power repeatedly.
    Sound,
    /// One disk loses a few seconds, while the other brokers keep running.
    ShortLoss,
    /// One disk loses records that only one other broker has, in a power cut of all brokers.
    LongLoss,
    /// Each disk loses another amount in a power cut of all brokers. Records are then lost.
    AllLose,
}

const CASES: [Case; 4] = [Case::Sound, Case::ShortLoss, Case::LongLoss, Case::AllLose];

/// The state of a node at the last sync that its disk has honoured.
struct Flushed {
    node: usize,
    disk: Disk,
    files: Files,
}

struct Driver<'a> {
    run: Run<'a>,
    cluster: Arc<Cluster>,
    faults: Faults,
    rng: StdRng,
}

/// Runs a seed. Returns its summary and its violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut run = Run::new(seed, &mut rng);
    let cluster = run.host_clients(run_clients);
    cluster.data_directories().use_files();
    let case = CASES[seed as usize % CASES.len()];
    let mut driver = Driver {
        run,
        cluster: cluster.clone(),
        faults: Faults::new(cluster.nodes.clone(), seed, 0),
        rng,
    };
    let failed = driver.drive(case).err();
    let mut directories = cluster.data_directories();
    directories.delete_files();
    let summary = format!(
        "seed {seed} trace {:016x} {case:?} acknowledged {} outdated {} replaced {}",
        trace::hash(),
        cluster.oracle().acknowledged_count(),
        directories.found.len(),
        directories.replaced.len(),
    );
    (summary, failed)
}

impl Driver<'_> {
    fn drive(&mut self, case: Case) -> Result<(), String> {
        self.run.wait_for(SETTLED_MS_MAX, &self.cluster.is_formed)?;
        self.run_faults()?;
        self.run_for(RECOVERY_MS)?;
        match case {
            Case::Sound => self.cut_sound_disks()?,
            Case::ShortLoss => self.lose_seconds()?,
            Case::LongLoss => self.lose_acknowledged_records()?,
            Case::AllLose => return self.lose_on_all_disks(),
        }
        // Other faults interrupt the detection or the rebuild.
        if self.rng.random() {
            self.run_faults()?;
        }
        self.run_for(RECOVERY_MS)?;
        self.settle()
    }

    fn cut_sound_disks(&mut self) -> Result<(), String> {
        for _ in 0..4 {
            self.cut_power(&NODES, 1_000);
            self.run_between(1_000, OUTLIVED_MS)?;
        }
        Ok(())
    }

    fn lose_seconds(&mut self) -> Result<(), String> {
        let node = self.cluster.random_node();
        let flushed = self.ignore_syncs(node);
        self.run_between(300, 3_000)?;
        self.cut_power(&[node], RECOVERY_MS);
        self.lose_writes(flushed);
        self.run_for(RECOVERY_MS)
    }

    /// The stale broker could elect a leader with the witness, while the third broker is down.
    fn lose_acknowledged_records(&mut self) -> Result<(), String> {
        let first = self.cluster.random_node();
        let [node, witness, complete] = NODES.map(|it| (first + it) % NODES.len());
        self.run_between(0, RECOVERY_MS)?;
        let flushed = self.ignore_syncs(node);
        self.run_for(OUTLIVED_MS)?;
        self.faults.crash(&mut self.run.sim, witness, u64::MAX);
        self.run_for(RECOVERY_MS)?;
        self.cut_power(&[complete], 2 * RECOVERY_MS);
        self.cut_power(&[node, witness], 1_000);
        self.lose_writes(flushed);
        self.run_for(2 * RECOVERY_MS)?;
        let directories = self.cluster.data_directories();
        if !directories.found.contains(&node) {
            return Err(format!("node {witness} has not recognized node {node}"));
        }
        if !directories.replaced.is_empty() {
            return Err(format!("node {node} was replaced without a majority"));
        }
        Ok(())
    }

    fn lose_on_all_disks(&mut self) -> Result<(), String> {
        let first = self.cluster.random_node();
        let nodes = NODES.map(|it| (first + it) % NODES.len());
        let mut all = Vec::new();
        for node in nodes {
            all.push(self.ignore_syncs(node));
            self.run_between(0, OUTLIVED_MS)?;
        }
        // The clients would notice the lost records.
        self.run.sim.crash("clients");
        self.cut_power(&NODES, 1_000);
        for flushed in all {
            self.lose_writes(flushed);
        }
        // No broker has seen a later state of the disk that has lost the least.
        self.cluster.data_directories().stale.remove(&nodes[2]);
        self.run_for(4 * RECOVERY_MS)?;
        match self.cluster.data_directories().replaced.len() {
            0 | 1 => Ok(()),
            count => Err(format!("{count} brokers have discarded their data")),
        }
    }

    /// Lets the clients check the records, and waits until all replicas are equal.
    fn settle(&mut self) -> Result<(), String> {
        self.cluster.faults_ended.store(true, Ordering::Relaxed);
        self.cluster.writing.store(false, Ordering::Relaxed);
        let deadline_ms = trace::now_ms() + SETTLED_MS_MAX;
        while let Err(what) = check_settled(&self.cluster) {
            if trace::now_ms() > deadline_ms {
                return Err(format!("not settled in {SETTLED_MS_MAX} ms: {what}"));
            }
            self.run_for(POLL_MS)?;
        }
        Ok(())
    }

    /// From now on, the node's disk only pretends to sync.
    fn ignore_syncs(&self, node: usize) -> Flushed {
        info!(target: "simulation", node, "the disk ignores syncs");
        Flushed {
            node,
            disk: self.cluster.node(node).disk.lock().unwrap().snapshot(),
            files: self.cluster.data_directories().read(node),
        }
    }

    /// Discards the cache of a disk that has no power.
    fn lose_writes(&self, flushed: Flushed) {
        let Flushed { node, disk, files } = flushed;
        *self.cluster.node(node).disk.lock().unwrap() = Arc::new(disk);
        let mut directories = self.cluster.data_directories();
        directories.write(node, &files);
        directories.stale.insert(node);
    }

    fn cut_power(&mut self, nodes: &[usize], ms: u64) {
        let now_ms = trace::now_ms();
        let sim = &mut self.run.sim;
        self.faults.power_cut(sim, nodes, now_ms, now_ms + ms);
    }

    /// Runs with the faults of the main scenario, and ends them.
    fn run_faults(&mut self) -> Result<(), String> {
        self.restart_faults(trace::now_ms() + FAULTS_MS);
        self.run_for(FAULTS_MS)?;
        self.restart_faults(0);
        Ok(())
    }

    /// Ends all faults, and allows new ones before `until_ms`.
    fn restart_faults(&mut self, until_ms: u64) {
        self.faults.clear_expired(&mut self.run.sim, u64::MAX);
        self.faults = Faults::new(self.cluster.nodes.clone(), self.rng.random(), until_ms);
    }

    fn run_between(&mut self, ms_min: u64, ms_max: u64) -> Result<(), String> {
        let ms = self.rng.random_range(ms_min..=ms_max);
        self.run_for(ms)
    }

    fn run_for(&mut self, ms: u64) -> Result<(), String> {
        for _ in 0..ms {
            let restarting = std::mem::take(&mut self.cluster.data_directories().restarting);
            for node in restarting {
                self.faults.crash(&mut self.run.sim, node, 0);
            }
            self.faults.step(&mut self.run.sim, trace::now_ms());
            self.run.run_for(1)?;
        }
        Ok(())
    }
}

fn check_settled(cluster: &Cluster) -> Result<(), String> {
    for place in PLACES {
        replicas::settled(cluster, place)?;
    }
    replicas::check_internal_groups(cluster)?;
    let is_read = cluster.is_settled.load(Ordering::Relaxed);
    is_read.then_some(()).ok_or("the clients stall".into())
}

async fn run_clients(cluster: Arc<Cluster>) -> turmoil::Result {
    create_topics(&cluster).await;
    let producers = [0, 1].map(|driver| tokio::spawn(producer::run(cluster.clone(), driver)));
    cluster.is_formed.store(true, Ordering::Relaxed);
    for producer in producers {
        producer.await?;
    }
    let mut client = Client::new(&cluster);
    let mut logs = BTreeMap::new();
    for place in PLACES {
        logs.insert(place, read_all(&mut client, place).await?);
    }
    cluster.oracle().check_records(logs);
    cluster.is_settled.store(true, Ordering::Relaxed);
    std::future::pending().await
}

#[test]
fn only_disks_that_ignore_syncs_are_rebuilt_and_never_a_majority() {
    println!("{}", assert_all_pass(SEED_BASE, SEEDS));
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_scenario_finds_each_planted_bug() {
    // Each planted bug, with a substring of the failed seed's summary or violation.
    for (bug, violation) in [
        ("announce-unsynced-steps", "its disk is sound"),
        ("ignore-lost-entries", "not settled"),
        // Either the scenario finds the broker unrecognized, or a client misses records before that.
        ("take-no-steps", "LongLoss"),
    ] {
        let test = "only_disks_that_ignore_syncs";
        let is_found = crate::seeds::finds_bug(test, bug, violation, &[("SIM_SEEDS", "60")]);
        assert!(is_found, "{bug} was not found");
    }
}
