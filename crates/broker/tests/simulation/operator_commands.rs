//! A scenario in which an operator reassigns topics and drains brokers, beside the balancer and
//! faults. Once a command has succeeded, its result must hold until another command changes it.
//!
//! The operator keeps provoking rebalances, and issues most commands while one is running. A
//! request without a response may take effect at any later time, so its result stays allowed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_api::upgrade_fields::reassignment_options::{self, ReassignmentOptions};
use drave_metadata::state::image::{Image, Placement};
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, BrokerId};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;
use tracing::info;

use super::admin::{self, BROKER_RESOURCE, TIMEOUT_MS};
use super::client::{Client, To, topic_name};
use super::cluster::Cluster;
use super::faults::Faults;
use super::nodes::Shape;
use super::run::{Run, SETTLED_MS_MAX, create_topic};
use super::seeds::assert_all_pass;
use super::{call_faults, trace};

pub(crate) const SEED_BASE: u64 = 7_000_000;
const SEEDS: u64 = 2;
const FAULTS_MS: u64 = 60_000;
/// One broker is down for this long, so that the balancer replaces its replicas.
const OUTAGE_MS: u64 = 15_000;
const BROKERS: u32 = 4;
const TOPICS: [&str; 2] = ["left", "right"];
const PARTITIONS: i32 = 6;
const POLL: Duration = Duration::from_millis(50);
/// A controller that shuts down is fenced within this time. Its successor would wait for 1 s.
const FENCED_MS_MAX: u64 = 500;

/// Runs a seed. Returns its summary and its violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    let mut rng = StdRng::seed_from_u64(seed);
    let shape = Shape {
        nodes: BROKERS as usize,
        sync_ms: 2,
        think_ms: 0,
        latency_ms: 2,
        fault_pause_ms: 20_000,
    };
    let mut run = Run::with_shape(seed, shape, &mut rng);
    let cluster = run.host_clients(operate);
    let started = cluster.local_clients.set(Box::new(|_, broker| {
        let (metadata, config, client) = broker.balancer_parts();
        tokio::spawn(drave_admin::balancer::task(metadata, config, client));
    }));
    assert!(started.is_ok());
    call_faults::inject(cluster.clone(), 40);
    let failed = drive(&mut run, rng.random()).err();
    (format!("seed {seed} trace {:016x}", trace::hash()), failed)
}

fn drive(run: &mut Run<'_>, seed: u64) -> Result<(), String> {
    let cluster = run.cluster.clone();
    run.wait_for(SETTLED_MS_MAX, &cluster.is_formed)?;
    stop_controller(run, seed)?;
    let outage_ms = trace::now_ms() + cluster.random(0..FAULTS_MS - OUTAGE_MS);
    run.run_faults(seed, FAULTS_MS, |sim, faults| {
        if trace::now_ms() == outage_ms {
            let node = cluster.random(0..BROKERS.into()) as usize;
            faults.crash(sim, node, outage_ms + OUTAGE_MS);
        }
    })?;
    run.wait_for(trace::now_ms() + SETTLED_MS_MAX, &cluster.is_settled)
}

/// Shuts the controller down, checks that it is fenced at once, and starts it again.
fn stop_controller(run: &mut Run<'_>, seed: u64) -> Result<(), String> {
    let cluster = run.cluster.clone();
    let controller = cluster.brokers()[0].controller().ok_or("no controller")?;
    let node = controller as usize - 1;
    cluster.node(node).stop.notify_waiters();
    run.run_for(FENCED_MS_MAX)?;
    if !newest_image(&cluster).brokers[&controller].fenced {
        return Err(format!(
            "broker {controller} has shut down, but is not fenced"
        ));
    }
    let mut faults = Faults::new(cluster.nodes.clone(), seed, 0);
    faults.crash(&mut run.sim, node, 0);
    faults.clear_expired(&mut run.sim, u64::MAX);
    Ok(())
}

fn newest_image(cluster: &Cluster) -> Arc<Image> {
    let images = cluster.brokers().into_iter().map(|it| it.image());
    images.max_by_key(|it| it.applied_index).unwrap_or_default()
}

