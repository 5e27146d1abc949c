//! Queries the size of each partition on its leader.

use std::collections::{BTreeMap, BTreeSet};

use drave_client::{Cluster, topic_name};
use futures_util::future::join_all;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::{DescribeLogDirsRequest, MetadataResponse};

use super::controller::ASK_TIMEOUT;

/// Size of each partition on its leader in bytes, by topic. Omits partitions whose leaders do not
/// respond.
pub async fn of_topics(
    cluster: &Cluster,
    metadata: &MetadataResponse,
    names: &[&str],
) -> BTreeMap<String, BTreeMap<i32, u64>> {
    let names: BTreeSet<&str> = names.iter().copied().collect();
    let mut leaders: BTreeMap<i32, Vec<DescribableLogDirTopic>> = BTreeMap::new();
    for topic in &metadata.topics {
        let name = topic.name.as_ref().map_or("", |name| name.as_str());
        if !names.contains(&name) {
            continue;
        }
        let led: BTreeSet<i32> = topic.partitions.iter().map(|it| *it.leader_id).collect();
        for leader in led.into_iter().filter(|leader| *leader >= 0) {
            let of = topic.partitions.iter().filter(|it| *it.leader_id == leader);
            let asked = DescribableLogDirTopic::default()
                .with_topic(topic_name(name))
                .with_partitions(of.map(|it| it.partition_index).collect());
            leaders.entry(leader).or_default().push(asked);
        }
    }
    let answers = leaders.into_iter().map(async |(leader, topics)| {
        let request = DescribeLogDirsRequest::default().with_topics(Some(topics));
        let connection = cluster.broker(leader).await.ok()?;
        connection.call(&request, ASK_TIMEOUT).await.ok()
    });
    let answers = join_all(answers).await.into_iter().flatten();
    let directories = answers.flat_map(|answer| answer.results);
    let mut sizes: BTreeMap<String, BTreeMap<i32, u64>> = BTreeMap::new();
    for topic in directories.flat_map(|directory| directory.topics) {
        let of = sizes.entry(topic.name.to_string()).or_default();
        of.extend(topic.partitions.iter().map(|partition| {
            let bytes = u64::try_from(partition.partition_size).unwrap_or(0);
            (partition.partition_index, bytes)
        }));
    }
    sizes
}
