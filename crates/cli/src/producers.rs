//! `drave producers`: lists the idempotent and transactional producers of a topic's partitions.

use std::collections::BTreeMap;

use clap::Args;
use drave_admin::inspect::times;
use drave_client::{ClientError, Cluster, check, topic_name};
use kafka_protocol::messages::DescribeProducersRequest;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use serde::Serialize;

use super::Connect;
use super::output::{OutputArgs, print_list};

/// Arguments of `drave producers`.
#[derive(Args)]
pub struct ProducersArgs {
    /// The topic
    topic: String,
    /// Only producers with an open transaction
    #[arg(long)]
    open: bool,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct ProducerLine {
    partition: i32,
    producer_id: i64,
    epoch: i32,
    last_sequence: i32,
    last_write_ms: i64,
    /// First offset of the producer's open transaction.
    transaction_from: Option<i64>,
}

/// Runs `drave producers`.
pub async fn run(args: ProducersArgs) -> anyhow::Result<()> {
    let show = async |cluster: &Cluster| print(cluster, &args).await;
    args.connect.run(show).await
}

async fn print(cluster: &Cluster, args: &ProducersArgs) -> anyhow::Result<()> {
    // Fail immediately if the topic does not exist.
    cluster.leaders_with_retry(&args.topic).await?;
    let attempt = || producers(cluster, &args.topic);
    let mut lines = cluster.retry(cluster.retry_timeout(), attempt).await?;
    lines.retain(|line| !args.open || line.transaction_from.is_some());
    lines.sort_by_key(|line| (line.partition, line.producer_id));
    let header = [
        "PARTITION",
        "PRODUCER",
        "EPOCH",
        "LAST SEQUENCE",
        "LAST WRITE",
        "TRANSACTION FROM",
    ];
    print_list(args.output, &lines, &header, |line| {
        vec![
            line.partition.to_string(),
            line.producer_id.to_string(),
            line.epoch.to_string(),
            line.last_sequence.to_string(),
            times::utc(line.last_write_ms),
            (line.transaction_from).map_or("-".to_owned(), |offset| offset.to_string()),
        ]
    })
}

/// Requests the producers from the leaders of all partitions.
async fn producers(cluster: &Cluster, topic: &str) -> Result<Vec<ProducerLine>, ClientError> {
    let mut by_leader: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for (partition, leader) in (0..).zip(cluster.all_leaders(topic, false).await?) {
        by_leader.entry(leader).or_default().push(partition);
    }
    let mut lines = Vec::new();
    for (leader, partitions) in by_leader {
        let wanted = TopicRequest::default()
            .with_name(topic_name(topic))
            .with_partition_indexes(partitions);
        let request = DescribeProducersRequest::default().with_topics(vec![wanted]);
        let connection = cluster.broker(leader).await?;
        let response = connection.call(&request, cluster.retry_timeout()).await?;
        for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
            let index = partition.partition_index;
            let message = partition.error_message.as_deref();
            check(partition.error_code, || format!("{topic}-{index}"), message)?;
            lines.extend(partition.active_producers.iter().map(|it| ProducerLine {
                partition: index,
                producer_id: *it.producer_id,
                epoch: it.producer_epoch,
                last_sequence: it.last_sequence,
                last_write_ms: it.last_timestamp,
                transaction_from: Some(it.current_txn_start_offset).filter(|offset| *offset >= 0),
            }));
        }
    }
    Ok(lines)
}
