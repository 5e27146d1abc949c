//! Examines a deployed cluster for `drave bench durability`: its health, its brokers, and the
//! topics that a fault would stop.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, ensure};
use drave_admin::inspect::health::health_of;
use drave_admin::inspect::overview::{BrokerLine, Overview, load_free_disk_space, overview};
use drave_admin::inspect::plural::count;
use drave_bench::durability::{Deployment, Faults, HealthCheck, Program, SyncProbe, SyncTotals};
use drave_bench::history::System;
use drave_bench_report::Environment;
use drave_client::{Cluster, check, str_bytes, topic_name};
use drave_primitives::CollectTree;
use futures_util::future::join_all;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeQuorumRequest};
use tokio::time::{Instant, sleep};

use super::arguments::DurabilityArgs;
use super::up_driver;
use crate::doctor::bundle::fetch_report;
use crate::features;

const TOPIC_RESOURCE: i8 = 2;
const MIN_ISR: &str = "min.insync.replicas";
const TOPICS_PER_REQUEST: usize = 500;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Kafka's default `controller.quorum.fetch.timeout.ms`.
const VOTER_LAG_MS_MAX: i64 = 2_000;

/// A healthy cluster whose brokers the client and the driver can access.
pub(super) struct Deployed {
    pub(super) deployment: Deployment,
    pub(super) overview: Rc<Overview>,
    /// The number of brokers, or of metadata voters if that is lower.
    pub(super) voters: usize,
    /// Whether one missing broker stops a topic.
    pub(super) has_fragile_topics: bool,
    /// The lines of the plan about the brokers and the other topics.
    pub(super) plan: Vec<String>,
    cluster: Cluster,
}

impl Deployed {
    /// Changes nothing in the cluster.
    pub(super) async fn examine(args: &DurabilityArgs) -> anyhow::Result<Deployed> {
        let first = args.connect.run(async |cluster| {
            cluster.metadata_with_retry(Some(&[])).await?;
            Ok((cluster.clone(), overview(cluster).await?))
        });
        let (cluster, first) = first.await?;
        let deadline = Instant::now() + args.connect.timeout;
        let (mut overview, voters) = loop {
            match healthy_overview(&cluster, &first).await {
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                result => break result.context("the cluster is not healthy")?,
            }
        };
        load_free_disk_space(&cluster, &mut overview.brokers).await;
        let overview = Rc::new(overview);
        // The faults do not affect dedicated controllers.
        let has_voter = overview.brokers.iter().any(|it| voters.contains(&it.id));
        let voters =
            (overview.brokers.len()).min(if has_voter { voters.len() } else { usize::MAX });
        let brokers = overview
            .brokers
            .iter()
            .map(|it| (it.id as u32, it.address.clone()));
        let brokers = Vec::from_iter(brokers);
        // The only bootstrap broker can be the victim.
        let connect = args
            .connect
            .preferring(brokers.iter().map(|it| it.1.as_str()));
        let cluster = connect.cluster().with_client_id("drave-bench");
        let mut plan = Vec::new();
        let faults = match (&args.driver, &args.on_fault) {
            (Some(driver), _) => {
                let overrides = [&args.driver_host[..], &args.driver_name];
                let command = if args.drives_local_cluster() {
                    up_driver::command(args.data.as_deref().unwrap_or(Path::new("data")))?
                } else {
                    Program::command(driver, &args.report)?
                };
                let program = Program::check(command, &brokers, overrides).await?;
                // The targets of `up` need no check by the user.
                for (id, address) in brokers.iter().filter(|_| !args.drives_local_cluster()) {
                    plan.push(format!(
                        "broker {id} at {address} is {}",
                        program.target(*id)
                    ));
                }
                Faults::Driver(program)
            }
            (None, Some(command)) => Faults::Command(command.clone()),
            (None, None) => Faults::ByHand,
        };
        let stopped = fragile_topics(&cluster, is_drave(&overview)).await?;
        if overview.topics > 0 {
            plan.push(format!(
                "the faults affect {}",
                count(overview.topics, "other topic")
            ));
        }
        if !stopped.is_empty() {
            plan.push(format!(
                "one missing broker stops these topics: {}",
                stopped.join(", ")
            ));
        }
        let free = overview
            .brokers
            .iter()
            .filter_map(|it| it.disk_free_bytes)
            .min();
        if free.is_none() {
            plan.push("the free disk space is unknown, and does not limit the load".to_owned());
        }
        plan.extend(overview.weak_points.iter().flatten().cloned());
        let health = health_check(cluster.with_own_connections(), overview.clone());
        let free = free.unwrap_or(u64::MAX);
        let syncs = sync_probe(cluster.with_own_connections(), overview.clone());
        let system = if is_drave(&overview) {
            System::Drave
        } else {
            System::Kafka
        };
        let deployment = Deployment::new(
            system,
            cluster.clone(),
            brokers,
            faults,
            health,
            syncs,
            free,
        );
        deployment.ensure_alone().await?;
        Ok(Deployed {
            deployment,
            overview,
            voters,
            has_fragile_topics: !stopped.is_empty(),
            plan,
            cluster,
        })
    }

