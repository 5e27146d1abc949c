//! Tests of the group APIs from a client's perspective, over real Raft groups of three nodes.

mod cluster;
mod consumer;
mod migration;
mod transactions;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use drave_auth::authorizer::Permissions;
use drave_groups::{Groups, GroupsConfig};
use drave_kafka_server::Connection;
use drave_metadata::state::feature_level::FeatureLevel;
use drave_metadata::state::image::Image;
use drave_protocol::api_key::ApiKey;
use drave_protocol::api_versions::find;
use drave_protocol::header::{Request, RequestHeader};
use drave_storage::memory::Sync;
use drave_storage::{LogStore, MemoryDisk};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, StrBytes};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use self::cluster::{Cluster, topic, with_topic};
use crate::handlers::context::Context;
use crate::handlers::control_calls::Call;
use crate::handlers::dispatch::dispatch_to_groups;
use crate::handlers::round_trips::started;

const GROUP: &str = "readers";
const LONG: Duration = Duration::from_secs(20);

fn group() -> GroupId {
    GroupId(StrBytes::from_static_str(GROUP))
}

fn orders() -> TopicName {
    TopicName(StrBytes::from_static_str("orders"))
}

/// Sends a request through dispatch, encoded, and decodes its response.
async fn call<Req>(groups: &Arc<Groups>, version: i16, request: Req) -> Req::Response
where
    Req: kafka_protocol::protocol::Request + Encodable,
    Req::Response: Decodable + HeaderVersion,
{
    let mut body = BytesMut::new();
    request.encode(&mut body, version).unwrap();
    let header = RequestHeader {
        api_key: Req::KEY,
        api_version: version,
        correlation_id: 7,
        client_id: Some(StrBytes::from_static_str("client")),
    };
    let request = Request {
        header,
        body: body.freeze(),
    };
    let client = ([127, 0, 0, 1], 9).into();
    let context = Context::of(
        &Connection::new(client),
        &request.header,
        Permissions::unrestricted(),
    );
    let call = Call::new(context, request, Arc::default());
    let key = find(Req::KEY).expect("an API").key;
    let pending = match key {
        // Bypass dispatch, which needs partitions and an audit log that these nodes lack.
        ApiKey::DeleteGroups => call.on(groups, super::group_admin::delete_groups),
        ApiKey::OffsetDelete => call.on(groups, super::group_offsets::offset_delete),
        ApiKey::OffsetCommit => {
            started(call.on(groups, super::offset_commit::offset_commit_without_logs))
        }
        _ => dispatch_to_groups(groups, key, call),
    };
    let response = pending
        .await
        .expect("the connection stays open")
        .expect("a reply");
    let mut bytes = Bytes::from(response.chunks.concat());
    let header_version = Req::Response::header_version(version);
    let header = ResponseHeader::decode(&mut bytes, header_version).unwrap();
    assert_eq!(header.correlation_id, 7);
    let decoded = Req::Response::decode(&mut bytes, version).unwrap();
    assert!(bytes.is_empty(), "bytes after the reply");
    decoded
}

fn join(member_id: &StrBytes) -> JoinGroupRequest {
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(StrBytes::from_static_str("range"))
        .with_metadata(Bytes::from_static(
            b"\0\x01\0\0\0\x01\0\x06orders\xff\xff\xff\xff",
        ));
    JoinGroupRequest::default()
        .with_group_id(group())
        .with_session_timeout_ms(10_000)
        .with_rebalance_timeout_ms(10_000)
        .with_member_id(member_id.clone())
        .with_protocol_type(StrBytes::from_static_str("consumer"))
        .with_protocols(vec![protocol])
}

fn commit(member_id: &StrBytes, generation: i32, offset: i64) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition::default()
        .with_committed_offset(offset)
        .with_committed_metadata(Some(StrBytes::from_static_str("mine")));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(orders())
        .with_partitions(vec![partition]);
    OffsetCommitRequest::default()
        .with_group_id(group())
        .with_generation_id_or_member_epoch(generation)
        .with_member_id(member_id.clone())
        .with_topics(vec![topic])
}

