//! One run: a cluster and its clients, faults, the time to recover from them, and what is left.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::CreateTopicsRequest;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::protocol::StrBytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tracing::info;
use turmoil::Sim;

use super::client::{Client, To, topic_name};
use super::cluster::{
    COPIES, Cluster, LEDGER, LEDGER_PARTITIONS, PLACES, STATE, choose_shape, run_node,
};
use super::faults::Faults;
use super::nodes::{name, step};
use super::{consumer, copiers, history, members, mover, producer, sharers, trace, transactions};

const FORMED_MS_MAX: u64 = 30_000;
/// Faults happen for so long.
const FAULTS_MS: u64 = 12_000;
/// Every client completes something new this long after the last fault has ended: more than a transaction stays open.
const PROGRESS_MS_MAX: u64 = 25_000;
/// Every client has finished this long after it was told to.
const FINISH_MS_MAX: u64 = 25_000;
/// After this time, no transaction is open and all replicas are equal. One that could not clean its log waits for ten
/// seconds.
const SETTLED_MS_MAX: u64 = 60_000;
const SETTLED_POLL_MS: u64 = 100;
const READ_MS_MAX: u64 = 20_000;
const PRODUCERS: usize = 2;
/// Each has a client; two share an id.
const TRANSACTIONAL_IDS: [&str; 3] = ["shared", "shared", "alone"];
const MEMBERS: usize = 2;
const SHARERS: usize = 2;
/// Transactional ids of the members that copy records.
const COPIERS: [&str; 2] = ["copier one", "copier two"];
/// Clients that complete one thing after the other.
const DRIVERS: usize = PRODUCERS + TRANSACTIONAL_IDS.len() + MEMBERS + COPIERS.len() + SHARERS;
/// Names and values.
type Configs = &'static [(&'static str, &'static str)];
/// Topics with their numbers of partitions.
const TOPICS: [(&str, i32, Configs); 3] = [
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

/// Outcome of a run.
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
    rounds: u64,
    ended_ms: u64,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {} trace {:016x} faults {} acknowledged {} committed {} copied {} shared {} rounds {} ended_ms {}",
            self.seed,
            self.trace,
            self.faults,
            self.acknowledged,
            self.committed,
            self.copied,
            self.shared,
            self.rounds,
            self.ended_ms
        )
    }
}

/// Runs a seed in this thread, which must be one that has not asked for randomness before.
pub(crate) fn run(seed: u64) -> Outcome {
    let mut rng = StdRng::seed_from_u64(seed);
    let shape = choose_shape(&mut rng);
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
    let clients = cluster.clone();
    sim.host("clients", move || run_clients(clients.clone()));
    let mut run = Run {
        sim,
        cluster: cluster.clone(),
        faults: 0,
        rounds: 0,
    };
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
        rounds: run.rounds,
        ended_ms: trace::now_ms(),
    }
}

/// Creates the topics, and runs all clients.
async fn run_clients(cluster: Arc<Cluster>) -> turmoil::Result {
    create_topics(&cluster).await;
    sharers::configure(&cluster).await;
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
    for driver in first_member + MEMBERS..DRIVERS {
        spawn(Box::pin(sharers::run(cluster.clone(), driver)));
    }
    for place in PLACES.into_iter().filter(|(topic, _)| *topic == LEDGER) {
        spawn(Box::pin(consumer::run(cluster.clone(), place)));
    }
    // Partitions that stay where they are see more of the other faults.
    if cluster.random(0..2) == 0 {
        spawn(Box::pin(mover::run(cluster.clone())));
    }
    cluster.is_formed.store(true, Ordering::Relaxed);
    consumer::read_the_rest(cluster, &TRANSACTIONAL_IDS[1..]).await;
    std::future::pending().await
}

