//! Log offsets of partitions, and committed offsets of groups. A group's offsets can be read
//! and written without joining it.

use std::collections::BTreeMap;
use std::time::Duration;

use drave_primitives::CollectTree;
use futures_util::future::join_all;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    BrokerId, GroupId, ListOffsetsRequest, ListOffsetsResponse, OffsetCommitRequest,
    OffsetCommitResponse, OffsetFetchRequest,
};
use kafka_protocol::protocol::StrBytes;

use super::cluster::{Cluster, str_bytes, topic_name};
use super::connection::Connection;
use super::error::{ClientError, check};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for each leader's response, if the caller does not wait for slow leaders.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// ListOffsets timestamp for the log start offset.
pub const EARLIEST: i64 = -2;
/// ListOffsets timestamp for the log end offset.
pub const LATEST: i64 = -1;

/// Lists one offset for each partition of a topic: [`EARLIEST`], [`LATEST`], or the first
/// record with at least this timestamp in milliseconds since 1970.
pub async fn list_offsets(
    cluster: &Cluster,
    topic: &str,
    timestamp: i64,
) -> Result<BTreeMap<i32, i64>, ClientError> {
    retry_list_offsets(cluster, topic, timestamp, false, None).await
}

/// Like [`list_offsets`], for some partitions. The other partitions need no leader.
pub async fn list_offsets_of(
    cluster: &Cluster,
    topic: &str,
    partitions: &[i32],
    timestamp: i64,
) -> Result<BTreeMap<i32, i64>, ClientError> {
    retry_list_offsets(cluster, topic, timestamp, false, Some(partitions)).await
}

/// Like [`list_offsets_of`], for a `read_committed` consumer.
pub async fn list_readable_offsets(
    cluster: &Cluster,
    topic: &str,
    partitions: &[i32],
    timestamp: i64,
) -> Result<BTreeMap<i32, i64>, ClientError> {
    retry_list_offsets(cluster, topic, timestamp, true, Some(partitions)).await
}

/// Lists the last stable offset of each partition, which is where a `read_committed` consumer
/// stops.
pub async fn last_stable_offsets(
    cluster: &Cluster,
    topic: &str,
) -> Result<BTreeMap<i32, i64>, ClientError> {
    retry_list_offsets(cluster, topic, LATEST, true, None).await
}

/// Like [`list_offsets`], but leaves out partitions that have no leader or whose leader does
/// not respond in time.
pub async fn available_offsets(
    cluster: &Cluster,
    topic: &str,
    timestamp: i64,
) -> Result<BTreeMap<i32, i64>, ClientError> {
    let mut by_leader: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for (partition, leader) in cluster
        .leaders_with_retry(topic)
        .await?
        .into_iter()
        .enumerate()
    {
        by_leader.entry(leader).or_default().push(partition as i32);
    }
    by_leader.remove(&-1);
    let requested = by_leader
        .into_iter()
        .map(|(leader, partitions)| async move {
            let requested = fetch_offsets(cluster, topic, timestamp, false, leader, &partitions);
            tokio::time::timeout(LEADER_TIMEOUT, requested).await
        });
    let responses = join_all(requested).await.into_iter().flatten().flatten();
    let partitions = responses.flat_map(|response| response.topics);
    let partitions = partitions.flat_map(|topic| topic.partitions);
    Ok(partitions
        .filter(|partition| partition.error_code == 0)
        .map(|partition| (partition.partition_index, partition.offset))
        .collect_tree())
}

async fn fetch_offsets(
    cluster: &Cluster,
    topic: &str,
    timestamp: i64,
    read_committed: bool,
    leader: i32,
    partitions: &[i32],
) -> Result<ListOffsetsResponse, ClientError> {
    let request = offsets_request(topic, timestamp, read_committed, partitions);
    let connection = cluster.broker(leader).await?;
    connection.call(&request, REQUEST_TIMEOUT).await
}

/// Returns the leader epoch of each of these partitions that the broker leads.
pub async fn leader_epochs(
    broker: &Connection,
    topic: &str,
    partitions: &[i32],
    timeout: Duration,
) -> Result<BTreeMap<i32, i32>, ClientError> {
    let request = offsets_request(topic, LATEST, false, partitions);
    let response = broker.call(&request, timeout).await?;
    let partitions = response
        .topics
        .into_iter()
        .flat_map(|topic| topic.partitions);
    let led = partitions.filter(|it| it.error_code == 0 && it.leader_epoch >= 0);
    Ok(led
        .map(|it| (it.partition_index, it.leader_epoch))
        .collect_tree())
}

fn offsets_request(
    topic: &str,
    timestamp: i64,
    read_committed: bool,
    partitions: &[i32],
) -> ListOffsetsRequest {
    let partitions = partitions.iter().map(|partition| {
        ListOffsetsPartition::default()
            .with_partition_index(*partition)
            .with_current_leader_epoch(-1)
            .with_timestamp(timestamp)
    });
    let requested = ListOffsetsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(partitions.collect());
    ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_isolation_level(i8::from(read_committed))
        .with_timeout_ms(10_000)
        .with_topics(vec![requested])
}

