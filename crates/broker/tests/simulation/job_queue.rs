//! The job queue scenario: share groups with backoff, order by key and scheduled delivery read one
//! partition under faults. Their workers release records, lose them and hang.
//!
//! One group has all three configs, and the seed chooses those of a second group. The simulation's
//! limit of waiting records is low, so the groups also reach that limit.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};

use drave_client::{BatchBuilder, Compression};
use drave_queue_checker::{Acknowledgement, Attempt, Job, QueueHistory};
use kafka_protocol::ResponseError;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;
use tracing::info;

use super::admin::{self, GROUP_RESOURCE};
use super::client::{Client, To};
use super::cluster::{Cluster, SHARE_LOCK_MS, TopicPartition};
use super::producer::{self, PRODUCE_VERSION, Producer};
use super::run::{Run, SETTLED_MS_MAX, create_topic};
use super::seeds::{assert_all_pass, assert_deterministic};
use super::share_session::{ACCEPT, REJECT, RELEASE, ShareSession};
use super::{call_faults, trace};

pub(crate) const SEED_BASE: u64 = 15_000_000;
const SEEDS: u64 = 6;
/// The duration of the load before the faults, and that of the faults.
const CALM_MS: u64 = 2_000;
const FAULTS_MS: u64 = 12_000;
const JOBS: TopicPartition = ("jobs", 0);
const GROUPS: [&str; 2] = ["all configs", "some configs"];
const WORKERS: usize = 3;
const KEYS: u64 = 20;

struct Scenario {
    cluster: Arc<Cluster>,
    /// One history for each of [`GROUPS`].
    histories: Mutex<[QueueHistory; 2]>,
}

impl Scenario {
    fn histories(&self) -> MutexGuard<'_, [QueueHistory; 2]> {
        self.histories.lock().unwrap()
    }

    /// Fails with the first problem that `find` returns for a group.
    fn check(&self, find: fn(&QueueHistory) -> Option<String>) -> Result<(), String> {
        for (group, history) in GROUPS.iter().zip(self.histories().iter()) {
            if let Some(problem) = find(history) {
                return Err(format!("group {group}: {problem}"));
            }
        }
        Ok(())
    }
}

fn now_ms() -> i64 {
    trace::now_ms() as i64
}

/// Each of the three lowest bits enables one config. Most backoffs outlast a failover.
fn empty_history(bits: u64) -> QueueHistory {
    QueueHistory {
        backoff_ms: if bits & 1 == 0 { 0 } else { 700 },
        backoff_max_ms: 2_000,
        is_ordered: bits & 2 != 0,
        is_scheduled: bits & 4 != 0,
        jobs: Vec::new(),
    }
}

/// Runs a seed. Returns its summary and its violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut run = Run::new(seed, &mut rng);
    let scenario = Arc::new(Scenario {
        cluster: run.cluster.clone(),
        histories: Mutex::new([7, 1 + seed % 6].map(empty_history)),
    });
    let shared = scenario.clone();
    run.sim.host("clients", move || run_clients(shared.clone()));
    call_faults::inject(run.cluster.clone(), 6);
    let failed = drive(&mut run, &scenario, rng.random()).err();
    let histories = scenario.histories();
    let all = histories.iter().flat_map(|it| &it.jobs);
    let deliveries: usize = all.map(|it| it.attempts.len()).sum();
    let (hash, jobs) = (trace::hash(), histories[0].jobs.len());
    let summary = format!("seed {seed} trace {hash:016x} jobs {jobs} deliveries {deliveries}");
    (summary, failed)
}

fn drive(run: &mut Run<'_>, scenario: &Scenario, seed: u64) -> Result<(), String> {
    let cluster = &scenario.cluster;
    run.wait_for(SETTLED_MS_MAX, &cluster.is_formed)?;
    run.run_for(CALM_MS)?;
    run.run_faults(seed, FAULTS_MS, |_, _| {})?;
    cluster.writing.store(false, Ordering::Relaxed);
    run.poll(trace::now_ms() + SETTLED_MS_MAX, || {
        // A delivery enters the history once the outcome of its acknowledgement is known.
        if cluster.busy.load(Ordering::Relaxed) > 0 {
            return Err("an acknowledgement has no response".to_owned());
        }
        scenario.check(|it| it.unsettled().next())
    })?;
    scenario.check(|it| it.violations().into_iter().next().map(|(_, text)| text))
}

