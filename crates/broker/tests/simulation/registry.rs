//! The schema registry scenario: all brokers register schemas concurrently under faults.
//!
//! The clients run in the brokers' processes, so a crash loses their requests as it would lose an
//! HTTP connection. With four brokers, one has no replica of the registry's topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};

use drave_broker::simulated_broker::SimulatedBroker;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::sleep;
use tracing::info;

use super::cluster::Cluster;
use super::nodes::Shape;
use super::run::{Run, SETTLED_MS_MAX};
use super::seeds::{assert_all_pass, assert_deterministic};
use super::{call_faults, trace};

pub(crate) const SEED_BASE: u64 = 5_000_000;
const SEEDS: u64 = 4;
const FAULTS_MS: u64 = 15_000;
const SUBJECTS: u64 = 3;
const UNAVAILABLE: u16 = 503;
/// The error code of a change that may or may not have been stored.
const OUTCOME_UNKNOWN: u32 = 50001;

/// The registry state that the clients have observed. A schema is identified by its number.
#[derive(Default)]
struct Model {
    schemas: u64,
    /// The schema of each acknowledged id.
    acknowledged: BTreeMap<u64, u64>,
    /// The nodes that have acknowledged a registration since this set was cleared.
    active: BTreeSet<usize>,
    /// The nodes that have read all acknowledged schemas since this set was cleared.
    verified: BTreeSet<usize>,
}

struct Scenario {
    cluster: Arc<Cluster>,
    model: Mutex<Model>,
}

/// Runs a seed. Returns its summary and its violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    let mut rng = StdRng::seed_from_u64(seed);
    let shape = Shape {
        nodes: 3 + seed as usize % 2,
        sync_ms: 8,
        think_ms: 400,
        latency_ms: 5,
        fault_pause_ms: 2_500,
    };
    let mut run = Run::with_shape(seed, shape, &mut rng);
    let scenario = Arc::new(Scenario {
        cluster: run.cluster.clone(),
        model: Mutex::default(),
    });
    let shared = scenario.clone();
    let start = move |node: usize, broker: Arc<SimulatedBroker>| {
        tokio::spawn(run_client(shared.clone(), node, broker));
    };
    assert!(run.cluster.local_clients.set(Box::new(start)).is_ok());
    call_faults::inject(run.cluster.clone(), 6);
    let failed = drive(&mut run, &scenario, rng.random()).err();
    let (hash, acknowledged) = (trace::hash(), scenario.model().acknowledged.len());
    let summary = format!("seed {seed} trace {hash:016x} acknowledged {acknowledged}");
    (summary, failed)
}

fn drive(run: &mut Run<'_>, scenario: &Scenario, seed: u64) -> Result<(), String> {
    let cluster = &scenario.cluster;
    scenario.wait_for_all(run, "registered a schema", |it| &mut it.active)?;
    let mut faults = run.run_faults(seed, FAULTS_MS, |_, _| {})?;
    scenario.wait_for_all(run, "registered after the faults", |it| &mut it.active)?;
    cluster.writing.store(false, Ordering::Relaxed);
    scenario.wait_for_all(run, "read all schemas", |it| &mut it.verified)?;
    run.poll(trace::now_ms() + SETTLED_MS_MAX, || {
        let health = cluster.health.lock().unwrap();
        let mut problems = health.values().flatten();
        let problem = problems.find(|it| it.contains("schema registry"));
        problem.map_or(Ok(()), |it| Err(it.clone()))
    })?;
    // A client exits after it has verified the schemas, so only new processes verify them again.
    scenario.model().verified.clear();
    run.restart_all(&mut faults)?;
    scenario.wait_until_all(run, "read all after a restart", |it| &mut it.verified)
}

/// Selects a set of nodes in the model.
type Nodes = fn(&mut Model) -> &mut BTreeSet<usize>;

