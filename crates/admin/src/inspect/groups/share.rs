//! The share group requests of `drave group`.

use std::collections::BTreeMap;

use bytes::Bytes;
use drave_api::share::{ShareCounts, ShareGroup, WaitingRecords};
use drave_api::upgrade_fields::{FORWARD_RESET, group_pause};
use drave_client::{ByTopic, ClientError, Cluster, check, str_bytes};
use drave_primitives::CollectTree;
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse, GroupId, ShareGroupDescribeRequest,
    ShareGroupDescribeResponse, TopicName,
};

use super::description::{Description, Member, address};
use super::{TopicOffsets, ask_coordinator, call_coordinator};

/// Name of the protocol in the output.
pub const PROTOCOL: &str = "share";

/// Describes a share group. Fails with [`GROUP_ID_NOT_FOUND`](super::GROUP_ID_NOT_FOUND) for any
/// other group.
pub(crate) async fn describe_group(
    cluster: &Cluster,
    name: &str,
) -> Result<Description, ClientError> {
    let ids = vec![GroupId(str_bytes(name))];
    let request = ShareGroupDescribeRequest::default()
        .with_group_ids(ids)
        .with_unknown_tagged_fields(group_pause::request());
    let check = |response: &ShareGroupDescribeResponse| {
        let mut groups = response.groups.iter();
        groups.try_for_each(|group| check(group.error_code, || format!("group {name}"), None))
    };
    let response = call_coordinator(cluster, name, &request, check).await?;
    let group = response.groups.into_iter().next().unwrap_or_default();
    let members = group.members.into_iter().map(|member| {
        let topics = member.assignment.topic_partitions.into_iter();
        let partitions = topics.flat_map(|topic| {
            let name = topic.topic_name.to_string();
            let partitions = topic.partitions.into_iter();
            partitions.map(move |partition| (name.clone(), partition))
        });
        Member {
            id: member.member_id.to_string(),
            instance_id: None,
            client_id: member.client_id.to_string(),
            host: address(&member.client_host),
            partitions: partitions.collect(),
        }
    });
    let (state, fields) = (&group.group_state, &group.unknown_tagged_fields);
    Ok(Description::new(state, PROTOCOL, members, fields))
}

/// The start offsets and lag of a share group.
#[derive(Default)]
pub struct Progress {
    /// The share-partition start offsets. The group has processed all records below them.
    pub offsets: Vec<TopicOffsets>,
    /// The lag of each partition, if the broker reports it. The lag excludes processed records
    /// beyond the start offset.
    pub(crate) lags: BTreeMap<(String, i32), i64>,
    /// The number of expired unread records of each partition that has any.
    pub(crate) expired: BTreeMap<(String, i32), i64>,
    /// The waiting records of each partition whose leader reports them.
    pub waiting: BTreeMap<(String, i32), WaitingRecords>,
    /// The counts of each partition, if the broker reports them.
    pub counts: BTreeMap<(String, i32), ShareCounts>,
    /// Why the group's dead letters have to wait, if its configs are wrong.
    pub dead_letter_fault: Option<String>,
    /// Whether the group has a config of a job queue.
    pub(crate) is_queue: bool,
}

impl Progress {
    /// The most unsettled records that a forward reset skips, if it keeps the settled records.
    pub(crate) fn skipped(&self, at: &(String, i32), before: i64, after: i64, end: i64) -> i64 {
        let unsettled = self
            .counts
            .get(at)
            .map(|it| end - before - it.settled_ahead);
        unsettled.unwrap_or(0).min(after - before).max(0)
    }

    /// The most settled records that a reset from `before` to `after` delivers again. Only brokers
    /// that report counts keep the settled records in a forward reset.
    pub(crate) fn repeated(&self, at: &(String, i32), before: i64, after: i64, end: i64) -> i64 {
        let ahead = match self.counts.get(at) {
            Some(_) if after > before => 0,
            Some(counts) => counts.settled_ahead,
            None => self.lags.get(at).map_or(0, |lag| end - before - lag),
        };
        ((before - after).max(0) + ahead.max(0)).min(end - after)
    }
}

