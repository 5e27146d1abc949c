//! A scenario that delays or duplicates every second inter-broker RPC while leaders change.
//!
//! Two instances of one static member fence each other. Each transaction increments a committed
//! offset, and writes the new value as a record. An operator alters and describes a topic config.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::protocol::StrBytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;
use tracing::info;

use super::admin::{self, TOPIC_RESOURCE};
use super::client::Client;
use super::cluster::{COPIES, Cluster, LEDGER};
use super::consumer::{committed_offset, read_all};
use super::members::{Member, requires_rejoin};
use super::nodes::Shape;
use super::producer::Outgoing;
use super::run::{Run, SETTLED_MS_MAX, create_topics};
use super::seeds::assert_all_pass;
use super::transactional_producer::{Transactor, is_fencing_error};
use super::{call_faults, trace};

pub(crate) const SEED_BASE: u64 = 4_000_000;
const SEEDS: u64 = 4;
const FAULTS_MS: u64 = 20_000;
/// The range of transaction timeouts.
const OPEN_MS: (u64, u64) = (4_000, 8_000);
const GROUP: &str = "counters";
const CONFIG: &str = "max.message.bytes";

/// Runs a seed. Returns its summary and its violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    let mut rng = StdRng::seed_from_u64(seed);
    let shape = Shape {
        nodes: 3,
        sync_ms: 2,
        think_ms: 0,
        latency_ms: 2,
        fault_pause_ms: 8_000,
    };
    let mut run = Run::with_shape(seed, shape, &mut rng);
    let cluster = run.host_clients(run_clients);
    call_faults::inject(cluster, 2);
    let failed = drive(&mut run, rng.random()).err();
    (format!("seed {seed} trace {:016x}", trace::hash()), failed)
}

fn drive(run: &mut Run<'_>, seed: u64) -> Result<(), String> {
    let cluster = run.cluster.clone();
    run.wait_for(SETTLED_MS_MAX, &cluster.has_faults)?;
    run.run_faults(seed, FAULTS_MS, |_, _| {})?;
    cluster.writing.store(false, Ordering::Relaxed);
    run.wait_for(trace::now_ms() + SETTLED_MS_MAX, &cluster.is_settled)
}

async fn run_clients(cluster: Arc<Cluster>) -> turmoil::Result {
    create_topics(&cluster).await;
    cluster.has_faults.store(true, Ordering::Relaxed);
    let counter = Mutex::default();
    let ids = ["instance one", "instance two"];
    let [one, two] = ids.map(|id| count(&cluster, id, &counter));
    futures_util::future::join3(one, two, configure(cluster.clone())).await;
    let mut client = Client::new(&cluster);
    for id in ids {
        // This call returns once all markers of the id's last transaction are written.
        Transactor::start(&mut client, id, OPEN_MS).await?;
    }
    let value = committed_offset(&mut client, GROUP, 0).await;
    let records = read_all(&mut client, COPIES).await?;
    let written = Vec::from_iter(records.iter().map(|it| it.id as i64));
    if !written.iter().copied().eq(0..=value) {
        let what = format!("the committed records are {written:?}, but the counter is {value}");
        cluster.oracle().violated(what);
    }
    cluster.is_settled.store(true, Ordering::Relaxed);
    std::future::pending().await
}

/// The offset values that transactions have attempted to commit, and those that were committed.
#[derive(Default)]
struct Counter {
    attempted: BTreeSet<i64>,
    committed: BTreeSet<i64>,
}

/// Runs one instance of the static member while clients write.
async fn count(cluster: &Arc<Cluster>, id: &'static str, counter: &Mutex<Counter>) {
    while cluster.is_writing() {
        if let Err(error) = count_until_fenced(cluster, id, counter).await
            && !(is_fencing_error(error)
                || requires_rejoin(error)
                || error == ResponseError::FencedInstanceId)
        {
            return cluster
                .oracle()
                .violated(format!("{id} was refused: {error}"));
        }
        sleep(cluster.random_ms(0, 1_500)).await;
    }
}