async fn committed(groups: &Arc<Groups>, version: i16) -> (i64, String) {
    if version < 8 {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(orders())
            .with_partition_indexes(vec![0]);
        let request = OffsetFetchRequest::default()
            .with_group_id(group())
            .with_topics(Some(vec![topic]));
        let response = call(groups, version, request).await;
        let partition = &response.topics[0].partitions[0];
        assert_eq!((response.error_code, partition.error_code), (0, 0));
        return (
            partition.committed_offset,
            partition.metadata.clone().unwrap().to_string(),
        );
    }
    let topic = OffsetFetchRequestTopics::default()
        .with_name(orders())
        .with_partition_indexes(vec![0]);
    let requested = OffsetFetchRequestGroup::default()
        .with_group_id(group())
        .with_topics(Some(vec![topic]));
    let request = OffsetFetchRequest::default().with_groups(vec![requested]);
    let response = call(groups, version, request).await;
    assert_eq!(response.groups[0].error_code, 0);
    let partition = &response.groups[0].topics[0].partitions[0];
    (
        partition.committed_offset,
        partition.metadata.clone().unwrap().to_string(),
    )
}

/// Joins as the only member and syncs. Returns member id and generation.
async fn join_alone(groups: &Arc<Groups>, version: i16) -> (StrBytes, i32) {
    let mut joined = call(groups, version, join(&StrBytes::default())).await;
    if version >= 4 {
        assert_eq!(joined.error_code, ResponseError::MemberIdRequired.code());
        joined = call(groups, version, join(&joined.member_id)).await;
    }
    assert_eq!(joined.error_code, 0);
    assert_eq!(
        (&joined.leader, joined.members.len()),
        (&joined.member_id, 1)
    );
    let assignment = SyncGroupRequestAssignment::default()
        .with_member_id(joined.member_id.clone())
        .with_assignment(Bytes::from_static(b"work"));
    let sync = SyncGroupRequest::default()
        .with_group_id(group())
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone())
        .with_assignments(vec![assignment]);
    let synced = call(groups, version.min(5), sync).await;
    assert_eq!(
        (synced.error_code, &synced.assignment[..]),
        (0, &b"work"[..])
    );
    (joined.member_id, joined.generation_id)
}