/// The states of a topic that the commands allow.
#[derive(Default)]
struct Factors {
    /// The factors of the last completed reassignment and of all later ones.
    allowed: BTreeSet<usize>,
    /// The factors of requests without a response.
    uncertain: BTreeSet<usize>,
}

struct Operator {
    cluster: Arc<Cluster>,
    client: Client,
    /// The newest metadata that any broker has had.
    image: Arc<Image>,
    factors: BTreeMap<&'static str, Factors>,
    /// The broker that a drain may have cordoned, and whether it must stay empty.
    drained: Option<(u32, bool)>,
    /// The brokers to which a request without a response may still give replicas.
    uncertain_targets: BTreeSet<u32>,
}

async fn operate(cluster: Arc<Cluster>) -> turmoil::Result {
    let mut operator = Operator {
        client: Client::new(&cluster),
        cluster: cluster.clone(),
        image: Arc::default(),
        factors: BTreeMap::new(),
        drained: None,
        uncertain_targets: BTreeSet::new(),
    };
    operator.client.request_timeout = Some(Duration::from_millis(2 * TIMEOUT_MS as u64));
    for topic in TOPICS {
        create_topic(&cluster, (topic, PARTITIONS, &[])).await;
        operator.factors.entry(topic).or_default().allowed.insert(3);
    }
    for (name, value) in [
        ("balancer.new.broker.ms", "0"),
        ("balancer.dead.broker.ms", "1000"),
    ] {
        while !operator.configure("", name, Some(value)).await {}
    }
    sleep(Duration::from_secs(1)).await;
    cluster.is_formed.store(true, Ordering::Relaxed);
    while !cluster.has_faults.load(Ordering::Relaxed) {
        sleep(POLL).await;
    }
    while !cluster.faults_ended.load(Ordering::Relaxed) {
        let topic = TOPICS[cluster.random(0..TOPICS.len() as u64) as usize];
        operator.reassign(topic).await;
        let empty = 1 + cluster.random(0..BROKERS.into());
        operator
            .configure(&empty.to_string(), "balancer.fill", Some("true"))
            .await;
        let is_rebalanced = |it: &Placement| it.moving.as_ref().is_some_and(|it| it.is_rebalance);
        operator
            .watch(11_000, |image| image.placements().any(is_rebalanced))
            .await;
        match (cluster.random(0..4), operator.drained) {
            (0, None) => operator.drain().await,
            (0, Some((broker, _))) => operator.uncordon(broker).await,
            _ => operator.reassign(topic).await,
        }
        operator.watch(cluster.random(500..3_000), |_| false).await;
    }
    // No reassignment may be stuck.
    while !operator
        .watch(1_000, |image| {
            image.placements().all(|it| it.moving.is_none())
        })
        .await
    {}
    cluster.is_settled.store(true, Ordering::Relaxed);
    std::future::pending().await
}

impl Operator {
    /// Checks the results of earlier commands for `ms`, or until `is_done`. Returns `is_done`.
    async fn watch(&mut self, ms: u64, is_done: impl Fn(&Image) -> bool) -> bool {
        let until_ms = trace::now_ms() + ms;
        loop {
            let image = newest_image(&self.cluster);
            if image.applied_index > self.image.applied_index {
                self.image = image;
            }
            if let Some(violation) = self.undone_command() {
                self.cluster.oracle().violated(violation);
            }
            if is_done(&self.image) || trace::now_ms() >= until_ms {
                return is_done(&self.image);
            }
            sleep(POLL).await;
        }
    }

    fn undone_command(&self) -> Option<String> {
        for (topic, factors) in &self.factors {
            for (index, placed) in self.image.topics[*topic].partitions.iter().enumerate() {
                let (factor, allowed) = (placed.replicas.len(), &factors.allowed);
                if !allowed.contains(&factor) && !factors.uncertain.contains(&factor) {
                    return Some(format!(
                        "a command was undone: {topic}-{index} has {factor} replicas instead of \
                         {allowed:?}"
                    ));
                }
            }
        }
        let (broker, _) = self.drained.filter(|(_, stays_empty)| *stays_empty)?;
        let replicas = self.image.remaining_replicas_error(broker)?;
        Some(format!("a command was undone: after its drain, {replicas}"))
    }

