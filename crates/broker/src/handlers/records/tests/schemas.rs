//! Tests of schema validation in Produce, with a stub registry.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use drave_protocol::conditional_append::{EXPECTED_OFFSET_HEADER, TOPIC_CONFIG};
use drave_protocol::new_batch::{NewBatch, NewRecord};
use drave_protocol::produce::ProducePartitionResponse;
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use tokio::time::{Instant, sleep};

use super::cluster::*;
use crate::schema_registry::validation::CATCH_UP_INTERVAL;

const VALIDATED: (&str, &str) = ("confluent.value.schema.validation", "true");

/// A batch with one record for each schema id.
fn with_ids(ids: &[u32]) -> Bytes {
    with_ids_and_headers(ids, &[])
}

fn with_ids_and_headers(ids: &[u32], headers: &[(&str, &[u8])]) -> Bytes {
    let mut batch = NewBatch::default();
    for id in ids {
        let value = [&[0u8][..], &id.to_be_bytes()[..]].concat();
        let record = NewRecord {
            key: None,
            value: Some(&value[..]),
            headers,
        };
        assert!(batch.push(&record, usize::MAX));
    }
    batch.finish(now_ms())
}

/// The indexes of the records that a response refuses.
fn refused(response: &ProducePartitionResponse) -> Vec<i32> {
    assert_eq!(response.error_code, ResponseError::InvalidRecord.code());
    response.record_errors.iter().map(|it| it.index).collect()
}

/// Repeats a batch while the registry is reported as unavailable.
async fn produce_with_retries(cluster: &Cluster, ids: &[u32]) -> ProducePartitionResponse {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let response = cluster.produce("orders", with_ids(ids)).await;
        if response.error_code != ResponseError::NotEnoughReplicas.code() {
            return response;
        }
        assert!(Instant::now() < deadline, "the outage does not end");
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_schema_id_is_refused_only_after_a_registry_catch_up() {
    let cluster = Cluster::start().await;
    cluster.create("orders", 1, &[VALIDATED]).await;
    let registry = &cluster.registry;
    registry.register("orders-value", 1);
    registry.register("payments-value", 2);
    registry.register_elsewhere("orders-value", 3);
    let catch_ups = || registry.catch_ups.load(Ordering::SeqCst);
    let appended = cluster.produce("orders", with_ids(&[1, 1])).await;
    assert_eq!((appended.error_code, catch_ups()), (0, 0));
    let appended = cluster.produce("orders", with_ids(&[1, 3])).await;
    assert_eq!((appended.error_code, catch_ups()), (0, 1));
    let response = cluster.produce("orders", with_ids(&[9, 1, 2, 9])).await;
    assert_eq!((refused(&response), catch_ups()), (vec![0, 2, 3], 2));
    assert_eq!(
        response.record_errors[1].message,
        "the schema of the record's value (id 2) is not registered under subject orders-value"
    );
    assert_eq!(cluster.offset("orders", 10, -1).await.1, 4);
    cluster.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schema_validation_result_is_cached_until_the_registry_changes() {
    let cluster = Cluster::start().await;
    cluster.create("orders", 1, &[VALIDATED]).await;
    cluster.create("plain", 1, &[]).await;
    let registry = &cluster.registry;
    registry.register("orders-value", 1);
    for topic in ["orders", "plain"].repeat(3) {
        let appended = cluster.produce(topic, with_ids(&[1; 10])).await;
        assert_eq!(appended.error_code, 0);
    }
    assert_eq!(registry.lookups.load(Ordering::SeqCst), 1);
    registry.delete_all();
    assert_eq!(
        refused(&cluster.produce("orders", with_ids(&[1])).await),
        [0]
    );
    cluster.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unavailable_registry_causes_a_retriable_error_only_for_unknown_ids() {
    let cluster = Cluster::start().await;
    cluster.create("orders", 1, &[VALIDATED]).await;
    let registry = &cluster.registry;
    registry.register("orders-value", 1);
    registry.register_elsewhere("orders-value", 2);
    registry.is_unavailable.store(true, Ordering::SeqCst);
    assert_eq!(
        cluster.produce("orders", with_ids(&[1])).await.error_code,
        0
    );
    let response = cluster.produce("orders", with_ids(&[2])).await;
    assert_eq!(response.error_code, ResponseError::NotEnoughReplicas.code());
    registry.is_unavailable.store(false, Ordering::SeqCst);
    let retried = produce_with_retries(&cluster, &[2]).await;
    assert_eq!((retried.error_code, retried.base_offset), (0, 1));
    cluster.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_batch_of_an_outage_waits_for_the_registry() {
    let cluster = Cluster::start().await;
    cluster.create("orders", 1, &[VALIDATED]).await;
    let registry = &cluster.registry;
    registry.is_stalled.store(true, Ordering::SeqCst);
    for _ in 0..4 {
        let response = cluster.produce("orders", with_ids(&[1])).await;
        assert_eq!(response.error_code, ResponseError::NotEnoughReplicas.code());
    }
    // The catch-up of the first batch, and its retry in the background.
    assert!(registry.catch_ups.load(Ordering::SeqCst) <= 2);
    registry.is_stalled.store(false, Ordering::SeqCst);
    assert_eq!(refused(&produce_with_retries(&cluster, &[1]).await), [0]);
    cluster.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_unknown_ids_shares_a_limited_number_of_catch_ups() {
    let cluster = Cluster::start().await;
    cluster.create("orders", 1, &[VALIDATED]).await;
    let catch_ups = || cluster.registry.catch_ups.load(Ordering::SeqCst);
    let started = Instant::now();
    for _ in 0..3 {
        let flood = (0..200).map(|id| cluster.produce("orders", with_ids(&[id])));
        for response in join_all(flood).await {
            assert_eq!(refused(&response), [0]);
        }
    }
    let count = catch_ups() as u32;
    assert!((3..60).contains(&count), "{count} catch-ups");
    assert!(started.elapsed() >= CATCH_UP_INTERVAL * (count - 1));
    cluster.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn headers_and_schema_ids_have_no_effect_in_broker_generated_records() {
    let cluster = Cluster::start().await;
    let configs = [VALIDATED, (TOPIC_CONFIG, "true")];
    cluster.create("orders", 1, &configs).await;
    let partitions = &cluster.partitions;
    let registry = partitions.registry();
    let topic = registry.by_name("orders").expect("created").topic.id;
    for (expected_offset, outcome) in [(None, Ok(())), (Some(1), Err(true)), (Some(2), Ok(()))] {
        let batch = with_ids_and_headers(&[8, 9], &[(EXPECTED_OFFSET_HEADER, "0".as_bytes())]);
        let timeout = Duration::from_secs(30);
        let appended = partitions.append_own(&topic, 0, PRODUCE, batch, expected_offset, timeout);
        assert_eq!(appended.await.map_err(|it| it.is_conflict), outcome);
    }
    assert_eq!(cluster.offset("orders", 10, -1).await.1, 4);
    cluster.raft.shutdown().await;
}