fn heartbeat(member_id: &StrBytes, generation: i32) -> HeartbeatRequest {
    HeartbeatRequest::default()
        .with_group_id(group())
        .with_member_id(member_id.clone())
        .with_generation_id(generation)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_starting_broker_does_not_report_transactions_as_unsupported() {
    let cluster = Cluster::start(1).await;
    cluster.image.send_modify(|image| {
        // Simulate the registration of an earlier process, from before the feature level was
        // raised.
        let registered = Arc::make_mut(image).brokers.get_mut(&1).unwrap();
        let incarnation = &mut Arc::make_mut(registered).incarnation;
        *incarnation = incarnation.wrapping_add(1);
    });
    let find = FindCoordinatorRequest::default()
        .with_key_type(1)
        .with_coordinator_keys(vec!["transaction".into()]);
    let groups = &cluster.nodes[&1].groups;
    let found = call(groups, 6, find).await.coordinators.remove(0);
    let retriable = ResponseError::CoordinatorNotAvailable.code();
    assert_eq!(found.error_code, retriable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_resumes_at_its_committed_offset_after_a_failover() {
    let mut cluster = Cluster::start(3).await;
    let first = cluster.coordinator().await;
    let groups = cluster.nodes[&first].groups.clone();
    let (member, generation) = join_alone(&groups, 9).await;
    let response = call(&groups, 9, commit(&member, generation, 42)).await;
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
    let elsewhere = cluster
        .nodes
        .iter()
        .find(|(id, _)| **id != first)
        .unwrap()
        .1;
    let refused = call(&elsewhere.groups, 4, heartbeat(&member, generation)).await;
    assert_eq!(refused.error_code, ResponseError::NotCoordinator.code());

    let stopped = cluster.nodes.remove(&first).unwrap();
    stopped.raft.shutdown().await;
    let second = cluster.coordinator().await;
    assert_ne!(first, second);
    let groups = cluster.nodes[&second].groups.clone();
    assert_eq!(
        call(&groups, 4, heartbeat(&member, generation))
            .await
            .error_code,
        0
    );
    assert_eq!(committed(&groups, 9).await, (42, "mine".to_string()));
    let response = call(&groups, 9, commit(&member, generation, 43)).await;
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
    assert_eq!(committed(&groups, 9).await.0, 43);
}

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
        // Fatal for Java and librdkafka, which report the message.
        assert_eq!(code, ResponseError::ClusterAuthorizationFailed.code());
        let message = found
            .coordinators
            .first()
            .map_or(&found.error_message, |found| &found.error_message);
        let message = message.as_deref().unwrap_or_default();
        assert!(message.contains("feature level 3"), "{message}");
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversized_commit_is_rejected_and_does_not_block_other_commits() {
    let cluster = Cluster::start(3).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let mut large = commit(&StrBytes::default(), -1, 1);
    let mut partition = large.topics[0].partitions.remove(0);
    partition.committed_metadata = Some(StrBytes::from_string("m".repeat(4_096)));
    large.topics[0].partitions = vec![partition; 17_000];
    let refused = call(&groups, 9, large).await.topics[0].partitions[0].error_code;
    assert_eq!(refused, ResponseError::InvalidCommitOffsetSize.code());
    call(&groups, 9, commit(&StrBytes::default(), -1, 2)).await;
    assert_eq!(committed(&groups, 7).await.0, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn existing_groups_stay_available_when_a_coordinator_is_full() {
    let config = GroupsConfig {
        coordinator_bytes_max: 5_000,
        ..GroupsConfig::default()
    };
    let disk = || Arc::new(MemoryDisk::new(Sync::Always));
    let cluster = Cluster::start_with(1, config, disk).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let (member, generation) = join_alone(&groups, 9).await;
    call(&groups, 9, commit(&member, generation, 1)).await;
    let no_member = StrBytes::default();
    let crowd = |number: usize| GroupId(StrBytes::from_string(format!("crowd-{number}")));
    let (mut joined, mut committed) = (Vec::new(), Vec::new());
    for number in 0..200 {
        let join = join(&no_member).with_group_id(crowd(number));
        joined.push(call(&groups, 9, join).await.error_code);
        let commit = commit(&no_member, -1, 1).with_group_id(crowd(1_000 + number));
        let response = call(&groups, 9, commit).await;
        committed.push(response.topics[0].partitions[0].error_code);
    }
    let full = ResponseError::GroupMaxSizeReached.code();
    assert_eq!(joined[0], ResponseError::MemberIdRequired.code());
    assert!(joined[100..].iter().all(|code| *code == full), "{joined:?}");
    let full = ResponseError::InvalidCommitOffsetSize.code();
    assert_eq!(committed[0], 0);
    assert!(
        committed[100..].iter().all(|code| *code == full),
        "{committed:?}"
    );

    let alive = call(&groups, 4, heartbeat(&member, generation)).await;
    assert_eq!(alive.error_code, 0);
    let response = call(&groups, 9, commit(&member, generation, 2)).await;
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
    assert_eq!(call(&groups, 9, join(&member)).await.error_code, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_expire_on_time_while_maintenance_waits_for_the_disk() {
    let disk = Arc::new(MemoryDisk::new(Sync::Manual));
    let stalled = Arc::new(AtomicBool::new(false));
    let syncing = tokio::spawn({
        let (disk, stalled) = (disk.clone(), stalled.clone());
        async move {
            loop {
                if !stalled.load(Ordering::Relaxed) {
                    disk.sync();
                }
                sleep(Duration::from_millis(1)).await;
            }
        }
    });
    let config = GroupsConfig {
        session_timeout_ms_min: 1,
        ..GroupsConfig::default()
    };
    let cluster = Cluster::start_with(1, config, || disk.clone()).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let (member, generation) = join_alone(&groups, 3).await;
    call(&groups, 9, commit(&member, generation, 1)).await;
    // From now on, the session expires after 2 s without a heartbeat.
    let short_session = join(&member).with_session_timeout_ms(2_000);
    let joined = call(&groups, 3, short_session).await;
    let sync = SyncGroupRequest::default()
        .with_group_id(group())
        .with_generation_id(joined.generation_id)
        .with_member_id(member.clone());
    assert_eq!(call(&groups, 3, sync).await.error_code, 0);

    stalled.store(true, Ordering::Relaxed);
    // The coordinator is about to delete the first topic's offsets.
    let recreated = with_topic(&cluster.image.borrow(), topic(2));
    cluster.image.send(Arc::new(recreated)).unwrap();
    let since = Instant::now();
    let coordinator = groups.coordinator(GROUP).unwrap();
    let is_stable = || {
        let described = coordinator
            .describe(GROUP)
            .expect("the broker is still the leader");
        described.is_some_and(|described| described.state == "Stable")
    };
    while is_stable() {
        // Less than the 5 s for which maintenance waits for the disk.
        let limit = Duration::from_millis(4_500);
        assert!(since.elapsed() < limit, "the member was not removed");
        sleep(Duration::from_millis(20)).await;
    }
    syncing.abort();
}

/// A binary of the previous feature level can't read separately stored groups.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_are_stored_separately_from_feature_level_2_on() {
    let disk = Arc::new(MemoryDisk::new(Sync::Always));
    let cluster = Cluster::start_with(1, GroupsConfig::default(), || disk.clone()).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let no_member = StrBytes::default();
    let parts = || {
        let coordinators = disk.groups().unwrap().into_iter();
        let parts = coordinators.map(|id| {
            let log = disk.log(id).unwrap();
            log.scan(b"raft/part/", b"raft/part0", 99).unwrap().len()
        });
        parts.sum::<usize>()
    };
    let checkpoints = || {
        let coordinators = disk.groups().unwrap().into_iter();
        let states = coordinators.map(|id| disk.log(id).unwrap().state());
        states.flat_map(|state| state.checkpoints.to_vec()).max()
    };
    // At each level, commit until a checkpoint is written.
    for level in [1, 2] {
        let mut image = Image::clone(&cluster.image.borrow());
        image.feature_level = FeatureLevel(level);
        cluster.image.send_replace(Arc::new(image));
        let before = checkpoints();
        let deadline = Instant::now() + LONG;
        while checkpoints() == before || parts() < usize::from(level - 1) {
            assert!(Instant::now() < deadline, "nothing is stored");
            call(&groups, 9, commit(&no_member, -1, 1)).await;
        }
        assert_eq!(parts(), usize::from(level - 1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offset_fetch_waits_for_metadata_as_new_as_the_commit() {
    let cluster = Cluster::start(1).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let no_member = StrBytes::default();
    let before = cluster.image.borrow().clone();
    let recreated = Arc::new(with_topic(&before, topic(2)));
    cluster.image.send(recreated.clone()).unwrap();
    call(&groups, 9, commit(&no_member, -1, 7)).await;
    // Simulate a failover to a coordinator whose image lacks the new topic.
    cluster.image.send(before).unwrap();
    let later = async {
        sleep(Duration::from_millis(200)).await;
        cluster.image.send(recreated).unwrap();
    };
    let (found, ()) = tokio::join!(committed(&groups, 9), later);
    assert_eq!(found.0, 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_commit_to_an_offsets_only_group_gets_unknown_member_id() {
    let cluster = Cluster::start(1).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let code_of = |response: OffsetCommitResponse| response.topics[0].partitions[0].error_code;
    let member = StrBytes::from_static_str("member");
    let to_nothing = call(&groups, 9, commit(&member, 3, 1)).await;
    assert_eq!(code_of(to_nothing), ResponseError::GroupIdNotFound.code());
    let alone = call(&groups, 9, commit(&StrBytes::default(), -1, 1)).await;
    assert_eq!(code_of(alone), 0);
    let refused = call(&groups, 9, commit(&member, 3, 1)).await;
    assert_eq!(code_of(refused), ResponseError::UnknownMemberId.code());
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_a_topic_drops_its_offsets_but_not_those_of_a_recreated_topic() {
    let cluster = Cluster::start(1).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let no_member = StrBytes::default();
    call(&groups, 9, commit(&no_member, -1, 42)).await;
    assert_eq!(committed(&groups, 9).await.0, 42);
    let recreated = with_topic(&cluster.image.borrow(), topic(2));
    cluster.image.send(Arc::new(recreated)).unwrap();
    assert_eq!(committed(&groups, 9).await.0, -1);
    call(&groups, 9, commit(&no_member, -1, 7)).await;
    let coordinator = groups.coordinator(GROUP).unwrap();
    let deadline = Instant::now() + LONG;
    loop {
        let topics = coordinator
            .read(GROUP, |state| {
                state.map(|state| state.offsets.topics.keys().copied().collect::<Vec<_>>())
            })
            .await
            .unwrap();
        if topics.as_deref() == Some(&[Uuid::from_u128(2)]) {
            break;
        }
        assert!(Instant::now() < deadline, "offsets remain: {topics:?}");
        sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(committed(&groups, 9).await.0, 7);
    let partition = OffsetDeleteRequestPartition::default();
    let topic = OffsetDeleteRequestTopic::default()
        .with_name(orders())
        .with_partitions(vec![partition]);
    let delete = OffsetDeleteRequest::default()
        .with_group_id(group())
        .with_topics(vec![topic]);
    let deleted = call(&groups, 0, delete).await;
    assert_eq!(
        (
            deleted.error_code,
            deleted.topics[0].partitions[0].error_code
        ),
        (0, 0)
    );
    assert_eq!(committed(&groups, 9).await.0, -1);
}
