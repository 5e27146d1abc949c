//! One run: a cluster and its clients, faults, the recovery from them, and the final checks.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use drave_broker::simulated_broker::ReplicaState;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tracing::info;
use turmoil::Sim;

use super::cleaners::Cleaners;
use super::client::Client;
use super::cluster::{
    AGEING, COPIES, Cluster, EXPIRING, LEDGER, LEDGER_PARTITIONS, PLACES, STATE, TRIMMED,
    TopicPartition, all_places, choose_shape, run_node,
};
use super::faults::Faults;
use super::in_sync::CatchingUp;
use super::nodes::{Shape, name, step};
use super::{
    admin, call_faults, consumer, copiers, history, members, producer, reassignments, replicas,
    retention, share_consumers, trace, transactions, upgrade,
};

const FORMED_MS_MAX: u64 = 30_000;
/// The duration of the fault phase.
const FAULTS_MS: u64 = 12_000;
/// Every client must make progress within this time after the last fault. It exceeds the
/// transaction timeout.
const PROGRESS_MS_MAX: u64 = 25_000;
/// Every client must finish within this time after the writes are stopped.
const FINISH_MS_MAX: u64 = 25_000;
/// After this time, no transaction may be open and all replicas must have the same records. A
/// replica whose compaction failed waits 10 s before it retries.
pub(crate) const SETTLED_MS_MAX: u64 = 60_000;
const SETTLED_POLL_MS: u64 = 100;
const READ_MS_MAX: u64 = 20_000;
/// The time allowed for a graceful shutdown.
const STOP_MS: u64 = 200;
/// Replicas purge deleted records within this time.
const PURGE_MS: u64 = 600;
/// One seed in N begins at the feature level of the previous release.
const UPGRADED: u64 = 4;
const PRODUCERS: usize = 2;
/// One entry per client; two clients share an id.
const TRANSACTIONAL_IDS: [&str; 3] = ["shared", "shared", "alone"];
const MEMBERS: usize = 2;
const SHARERS: usize = 2;
/// Transactional ids of the members that copy records.
const COPIERS: [&str; 2] = ["copier one", "copier two"];
/// The number of clients whose progress is checked.
const DRIVERS: usize =
    PRODUCERS + TRANSACTIONAL_IDS.len() + MEMBERS + COPIERS.len() + SHARERS + AGEING.len();
type Configs = &'static [(&'static str, &'static str)];
const AGEING_CONFIGS: Configs = &[
    ("cleanup.policy", "compact,delete"),
    ("max.compaction.lag.ms", "1"),
];
/// Topics with their numbers of partitions.
const TOPICS: [(&str, i32, Configs); 5] = [
    (TRIMMED.0, 1, AGEING_CONFIGS),
    (EXPIRING.0, 1, AGEING_CONFIGS),
    (LEDGER, LEDGER_PARTITIONS as i32, &[]),
    (COPIES.0, 1, &[]),
    (
        STATE,
        1,
        &[
            ("cleanup.policy", "compact"),
            ("max.compaction.lag.ms", "1"),
            ("delete.retention.ms", "1000"),
        ],
    ),
];

#[derive(Debug)]
pub(crate) struct Outcome {
    seed: u64,
    pub(crate) violation: Option<String>,
    trace: u64,
    faults: usize,
    acknowledged: usize,
    committed: usize,
    copied: usize,
    shared: usize,
    permits: u64,
    ended_ms: u64,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {} trace {:016x} faults {} acknowledged {} committed {} copied {} shared {} permits {} ended_ms {}",
            self.seed,
            self.trace,
            self.faults,
            self.acknowledged,
            self.committed,
            self.copied,
            self.shared,
            self.permits,
            self.ended_ms
        )
    }
}

/// Runs a seed on this thread, which must not have used randomness before.
pub(crate) fn run(seed: u64) -> Outcome {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut run = Run::new(seed, &mut rng);
    let cluster = run.host_clients(run_clients);
    call_faults::inject(cluster.clone(), 6);
    if cluster.random(0..2) == 0 {
        // Room for 3, 6 and 12 keys.
        cluster.key_buffer_bytes.store(96, Ordering::Relaxed);
    }
    Cleaners::inject(&cluster).occupy_threads();
    if seed.is_multiple_of(UPGRADED) {
        upgrade::start_with_old_brokers(&cluster);
    }
    let failed = run.drive(rng.random()).err();
    let oracle = cluster.oracle();
    Outcome {
        seed,
        violation: oracle.violation().map(String::from).or(failed),
        trace: trace::hash(),
        faults: run.faults,
        acknowledged: oracle.acknowledged_count(),
        committed: oracle.committed_count(),
        copied: oracle.copied_count(),
        shared: oracle.shared.accepted_count(),
        permits: run.permits,
        ended_ms: trace::now_ms(),
    }
}

