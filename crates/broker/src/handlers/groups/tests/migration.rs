//! Tests of groups that change their protocol.

use std::sync::Arc;

use bytes::Bytes;
use drave_groups::Groups;
use drave_groups::group_type::GroupType;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{JoinGroupRequest, SyncGroupRequest};
use kafka_protocol::protocol::StrBytes;

use super::cluster::{Cluster, topic, with_topic};
use super::consumer::member;
use super::{GROUP, call, commit, group, heartbeat, join};

async fn start() -> (Cluster, Arc<Groups>) {
    let cluster = Cluster::start(1).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    (cluster, groups)
}

pub(super) fn instance() -> Option<StrBytes> {
    Some("pod-0".into())
}

/// Encodes an assignment of the only partition, or an empty one, in the embedded protocol.
fn partitions(has_partition: bool) -> &'static [u8] {
    if has_partition {
        b"\0\0\0\x01\0\x06orders\0\0\0\x01\0\0\0\0"
    } else {
        b"\0\0\0\0"
    }
}

fn assignment(has_partition: bool) -> Bytes {
    [b"\0\x01", partitions(has_partition), b"\xff\xff\xff\xff"]
        .concat()
        .into()
}

pub(super) fn join_static(id: &StrBytes, owns: bool) -> JoinGroupRequest {
    let mut request = join(id).with_group_instance_id(instance());
    let metadata = &mut request.protocols[0].metadata;
    *metadata = [&metadata[..], partitions(owns)].concat().into();
    request
}

async fn assign(groups: &Arc<Groups>, id: &StrBytes, generation: i32, has_partition: bool) {
    let assigned = SyncGroupRequestAssignment::default()
        .with_member_id(id.clone())
        .with_assignment(assignment(has_partition));
    let sync = SyncGroupRequest::default()
        .with_group_id(group())
        .with_member_id(id.clone())
        .with_generation_id(generation)
        .with_assignments(vec![assigned]);
    let synced = call(groups, 5, sync).await;
    assert_eq!(
        (synced.error_code, synced.assignment),
        (0, assignment(has_partition))
    );
}

/// Forms a classic group whose static member owns the partition in generation 1.
pub(super) async fn start_static(groups: &Arc<Groups>) -> StrBytes {
    let id = call(groups, 9, join_static(&"".into(), false))
        .await
        .member_id;
    assign(groups, &id, 1, true).await;
    id
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_keeps_its_revision_across_protocols() {
    let (_cluster, groups) = start().await;
    for epoch in [0, -1, 0, -1] {
        assert_eq!(call(&groups, 1, member("one", epoch)).await.error_code, 0);
    }
    assert_eq!(
        call(&groups, 9, join_static(&"".into(), false))
            .await
            .error_code,
        0
    );
    assert_eq!(call(&groups, 1, member("one", 0)).await.error_code, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_protocol_upgrade_during_a_rebalance_keeps_the_partition_owner() {
    for (reports_it, is_revoking) in [(false, false), (true, false), (true, true)] {
        let (_cluster, groups) = start().await;
        let id = start_static(&groups).await;
        assert_eq!(
            call(&groups, 9, join_static(&id, reports_it))
                .await
                .generation_id,
            2
        );
        if is_revoking {
            assign(&groups, &id, 2, false).await;
        }
        // This id sorts first, so it would get an unowned partition.
        let joined = call(&groups, 1, member("a", 0)).await;
        assert_eq!(joined.assignment.unwrap().topic_partitions, []);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_static_member_does_not_fence_its_successor_in_a_mixed_group() {
    let (_cluster, groups) = start().await;
    let old = start_static(&groups).await;
    assert_eq!(call(&groups, 1, member("one", 0)).await.error_code, 0);
    let new = call(&groups, 9, join_static(&"".into(), false)).await;
    let fenced = ResponseError::FencedInstanceId.code();
    assert_eq!(
        call(&groups, 9, join_static(&old, true)).await.error_code,
        fenced
    );
    let late = call(
        &groups,
        9,
        commit(&old, 1, 5).with_group_instance_id(instance()),
    )
    .await;
    assert_eq!(late.topics[0].partitions[0].error_code, fenced);
    let alive = call(&groups, 4, heartbeat(&new.member_id, new.generation_id)).await;
    assert_eq!(alive.error_code, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_downgrade_keeps_the_generation_and_the_assignment_of_each_member() {
    let (_cluster, groups) = start().await;
    let coordinator = groups.coordinator(GROUP).unwrap();
    let group_type = || coordinator.describe(GROUP).unwrap().unwrap().group_type;
    let id = start_static(&groups).await;
    for epoch in [0, -1] {
        assert_eq!(call(&groups, 1, member("one", epoch)).await.error_code, 0);
    }
    assert_eq!(
        group_type(),
        GroupType::Consumer,
        "the member is in an older epoch"
    );
    let generation = call(&groups, 9, join_static(&id, true)).await.generation_id;
    let committed = call(&groups, 9, commit(&id, generation, 5)).await;
    assert_eq!(committed.topics[0].partitions[0].error_code, 0);
    let stored = coordinator.read(GROUP, |it| it.unwrap().classic.record.clone());
    assert_eq!(
        stored.await.unwrap().unwrap().members[0].assignment,
        assignment(true)
    );
    let beat = call(&groups, 4, heartbeat(&id, generation)).await;
    assert_eq!(beat.error_code, ResponseError::RebalanceInProgress.code());
    assert_eq!(call(&groups, 9, join_static(&id, true)).await.leader, id);
    assign(&groups, &id, generation + 1, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offset_retention_time_is_stored_with_the_offsets() {
    let (_cluster, groups) = start().await;
    let coordinator = groups.coordinator(GROUP).unwrap();
    for (version, requested) in [(2, 900), (4, -1), (4, 0), (5, -1)] {
        call(
            &groups,
            version,
            commit(&"".into(), -1, 5).with_retention_time_ms(requested),
        )
        .await;
        let stored = coordinator.read(GROUP, |it| it.unwrap().offsets.all().next().cloned());
        let expected = (requested >= 0).then_some(requested);
        assert_eq!(stored.await.unwrap().unwrap().retention_ms, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_consumer_does_not_fence_its_classic_successor() {
    let (_cluster, groups) = start().await;
    let old = member("old", 0).with_instance_id(instance());
    for joining in [member("other", 0), old.clone()] {
        assert_eq!(call(&groups, 1, joining).await.error_code, 0);
    }
    let new = call(&groups, 9, join_static(&"".into(), false)).await;
    assert_eq!(new.error_code, 0);
    assert_eq!(
        call(&groups, 1, old).await.error_code,
        ResponseError::FencedInstanceId.code()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_member_does_not_change_the_group_protocol() {
    let (_cluster, groups) = start().await;
    let id = start_static(&groups).await;
    let invalid = member("one", 0).with_subscribed_topic_regex(Some("(".into()));
    assert_eq!(
        call(&groups, 1, invalid).await.error_code,
        ResponseError::InvalidRegularExpression.code()
    );
    assert_eq!(call(&groups, 4, heartbeat(&id, 1)).await.error_code, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_protocol_upgrade_keeps_the_owner_of_a_partition_missing_from_the_metadata() {
    let (cluster, groups) = start().await;
    start_static(&groups).await;
    for count in [0, 1] {
        let mut known = topic(1);
        known.partitions.truncate(count);
        cluster
            .image
            .send_modify(|image| *image = Arc::new(with_topic(image, known)));
        let joined = call(&groups, 1, member("a", 0)).await;
        assert_eq!(joined.assignment.unwrap().topic_partitions, []);
    }
}
