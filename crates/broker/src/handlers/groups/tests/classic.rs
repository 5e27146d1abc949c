//! Tests of the classic protocol in every API version, and of its errors.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;

use super::cluster::Cluster;
use super::{GROUP, call, commit, committed, group, heartbeat, join, join_alone};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_group_lifecycle_works_in_every_api_version() {
    let cluster = Cluster::start(1).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    for version in 0..=9 {
        let find = match version {
            0..=3 => FindCoordinatorRequest::default().with_key(GROUP.into()),
            _ => FindCoordinatorRequest::default().with_coordinator_keys(vec![GROUP.into()]),
        };
        let found = call(&groups, version.min(6), find).await;
        assert_eq!(found.error_code, 0);

        let (member, generation) = join_alone(&groups, version).await;
        let alive = call(&groups, version.min(4), heartbeat(&member, generation)).await;
        assert_eq!(alive.error_code, 0);
        let offset = i64::from(version) + 100;
        let response = call(&groups, version.max(2), commit(&member, generation, offset)).await;
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
        let stale = call(&groups, version.max(2), commit(&member, generation - 1, 0)).await;
        let illegal = ResponseError::IllegalGeneration.code();
        assert_eq!(stale.topics[0].partitions[0].error_code, illegal);
        assert_eq!(
            committed(&groups, version.max(1)).await,
            (offset, "mine".to_string())
        );

        let describe = DescribeGroupsRequest::default().with_groups(vec![group()]);
        let described = call(&groups, version.min(6), describe)
            .await
            .groups
            .remove(0);
        assert_eq!(&described.group_state[..], "Stable");
        assert_eq!(&described.members[0].client_id[..], "client");
        assert_eq!(&described.members[0].client_host[..], "/127.0.0.1");
        assert_eq!(&described.members[0].member_assignment[..], b"work");
        let listed = call(&groups, version.min(5), ListGroupsRequest::default()).await;
        assert_eq!(listed.groups[0].group_id, group());

        let delete = DeleteGroupsRequest::default().with_groups_names(vec![group()]);
        let refused = call(&groups, version.min(2), delete.clone()).await;
        assert_eq!(
            refused.results[0].error_code,
            ResponseError::NonEmptyGroup.code()
        );
        let leave = match version {
            0..=2 => LeaveGroupRequest::default().with_member_id(member),
            _ => LeaveGroupRequest::default()
                .with_members(vec![MemberIdentity::default().with_member_id(member)]),
        };
        let left = call(&groups, version.min(5), leave.with_group_id(group())).await;
        assert_eq!(left.error_code, 0);
        assert!(left.members.iter().all(|member| member.error_code == 0));
        let deleted = call(&groups, version.min(2), delete).await;
        assert_eq!(deleted.results[0].error_code, 0);
        assert_eq!(committed(&groups, version.max(1)).await.0, -1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_errors_can_be_encoded_in_every_api_version() {
    let cluster = Cluster::start(1).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let unknown = ResponseError::UnknownMemberId.code();
    let no_member = StrBytes::from_static_str("nobody");
    for version in 0..=9 {
        let joined = call(&groups, version, join(&no_member)).await;
        assert_eq!((joined.error_code, joined.generation_id), (unknown, -1));
        let no_group = JoinGroupRequest::default();
        let refused = call(&groups, version, no_group).await;
        assert_eq!(refused.error_code, ResponseError::InvalidGroupId.code());
        let short_session = join(&no_member).with_session_timeout_ms(5);
        let refused = call(&groups, version, short_session).await;
        assert_eq!(
            refused.error_code,
            ResponseError::InvalidSessionTimeout.code()
        );
        let sync = SyncGroupRequest::default()
            .with_group_id(group())
            .with_member_id(no_member.clone());
        assert_eq!(
            call(&groups, version.min(5), sync).await.error_code,
            unknown
        );
        let describe = DescribeGroupsRequest::default().with_groups(vec![group()]);
        let described = call(&groups, version.min(6), describe)
            .await
            .groups
            .remove(0);
        assert_eq!(&described.group_state[..], "Dead");
        let find = FindCoordinatorRequest::default().with_key_type(1);
        let find = match version {
            1..=3 => find.with_key("transaction".into()),
            4.. => find.with_coordinator_keys(vec!["transaction".into()]),
            _ => continue,
        };
        let found = call(&groups, version.min(6), find).await;
        let code = found
            .coordinators
            .first()
            .map_or(found.error_code, |found| found.error_code);
        assert_eq!(code, 0);
    }
    let mut request = commit(&StrBytes::default(), -1, 1);
    let partition = &mut request.topics[0].partitions[0];
    partition.committed_metadata = Some(StrBytes::from_string("é".repeat(4096)));
    let response = call(&groups, 9, request.clone()).await;
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
    // Each character takes two UTF-16 code units.
    let partition = &mut request.topics[0].partitions[0];
    partition.committed_metadata = Some(StrBytes::from_string("🪵".repeat(2049)));
    let response = call(&groups, 9, request.clone()).await;
    let too_large = ResponseError::OffsetMetadataTooLarge.code();
    assert_eq!(response.topics[0].partitions[0].error_code, too_large);
    request.topics[0].partitions[0].partition_index = 1;
    let response = call(&groups, 9, request).await;
    let no_partition = ResponseError::UnknownTopicOrPartition.code();
    assert_eq!(response.topics[0].partitions[0].error_code, no_partition);
}

/// Java's `removeMembersFromConsumerGroup` looks up the result by the member and instance ids sent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_static_member_is_removed_by_its_instance_id_alone() {
    let cluster = Cluster::start(1).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let instance = Some(StrBytes::from_static_str("first"));
    let joins = join(&StrBytes::default()).with_group_instance_id(instance.clone());
    let joined = call(&groups, 9, joins).await;
    assert_eq!(joined.error_code, 0);
    let leave = LeaveGroupRequest::default()
        .with_group_id(group())
        .with_members(vec![
            MemberIdentity::default().with_group_instance_id(instance.clone()),
        ]);
    let left = call(&groups, 5, leave.clone()).await.members.remove(0);
    assert_eq!((left.error_code, &left.member_id[..]), (0, ""));
    assert_eq!(left.group_instance_id, instance);
    let again = call(&groups, 5, leave).await.members.remove(0);
    let unknown = ResponseError::UnknownMemberId.code();
    assert_eq!((again.error_code, &again.member_id[..]), (unknown, ""));
}
