//! Tests of stale leaders, which have not learned that they were replaced.

use std::sync::Arc;
use std::time::Duration;

use drave_raft::{HostPort, ReplicaId};
use drave_storage::MemoryDisk;
use drave_storage::memory::Sync;
use kafka_protocol::ResponseError;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use super::cluster::*;

const TOPIC: &str = "orders";

pub(super) async fn start_three() -> Vec<Cluster> {
    let (mut listeners, mut peers) = (Vec::new(), Vec::new());
    for broker in 1..=3 {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = HostPort::from(listener.local_addr().expect("bound"));
        peers.push((broker, address));
        listeners.push(listener);
    }
    let mut brokers = Vec::new();
    for (broker, listener) in (1..).zip(listeners) {
        let directory = u128::from(broker);
        let replica = ReplicaId { broker, directory };
        let store = Arc::new(MemoryDisk::new(Sync::Always));
        brokers.push(Cluster::start_broker(replica, listener, peers.clone(), store).await);
    }
    let deadline = Instant::now() + Duration::from_secs(60);
    while brokers[0].metadata.image().brokers.len() < 3 {
        assert!(Instant::now() < deadline, "three brokers");
        sleep(Duration::from_millis(20)).await;
    }
    brokers
}

/// Consumers reset their offset when they get OFFSET_OUT_OF_RANGE.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_never_returns_offset_out_of_range() {
    let mut brokers = start_three().await;
    let deadline = Instant::now() + Duration::from_secs(60);
    brokers[0].create_replicated(TOPIC, 1, 3, &[]).await;
    let leads = |broker: &Cluster| {
        let replica = broker.partitions.partition(TOPIC, 0);
        replica.is_some_and(|replica| replica.serving_epoch().is_some())
    };
    let leader = loop {
        if let Some(leader) = brokers.iter().position(leads) {
            break brokers.remove(leader);
        }
        assert!(Instant::now() < deadline, "a leader");
        sleep(Duration::from_millis(20)).await;
    };
    let beyond = leader.fetch_one(TOPIC, 7).await;
    assert_eq!(beyond.error_code, ResponseError::OffsetOutOfRange.code());
    tokio::join!(brokers[0].raft.shutdown(), brokers[1].raft.shutdown());
    let beyond = leader.fetch_one(TOPIC, 7).await;
    assert_eq!(beyond.error_code, ResponseError::NotLeaderOrFollower.code());
    leader.raft.shutdown().await;
}
