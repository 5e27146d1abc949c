//! Examines a deployed cluster for `drave bench durability`: its health, its brokers, and the
//! topics that a fault would stop.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use drave_admin::inspect::health::{Health, health_of};
use drave_admin::inspect::overview::{BrokerLine, Overview, load_free_disk_space, overview};
use drave_admin::inspect::plural::count;
use drave_bench::durability::{Deployment, Faults, HealthCheck, Program};
use drave_bench::report::Environment;
use drave_client::{Cluster, check, str_bytes};
use futures_util::future::join_all;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;

use super::arguments::DurabilityArgs;
use crate::doctor::bundle::fetch_report;
use crate::features;

const TOPIC_RESOURCE: i8 = 2;
const MIN_ISR: &str = "min.insync.replicas";
const TOPICS_PER_REQUEST: usize = 500;

/// A healthy cluster whose brokers the client and the driver can access.
pub(super) struct Deployed {
    pub(super) deployment: Deployment,
    pub(super) overview: Overview,
    /// The lines of the plan about the brokers and the other topics.
    pub(super) plan: Vec<String>,
    cluster: Cluster,
}

impl Deployed {
    /// Changes nothing in the cluster.
    pub(super) async fn examine(args: &DurabilityArgs) -> anyhow::Result<Deployed> {
        let found = args.connect.run(async |cluster| {
            cluster.metadata_with_retry(Some(&[])).await?;
            let mut overview = overview(cluster).await?;
            load_free_disk_space(cluster, &mut overview.brokers).await;
            Ok(overview)
        });
        let overview = found.await?;
        ensure_healthy(&overview, &[]).context("the cluster is not healthy")?;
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
                let program = Program::check(driver, &args.report, &brokers, overrides).await?;
                for (id, address) in &brokers {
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
        let health = health_check(&cluster, overview.brokers.iter().map(|it| it.id).collect());
        let free = free.unwrap_or(u64::MAX);
        let deployment = Deployment::new(cluster.clone(), brokers, faults, health, free);
        deployment.ensure_alone().await?;
        Ok(Deployed {
            deployment,
            overview,
            plan,
            cluster,
        })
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

fn health_check(cluster: &Cluster, ids: Vec<i32>) -> HealthCheck {
    let cluster = cluster.with_own_connections();
    Box::new(move || {
        let (cluster, ids) = (cluster.clone(), ids.clone());
        Box::pin(async move { ensure_healthy(&overview(&cluster).await?, &ids) })
    })
}

/// The rule of `drave cluster health`. In addition, the `expected` brokers must be present, because
/// Kafka omits those that are down, and each drave broker must know the state of its replicas.
fn ensure_healthy(overview: &Overview, expected: &[i32]) -> anyhow::Result<()> {
    let (health, reasons) = health_of(overview);
    ensure!(health == Health::Healthy, reasons.join("; "));
    for id in expected {
        let broker = overview.brokers.iter().find(|it| it.id == *id);
        let broker = broker.with_context(|| format!("broker {id} is down"))?;
        ensure!(
            broker.catching_up.is_some() || !is_drave(overview),
            "broker {id} is starting"
        );
    }
    Ok(())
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

/// The version, the sync time and the round trips of a drave broker.
async fn measurements(cluster: &Cluster, broker: &BrokerLine) -> Vec<String> {
    let files = match fetch_report(cluster, broker).await {
        Ok(files) => files,
        Err(error) => return vec![format!("{error:#}")],
    };
    let lines = |name: &str| files.get(name).into_iter().flat_map(|it| it.lines());
    let sync = |suffix: &str| -> Option<f64> {
        let name = format!("drave_storage_sync_duration_seconds_{suffix} ");
        lines("metrics.txt").find_map(|it| it.strip_prefix(&name)?.parse().ok())
    };
    let syncs = sync("sum")
        .zip(sync("count"))
        .filter(|(_, count)| *count > 0.0);
    let syncs = syncs.map(|(sum, count)| {
        format!(
            "mean sync time {:.2} ms in {count} syncs",
            1e3 * sum / count
        )
    });
    let version = lines("version.txt").map(|it| format!("drave {it}"));
    let round_trips = lines("round-trips.txt").map(|it| format!("round trip {it}"));
    version.chain(syncs).chain(round_trips).collect()
}