/// Requests a share group's start offsets, its lag and all other state from its coordinator.
pub async fn fetch_progress(cluster: &Cluster, name: &str) -> Result<Progress, ClientError> {
    let mut progress = fetch_offsets_and_lag(cluster, name).await?;
    let group = name.to_owned();
    let Some(status) = ask_coordinator(cluster, name, ShareGroup { group }).await? else {
        return Ok(progress);
    };
    progress.is_queue = status.is_queue;
    progress.dead_letter_fault = status.dead_letter_fault;
    for partition in status.partitions {
        let at = (partition.topic, partition.partition);
        if partition.expired > 0 {
            progress.expired.insert(at.clone(), partition.expired);
        }
        if let Some(waiting) = partition.waiting {
            progress.waiting.insert(at.clone(), waiting);
        }
        if let Some(counts) = partition.counts {
            progress.counts.insert(at, counts);
        }
    }
    Ok(progress)
}

/// Requests only the start offsets of a share group.
pub async fn fetch_offsets(
    cluster: &Cluster,
    name: &str,
) -> Result<Vec<TopicOffsets>, ClientError> {
    Ok(fetch_offsets_and_lag(cluster, name).await?.offsets)
}

async fn fetch_offsets_and_lag(cluster: &Cluster, name: &str) -> Result<Progress, ClientError> {
    let group = DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(GroupId(str_bytes(name)))
        .with_topics(None);
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
    let check = |response: &DescribeShareGroupOffsetsResponse| {
        let about = || format!("offsets of group {name}");
        let mut groups = response.groups.iter();
        groups.try_for_each(|group| check(group.error_code, about, None))
    };
    let response = call_coordinator(cluster, name, &request, check).await?;
    let group = response.groups.into_iter().next().unwrap_or_default();
    let mut found = Progress::default();
    for topic in group.topics {
        for partition in topic.partitions.iter().filter(|it| it.lag >= 0) {
            let at = (topic.topic_name.to_string(), partition.partition_index);
            found.lags.insert(at, partition.lag);
        }
        let partitions = topic.partitions.iter();
        let started = partitions.map(|it| (it.partition_index, it.start_offset));
        found.offsets.push((topic.topic_name, started.collect()));
    }
    Ok(found)
}

/// Deletes the share group's offsets in these topics.
pub async fn delete_offsets(
    cluster: &Cluster,
    name: &str,
    topics: &[TopicName],
) -> Result<(), ClientError> {
    let topics = topics
        .iter()
        .map(|topic| DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(topic.clone()));
    let request = DeleteShareGroupOffsetsRequest::default()
        .with_group_id(GroupId(str_bytes(name)))
        .with_topics(topics.collect());
    let check = |response: &DeleteShareGroupOffsetsResponse| {
        check(response.error_code, || format!("group {name}"), None)?;
        let mut topics = response.responses.iter();
        topics.try_for_each(|topic| {
            let about = || format!("offsets of group {name} in {}", topic.topic_name.as_str());
            check(topic.error_code, about, topic.error_message.as_deref())
        })
    };
    call_coordinator(cluster, name, &request, check)
        .await
        .map(|_| ())
}

/// Changes the share group's start offsets from `before` to `offsets`.
pub(crate) async fn set_offsets(
    cluster: &Cluster,
    name: &str,
    before: &ByTopic<BTreeMap<i32, i64>>,
    offsets: &ByTopic<BTreeMap<i32, i64>>,
) -> Result<(), ClientError> {
    let topics = offsets.iter().map(|(topic, partitions)| {
        let partitions = partitions.iter().map(|(partition, offset)| {
            let before = before.get(topic).and_then(|it| it.get(partition));
            let forward = before
                .filter(|it| *it < offset)
                .map(|_| (FORWARD_RESET, Bytes::new()));
            AlterShareGroupOffsetsRequestPartition::default()
                .with_unknown_tagged_fields(forward.into_iter().collect_tree())
                .with_partition_index(*partition)
                .with_start_offset(*offset)
        });
        AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(TopicName(str_bytes(topic)))
            .with_partitions(partitions.collect())
    });
    let request = AlterShareGroupOffsetsRequest::default()
        .with_group_id(GroupId(str_bytes(name)))
        .with_topics(topics.collect());
    let check = |response: &AlterShareGroupOffsetsResponse| {
        check(response.error_code, || format!("group {name}"), None)?;
        let mut partitions = (response.responses.iter()).flat_map(|topic| &topic.partitions);
        let about = || format!("offsets of group {name}");
        partitions.try_for_each(|it| check(it.error_code, about, it.error_message.as_deref()))
    };
    call_coordinator(cluster, name, &request, check)
        .await
        .map(|_| ())
}