/// Creates the topics, and runs all clients.
async fn run_clients(cluster: Arc<Cluster>) -> turmoil::Result {
    create_topics(&cluster).await;
    share_consumers::configure(&cluster).await;
    let spawn = |work: std::pin::Pin<Box<dyn Future<Output = ()> + Send>>| {
        cluster.busy.fetch_add(1, Ordering::Relaxed);
        let cluster = cluster.clone();
        tokio::spawn(async move {
            work.await;
            cluster.busy.fetch_sub(1, Ordering::Relaxed);
        });
    };
    for driver in 0..PRODUCERS {
        spawn(Box::pin(producer::run(cluster.clone(), driver)));
    }
    for (at, id) in TRANSACTIONAL_IDS.into_iter().enumerate() {
        let driver = PRODUCERS + at;
        spawn(Box::pin(transactions::run(cluster.clone(), driver, id)));
    }
    let first_copier = PRODUCERS + TRANSACTIONAL_IDS.len();
    for (at, id) in COPIERS.into_iter().enumerate() {
        spawn(Box::pin(copiers::run(
            cluster.clone(),
            first_copier + at,
            id,
        )));
    }
    let first_member = first_copier + COPIERS.len();
    for driver in first_member..first_member + MEMBERS {
        spawn(Box::pin(members::run(cluster.clone(), driver)));
    }
    let first_ageing = DRIVERS - AGEING.len();
    for driver in first_member + MEMBERS..first_ageing {
        spawn(Box::pin(share_consumers::run(cluster.clone(), driver)));
    }
    for (topic, driver) in (first_ageing..DRIVERS).enumerate() {
        spawn(Box::pin(retention::run(cluster.clone(), driver, topic)));
    }
    for place in PLACES.into_iter().filter(|(topic, _)| *topic == LEDGER) {
        spawn(Box::pin(consumer::run(cluster.clone(), place)));
    }
    // Partitions that are not reassigned are more exposed to the other faults.
    if cluster.random(0..2) == 0 {
        let places = all_places().collect();
        spawn(Box::pin(reassignments::run(cluster.clone(), places)));
    }
    if !cluster.old_nodes().is_empty() {
        spawn(Box::pin(upgrade::finalize(cluster.clone())));
    }
    cluster.is_formed.store(true, Ordering::Relaxed);
    consumer::read_the_rest(cluster, &TRANSACTIONAL_IDS[1..]).await;
    std::future::pending().await
}

pub(crate) async fn create_topics(cluster: &Arc<Cluster>) {
    for topic in TOPICS {
        create_topic(cluster, topic).await;
    }
}

pub(crate) async fn create_topic(
    cluster: &Arc<Cluster>,
    (topic, partitions, configs): (&'static str, i32, Configs),
) {
    let request = admin::create_request(topic, (partitions, 3), configs);
    let client = &mut Client::new(cluster);
    // A broker rejects the request until it knows enough other brokers.
    admin::until_accepted(client, 5, &request, |it| it.topics[0].error_code).await;
}

pub(crate) struct Run<'a> {
    pub(crate) sim: Sim<'a>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) faults: usize,
    permits: u64,
}