async fn retry_list_offsets(
    cluster: &Cluster,
    topic: &str,
    timestamp: i64,
    read_committed: bool,
    only: Option<&[i32]>,
) -> Result<BTreeMap<i32, i64>, ClientError> {
    cluster
        .retry(cluster.retry_timeout(), || {
            list_offsets_once(cluster, topic, timestamp, read_committed, only)
        })
        .await
}

async fn list_offsets_once(
    cluster: &Cluster,
    topic: &str,
    timestamp: i64,
    read_committed: bool,
    only: Option<&[i32]>,
) -> Result<BTreeMap<i32, i64>, ClientError> {
    let mut by_leader: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for (partition, leader) in cluster.leaders(topic, false).await?.into_iter().enumerate() {
        let partition = partition as i32;
        if only.is_some_and(|only| !only.contains(&partition)) {
            continue;
        }
        if leader < 0 {
            return Err(cluster.no_leader(topic, partition));
        }
        by_leader.entry(leader).or_default().push(partition);
    }
    let mut offsets = BTreeMap::new();
    for (leader, partitions) in by_leader {
        let requested = fetch_offsets(
            cluster,
            topic,
            timestamp,
            read_committed,
            leader,
            &partitions,
        );
        let response = requested.await?;
        for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
            let index = partition.partition_index;
            check(
                partition.error_code,
                || format!("offsets of {topic}-{index}"),
                None,
            )?;
            offsets.insert(index, partition.offset);
        }
    }
    Ok(offsets)
}

/// Returns the group's committed offsets, omitting partitions without one. Waits while an open
/// transaction has pending offsets for the group, because starting from the older offsets would
/// process its records again.
pub async fn stable_offsets(
    cluster: &Cluster,
    group: &str,
    topic: &str,
    partitions: &[i32],
) -> Result<BTreeMap<i32, i64>, ClientError> {
    let requested = OffsetFetchRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(partitions.to_vec());
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(str_bytes(group)))
        .with_require_stable(true)
        .with_topics(Some(vec![requested]));
    cluster
        .retry(cluster.retry_timeout(), || async {
            let coordinator = cluster.coordinator(group).await?;
            let response = coordinator.call(&request, REQUEST_TIMEOUT).await?;
            let about = || format!("offsets of group {group}");
            check(response.error_code, about, None)?;
            let mut offsets = BTreeMap::new();
            for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
                check(partition.error_code, about, None)?;
                if partition.committed_offset >= 0 {
                    offsets.insert(partition.partition_index, partition.committed_offset);
                }
            }
            Ok(offsets)
        })
        .await
}

/// Identifies the group member that commits offsets.
#[derive(Clone, Debug)]
pub struct Committer {
    /// The group generation, or -1 for a non-member, which may commit only to an empty group.
    pub generation: i32,
    pub(super) member: StrBytes,
}

pub(super) fn commit_request(
    group: &str,
    offsets: &BTreeMap<String, BTreeMap<i32, i64>>,
    by: Committer,
) -> OffsetCommitRequest {
    let partition = |(partition, offset): (&i32, &i64)| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(*partition)
            .with_committed_offset(*offset)
            .with_committed_leader_epoch(-1)
            .with_committed_metadata(Some(str_bytes("")))
    };
    let topic = |(topic, partitions): (&String, &BTreeMap<i32, i64>)| {
        OffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(partitions.iter().map(partition).collect())
    };
    OffsetCommitRequest::default()
        .with_group_id(GroupId(str_bytes(group)))
        .with_generation_id_or_member_epoch(by.generation)
        .with_member_id(by.member)
        .with_retention_time_ms(-1)
        .with_topics(offsets.iter().map(topic).collect())
}

/// Returns the first error of an OffsetCommit response.
pub(super) fn check_commit(
    group: &str,
    response: &OffsetCommitResponse,
) -> Result<(), ClientError> {
    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.try_for_each(|partition| {
        check(
            partition.error_code,
            || format!("commit of group {group}"),
            None,
        )
    })
}

/// Commits offsets, by topic and partition, for a group without active members.
pub async fn commit_offsets(
    cluster: &Cluster,
    group: &str,
    offsets: &BTreeMap<String, BTreeMap<i32, i64>>,
) -> Result<(), ClientError> {
    let non_member = Committer {
        generation: -1,
        member: StrBytes::default(),
    };
    let request = commit_request(group, offsets, non_member);
    cluster
        .retry(cluster.retry_timeout(), || async {
            let coordinator = cluster.coordinator(group).await?;
            check_commit(group, &coordinator.call(&request, REQUEST_TIMEOUT).await?)
        })
        .await
}