async fn count_until_fenced(
    cluster: &Arc<Cluster>,
    id: &'static str,
    counter: &Mutex<Counter>,
) -> Result<(), ResponseError> {
    let mut client = Client::new(cluster);
    let mut transactor = Transactor::start(&mut client, id, OPEN_MS).await?;
    let mut member = Member::new(cluster, GROUP);
    member.instance_id = Some(StrBytes::from_static_str("static"));
    let joined = member.send_join().await?;
    member.sync(&joined).await?;
    let check = |holds: bool, what: String| {
        if !holds {
            cluster.oracle().violated(what);
        }
    };
    while cluster.is_writing() {
        let acknowledged = counter.lock().unwrap().committed.last().copied();
        let value = committed_offset(&mut member.client, GROUP, 0).await;
        let was_attempted = value < 0 || counter.lock().unwrap().attempted.contains(&value);
        check(
            was_attempted,
            format!("the counter has the aborted value {value}"),
        );
        check(
            Some(value) >= acknowledged,
            format!("the counter is back at {value} from {acknowledged:?}"),
        );
        let next = value + 1;
        let record = [Outgoing {
            id: next as _,
            key: "counter".into(),
            value: Some(Vec::new()),
        }];
        transactor.send(COPIES, &record).await?;
        let offsets = member.offsets(vec![(0, next)]);
        let accepted = transactor.commit_offsets(offsets).await;
        sleep(cluster.random_ms(0, 100)).await;
        let commits = accepted.is_ok() && cluster.random(0..3) > 0;
        if commits {
            counter.lock().unwrap().attempted.insert(next);
        }
        let ended = transactor.end(commits).await;
        info!(target: "simulation", id, next, ?accepted, commits, ?ended, "counted");
        accepted.and(ended.error.map_or(Ok(()), Err))?;
        let is_new = !commits || counter.lock().unwrap().committed.insert(next);
        check(
            is_new,
            format!("the counter was incremented to {next} twice"),
        );
    }
    Ok(())
}

/// Increments a topic config repeatedly. No broker may revert to an older acknowledged value.
async fn configure(cluster: Arc<Cluster>) {
    let text = StrBytes::from_static_str;
    let described = DescribeConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(LEDGER))
        .with_configuration_keys(Some(vec![text(CONFIG)]));
    let describe = DescribeConfigsRequest::default().with_resources(vec![described]);
    let mut client = Client::new(&cluster);
    let mut acknowledged = BTreeSet::new();
    for value in (2_000_000u64..).take_while(|_| cluster.is_writing()) {
        let alter =
            admin::alter_request((TOPIC_RESOURCE, LEDGER), &[(CONFIG, &*value.to_string())]);
        if admin::try_alter(&mut client, &alter).await {
            acknowledged.insert(value);
        }
        // Both reads use one connection, so they reach one process, whose metadata only advances.
        let node = cluster.random(0..cluster.shape.nodes as u64) as usize;
        let mut read = async || {
            let response = client.call(node, 4, &describe).await?;
            response.results[0]
                .configs
                .first()?
                .value
                .as_ref()?
                .parse::<u64>()
                .ok()
        };
        let before = read().await;
        sleep(cluster.random_ms(100, 600)).await;
        if let (Some(before), Some(after)) = (before, read().await)
            && after < before
            && acknowledged.contains(&after)
        {
            return cluster
                .oracle()
                .violated(format!("{CONFIG} is back at {after} from {before}"));
        }
    }
}

#[test]
fn delayed_and_duplicated_rpcs_violate_no_invariant() {
    assert_all_pass(SEED_BASE, SEEDS);
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_scenario_finds_each_planted_bug() {
    // Each planted bug, with a substring of the expected violation message.
    for (bug, violation) in [
        ("late-markers", "the counter"),
        ("late-offset-markers", "the counter"),
        ("check-committer-early", "the counter"),
        ("repeat-requests", "max.message.bytes is back"),
    ] {
        let test = "delayed_and_duplicated_rpcs";
        let is_found = crate::seeds::finds_bug(test, bug, violation, &[("SIM_SEEDS", "20")]);
        assert!(is_found, "{bug} was not found");
    }
}
