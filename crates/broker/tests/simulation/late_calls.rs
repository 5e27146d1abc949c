//! Delayed and duplicated inter-broker RPCs, and the clients that are most exposed to them.
//!
//! Two instances of one static member fence each other while they increment a committed offset in
//! transactions. An operator changes a topic config and reads it back.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use kafka_protocol::protocol::StrBytes;
use tokio::calls::{self, Fault};
use tokio::time::sleep;
use tracing::info;

use super::client::{Client, To};
use super::cluster::{Cluster, LEDGER};
use super::consumer::committed_offset;
use super::members::{Member, is_of_rebalance};
use super::transactor::{Offsets, Transactor, is_of_fenced};

/// The transactional ids of the static member's instances.
pub(crate) const INSTANCES: [&str; 2] = ["instance one", "instance two"];
const GROUP: &str = "counters";
/// Longer than the timeout of an RPC.
const DELAY_MS_MAX: u64 = 5_000;
const TOPIC_RESOURCE: i8 = 2;
const CONFIG: &str = "max.message.bytes";

/// Injects faults into one in six RPCs while the other faults last.
pub(crate) fn inject(cluster: Arc<Cluster>) {
    calls::inject(move |service| {
        if !cluster.has_faults.load(Ordering::Relaxed) || !cluster.fails(6) {
            return None;
        }
        let ms_max = if cluster.random(0..4) == 0 {
            DELAY_MS_MAX
        } else {
            1_000
        };
        let after = cluster.random_ms(1, ms_max);
        let fault = match cluster.random(0..6) {
            0 => Fault::Delay(after),
            1 => Fault::DelayResponse(after),
            _ => Fault::Duplicate(after),
        };
        info!(target: "simulation", service, ?fault, "RPC fault");
        Some(fault)
    });
}

/// The values of the committed offset that transactions have tried to commit, and have committed.
#[derive(Default)]
pub(crate) struct Counter {
    attempted: BTreeSet<i64>,
    committed: BTreeSet<i64>,
}

/// Runs one instance of the static member while clients write.
pub(crate) async fn count(cluster: Arc<Cluster>, id: &'static str, counter: Arc<Mutex<Counter>>) {
    while cluster.is_writing() {
        if let Err(error) = count_until_fenced(&cluster, id, &counter).await
            && !(is_of_fenced(error)
                || is_of_rebalance(error)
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
    let mut transactor = Transactor::start(&mut client, id, (3_000, 6_000)).await?;
    let mut member = Member::new(cluster, GROUP);
    member.instance_id = Some(StrBytes::from_static_str("static"));
    let joined = member.ask_to_join().await?;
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
        let offsets = Offsets {
            group: GROUP,
            generation: member.generation,
            member_id: member.id.clone(),
            instance_id: member.instance_id.clone(),
            offsets: vec![(0, next)],
        };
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

/// Raises a config step by step. On no broker may an acknowledged value replace a later one.
pub(crate) async fn configure(cluster: Arc<Cluster>) {
    let text = StrBytes::from_static_str;
    let described = DescribeConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(LEDGER))
        .with_configuration_keys(Some(vec![text(CONFIG)]));
    let describe = DescribeConfigsRequest::default().with_resources(vec![described]);
    let mut client = Client::new(&cluster);
    let mut acknowledged = BTreeSet::new();
    for value in (2_000_000u64..).take_while(|_| cluster.is_writing()) {
        let config = AlterableConfig::default()
            .with_name(text(CONFIG))
            .with_value(Some(StrBytes::from_string(value.to_string())));
        let resource = AlterConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(text(LEDGER))
            .with_configs(vec![config]);
        let alter = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let response = client.try_once(&To::Any, 1, &alter).await;
        if response.is_some_and(|it| it.responses[0].error_code == 0) {
            acknowledged.insert(value);
        }
        // Both reads use one connection, and so one process, whose metadata only advances.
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
#[cfg(feature = "planted-bugs")]
fn each_reverted_fix_is_found() {
    // Each planted bug, with a part of the violation that it causes.
    for (bug, violation) in [
        ("late-markers", ""),
        ("late-offset-markers", ""),
        ("repeat-requests", "max.message.bytes is back"),
    ] {
        let output = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["seeds_keep_every_promise_to_clients", "--nocapture"])
            .envs([("SIM_SEEDS", "20"), ("DRAVE_PLANTED_BUG", bug)])
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && printed.contains(violation),
            "{bug} was not found: {printed}"
        );
    }
}
