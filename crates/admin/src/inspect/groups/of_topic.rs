//! Finds the groups that have offsets in a topic.
//!
//! Kafka has no request for this, so the module fetches the offsets of every group.

use std::collections::BTreeMap;

use drave_client::{ClientError, Cluster, str_bytes};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{GroupId, OffsetFetchRequest};
use tokio::time::{Instant, timeout_at};

use super::{GROUP_ID_NOT_FOUND, GroupLine, share};
use crate::inspect::all_brokers::Listed;
use crate::inspect::controller::REQUEST_TIMEOUT;
use crate::inspect::plural::count;

/// First version of OffsetFetch that supports several groups in one request.
const BATCHED_VERSION: i16 = 8;
/// Number of groups in one OffsetFetch request.
const BATCH: usize = 100;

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
) -> Listed<TopicGroup> {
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
        for batch in names.chunks(BATCH) {
            match timeout_at(deadline, committed(cluster, broker, batch, topic)).await {
                Ok(Ok(offsets)) => found.extend(offsets),
                _ => break,
            }
        }
    }
    for name in share_groups {
        let Ok(offsets) = timeout_at(deadline, share::fetch_offsets(cluster, &name)).await else {
            break;
        };
        if let Ok(offsets) = offsets {
            let mut topics = offsets.into_iter();
            let own = topics.find(|(it, _)| it.as_str() == topic);
            found.insert(name, own.map(|(_, offsets)| offsets).unwrap_or_default());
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
    topic: &str,
) -> Result<Vec<(String, Offsets)>, ClientError> {
    let mut request = OffsetFetchRequest::default();
    for name in names {
        // Request all topics. Naming the topic would return a row for each of its partitions in
        // every group.
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(GroupId(str_bytes(name)))
            .with_topics(None);
        request.groups.push(group);
    }
    let connection = cluster.broker(coordinator).await?;
    let pending = connection.send_version(&request, BATCHED_VERSION).await?;
    let mut groups = pending.answer(REQUEST_TIMEOUT).await?.groups;
    groups.retain(|it| matches!(it.error_code, 0 | GROUP_ID_NOT_FOUND));
    let offsets = groups.iter().map(|group| {
        let own = group.topics.iter().filter(|it| it.name.as_str() == topic);
        let partitions = own.flat_map(|it| &it.partitions);
        let offsets = partitions.map(|it| (it.partition_index, it.committed_offset));
        (group.group_id.to_string(), offsets.collect())
    });
    Ok(offsets.collect())
}