async fn create_topics(cluster: &Arc<Cluster>) {
    let text = StrBytes::from_static_str;
    let topics = TOPICS.map(|(topic, partitions, configs)| {
        let configs = configs.iter().map(|(key, value)| {
            let config = CreatableTopicConfig::default().with_name(text(key));
            config.with_value(Some(text(value)))
        });
        CreatableTopic::default()
            .with_name(topic_name(topic))
            .with_num_partitions(partitions)
            .with_replication_factor(3)
            .with_configs(configs.collect())
    });
    for topic in topics {
        let request = CreateTopicsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(3_000);
        let mut client = Client::new(cluster);
        // A broker that knows too few others refuses it at first.
        loop {
            let answer = client.ask(To::Any, 5, &request, |it| it.topics[0].error_code);
            match answer.await.error {
                None | Some(ResponseError::TopicAlreadyExists) => break,
                Some(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }
}

struct Run<'a> {
    sim: Sim<'a>,
    cluster: Arc<Cluster>,
    faults: usize,
    rounds: u64,
}

impl Run<'_> {
    fn drive(&mut self, seed: u64) -> Result<(), String> {
        let cluster = self.cluster.clone();
        self.until(FORMED_MS_MAX, "the cluster is not formed", || {
            let is_formed = cluster.is_formed.load(Ordering::Relaxed);
            is_formed
                && PLACES
                    .iter()
                    .chain([&COPIES])
                    .all(|place| cluster.replicas(*place).is_some())
        })?;
        cluster.has_faults.store(true, Ordering::Relaxed);
        let faults_until = trace::now_ms() + FAULTS_MS;
        let mut faults = Faults::new(cluster.nodes.clone(), seed, faults_until);
        while trace::now_ms() < faults_until {
            faults.step(&mut self.sim, trace::now_ms());
            self.step()?;
        }
        faults.mend(&mut self.sim, u64::MAX);
        self.faults = faults.count();
        cluster.is_mended.store(true, Ordering::Relaxed);
        info!(target: "simulation", "all faults have ended");
        let ended = trace::now_ms();
        self.until(PROGRESS_MS_MAX, "a client completes nothing", || {
            cluster.oracle().without_progress(DRIVERS, ended).is_empty()
        })?;
        cluster.writing.store(false, Ordering::Relaxed);
        self.until(FINISH_MS_MAX, "a client gets no answer", || {
            cluster.busy.load(Ordering::Relaxed) == 0
        })?;
        self.settle()?;
        cluster.is_settled.store(true, Ordering::Relaxed);
        self.until(READ_MS_MAX, "what is left can't be read", || {
            cluster.oracle().is_all_read
        })?;
        let mut logs = BTreeMap::new();
        for place in PLACES.into_iter().filter(|(topic, _)| *topic == LEDGER) {
            let replicas = cluster.replicas(place).ok_or("a replica is not open")?;
            let batches = drave_client::batches(replicas[0].batches.clone());
            let batches = batches.map_err(|error| format!("{place:?}: {error}"))?;
            logs.insert(place, history::visible(&batches));
        }
        cluster.oracle().final_check(&logs);
        Ok(())
    }

    /// Runs until every transaction has ended, the replicas of each partition are equal, and compacted ones are clean.
    fn settle(&mut self) -> Result<(), String> {
        let cluster = self.cluster.clone();
        let from = trace::now_ms();
        for place in PLACES.into_iter().chain([COPIES]) {
            loop {
                let replicas = cluster.replicas(place);
                let is_settled = replicas.as_ref().is_some_and(|replicas| {
                    let first = &replicas[0];
                    let is_stable = first.last_stable_offset == first.high_watermark;
                    let is_cleaned = place.0 != STATE || first.cleaned.0 > 0;
                    self.rounds = self.rounds.max(first.cleaned.0);
                    is_stable && is_cleaned && replicas.iter().all(|replica| replica == first)
                });
                if is_settled {
                    break;
                }
                if trace::now_ms() > from + SETTLED_MS_MAX {
                    let states = replicas.unwrap_or_default();
                    let states = states.iter().map(|it| {
                        let offsets = (
                            it.log_start_offset,
                            it.last_stable_offset,
                            it.high_watermark,
                        );
                        (offsets, it.cleaned, it.batches.len())
                    });
                    return Err(format!(
                        "{SETTLED_MS_MAX} ms after the last write, {place:?} has open transactions or replicas that \
                         differ (start, stable, end; round, digest; bytes): {:?}",
                        states.collect::<Vec<_>>()
                    ));
                }
                let next = trace::now_ms() + SETTLED_POLL_MS;
                while trace::now_ms() < next {
                    self.step()?;
                }
            }
        }
        Ok(())
    }

    /// Runs until something is so.
    fn until(&mut self, ms: u64, otherwise: &str, is_so: impl Fn() -> bool) -> Result<(), String> {
        let from = trace::now_ms();
        while !is_so() {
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