    /// The name of the system. The Kafka protocol does not reveal it, but only Apache Kafka has the
    /// feature `metadata.version`.
    pub(super) async fn system_name(&self) -> &'static str {
        if is_drave(&self.overview) {
            return "drave";
        }
        let features = features::of(&self.cluster).await.unwrap_or_default();
        if features.iter().any(|it| it.name == "metadata.version") {
            "Apache Kafka"
        } else {
            "Kafka or a compatible system"
        }
    }

    /// The cluster and each broker, for the report.
    pub(super) async fn describe(&self) -> Environment {
        let (cluster, overview) = (&self.cluster.with_own_connections(), &self.overview);
        let brokers = count(overview.brokers.len(), "broker");
        let mut about = format!("{}, {brokers}", overview.cluster_id);
        if !is_drave(overview) {
            // The Kafka protocol does not reveal a broker's release.
            let features = features::of(cluster).await.unwrap_or_default();
            let levels = features
                .iter()
                .filter_map(|it| Some(format!(", {} {}", it.name, it.level?)));
            about.extend(levels);
        }
        let lines = overview.brokers.iter().map(async |broker| {
            let rack = broker
                .rack
                .as_ref()
                .map_or("no rack".to_owned(), |it| format!("rack {it}"));
            let mut facts = vec![broker.address.clone(), rack];
            if is_drave(overview) {
                facts.extend(measurements(cluster, broker).await);
            }
            (format!("Broker {}", broker.id), facts.join("; "))
        });
        [vec![("Cluster".to_owned(), about)], join_all(lines).await].concat()
    }
}

/// Only drave lists its voters in DescribeCluster.
fn is_drave(overview: &Overview) -> bool {
    !overview.voters.is_empty()
}

fn health_check(cluster: Cluster, first: Rc<Overview>) -> HealthCheck {
    Box::new(move || {
        let (cluster, first) = (cluster.clone(), first.clone());
        Box::pin(async move { healthy_overview(&cluster, &first).await.map(drop) })
    })
}

/// Applies the rule of `drave cluster health`, but tolerates the single points of failure of the
/// `first` overview. All its brokers must be present, because Kafka omits those that are down.
/// Also returns the [`voters`].
async fn healthy_overview(
    cluster: &Cluster,
    first: &Overview,
) -> anyhow::Result<(Overview, Vec<i32>)> {
    let now = overview(cluster).await?;
    let (_, mut reasons) = health_of(&now);
    reasons.retain(|reason| !first.weak_points.iter().flatten().any(|it| it == reason));
    ensure!(reasons.is_empty(), reasons.join("; "));
    for BrokerLine { id, .. } in &first.brokers {
        let broker = now.brokers.iter().find(|it| it.id == *id);
        let broker = broker.with_context(|| format!("broker {id} is down"))?;
        ensure!(
            broker.catching_up.is_some() || !is_drave(first),
            "broker {id} is starting"
        );
    }
    let voters = voters(cluster, &now).await?;
    Ok((now, voters))
}

