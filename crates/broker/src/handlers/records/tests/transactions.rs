//! Tests of transactional writes and reads, with a stub transaction coordinator.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_partition::Partition;
use drave_protocol::fetch::{AbortedTransaction, FetchRequest};
use drave_protocol::marker::Marker;
use drave_protocol::produce::{ProducePartition, ProduceRequest, ProduceTopic};
use drave_storage::Unpoisoned;
use kafka_protocol::ResponseError::*;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::{DescribeProducersRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use tokio::time::{sleep, timeout};

use super::cluster::*;
use crate::handlers::records::produce;
use crate::handlers::records::record_calls::{Appending, Producing};
use crate::handlers::transactions::describe_producers;

/// The last Produce version in which clients add partitions to a transaction, and the first in
/// which brokers add them.
const OLD: i16 = 11;
const NEW: i16 = 12;

/// A transactional batch of two records.
fn within(producer: i64, sequence: i32) -> Bytes {
    batch(Sent {
        producer,
        sequence,
        transactional: true,
        ..plain(now_ms(), 2)
    })
}

fn marker(producer_id: i64, committed: bool) -> Marker {
    Marker {
        producer_id,
        producer_epoch: 0,
        coordinator_epoch: 3,
        committed,
    }
}

/// Sends one batch to each partition, starting at 0. Returns when the batches are queued.
async fn queue(
    cluster: &Cluster,
    version: i16,
    transactional_id: Option<&'static str>,
    batches: Vec<Bytes>,
) -> Producing {
    let partitions = (0..).zip(batches).map(|(index, records)| ProducePartition {
        index,
        records: Some(records),
    });
    let topic = ProduceTopic {
        topic: name("orders"),
        partitions: partitions.collect(),
    };
    let request = ProduceRequest {
        transactional_id: transactional_id.map(StrBytes::from_static_str),
        acks: -1,
        timeout_ms: 10_000,
        topics: vec![topic],
    };
    match produce::produce(
        &cluster.partitions,
        &cluster.coordinator,
        &cluster.validator,
        &cluster.producer(version),
        request,
        None,
    ) {
        Appending::Queued(producing) => producing,
        Appending::Checking(checking) => checking.await,
    }
}

async fn codes(producing: Producing) -> Vec<i16> {
    let produced = producing.await.expect("the connection stays open");
    let response = produced.expect("answered");
    let partitions = response.topics[0].partitions.iter();
    partitions.map(|partition| partition.error_code).collect()
}

async fn send(cluster: &Cluster, version: i16, batches: Vec<Bytes>) -> Vec<i16> {
    codes(queue(cluster, version, Some("pays"), batches).await).await
}

fn partition(cluster: &Cluster) -> Arc<Partition> {
    cluster.partitions.partition("orders", 0).expect("open")
}

fn committed(fetch_offset: i64) -> FetchRequest {
    FetchRequest {
        read_committed: true,
        ..from("orders", 0, fetch_offset)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn verification_runs_once_per_transaction_and_partition() {
    let cluster = Cluster::start().await;
    cluster.create("orders", 2, &[]).await;
    // Pipeline the requests, as producers do.
    let mut begun = Vec::new();
    for sequence in [0, 2, 4] {
        let batches = vec![within(9, sequence), within(9, sequence)];
        begun.push(queue(&cluster, NEW, Some("pays"), batches).await);
    }
    for producing in begun {
        assert_eq!(codes(producing).await, [0, 0]);
    }
    assert_eq!(send(&cluster, NEW, vec![within(9, 6)]).await, [0]);
    let requested = std::mem::take(&mut *cluster.coordinator.verifications.lock().unpoisoned());
    assert_eq!(requested.len(), 1);
    let (producer, partitions, adds) = &requested[0];
    assert_eq!((&partitions[..], *adds), (&[0, 1][..], true));
    assert_eq!(producer.transactional_id, "pays");
    assert_eq!((producer.producer_id, producer.producer_epoch), (9, 0));

    let ended = partition(&cluster)
        .end_transaction(marker(9, true), None)
        .await;
    assert_eq!(ended, Ok(()));
    assert_eq!(send(&cluster, OLD, vec![within(9, 8)]).await, [0]);
    let requested = std::mem::take(&mut *cluster.coordinator.verifications.lock().unpoisoned());
    assert_eq!((requested.len(), requested[0].2), (1, false));
    cluster.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unverified_batch_is_not_appended() {
    let cluster = Cluster::start().await;
    cluster.create("orders", 1, &[]).await;
    for (version, refusal, expected_error) in [
        (NEW, InvalidTxnState, InvalidTxnState),
        (NEW, TransactionAbortable, TransactionAbortable),
        (10, TransactionAbortable, InvalidTxnState),
        (NEW, ConcurrentTransactions, ConcurrentTransactions),
        (OLD, ConcurrentTransactions, NotEnoughReplicas),
        (NEW, NotCoordinator, NotEnoughReplicas),
        (OLD, ProducerFenced, InvalidProducerEpoch),
    ] {
        *cluster.coordinator.refusal.lock().unpoisoned() = Some(refusal);
        assert_eq!(
            send(&cluster, version, vec![within(9, 0)]).await,
            [expected_error.code()],
            "{refusal:?} with version {version}"
        );
    }
    *cluster.coordinator.refusal.lock().unpoisoned() = None;
    // The first batch was rejected, and the next batch must not take its place.
    let overtaking = send(&cluster, NEW, vec![within(9, 2)]).await;
    assert_eq!(overtaking, [OutOfOrderSequenceNumber.code()]);
    assert_eq!(cluster.offset("orders", 10, -1).await.1, 0);
    cluster.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_whose_only_batch_is_refused_can_be_committed() {
    let cluster = Cluster::start().await;
    cluster.create("orders", 1, &[]).await;
    let from_the_future = || {
        batch(Sent {
            producer: 9,
            sequence: 0,
            transactional: true,
            ..plain(now_ms() + 864_000_000, 2)
        })
    };
    for (version, verifications) in [(OLD, 0), (NEW, 1)] {
        let refused = send(&cluster, version, vec![from_the_future()]).await;
        assert_eq!(refused, [InvalidTimestamp.code()]);
        let requested = cluster.coordinator.verifications.lock().unpoisoned();
        assert_eq!(requested.len(), verifications, "version {version}");
    }
    let requested = std::mem::take(&mut *cluster.coordinator.verifications.lock().unpoisoned());
    assert_eq!((&requested[0].1[..], requested[0].2), (&[0][..], true));
    // The next batch must not take the place of the rejected one.
    let overtaking = send(&cluster, NEW, vec![within(9, 2)]).await;
    assert_eq!(overtaking, [OutOfOrderSequenceNumber.code()]);
    assert_eq!(cluster.offset("orders", 10, -1).await.1, 0);
    cluster.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_waits_until_the_previous_one_has_ended() {
    let cluster = Cluster::start().await;
    cluster.create("orders", 1, &[]).await;
    assert_eq!(send(&cluster, NEW, vec![within(9, 0)]).await, [0]);
    // The client knows that its transaction is committed. The marker arrives while the next
    // transaction begins in a new epoch.
    let last = Marker {
        producer_epoch: 1,
        ..marker(9, true)
    };
    *cluster.coordinator.last_marker.lock().unpoisoned() = Some((partition(&cluster), last));
    let next = batch(Sent {
        producer: 9,
        sequence: 0,
        epoch: 1,
        transactional: true,
        ..plain(now_ms(), 2)
    });
    assert_eq!(send(&cluster, NEW, vec![next]).await, [0]);
    assert_eq!(
        cluster.coordinator.verifications.lock().unpoisoned().len(),
        3
    );
    assert_eq!(partition(&cluster).view.last_stable_offset(), 3);
    cluster.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_with_inconsistent_transaction_fields_are_rejected() {
    let cluster = Cluster::start().await;
    cluster.create("orders", 2, &[]).await;
    let unnamed = queue(&cluster, NEW, None, vec![within(9, 0)]).await;
    let code = TransactionalIdAuthorizationFailed.code();
    assert_eq!(codes(unnamed).await, [code]);
    let of_two = send(&cluster, NEW, vec![within(9, 0), within(8, 0)]).await;
    let code = InvalidProducerIdMapping.code();
    assert_eq!(of_two, [code, code]);
    assert_eq!(cluster.offset("orders", 10, -1).await.1, 0);

    assert_eq!(send(&cluster, NEW, vec![within(9, 0)]).await, [0]);
    let outside = batch(Sent {
        producer: 9,
        sequence: 2,
        ..plain(now_ms(), 2)
    });
    let refused = send(&cluster, NEW, vec![outside, within(9, 0)]).await;
    assert_eq!(refused, [InvalidTxnState.code(), 0]);
    cluster.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn read_committed_consumers_get_records_only_after_the_transaction_ends() {
    let cluster = Arc::new(Cluster::start().await);
    cluster.create("orders", 1, &[]).await;
    cluster.produce("orders", batch(plain(now_ms(), 2))).await;
    assert_eq!(send(&cluster, NEW, vec![within(9, 0)]).await, [0]);
    let newest = now_ms() + 60_000;
    cluster.produce("orders", batch(plain(newest, 1))).await;

    let all = cluster.fetch_one("orders", 0).await;
    assert_eq!(base_offsets(&all), [0, 2, 4]);
    assert_eq!((all.last_stable_offset, all.high_watermark), (2, 5));
    assert_eq!(all.aborted_transactions, None);
    let stable = cluster.fetch(committed(0)).await;
    let stable = &stable.topics[0].partitions[0];
    assert_eq!(base_offsets(stable), [0]);
    assert_eq!(stable.aborted_transactions, Some(Vec::new()));
    assert_eq!(cluster.offset_for("orders", 10, -1, 0).await.1, 5);
    assert_eq!(cluster.offset_for("orders", 10, -1, 1).await.1, 2);
    assert_eq!(cluster.offset_for("orders", 10, newest, 0).await.1, 4);
    assert_eq!(cluster.offset_for("orders", 10, newest, 1).await.1, -1);

    let waiting = {
        let cluster = Arc::clone(&cluster);
        let request = FetchRequest {
            max_wait_ms: 30_000,
            ..committed(2)
        };
        tokio::spawn(async move { cluster.fetch(request).await })
    };
    cluster.produce("orders", batch(plain(now_ms(), 1))).await;
    sleep(Duration::from_millis(50)).await;
    assert!(!waiting.is_finished());
    let ended = partition(&cluster)
        .end_transaction(marker(9, false), None)
        .await;
    assert_eq!(ended, Ok(()));
    let read = timeout(Duration::from_secs(10), waiting).await;
    let read = read.expect("woken").expect("done");
    let read = &read.topics[0].partitions[0];
    assert_eq!(base_offsets(read), [2, 4, 5, 6]);
    assert_eq!((read.last_stable_offset, read.high_watermark), (7, 7));
    let aborted = AbortedTransaction {
        producer_id: 9,
        first_offset: 2,
    };
    assert_eq!(read.aborted_transactions, Some(vec![aborted]));
    cluster.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_session_reports_the_end_of_a_transaction() {
    let cluster = Cluster::start().await;
    cluster.create("orders", 1, &[]).await;
    assert_eq!(send(&cluster, NEW, vec![within(9, 0)]).await, [0]);
    let mut request = FetchRequest {
        session_epoch: 0,
        ..committed(0)
    };
    let opened = cluster.fetch(request.clone()).await;
    assert_eq!(opened.topics[0].partitions[0].last_stable_offset, 0);
    (request.session_id, request.session_epoch) = (opened.session_id, 1);
    request.topics.clear();
    assert!(cluster.fetch(request.clone()).await.topics.is_empty());
    let ended = partition(&cluster)
        .end_transaction(marker(9, true), None)
        .await;
    assert_eq!(ended, Ok(()));
    request.session_epoch = 2;
    let incremental = cluster.fetch(request).await;
    assert_eq!(base_offsets(&incremental.topics[0].partitions[0]), [0, 2]);
    cluster.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn describe_producers_reports_open_transactions() {
    let cluster = Cluster::start().await;
    cluster.create("orders", 1, &[]).await;
    cluster.produce("orders", batch(plain(now_ms(), 3))).await;
    for producer in [8, 9] {
        assert_eq!(send(&cluster, NEW, vec![within(producer, 0)]).await, [0]);
    }
    let ended = partition(&cluster)
        .end_transaction(marker(8, true), None)
        .await;
    assert_eq!(ended, Ok(()));
    let topic = TopicRequest::default()
        .with_name(TopicName(StrBytes::from_static_str("orders")))
        .with_partition_indexes(vec![0, 1, 0]);
    let request = DescribeProducersRequest::default().with_topics(vec![topic]);
    let describing =
        describe_producers::describe_producers(cluster.partitions.clone(), context(0), request);
    let reply = describing.await;
    let partitions = &reply.topics[0].partitions;
    let unknown = UnknownTopicOrPartition.code();
    let codes: Vec<i16> = partitions.iter().map(|it| it.error_code).collect();
    assert_eq!(codes, [0, unknown]);
    let described = partitions[0].active_producers.iter().map(|it| {
        let epochs = (it.producer_epoch, it.coordinator_epoch);
        let start = it.current_txn_start_offset;
        (it.producer_id.0, epochs, it.last_sequence, start)
    });
    let described: Vec<_> = described.collect();
    assert_eq!(described, [(8, (0, 3), 1, -1), (9, (0, -1), 1, 5)]);
    cluster.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_batch_does_not_overtake_a_refused_first_batch() {
    let cluster = Cluster::start().await;
    let idempotent = |sequence| {
        batch(Sent {
            producer: 8,
            sequence,
            ..plain(now_ms(), 2)
        })
    };
    assert_ne!(
        send(&cluster, OLD, vec![idempotent(0)]).await,
        [0],
        "no topic yet"
    );
    cluster.create("orders", 1, &[]).await;
    *cluster.coordinator.refusal.lock().unpoisoned() = Some(CoordinatorLoadInProgress);
    assert_eq!(
        send(&cluster, OLD, vec![within(9, 0)]).await,
        [NotEnoughReplicas.code()]
    );
    *cluster.coordinator.refusal.lock().unpoisoned() = None;
    let overtaking = [RequestTimedOut.code(), OutOfOrderSequenceNumber.code()];
    for (sequence, expected) in [(2, overtaking), (0, [0, 0]), (2, [0, 0])] {
        let batches = [idempotent(sequence), within(9, sequence)];
        for (batch, expected) in batches.into_iter().zip(expected) {
            assert_eq!(
                send(&cluster, OLD, vec![batch]).await,
                [expected],
                "{sequence}"
            );
        }
    }
    cluster.raft.shutdown().await;
}
