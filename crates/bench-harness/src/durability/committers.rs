//! Clients that concurrently commit and fetch the offsets of the same few groups. The groups have
//! no members.

use std::time::Duration;

use crate::operation::{Object, Operation, OperationKind, OperationResult};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    FindCoordinatorRequest, GroupId, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest,
    OffsetFetchResponse,
};
use rand::RngExt;

use super::operation_client::{OperationClient, RESPONSE_TIMEOUT, first_result};
use drave_client::{ClientError, Cluster, Connection, check, str_bytes, topic_name};

/// Number of groups that clients contend for.
const GROUPS: usize = 2;
/// Partition for which offsets are committed.
const PARTITION: i32 = 0;
/// The coordinator is looked up again for one in this many operations, and after an operation
/// without a result.
const OPERATIONS_PER_SEARCH: u32 = 8;
/// Offsets are unique: a multiple of this number plus the client's number.
const CLIENTS_MAX: i64 = 1_000;
/// Time limit for creating the coordinators, which some clusters do on first use.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(60);

/// Group ids, derived from the topic.
pub(super) fn groups(topic: &str) -> Vec<String> {
    (1..=GROUPS)
        .map(|n| format!("{topic}-readers-{n}"))
        .collect()
}

/// Commits and fetches offsets until the scenario stops.
pub(super) async fn commit(mut caller: OperationClient, topic: String) -> Vec<Operation> {
    let groups = groups(&topic);
    let mut coordinators: Vec<Option<i32>> = vec![None; groups.len()];
    let mut committed = 0;
    while caller.next_turn().await {
        let which = caller.rng.random_range(0..groups.len());
        let (group, known) = (&groups[which], &mut coordinators[which]);
        if caller.rng.random_ratio(1, OPERATIONS_PER_SEARCH) {
            *known = None;
        }
        if known.is_none() {
            *known = find_coordinator(&mut caller, group).await;
        }
        let Some(coordinator) = *known else { continue };
        let Some(connection) = caller.broker(coordinator).await else {
            *known = None;
            continue;
        };
        let answer = if caller.rng.random_bool(0.5) {
            committed += 1;
            let offset = committed * CLIENTS_MAX + i64::from(caller.client());
            commit_offset(&mut caller, &connection, &topic, group, offset).await
        } else {
            fetch_offset(&mut caller, &connection, &topic, group).await
        };
        if matches!(answer, OperationResult::Unknown(_)) {
            *known = None;
        }
    }
    caller.operations()
}

/// Sends FindCoordinator for the group to a random broker.
async fn find_coordinator(caller: &mut OperationClient, group: &str) -> Option<i32> {
    let (_, connection) = caller.any().await?;
    let request = FindCoordinatorRequest::default()
        .with_key(str_bytes(group))
        .with_key_type(0);
    let answer = connection.call(&request, RESPONSE_TIMEOUT).await.ok()?;
    (answer.error_code == 0).then_some(*answer.node_id)
}

fn object(group: &str) -> Object {
    Object::CommittedOffset {
        group: group.to_owned(),
        partition: PARTITION as u32,
    }
}

async fn commit_offset(
    caller: &mut OperationClient,
    connection: &Connection,
    topic: &str,
    group: &str,
    offset: i64,
) -> OperationResult {
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(PARTITION)
        .with_committed_offset(offset)
        .with_committed_leader_epoch(-1)
        .with_committed_metadata(Some(str_bytes("")));
    let offsets = OffsetCommitRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(str_bytes(group)))
        .with_generation_id_or_member_epoch(-1)
        .with_retention_time_ms(-1)
        .with_topics(vec![offsets]);
    let interpret = |answer: OffsetCommitResponse| {
        let partitions = answer.topics.iter().flat_map(|topic| &topic.partitions);
        let stored = first_result(connection, partitions)?;
        check(stored.error_code, || group.to_owned(), None).map(|()| OperationResult::Done)
    };
    let asked = OperationKind::CommitOffset(offset);
    caller
        .execute(connection, &request, &object(group), asked, interpret)
        .await
}

async fn fetch_offset(
    caller: &mut OperationClient,
    connection: &Connection,
    topic: &str,
    group: &str,
) -> OperationResult {
    let offsets = OffsetFetchRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(vec![PARTITION]);
    // Without `require_stable`, a new Kafka coordinator reads at its stale high watermark.
    let request = OffsetFetchRequest::default()
        .with_require_stable(connection.supports::<OffsetFetchRequest>(7))
        .with_group_id(GroupId(str_bytes(group)))
        .with_topics(Some(vec![offsets]));
    let interpret = |answer: OffsetFetchResponse| {
        check(answer.error_code, || group.to_owned(), None)?;
        let partitions = answer.topics.iter().flat_map(|topic| &topic.partitions);
        let found = first_result(connection, partitions)?;
        check(found.error_code, || group.to_owned(), None)?;
        let offset = Some(found.committed_offset).filter(|offset| *offset >= 0);
        Ok(OperationResult::Offset(offset))
    };
    let asked = OperationKind::FetchOffset;
    caller
        .execute(connection, &request, &object(group), asked, interpret)
        .await
}

/// Waits until all groups have a coordinator: clusters may create coordinators on first use.
pub(super) async fn prepare(cluster: &Cluster, topic: &str) -> Result<(), ClientError> {
    for group in groups(topic) {
        let attempt = || async { cluster.coordinator(&group).await.map(drop) };
        cluster.retry(COORDINATOR_TIMEOUT, attempt).await?;
    }
    Ok(())
}
