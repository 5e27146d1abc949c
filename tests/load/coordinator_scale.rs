//! The CPU time of an operation on one group or producer does not grow with their number.

use std::ops::Range;
use std::thread;

use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, DeleteGroupsRequest, DescribeGroupsRequest, EndTxnRequest,
    GroupId, InitProducerIdRequest, InitProducerIdResponse, JoinGroupRequest, LeaveGroupRequest,
    OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest, SyncGroupRequest,
    TransactionalId, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::Request;

use crate::cluster::kafka::{text, topic_name};
use crate::cluster::wire::Wire;
use crate::cluster::{Cluster, groups, lock_machine};

const TOPIC: &str = "t";
const MEASURED: usize = 2_000;
const CONNECTIONS: usize = 32;

type Operation = fn(&mut Wire, &str);

const OPERATIONS: [(&str, Operation); 7] = [
    ("OffsetCommit", commit),
    ("OffsetFetch, DescribeGroups", read),
    ("InitProducerId, TxnOffsetCommit, EndTxn", transaction),
    ("JoinGroup, SyncGroup, LeaveGroup", classic_member),
    ("ConsumerGroupHeartbeat: join, leave", |wire, id| {
        heartbeat(wire, id, 0);
        heartbeat(wire, id, -1);
    }),
    ("OffsetDelete", delete_offset),
    ("DeleteGroups", delete_group),
];

fn call<R: Request>(
    wire: &mut Wire,
    version: i16,
    request: R,
    code: fn(&R::Response) -> i16,
) -> R::Response {
    let response = wire.call(version, &request).expect("a response");
    assert_eq!(code(&response), 0, "API {}", R::KEY);
    response
}

fn group(id: &str) -> GroupId {
    GroupId(text(id))
}

fn commit(wire: &mut Wire, id: &str) {
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(vec![OffsetCommitRequestPartition::default()]);
    let request = OffsetCommitRequest::default()
        .with_group_id(group(id))
        .with_topics(vec![topic]);
    call(wire, 7, request, |it| it.topics[0].partitions[0].error_code);
}

fn read(wire: &mut Wire, id: &str) {
    let fetch = OffsetFetchRequest::default()
        .with_group_id(group(id))
        .with_topics(None);
    call(wire, 7, fetch, |it| it.error_code);
    let describe = DescribeGroupsRequest::default().with_groups(vec![group(id)]);
    call(wire, 5, describe, |it| it.groups[0].error_code);
}

fn init_producer(wire: &mut Wire, id: &str) -> InitProducerIdResponse {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(text(id))))
        .with_transaction_timeout_ms(60_000);
    call(wire, 4, request, |it| it.error_code)
}

fn transaction(wire: &mut Wire, id: &str) {
    let producer = init_producer(wire, id);
    let topic = TxnOffsetCommitRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(vec![TxnOffsetCommitRequestPartition::default()]);
    let offsets = TxnOffsetCommitRequest::default()
        .with_transactional_id(TransactionalId(text(id)))
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
        .with_group_id(group(id))
        .with_topics(vec![topic]);
    call(wire, 5, offsets, |it| it.topics[0].partitions[0].error_code);
    let end = EndTxnRequest::default()
        .with_transactional_id(TransactionalId(text(id)))
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
        .with_committed(true);
    call(wire, 5, end, |it| it.error_code);
}

fn classic_member(wire: &mut Wire, id: &str) {
    let join = JoinGroupRequest::default()
        .with_group_id(group(id))
        .with_session_timeout_ms(60_000)
        .with_rebalance_timeout_ms(60_000)
        .with_protocol_type(text("test"))
        .with_protocols(vec![
            JoinGroupRequestProtocol::default().with_name(text("test")),
        ]);
    let joined = call(wire, 3, join, |it| it.error_code);
    let sync = SyncGroupRequest::default()
        .with_group_id(group(id))
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone());
    call(wire, 2, sync, |it| it.error_code);
    let leave = LeaveGroupRequest::default()
        .with_group_id(group(id))
        .with_member_id(joined.member_id);
    call(wire, 2, leave, |it| it.error_code);
}

fn heartbeat(wire: &mut Wire, id: &str, epoch: i32) {
    let request = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(group(id))
        .with_member_id(text("member"))
        .with_member_epoch(epoch)
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![topic_name(TOPIC)]))
        .with_topic_partitions(Some(Vec::new()));
    call(wire, 1, request, |it| it.error_code);
}

fn delete_offset(wire: &mut Wire, id: &str) {
    let topic = OffsetDeleteRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(vec![OffsetDeleteRequestPartition::default()]);
    let request = OffsetDeleteRequest::default()
        .with_group_id(group(id))
        .with_topics(vec![topic]);
    call(wire, 0, request, |it| it.error_code);
}

fn delete_group(wire: &mut Wire, id: &str) {
    let request = DeleteGroupsRequest::default().with_groups_names(vec![group(id)]);
    call(wire, 2, request, |it| it.results[0].error_code);
}

/// Runs an operation on each id. Returns the broker's CPU time per id, in microseconds.
fn run(cluster: &Cluster, ids: Range<usize>, operation: Operation) -> f64 {
    let before = cluster.node(1).cpu_seconds();
    thread::scope(|scope| {
        for first in 0..CONNECTIONS {
            let mut wire = Wire::connect(&cluster.address(1)).expect("a connection");
            let ids = ids.clone().skip(first).step_by(CONNECTIONS);
            scope.spawn(move || ids.for_each(|id| operation(&mut wire, &id.to_string())));
        }
    });
    (cluster.node(1).cpu_seconds() - before) * 1e6 / ids.len() as f64
}

#[test]
fn cpu_per_operation_is_flat_from_10000_to_100000_groups_and_transactional_ids() {
    let _alone = lock_machine();
    let flags = ["--coordinator-groups=1"];
    let cluster = Cluster::start_with(1, &flags);
    cluster.kafka().create(TOPIC, 1, &[]);
    groups::commit(&cluster.kafka(), TOPIC, "first", 0, "");
    let [few, many] = [MEASURED..10_000, 10_000..100_000].map(|ids| {
        run(&cluster, ids, |wire, id| {
            commit(wire, id);
            init_producer(wire, id);
            // One group in ten has a member.
            if id.ends_with('0') {
                heartbeat(wire, id, 0);
            }
        });
        OPERATIONS.map(|(_, operation)| run(&cluster, 0..MEASURED, operation))
    });
    for (((name, _), few), many) in OPERATIONS.into_iter().zip(few).zip(many) {
        println!("{name}: {few:.0} µs among 10,000, {many:.0} µs among 100,000");
        assert!(many < 3.0 * few + 50.0, "{name}");
    }
}
