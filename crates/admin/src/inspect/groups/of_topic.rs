//! Finds the groups that have offsets in a topic.
//!
//! Kafka has no request for this, so the module fetches each group's offsets for the topic.

use std::collections::BTreeMap;

use drave_client::{ClientError, Cluster, str_bytes, topic_name};
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{GroupId, OffsetFetchRequest};
use tokio::time::{Instant, timeout_at};

use super::{GROUP_ID_NOT_FOUND, GroupLine, share};
use crate::inspect::all_brokers::Listed;
use crate::inspect::controller::REQUEST_TIMEOUT;
use crate::inspect::plural::count;

/// First version of OffsetFetch that supports several groups in one request.
const BATCHED_VERSION: i16 = 8;
/// Maximum number of groups in one OffsetFetch request.
const BATCH: usize = 100;
/// Maximum number of offsets in a request for several groups. The response has a row for each
/// partition and group, even without a committed offset.
const BATCH_OFFSETS_MAX: usize = 10_000;

type Offsets = Vec<(i32, i64)>;

/// A group that has offsets in the topic.
pub struct TopicGroup {
    /// The group.
    pub group: GroupLine,
    /// The committed offset, or a share group's start offset, by partition index.
    pub offsets: Vec<(i32, i64)>,
}

/// Selects the groups that have offsets in the topic. Groups that cannot be queried within
/// [`REQUEST_TIMEOUT`] are reported as missing.
pub async fn select(
    cluster: &Cluster,
    groups: Listed<GroupLine>,
    topic: &str,
    partitions: usize,
) -> Listed<TopicGroup> {
    let indexes: Vec<i32> = (0..).take(partitions).collect();
    let batch_size = (BATCH_OFFSETS_MAX / partitions.max(1)).clamp(1, BATCH);
    let wanted = OffsetFetchRequestTopics::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(indexes.clone());
    let share_wanted = DescribeShareGroupOffsetsRequestTopic::default()
        .with_topic_name(topic_name(topic))
        .with_partitions(indexes);
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let mut by_coordinator: BTreeMap<i32, Vec<String>> = BTreeMap::new();
    let mut share_groups = Vec::new();
    for line in &groups.lines {
        let names = if line.protocol == share::PROTOCOL {
            &mut share_groups
        } else {
            by_coordinator.entry(line.coordinator).or_default()
        };
        names.push(line.group.clone());
    }
    let mut found: BTreeMap<String, Offsets> = BTreeMap::new();
    for (broker, names) in by_coordinator {
        for batch in names.chunks(batch_size) {
            match timeout_at(deadline, committed(cluster, broker, batch, &wanted)).await {
                Ok(Ok(offsets)) => found.extend(offsets),
                _ => break,
            }
        }
    }
    for name in share_groups {
        let topics = Some(vec![share_wanted.clone()]);
        let Ok(progress) =
            timeout_at(deadline, share::fetch_progress_in(cluster, &name, topics)).await
        else {
            break;
        };
        if let Ok(progress) = progress {
            let topics = progress.offsets.into_iter();
            found.insert(name, topics.flat_map(|(_, offsets)| offsets).collect());
        }
    }
    let Listed { lines, mut missing } = groups;
    let unknown = lines.iter().filter(|it| !found.contains_key(&it.group));
    let unknown = unknown.count();
    if unknown > 0 {
        let groups = count(unknown, "group");
        missing.push(format!("{groups} whose offsets could not be fetched"));
    }
    let lines = lines.into_iter().filter_map(|group| {
        let mut offsets = found.remove(&group.group)?;
        offsets.retain(|(_, offset)| *offset >= 0);
        (!offsets.is_empty()).then_some(TopicGroup { group, offsets })
    });
    let lines = lines.collect();
    Listed { lines, missing }
}

/// Fetches the offsets of several groups from their coordinator. Omits groups with an error.
async fn committed(
    cluster: &Cluster,
    coordinator: i32,
    names: &[String],
    topic: &OffsetFetchRequestTopics,
) -> Result<Vec<(String, Offsets)>, ClientError> {
    let mut request = OffsetFetchRequest::default();
    for name in names {
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(GroupId(str_bytes(name)))
            .with_topics(Some(vec![topic.clone()]));
        request.groups.push(group);
    }
    let connection = cluster.broker(coordinator).await?;
    let pending = connection.send_version(&request, BATCHED_VERSION).await?;
    let mut groups = pending.answer(REQUEST_TIMEOUT).await?.groups;
    groups.retain(|it| matches!(it.error_code, 0 | GROUP_ID_NOT_FOUND));
    let offsets = groups.iter().map(|group| {
        let partitions = group.topics.iter().flat_map(|it| &it.partitions);
        let offsets = partitions.map(|it| (it.partition_index, it.committed_offset));
        (group.group_id.to_string(), offsets.collect())
    });
    Ok(offsets.collect())
}