/// The voters of the metadata quorum, if the cluster reveals them. Fails if one of Kafka's lags.
async fn voters(cluster: &Cluster, overview: &Overview) -> anyhow::Result<Vec<i32>> {
    if is_drave(overview) || !cluster.any().await?.supports::<DescribeQuorumRequest>(1) {
        return Ok(overview.voters.iter().map(|id| *id as i32).collect());
    }
    let topic = TopicData::default()
        .with_topic_name(topic_name("__cluster_metadata"))
        .with_partitions(vec![PartitionData::default()]);
    let response = cluster
        .call(&DescribeQuorumRequest::default().with_topics(vec![topic]))
        .await?;
    let about = || "the controller quorum".to_owned();
    check(response.error_code, about, None)?;
    let quorum = response
        .topics
        .iter()
        .flat_map(|it| &it.partitions)
        .next()
        .with_context(about)?;
    check(quorum.error_code, about, None)?;
    let voters = quorum
        .current_voters
        .iter()
        .map(|it| (*it.replica_id, it.last_caught_up_timestamp));
    let now_ms = voters.clone().map(|it| it.1).max().unwrap_or(0);
    let checked = voters.map(|(id, caught_up_ms)| {
        ensure!(
            now_ms.saturating_sub(caught_up_ms) < VOTER_LAG_MS_MAX,
            "controller {id} is behind"
        );
        Ok(id)
    });
    checked.collect()
}

/// The topics that refuse records with `acks=all` while one of their brokers is missing.
async fn fragile_topics(cluster: &Cluster, needs_majority: bool) -> anyhow::Result<Vec<String>> {
    let topics = cluster.metadata_with_retry(None).await?.topics;
    let replicas = BTreeMap::from_iter(topics.iter().filter_map(|topic| {
        let replicas = topic.partitions.iter().map(|it| it.replica_nodes.len());
        Some((topic.name.as_ref()?.as_str(), replicas.min()?))
    }));
    let resources = Vec::from_iter(replicas.keys().map(|name| {
        DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(str_bytes(name))
            .with_configuration_keys(Some(vec![str_bytes(MIN_ISR)]))
    }));
    let mut fragile = Vec::new();
    for resources in resources.chunks(TOPICS_PER_REQUEST) {
        let request = DescribeConfigsRequest::default().with_resources(resources.to_vec());
        for result in cluster.wait_and_call(&request).await?.results {
            let name = result.resource_name.as_str();
            let replicas = replicas.get(name).copied().unwrap_or(0);
            let config = result.configs.iter().find(|it| it.name.as_str() == MIN_ISR);
            let min_isr = config
                .and_then(|it| it.value.as_ref()?.parse().ok())
                .unwrap_or(1);
            if replicas <= min_isr || (needs_majority && replicas <= 2) {
                fragile.push(name.to_owned());
            } else if let Err(error) = check(result.error_code, || MIN_ISR.to_owned(), None) {
                fragile.push(format!("perhaps {name} ({error})"));
            }
        }
    }
    Ok(fragile)
}

/// The version and the round trips of a drave broker.
async fn measurements(cluster: &Cluster, broker: &BrokerLine) -> Vec<String> {
    let files = match fetch_report(cluster, broker).await {
        Ok(files) => files,
        Err(error) => return vec![format!("{error:#}")],
    };
    let lines = |name: &str| files.get(name).into_iter().flat_map(|it| it.lines());
    let version = lines("version.txt").map(|it| format!("drave {it}"));
    let round_trips = lines("round-trips.txt").map(|it| format!("round trip {it}"));
    version.chain(round_trips).collect()
}

/// Only drave reports its syncs through the Kafka protocol.
fn sync_probe(cluster: Cluster, overview: Rc<Overview>) -> SyncProbe {
    Box::new(move || {
        let cluster = cluster.clone();
        let overview = overview.clone();
        Box::pin(async move {
            let brokers = overview.brokers.iter().filter(|_| is_drave(&overview));
            let totals = join_all(brokers.map(|broker| sync_totals(&cluster, broker))).await;
            totals.into_iter().flatten().collect_tree()
        })
    })
}

async fn sync_totals(cluster: &Cluster, broker: &BrokerLine) -> Option<(u32, SyncTotals)> {
    let files = fetch_report(cluster, broker).await.ok()?;
    let metrics = files.get("metrics.txt")?;
    let totals = SyncTotals {
        count: metric(metrics, "drave_storage_sync_duration_seconds_count")?,
        seconds: metric(metrics, "drave_storage_sync_duration_seconds_sum")?,
    };
    Some((broker.id as u32, totals))
}

fn metric(metrics: &str, name: &str) -> Option<f64> {
    let mut lines = metrics.lines();
    lines.find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}