impl Scenario {
    fn model(&self) -> MutexGuard<'_, Model> {
        self.model.lock().unwrap()
    }

    /// Clears a set, and runs until the set contains all nodes again.
    fn wait_for_all(&self, run: &mut Run<'_>, what: &str, nodes: Nodes) -> Result<(), String> {
        nodes(&mut self.model()).clear();
        self.wait_until_all(run, what, nodes)
    }

    fn wait_until_all(&self, run: &mut Run<'_>, what: &str, nodes: Nodes) -> Result<(), String> {
        run.poll(trace::now_ms() + SETTLED_MS_MAX, || {
            let done = nodes(&mut self.model()).clone();
            if done.len() == self.cluster.shape.nodes {
                Ok(())
            } else {
                Err(format!("only the nodes {done:?} have {what}"))
            }
        })
    }

    /// Retries while the registry is unavailable or the outcome is unknown. Any other status but
    /// 200 is a violation.
    async fn call(&self, broker: &SimulatedBroker, path: &str, body: Option<&Value>) -> Value {
        loop {
            let (status, response) = broker.call_registry(path, body).await;
            if status == UNAVAILABLE || response["error_code"] == OUTCOME_UNKNOWN {
                sleep(self.cluster.random_ms(10, 300)).await;
                continue;
            }
            if status != 200 {
                self.violated(format!("{path} returned {status} for {body:?}: {response}"));
            }
            return response;
        }
    }

    fn violated(&self, what: String) {
        self.cluster.oracle().violated(what);
    }

    fn acknowledge(&self, node: usize, id: u64, number: u64) {
        let mut model = self.model();
        model.active.insert(node);
        if let Some(other) = model.acknowledged.insert(id, number) {
            self.violated(format!("id {id} has two schemas: {other} and {number}"));
        }
    }

    /// Checks that an acknowledged id resolves to its schema.
    async fn check_id(&self, broker: &SimulatedBroker, id: u64, number: u64) {
        let response = self.call(broker, &format!("/schemas/ids/{id}"), None).await;
        if (response["schema"].as_str()).is_some_and(|it| !it.contains(&format!("\"f{number}\""))) {
            self.violated(format!("id {id} has two schemas: {number} and {response}"));
        }
    }

    /// Checks that the schema's subject has a version with the acknowledged id.
    async fn check_version(&self, broker: &SimulatedBroker, id: u64, number: u64) {
        let (subject, body) = (subject(number), registration(number));
        let response = self.call(broker, &subject, Some(&body)).await;
        if response["id"].as_u64().is_some_and(|it| it != id) {
            self.violated(format!("schema {number} has lost its id {id}: {response}"));
        }
    }
}

fn subject(number: u64) -> String {
    format!("/subjects/s{}", number % SUBJECTS)
}

/// All of these schemas are compatible with each other.
fn registration(number: u64) -> Value {
    let field = json!({ "name": format!("f{number}"), "type": "int", "default": 0 });
    let schema = json!({ "type": "record", "name": "R", "fields": [field] });
    json!({ "schema": schema.to_string() })
}

/// Registers new schemas, and reads the newest schema of any node. At the end, reads all schemas.
async fn run_client(scenario: Arc<Scenario>, node: usize, broker: Arc<SimulatedBroker>) {
    let cluster = &scenario.cluster;
    while cluster.is_writing() {
        let number = {
            let mut model = scenario.model();
            model.schemas += 1;
            model.schemas
        };
        let (path, body) = (subject(number) + "/versions", registration(number));
        let id = scenario.call(&broker, &path, Some(&body)).await["id"].as_u64();
        info!(target: "simulation", node, number, id, "registered");
        match id {
            Some(id) => scenario.acknowledge(node, id, number),
            None => return scenario.violated(format!("schema {number} got no id")),
        }
        sleep(cluster.random_ms(0, cluster.shape.think_ms)).await;
        let newest = (scenario.model().acknowledged.last_key_value()).map(|(id, it)| (*id, *it));
        if let Some((id, number)) = newest {
            scenario.check_id(&broker, id, number).await;
        }
    }
    let acknowledged = scenario.model().acknowledged.clone();
    for (id, number) in acknowledged {
        scenario.check_id(&broker, id, number).await;
        if number as usize % cluster.shape.nodes == node {
            scenario.check_version(&broker, id, number).await;
        }
    }
    scenario.model().verified.insert(node);
}

#[test]
fn concurrent_registrations_get_unique_ids_and_are_never_lost() {
    assert_all_pass(SEED_BASE, SEEDS);
}

#[test]
fn registration_is_deterministic() {
    assert_deterministic(SEED_BASE + 1..=SEED_BASE + 1);
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_scenario_finds_an_unconditional_registration() {
    let (test, bug) = ("concurrent_registrations", "unconditional-registration");
    let is_found = crate::seeds::finds_bug(test, bug, "has two schemas", &[("SIM_SEEDS", "2")]);
    assert!(is_found, "{bug} was not found");
}