impl Run<'_> {
    /// Creates the brokers and their network.
    pub(crate) fn new(seed: u64, rng: &mut StdRng) -> Self {
        Run::with_shape(seed, choose_shape(rng), rng)
    }

    pub(crate) fn with_shape(seed: u64, shape: Shape, rng: &mut StdRng) -> Self {
        let cluster = Cluster::new(rng.random(), shape);
        let mut sim = cluster.connect(rng.random());
        info!(target: "simulation", seed, ?shape, "begin");
        for node in 0..shape.nodes {
            let cluster = cluster.clone();
            sim.host(name(node), move || {
                let (nodes, cluster) = (cluster.nodes.clone(), cluster.clone());
                nodes.run(node, move |disk| run_node(cluster, node, disk))
            });
        }
        Run {
            sim,
            cluster,
            faults: 0,
            permits: 0,
        }
    }

    /// Runs `clients` on their own host. Returns their cluster.
    pub(crate) fn host_clients<F>(&mut self, clients: fn(Arc<Cluster>) -> F) -> Arc<Cluster>
    where
        F: Future<Output = turmoil::Result> + 'static,
    {
        let cluster = self.cluster.clone();
        self.sim.host("clients", move || clients(cluster.clone()));
        self.cluster.clone()
    }

    /// Starts `work` on a new host. Returns the cell that receives its result.
    pub(crate) fn spawn<T: 'static>(
        &mut self,
        host: &str,
        work: impl Future<Output = T> + 'static,
    ) -> Rc<Cell<Option<T>>> {
        let finished = Rc::new(Cell::new(None));
        let result = finished.clone();
        self.sim.client(host, async move {
            result.set(Some(work.await));
            Ok(())
        });
        finished
    }

    /// Runs with random faults for `ms`, and ends them. `before_step` can add other faults.
    pub(crate) fn run_faults(
        &mut self,
        seed: u64,
        ms: u64,
        before_step: impl Fn(&mut Sim<'_>, &mut Faults),
    ) -> Result<Faults, String> {
        self.cluster.has_faults.store(true, Ordering::Relaxed);
        let until_ms = trace::now_ms() + ms;
        let mut faults = Faults::new(self.cluster.nodes.clone(), seed, until_ms);
        while trace::now_ms() < until_ms {
            before_step(&mut self.sim, &mut faults);
            faults.step(&mut self.sim, trace::now_ms());
            self.step()?;
        }
        faults.clear_expired(&mut self.sim, u64::MAX);
        self.cluster.faults_ended.store(true, Ordering::Relaxed);
        Ok(faults)
    }

    /// Runs until the clients set `flag`.
    pub(crate) fn wait_for(&mut self, deadline_ms: u64, flag: &AtomicBool) -> Result<(), String> {
        self.poll(deadline_ms, || {
            let is_set = flag.load(Ordering::Relaxed);
            is_set.then_some(()).ok_or("the clients stall".into())
        })
    }

    fn drive(&mut self, seed: u64) -> Result<(), String> {
        let cluster = self.cluster.clone();
        self.until(FORMED_MS_MAX, "the cluster is not formed", || {
            let is_formed = cluster.is_formed.load(Ordering::Relaxed);
            is_formed && all_places().all(|place| cluster.replicas(place).is_ok())
        })?;
        let upgrade_ms = trace::now_ms() + FAULTS_MS / 2;
        let mut faults = self.run_faults(seed, FAULTS_MS, |sim, faults| {
            upgrade::restart_old_brokers(&cluster, upgrade_ms, sim, faults);
        })?;
        self.faults = faults.count();
        info!(target: "simulation", "all faults have ended");
        let ended = trace::now_ms();
        self.until(PROGRESS_MS_MAX, "a client completes nothing", || {
            cluster.oracle().without_progress(DRIVERS, ended).is_empty()
        })?;
        cluster.writing.store(false, Ordering::Relaxed);
        self.until(FINISH_MS_MAX, "a client gets no response", || {
            cluster.busy.load(Ordering::Relaxed) == AGEING.len()
        })?;
        self.outage(&mut faults)?;
        let settled = self.settle(&BTreeMap::new())?;
        cluster.is_settled.store(true, Ordering::Relaxed);
        self.until(READ_MS_MAX, "what is left can't be read", || {
            cluster.oracle().is_all_read
        })?;
        let mut logs = BTreeMap::new();
        for place in PLACES.into_iter().filter(|(topic, _)| *topic == LEDGER) {
            let batches = drave_client::batches(settled[&place].batches.clone());
            let batches = batches.map_err(|error| format!("{place:?}: {error}"))?;
            logs.insert(place, history::visible(&batches));
        }
        cluster.oracle().final_check(&logs);
        self.restart_all(&mut faults)?;
        self.settle(&settled).map(drop)
    }

    /// Keeps one broker down while its peers write, delete and purge. In half of the runs the peers
    /// restart when it returns, so that no broker has a record of its lag.
    fn outage(&mut self, faults: &mut Faults) -> Result<(), String> {
        let cluster = self.cluster.clone();
        let node = cluster.random(0..cluster.shape.nodes as u64) as usize;
        faults.crash(&mut self.sim, node, u64::MAX);
        *cluster.outage() = Some(node);
        let ms_max = FINISH_MS_MAX + retention::RETENTION_CHECK_MS;
        self.until(ms_max, "two brokers complete nothing", || {
            cluster.busy.load(Ordering::Relaxed) == 0
        })?;
        self.run_for(PURGE_MS)?;
        *cluster.outage() = None;
        *cluster.catching_up() = Some(CatchingUp::new(&cluster, node));
        if cluster.random(0..2) == 0 {
            (0..cluster.shape.nodes).for_each(|node| faults.crash(&mut self.sim, node, 0));
        }
        faults.clear_expired(&mut self.sim, u64::MAX);
        self.until(SETTLED_MS_MAX, "a broker is not in sync", || {
            cluster.catching_up().is_none()
        })
    }

    /// Restarts all brokers, each gracefully or by a crash, so that they read their logs from disk.
    pub(crate) fn restart_all(&mut self, faults: &mut Faults) -> Result<(), String> {
        let cluster = self.cluster.clone();
        info!(target: "simulation", "all brokers restart");
        for node in (0..cluster.shape.nodes).filter(|_| cluster.random(0..2) == 0) {
            cluster.node(node).stop.notify_waiters();
        }
        self.run_for(STOP_MS)?;
        for node in 0..cluster.shape.nodes {
            faults.crash(&mut self.sim, node, 0);
        }
        faults.clear_expired(&mut self.sim, u64::MAX);
        self.run_for(SETTLED_POLL_MS)
    }

    /// Runs until the replicas of each group agree and have recovered `before`, their state before
    /// a restart. Then checks every offset of every replica. Returns the partitions' states.
    fn settle(
        &mut self,
        before: &BTreeMap<TopicPartition, ReplicaState>,
    ) -> Result<BTreeMap<TopicPartition, ReplicaState>, String> {
        let cluster = self.cluster.clone();
        let deadline_ms = trace::now_ms() + SETTLED_MS_MAX;
        let mut states = BTreeMap::new();
        for place in all_places() {
            let state = self.poll(deadline_ms, || {
                let state = replicas::settled(&cluster, place)?;
                let progress = |it: &ReplicaState| {
                    [
                        it.log_start_offset,
                        it.high_watermark,
                        it.compaction.clean_offset,
                    ]
                };
                let (now, then) = (progress(&state), before.get(&place).map(progress));
                if then.is_some_and(|then| then.iter().zip(now).any(|(then, now)| now < *then)) {
                    return Err(format!(
                        "{place:?} is back at {now:?} from {then:?} (start, end, compacted)"
                    ));
                }
                // Equal replicas may all be behind, as after a power cut.
                if let Some(log) = cluster.oracle().ageing.get(&place) {
                    log.check(place, &state)?;
                }
                Ok(state)
            })?;
            replicas::check_every_offset(&cluster, place)?;
            self.permits = self.permits.max(state.compaction.last_permit);
            states.insert(place, state);
        }
        self.poll(deadline_ms, || replicas::check_internal_groups(&cluster))?;
        Ok(states)
    }

    /// Runs until `check` passes. Fails with its last error at the deadline.
    pub(crate) fn poll<T>(
        &mut self,
        deadline_ms: u64,
        check: impl Fn() -> Result<T, String>,
    ) -> Result<T, String> {
        loop {
            match check() {
                Err(_) if trace::now_ms() <= deadline_ms => self.run_for(SETTLED_POLL_MS)?,
                Err(what) => return Err(format!("not settled in {SETTLED_MS_MAX} ms: {what}")),
                passed => return passed,
            }
        }
    }

    pub(crate) fn run_for(&mut self, ms: u64) -> Result<(), String> {
        let until_ms = trace::now_ms() + ms;
        while trace::now_ms() < until_ms {
            self.step()?;
        }
        Ok(())
    }

    /// Runs until a condition holds.
    fn until(
        &mut self,
        ms: u64,
        otherwise: &str,
        condition: impl Fn() -> bool,
    ) -> Result<(), String> {
        let from = trace::now_ms();
        while !condition() {
            if trace::now_ms() > from + ms {
                let cluster = &self.cluster;
                let late = cluster.oracle().without_progress(DRIVERS, from);
                return Err(format!(
                    "{otherwise} for {ms} ms; clients without progress: {late:?}"
                ));
            }
            self.step()?;
        }
        Ok(())
    }

    /// Runs every node for a millisecond. Fails at the first violation.
    fn step(&mut self) -> Result<(), String> {
        step(&mut self.sim)?;
        match self.cluster.oracle().violation() {
            Some(violation) => Err(violation.into()),
            None => Ok(()),
        }
    }
}
