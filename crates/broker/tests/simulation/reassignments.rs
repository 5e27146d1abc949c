//! An operator that reassigns partitions to 1 to 3 brokers during faults, and often changes a
//! reassignment before it completes. Finally, all partitions are reassigned to all brokers.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, BrokerId,
    ListPartitionReassignmentsRequest,
};
use rand::seq::SliceRandom;
use tokio::time::sleep;
use tracing::info;

use super::client::{Client, To, topic_name};
use super::cluster::{Cluster, TopicPartition};

const TIMEOUT_MS: i32 = 3_000;
/// One request in N cancels a reassignment.
const CANCELLED: u64 = 4;
/// An abandoned request can still take effect for this long.
const LATE_MS: u64 = 2 * TIMEOUT_MS as u64;

pub(crate) async fn run(cluster: Arc<Cluster>, places: Vec<TopicPartition>) {
    let mut client = Client::new(&cluster);
    let all: Vec<BrokerId> = (1..=cluster.shape.nodes as i32).map(BrokerId).collect();
    let mut place = places[0];
    // Faults begin when all replicas are open.
    while !cluster.has_faults.load(Ordering::Relaxed) {
        sleep(cluster.random_ms(10, 50)).await;
    }
    while !cluster.faults_ended.load(Ordering::Relaxed) {
        if cluster.random(0..3) == 0 {
            place = places[cluster.random(0..places.len() as u64) as usize];
        }
        let mut to = all.clone();
        to.shuffle(&mut *cluster.rng());
        to.truncate(cluster.random(1..all.len() as u64 + 1) as usize);
        let to = (cluster.random(0..CANCELLED) > 0).then_some(to);
        info!(target: "simulation", ?place, ?to, "moves");
        client.try_once(&To::Any, 0, &request(place, to)).await;
        sleep(cluster.random_ms(20, 800)).await;
    }
    sleep(cluster.random_ms(LATE_MS, LATE_MS + 1)).await;
    for place in places {
        let back = request(place, Some(all.clone()));
        // A broker that is still fenced gets no replicas.
        while let Some(refusal) = client.request(To::Any, 0, &back, error_code).await.error {
            assert_eq!(
                refusal,
                ResponseError::InvalidReplicaAssignment,
                "{place:?}"
            );
            sleep(cluster.random_ms(100, 300)).await;
        }
    }
    let list = ListPartitionReassignmentsRequest::default()
        .with_timeout_ms(TIMEOUT_MS)
        .with_topics(None);
    loop {
        sleep(cluster.random_ms(100, 300)).await;
        let moving = client.request(To::Any, 0, &list, |it| it.error_code).await;
        if moving.error.is_none() && moving.response.topics.is_empty() {
            return;
        }
    }
}

/// Builds a reassignment request. Without brokers, it cancels the reassignment.
pub(crate) fn request(
    (topic, index): TopicPartition,
    to: Option<Vec<BrokerId>>,
) -> AlterPartitionReassignmentsRequest {
    let partition = ReassignablePartition::default()
        .with_partition_index(index)
        .with_replicas(to);
    let topic = ReassignableTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition]);
    AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(TIMEOUT_MS)
        .with_topics(vec![topic])
}

pub(crate) fn error_code(response: &AlterPartitionReassignmentsResponse) -> i16 {
    let partition = response
        .responses
        .iter()
        .flat_map(|it| &it.partitions)
        .next();
    partition.map_or(response.error_code, |it| it.error_code)
}
