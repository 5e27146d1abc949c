//! Tests of the group APIs from a client's perspective, over real Raft groups of three nodes.
//! This file has the requests that the tests share.

mod classic;
mod cluster;
mod consumer;
mod coordinator;
mod migration;
mod offsets;
mod transactions;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use drave_auth::authorizer::Permissions;
use drave_groups::Groups;
use drave_kafka_server::Connection;
use drave_protocol::api_key::ApiKey;
use drave_protocol::api_versions::find;
use drave_protocol::header::{Request, RequestHeader};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, StrBytes};

use crate::handlers::context::Context;
use crate::handlers::control_calls::Call;
use crate::handlers::dispatch::dispatch_to_groups;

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
        ApiKey::OffsetFetch => call.on(groups, |groups, context, request| {
            super::group_offsets::fetch_offsets(groups, None, context, request)
        }),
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