    /// Puts all partitions of a topic on the same 1 to 3 brokers, which unbalances the cluster.
    async fn reassign(&mut self, topic: &'static str) {
        let drained = self.drained.map(|(broker, _)| broker);
        let mut to: Vec<u32> = (1..=BROKERS).filter(|it| Some(*it) != drained).collect();
        to.shuffle(&mut *self.cluster.rng());
        to.truncate(self.cluster.random(1..4) as usize);
        let partitions = (0..PARTITIONS).map(|index| {
            let brokers = to.iter().map(|id| BrokerId(*id as i32)).collect();
            let partition = ReassignablePartition::default().with_partition_index(index);
            partition.with_replicas(Some(brokers))
        });
        let requested = ReassignableTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(partitions.collect());
        let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![requested]);
        let is_accepted = self.send(request).await;
        info!(target: "simulation", topic, ?to, is_accepted, "reassigned");
        let (factors, factor) = (self.factors.entry(topic).or_default(), to.len());
        factors.allowed.insert(factor);
        if !is_accepted {
            factors.uncertain.insert(factor);
            self.uncertain_targets.extend(to);
            return;
        }
        // The balancer may cancel a reassignment to a broker that is down.
        let is_complete = |image: &Image| {
            let mut partitions = image.topics[topic].partitions.iter();
            partitions.all(|it| it.moving.is_none() && it.replicas.len() == factor)
        };
        if self.watch(3_000, is_complete).await {
            self.factors.entry(topic).or_default().allowed = [factor].into();
        }
    }

    async fn drain(&mut self) {
        let broker = 1 + self.cluster.random(0..BROKERS.into()) as u32;
        let mut request = AlterPartitionReassignmentsRequest::default();
        let options = ReassignmentOptions::Drain(broker).encode();
        (request.unknown_tagged_fields).insert(reassignment_options::TAG, options);
        let is_accepted = self.send(request).await;
        let is_empty = |image: &Image| image.remaining_replicas_error(broker).is_none();
        let is_drained = is_accepted && self.watch(5_000, is_empty).await;
        info!(target: "simulation", broker, is_drained, "drained");
        self.drained = Some((
            broker,
            is_drained && !self.uncertain_targets.contains(&broker),
        ));
    }

    async fn uncordon(&mut self, broker: u32) {
        self.drained = None;
        if !self
            .configure(&broker.to_string(), "cordoned.log.dirs", None)
            .await
        {
            self.uncertain_targets.insert(broker);
        }
    }

    /// Returns whether every change was accepted.
    async fn send(&mut self, request: AlterPartitionReassignmentsRequest) -> bool {
        let request = request.with_timeout_ms(TIMEOUT_MS);
        let response = self.client.try_once(&To::Any, 0, &request).await;
        response.is_some_and(|response| {
            let mut partitions = response.responses.iter().flat_map(|it| &it.partitions);
            response.error_code == 0 && partitions.all(|it| it.error_code == 0)
        })
    }

    /// Sets or deletes a broker config. Returns whether the change was acknowledged.
    async fn configure(&mut self, broker: &str, name: &str, value: Option<&str>) -> bool {
        let request = admin::alter_request((BROKER_RESOURCE, broker), &[(name, value)]);
        admin::try_alter(&mut self.client, &request).await
    }
}

#[test]
fn operator_commands_stay_done_beside_the_balancer() {
    assert_all_pass(SEED_BASE, SEEDS);
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_scenario_finds_a_plan_that_ignores_its_premises() {
    let (test, violation) = ("operator_commands_stay_done", "a command was undone");
    let seeds = [("SIM_SEEDS", "30")];
    assert!(crate::seeds::finds_bug(
        test,
        "ignore-premises",
        violation,
        &seeds
    ));
}
