//! A scenario in which new producers start all the time, while the disks stall for longer than
//! their request timeouts. The producers follow [the rules of real libraries](super::pipeline).
//!
//! Some producers run transactions, and some compete with conditional appends. Even seeds add the
//! faults of the main scenario.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use kafka_protocol::ResponseError;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;
use tracing::info;

use super::client::Client;
use super::cluster::{Cluster, LEDGER};
use super::consumer::read_all;
use super::faults::Faults;
use super::nodes::Shape;
use super::pipeline::{Pipeline, Planned};
use super::producer::Producer;
use super::run::{Run, SETTLED_MS_MAX, create_topic, create_topics};
use super::seeds::assert_all_pass;
use super::transactional_producer::Transactor;
use super::{trace, transactions};

pub(crate) const SEED_BASE: u64 = 6_000_000;
const SEEDS: u64 = 4;
const FAULTS_MS: u64 = 15_000;
/// The durations of a stall, and of the time between two stalls.
const STALL_MS: std::ops::Range<u64> = 400..1_800;
const CALM_MS: std::ops::Range<u64> = 200..700;
/// The topic with conditional append.
pub(crate) const CONDITIONAL: &str = "conditional";
const PARTITIONS: i32 = 2;
const TRANSACTIONAL_IDS: [&str; 3] = ["one", "two", "three"];

/// Runs a seed. Returns its summary and its violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    let mut rng = StdRng::seed_from_u64(seed);
    let shape = Shape {
        nodes: 3,
        sync_ms: 8,
        think_ms: 400,
        latency_ms: 2,
        fault_pause_ms: 5_000,
    };
    let mut run = Run::with_shape(seed, shape, &mut rng);
    let cluster = run.host_clients(run_clients);
    let failed = drive(&mut run, &mut rng, seed.is_multiple_of(2)).err();
    let oracle = cluster.oracle();
    let summary = format!(
        "seed {seed} trace {:016x} acknowledged {} refused {} committed {}",
        trace::hash(),
        oracle.acknowledged_count(),
        oracle.history.refused.len(),
        oracle.committed_count()
    );
    (summary, failed)
}

fn drive(run: &mut Run<'_>, rng: &mut StdRng, has_other_faults: bool) -> Result<(), String> {
    let cluster = run.cluster.clone();
    run.wait_for(SETTLED_MS_MAX, &cluster.has_faults)?;
    let until_ms = trace::now_ms() + FAULTS_MS;
    let mut faults = Faults::new(cluster.nodes.clone(), rng.random(), until_ms);
    while trace::now_ms() < until_ms {
        for (is_hung, ms) in [(true, STALL_MS), (false, CALM_MS)] {
            info!(target: "simulation", is_hung, "all disks");
            (0..cluster.shape.nodes).for_each(|node| cluster.disk_speed(node).is_hung = is_hung);
            for _ in 0..rng.random_range(ms) {
                if has_other_faults {
                    faults.step(&mut run.sim, trace::now_ms());
                }
                run.run_for(1)?;
            }
        }
    }
    faults.clear_expired(&mut run.sim, u64::MAX);
    cluster.faults_ended.store(true, Ordering::Relaxed);
    cluster.writing.store(false, Ordering::Relaxed);
    run.wait_for(until_ms + SETTLED_MS_MAX, &cluster.is_settled)
}

async fn run_clients(cluster: Arc<Cluster>) -> turmoil::Result {
    create_topics(&cluster).await;
    let configs = &[("conditional.append.enable", "true")];
    create_topic(&cluster, (CONDITIONAL, PARTITIONS, configs)).await;
    let transactors = TRANSACTIONAL_IDS.into_iter().enumerate();
    let mut clients: Vec<_> = transactors
        .map(|(driver, id)| tokio::spawn(transactions::run(cluster.clone(), driver, id)))
        .collect();
    for number in 0.. {
        if !cluster.is_writing() {
            break;
        }
        // By now, each broker has a block of producer ids, which it could not get during a stall.
        if number == 20 {
            cluster.has_faults.store(true, Ordering::Relaxed);
        }
        clients.push(tokio::spawn(produce(cluster.clone())));
        sleep(cluster.random_ms(10, 150)).await;
    }
    for client in clients {
        client.await?;
    }
    let mut client = Client::new(&cluster);
    for id in TRANSACTIONAL_IDS {
        // This call returns once all markers of the id's last transaction are written.
        Transactor::start(&mut client, id, transactions::OPEN_MS).await?;
    }
    let mut logs = BTreeMap::new();
    for place in (0..PARTITIONS).flat_map(|it| [(LEDGER, it), (CONDITIONAL, it)]) {
        logs.insert(place, read_all(&mut client, place).await?);
    }
    cluster.oracle().check_records(logs);
    cluster.is_settled.store(true, Ordering::Relaxed);
    std::future::pending().await
}

/// Runs a producer that sends a few batches to one topic.
async fn produce(cluster: Arc<Cluster>) {
    let topic = [LEDGER, CONDITIONAL][cluster.random(0..2) as usize];
    // Slow batches time out one by one. Fast ones are in flight when another one is refused.
    let pauses_ms_max = if topic == LEDGER {
        [200, 500]
    } else {
        [10, 300]
    };
    let pause_ms_max = pauses_ms_max[cluster.random(0..2) as usize];
    let partitions = cluster.random(0..PARTITIONS as u64)..PARTITIONS as u64;
    let planned = |_| Planned {
        place: (topic, cluster.random(partitions.clone()) as i32),
        after_ms: cluster.random(0..pause_ms_max),
        is_conditional: topic == CONDITIONAL && cluster.random(0..3) == 0,
    };
    let plan: Vec<_> = (0..cluster.random(2..9)).map(planned).collect();
    let written: Result<(), ResponseError> = async {
        let mut producer = Producer::init(&mut Client::new(&cluster), None).await?;
        (Pipeline::new(&cluster).write(&mut producer, &plan, None)).await
    }
    .await;
    if let Err(error) = written {
        let what = format!("a producer of {topic} has sent everything in order, but got {error}");
        cluster.oracle().violated(what);
    }
}

#[test]
fn producers_are_told_the_truth_during_stalls() {
    assert_all_pass(SEED_BASE, SEEDS);
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_scenario_finds_a_batch_that_overtakes_a_failed_one() {
    let (test, bug) = ("producers_are_told_the_truth", "overtake-failed-batches");
    assert!(crate::seeds::finds_bug(test, bug, "violation: ", &[]));
}
