//! Tests of TxnOffsetCommit, and of the visibility of its offsets before the transaction ends.

use std::sync::Arc;

use drave_groups::Groups;
use drave_protocol::marker::Marker;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    DeleteGroupsRequest, OffsetFetchRequest, ProducerId, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::StrBytes;

use super::cluster::Cluster;
use super::consumer::member;
use super::migration::{instance, join_static, start_static};
use super::{GROUP, call, commit, committed, group, join_alone, orders};
use crate::handlers::groups::offset_commit::commit_in_transaction;

const PRODUCER: i64 = 7;
/// The revision at which each transaction is verified.
const REVISION: u64 = 1;

fn marker(coordinator_epoch: i32, committed: bool) -> Marker {
    Marker {
        producer_id: PRODUCER,
        producer_epoch: 0,
        coordinator_epoch,
        committed,
    }
}

fn in_transaction(member_id: &str, generation: i32, offset: i64) -> TxnOffsetCommitRequest {
    let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic = TxnOffsetCommitRequestTopic::default()
        .with_name(orders())
        .with_partitions(vec![partition]);
    TxnOffsetCommitRequest::default()
        .with_group_id(group())
        .with_producer_id(ProducerId(PRODUCER))
        .with_generation_id_or_member_epoch(generation)
        .with_member_id(StrBytes::from_string(member_id.to_owned()))
        .with_topics(vec![topic])
}

/// Commits offsets in a transaction that includes the group. Returns the partition's error code.
async fn commit_pending(groups: &Groups, request: TxnOffsetCommitRequest) -> i16 {
    let response = commit_in_transaction(groups, request, false, async { Ok(REVISION) }).await;
    response.topics[0].partitions[0].error_code
}

/// The offset and error code for a consumer that requires stable offsets.
async fn stable(groups: &Arc<Groups>) -> (i64, i16) {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(orders())
        .with_partition_indexes(vec![0]);
    let request = OffsetFetchRequest::default()
        .with_group_id(group())
        .with_topics(Some(vec![topic]))
        .with_require_stable(true);
    let response = call(groups, 7, request).await;
    let partition = &response.topics[0].partitions[0];
    (partition.committed_offset, partition.error_code)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stable_offset_fetch_fails_while_a_transactional_commit_is_pending() {
    let cluster = Cluster::start(1).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let coordinator = groups.coordinator(GROUP).unwrap();
    call(&groups, 9, commit(&StrBytes::default(), -1, 10)).await;

    assert_eq!(commit_pending(&groups, in_transaction("", -1, 20)).await, 0);
    let unstable = ResponseError::UnstableOffsetCommit.code();
    assert_eq!(stable(&groups).await, (-1, unstable));
    assert_eq!(committed(&groups, 7).await.0, 10);
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![group()]);
    let refused = call(&groups, 2, delete).await.results.remove(0);
    assert_eq!(refused.error_code, ResponseError::NonEmptyGroup.code());

    let end = coordinator.end_offsets(GROUP, marker(1, true), Some(REVISION + 1));
    end.await.unwrap();
    assert_eq!(stable(&groups).await, (20, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn txn_offset_commit_is_rejected_after_its_transaction_has_ended() {
    let cluster = Cluster::start(1).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let coordinator = groups.coordinator(GROUP).unwrap();
    // The transaction coordinator verifies the transaction, and ends it before the response
    // arrives.
    let ended = coordinator.end_offsets(GROUP, marker(1, true), Some(REVISION + 1));
    let confirmed = async { ended.await.map(|()| REVISION) };
    let late = commit_in_transaction(&groups, in_transaction("", -1, 20), false, confirmed).await;
    let retriable = ResponseError::CoordinatorLoadInProgress.code();
    assert_eq!(late.topics[0].partitions[0].error_code, retriable);
    assert_eq!(stable(&groups).await, (-1, 0));

    let unconfirmed = async { Err(ResponseError::InvalidTxnState) };
    let refused =
        commit_in_transaction(&groups, in_transaction("", -1, 20), false, unconfirmed).await;
    let invalid = ResponseError::InvalidTxnState.code();
    assert_eq!(refused.topics[0].partitions[0].error_code, invalid);
    assert_eq!(stable(&groups).await, (-1, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_protocol_member_can_commit_in_a_transaction_until_it_leaves() {
    let cluster = Cluster::start(1).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    for id in ["one", "two"] {
        assert_eq!(call(&groups, 1, member(id, 0)).await.error_code, 0);
    }
    let stale = ResponseError::IllegalGeneration.code();
    let unknown = ResponseError::UnknownMemberId.code();
    for (id, epoch, expected) in [
        ("one", 2, 0),
        ("one", 3, stale),
        ("three", 1, unknown),
        ("", -1, 0),
    ] {
        let request = in_transaction(id, epoch, 20);
        assert_eq!(
            commit_pending(&groups, request).await,
            expected,
            "{id} {epoch}"
        );
    }
    // A member leaves while the transaction is verified.
    for (leaving, expected) in [("two", 0), ("one", unknown)] {
        let leaves = async {
            assert_eq!(call(&groups, 1, member(leaving, -1)).await.error_code, 0);
            Ok(REVISION)
        };
        let late =
            commit_in_transaction(&groups, in_transaction("one", 2, 30), false, leaves).await;
        assert_eq!(late.topics[0].partitions[0].error_code, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_static_member_replaced_during_verification_cannot_commit() {
    let cluster = Cluster::start(1).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let old = start_static(&groups).await;
    let replaced = async {
        assert_eq!(
            call(&groups, 9, join_static(&"".into(), false))
                .await
                .generation_id,
            1
        );
        assert_eq!(stable(&groups).await, (-1, 0));
        Ok(REVISION)
    };
    let request = in_transaction(&old, 1, 20).with_group_instance_id(instance());
    let late = commit_in_transaction(&groups, request, false, replaced).await;
    assert_eq!(
        late.topics[0].partitions[0].error_code,
        ResponseError::FencedInstanceId.code()
    );
    assert_eq!(stable(&groups).await, (-1, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transactional_commit_with_a_member_id_needs_the_current_generation() {
    let cluster = Cluster::start(1).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let (member, generation) = join_alone(&groups, 9).await;
    let cases = [
        (&member[..], generation, 0),
        // Clients before version 3 send no member id or generation.
        ("", -1, 0),
        (
            &member[..],
            generation - 1,
            ResponseError::IllegalGeneration.code(),
        ),
        ("nobody", generation, ResponseError::UnknownMemberId.code()),
    ];
    for (member, generation, expected) in cases {
        let request = in_transaction(member, generation, 20);
        let error = commit_pending(&groups, request).await;
        assert_eq!(error, expected, "{member} of {generation}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_transaction_coordinator_does_not_end_the_next_transaction() {
    let cluster = Cluster::start(1).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let coordinator = groups.coordinator(GROUP).unwrap();
    assert_eq!(
        commit_pending(&groups, in_transaction("", -1, 100)).await,
        0
    );
    coordinator
        .end_offsets(GROUP, marker(2, true), Some(REVISION + 1))
        .await
        .unwrap();
    assert_eq!(
        commit_pending(&groups, in_transaction("", -1, 200)).await,
        0
    );
    let late = coordinator.end_offsets(GROUP, marker(1, true), None).await;
    assert_eq!(late, Err(ResponseError::TransactionCoordinatorFenced));
    coordinator
        .end_offsets(GROUP, marker(2, false), None)
        .await
        .unwrap();
    assert_eq!(stable(&groups).await, (100, 0));
}