async fn run_clients(scenario: Arc<Scenario>) -> turmoil::Result {
    let cluster = &scenario.cluster;
    let mut client = Client::new(cluster);
    for (index, group) in GROUPS.into_iter().enumerate() {
        let owned = scenario.histories()[index].configs();
        let configs: Vec<(&str, &str)> = owned.iter().map(|it| (it.0, it.1.as_str())).collect();
        let request = admin::alter_request((GROUP_RESOURCE, group), &configs[..]);
        admin::until_accepted(&mut client, 1, &request, admin::alter_code).await;
    }
    create_topic(cluster, (JOBS.0, 1, &[])).await;
    for worker in 0..GROUPS.len() * WORKERS {
        tokio::spawn(work(scenario.clone(), worker));
    }
    let mut producer = Producer::init(&mut client, None).await.unwrap();
    cluster.is_formed.store(true, Ordering::Relaxed);
    while cluster.is_writing() {
        produce(&scenario, &mut client, &mut producer).await;
        sleep(cluster.random_ms(0, 300)).await;
    }
    std::future::pending().await
}

/// Writes one batch. The only producer is idempotent, so a job's index is its offset.
async fn produce(scenario: &Scenario, client: &mut Client, producer: &mut Producer) {
    let cluster = &scenario.cluster;
    let count = cluster.random(1..12) as usize;
    let mut builder = BatchBuilder::with_capacity(0);
    for _ in 0..count {
        let job = Job {
            key: Some(cluster.random(0..KEYS)).filter(|key| *key > 0),
            produced_ms: now_ms(),
            timestamp_ms: now_ms() + cluster.random(0..8_000).saturating_sub(6_000) as i64,
            attempts: Vec::new(),
        };
        let key = job.key.map(|key| key.to_string().into_bytes());
        builder.push(job.timestamp_ms, key.as_deref(), Some(b"job"));
        for history in scenario.histories().iter_mut() {
            history.jobs.push(job.clone());
        }
    }
    let sequence = producer.take_sequence(JOBS, count);
    let batch = builder.finish(Compression::None, producer.id, producer.epoch, sequence);
    let request = producer::request(JOBS, batch.unwrap(), None);
    let reply = client.request(To::Leader(JOBS), PRODUCE_VERSION, &request, |it| {
        it.responses[0].partition_responses[0].error_code
    });
    assert_eq!(reply.await.error, None);
}

async fn work(scenario: Arc<Scenario>, worker: usize) {
    let (cluster, group) = (&scenario.cluster, worker % GROUPS.len());
    let member = worker.to_string();
    let mut session = ShareSession::new(Client::new(cluster), GROUPS[group], &member, JOBS).await;
    loop {
        let records_max = cluster.random(1..10) as i32;
        let ranges = session.acquire(records_max).await.unwrap_or_default();
        let received_ms = now_ms();
        let hangs = !ranges.is_empty() && cluster.fails(20);
        sleep(cluster.random_ms(1, if hangs { 2 * SHARE_LOCK_MS } else { 20 })).await;
        for range in ranges {
            let count = range.delivery_count as u16;
            let (first, last) = (range.first_offset, range.last_offset);
            let kind = if cluster.fails(4) {
                RELEASE
            } else if cluster.fails(10) {
                REJECT
            } else {
                ACCEPT
            };
            let is_sent = session.epoch != 0 && !cluster.fails(30);
            let sent = Acknowledgement {
                settles: kind != RELEASE,
                sent_ms: now_ms(),
                confirmed_ms: None,
            };
            let mut acknowledgement = None;
            if is_sent {
                cluster.busy.fetch_add(1, Ordering::Relaxed);
                acknowledgement = match session.acknowledge(&[(first, last)], kind).await {
                    Some(0) => Some(Acknowledgement {
                        confirmed_ms: Some(now_ms()),
                        ..sent
                    }),
                    Some(code) if code == ResponseError::InvalidRecordState.code() => None,
                    _ => Some(sent),
                };
                cluster.busy.fetch_sub(1, Ordering::Relaxed);
            }
            let attempt = Attempt {
                count,
                received_ms,
                acknowledgement,
            };
            info!(target: "simulation", worker, first, last, ?attempt, "delivered");
            for offset in first..=last {
                scenario.histories()[group].jobs[offset as usize]
                    .attempts
                    .push(attempt);
            }
        }
    }
}

#[test]
fn job_queues_deliver_nothing_early_and_settle_every_record() {
    assert_all_pass(SEED_BASE, SEEDS);
}

#[test]
fn the_job_queue_scenario_is_deterministic() {
    assert_deterministic(SEED_BASE + 1..=SEED_BASE + 1);
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_scenario_finds_a_planted_bug_for_each_rule() {
    for (bug, violation) in [
        ("ignore-backoff", "before its backoff ended"),
        ("free-key-at-delivery", "of its key was settled"),
        ("ignore-timestamps", "before its timestamp"),
    ] {
        let seeds = [("SIM_SEEDS", "1")];
        let is_found = crate::seeds::finds_bug("job_queues_deliver", bug, violation, &seeds);
        assert!(is_found, "{bug} was not found");
    }
}
