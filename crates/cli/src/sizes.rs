//! `drave topic sizes`: shows the disk usage of replicas, topics and brokers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use clap::{Args, ValueEnum};
use drave_admin::inspect::sizes;
use drave_client::{Cluster, check_topic};
use indicatif::HumanBytes;
use serde::Serialize;

use super::Connect;
use super::output::{OutputArgs, print_list};
use super::topic_names::matching;

/// Arguments of `drave topic sizes`.
#[derive(Args)]
pub struct SizesArgs {
    /// Only these topics; * matches any characters, ? matches one
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// What each row stands for
    #[arg(long, value_enum, default_value_t = Unit::Partition, value_name = "UNIT")]
    by: Unit,
    /// Only the replicas on this broker
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// Values of `--by`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Unit {
    /// A partition on one broker
    Partition,
    /// All replicas of a topic
    Topic,
    /// All replicas on a broker
    Broker,
}

/// The columns that identify a row. `--by` decides which are present.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Key {
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    broker: Option<i32>,
}

#[derive(Serialize)]
struct SizeLine {
    #[serde(flatten)]
    key: Key,
    bytes: u64,
}

pub(crate) async fn run(args: SizesArgs) -> anyhow::Result<()> {
    args.connect
        .run(async |cluster| show(cluster, &args).await)
        .await
}

/// Fails after printing the sizes if a broker does not respond.
async fn show(cluster: &Cluster, args: &SizesArgs) -> anyhow::Result<()> {
    let topics: BTreeSet<String> = matching(cluster, &args.names).await?.into_iter().collect();
    let names: Vec<&str> = topics.iter().map(String::as_str).collect();
    let metadata = cluster.metadata_with_retry(Some(&names[..])).await?;
    for topic in &metadata.topics {
        let name = topic.name.as_ref().map_or("", |name| name.as_str());
        check_topic(topic.error_code, name, None)?;
    }
    if let Some(id) = args.broker {
        ensure!(
            metadata.brokers.iter().any(|broker| *broker.node_id == id),
            "broker {id} is down or does not exist: see `drave cluster status`"
        );
    }
    let listed = sizes::of_replicas(cluster, (!topics.is_empty()).then_some(&metadata)).await?;
    let mut totals: BTreeMap<Key, u64> = BTreeMap::new();
    for replica in &listed.lines {
        if args.broker.is_none_or(|id| id == replica.broker) {
            let key = Key {
                topic: (args.by != Unit::Broker).then(|| replica.topic.clone()),
                partition: (args.by == Unit::Partition).then_some(replica.partition),
                broker: (args.by != Unit::Topic).then_some(replica.broker),
            };
            let total = totals.entry(key).or_default();
            *total = total.saturating_add(replica.bytes);
        }
    }
    let lines = totals
        .into_iter()
        .map(|(key, bytes)| SizeLine { key, bytes });
    let mut lines: Vec<SizeLine> = lines.collect();
    lines.sort_by_key(|line| Reverse(line.bytes));
    let header: &[&str] = match args.by {
        Unit::Partition => &["TOPIC", "PARTITION", "BROKER", "SIZE"],
        Unit::Topic => &["TOPIC", "SIZE"],
        Unit::Broker => &["BROKER", "SIZE"],
    };
    print_list(args.output, &lines, header, |line| {
        let cells = [
            line.key.topic.clone(),
            line.key.partition.map(|index| index.to_string()),
            line.key.broker.map(|id| id.to_string()),
            Some(HumanBytes(line.bytes).to_string()),
        ];
        cells.into_iter().flatten().collect()
    })?;
    listed.check_complete()
}
