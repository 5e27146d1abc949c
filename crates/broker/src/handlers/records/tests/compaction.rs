//! Tests that a compacted topic keeps its records across a restart and the loss of a disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use drave_partition::Partition;
use drave_partition::isolation::Isolation;
use drave_partition::log::read::ReadRange;
use drave_raft::{HostPort, ReplicaId};
use drave_storage::memory::Sync;
use drave_storage::{MemoryDisk, SharedStore};
use kafka_protocol::ResponseError;
use kafka_protocol::records::{Compression, Record, RecordEncodeOptions, TimestampType};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use super::cluster::*;

const TOPIC: &str = "profiles";
const CONFIGS: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("max.compaction.lag.ms", "1"),
];
const PATIENCE: Duration = Duration::from_secs(60);

/// A batch with one record for each key.
fn keyed(keys: &[&'static str], value: &[u8]) -> Bytes {
    let record = |(at, key): (usize, &&'static str)| Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset: at as i64,
        sequence: at as i32 - 1,
        timestamp: now_ms(),
        key: Some(Bytes::from(*key)),
        value: Some(Bytes::copy_from_slice(value)),
        headers: Default::default(),
    };
    let records: Vec<Record> = keys.iter().enumerate().map(record).collect();
    let options = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    let mut encoded = BytesMut::new();
    drave_test_batches::encode(&mut encoded, &records, &options).expect("encoded");
    encoded.freeze()
}

async fn eventually(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < deadline, "{what}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// All records of a replica: key and first byte of the value by offset.
fn records(replica: &Partition) -> BTreeMap<i64, (Bytes, u8)> {
    let range = ReadRange {
        offset: 0,
        bytes_max: usize::MAX,
        at_least_one: true,
        isolation: Isolation::ReadUncommitted,
    };
    let read = replica.log.read(range).expect("readable");
    let mut bytes = Bytes::from(read.chunks.concat());
    let sets = drave_test_batches::decode_all(&mut bytes).expect("batches");
    let records = sets.into_iter().flat_map(|set| set.records);
    let pair = |it: Record| (it.key.expect("a key"), it.value.expect("a value")[0]);
    records.map(|it| (it.offset, pair(it))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_keeps_the_latest_record_of_each_key_across_a_restart() {
    let store: SharedStore = Arc::new(MemoryDisk::new(Sync::Always));
    let broker = Cluster::start_on(Arc::clone(&store)).await;
    broker.create(TOPIC, 1, CONFIGS).await;
    let keyless = broker.produce(TOPIC, batch(plain(now_ms(), 2))).await;
    assert_eq!(keyless.error_code, ResponseError::InvalidRecord.code());
    assert_eq!(keyless.record_errors.len(), 2);
    for (keys, value) in [
        (&["ann", "bob"][..], b"1"),
        (&["ann"], b"2"),
        (&["eve", "ann"], b"3"),
        (&["end"], b"4"),
    ] {
        let appended = broker.produce(TOPIC, keyed(keys, value)).await;
        assert_eq!(appended.error_code, 0);
    }
    let replica = broker.partitions.partition(TOPIC, 0).expect("a replica");
    let left = || {
        records(&replica)
            .into_iter()
            .map(|it| it.0)
            .collect::<Vec<_>>()
    };
    eventually("a pass", || replica.log.compacted_offset() == Some(6)).await;
    assert_eq!(left(), [1, 3, 4, 5]);
    assert_eq!(base_offsets(&broker.fetch_one(TOPIC, 2).await), [3, 5]);
    assert_eq!(broker.offset(TOPIC, 10, -2).await, (0, 0, -1));
    assert_eq!(broker.offset(TOPIC, 10, -1).await, (0, 6, -1));
    drop(replica);
    broker.partitions.stop();
    broker.metadata.stop();
    broker.raft.shutdown().await;

    let broker = Cluster::start_on(store).await;
    broker.led(TOPIC, 1).await;
    let replica = broker.partitions.partition(TOPIC, 0).expect("a replica");
    eventually("the log applied", || replica.view.high_watermark() == 6).await;
    let offsets: Vec<i64> = records(&replica).into_keys().collect();
    assert_eq!(offsets, [1, 3, 4, 5]);
    broker.raft.shutdown().await;
}

async fn start(
    id: u32,
    directory: u128,
    listener: TcpListener,
    peers: &[(u32, HostPort)],
) -> Cluster {
    let replica = ReplicaId {
        broker: id,
        directory,
    };
    let store = Arc::new(MemoryDisk::new(Sync::Always));
    Cluster::start_broker(replica, listener, peers.to_vec(), store).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_lost_its_disk_recovers_the_compacted_log() {
    let (mut listeners, mut peers) = (Vec::new(), Vec::new());
    for id in 1..=3 {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        peers.push((id, HostPort::from(listener.local_addr().expect("bound"))));
        listeners.push(listener);
    }
    let mut brokers = Vec::new();
    for (id, listener) in (1..).zip(listeners) {
        brokers.push(start(id, id.into(), listener, &peers).await);
    }
    let metadata = &brokers[0].metadata;
    eventually("three brokers", || metadata.image().brokers.len() == 3).await;
    brokers[0].create_replicated(TOPIC, 1, 3, CONFIGS).await;
    let replica = |broker: &Cluster| broker.partitions.partition(TOPIC, 0);
    let leads =
        |broker: &Cluster| replica(broker).is_some_and(|replica| replica.serving_epoch().is_some());
    eventually("a leader", || brokers.iter().any(leads)).await;
    let place = brokers.iter().position(leads).expect("a leader");
    let leader = brokers.remove(place);
    // Write more than one checkpoint interval, because a purge ends at a checkpoint.
    let large = vec![7; 900_000];
    for _ in 0..40 {
        let appended = leader.produce(TOPIC, keyed(&["ann"], &large)).await;
        assert_eq!(appended.error_code, 0);
    }
    leader.produce(TOPIC, keyed(&["bob"], b"1")).await;
    let first_index = |replica: &Partition| replica.log.store().state().first_index();
    let led = replica(&leader).expect("a replica");
    eventually("a purged log", || first_index(&led) > 0).await;

    let lost = brokers.pop().expect("a follower");
    let id = lost.raft.replica().broker;
    lost.partitions.stop();
    lost.metadata.stop();
    lost.raft.shutdown().await;
    drop(lost);
    let address = &peers[id as usize - 1].1;
    let listener = TcpListener::bind((address.host.as_str(), address.port)).await;
    let back = start(id, 99, listener.expect("its port"), &peers).await;
    eventually("a new replica", || replica(&back).is_some()).await;
    let copy = replica(&back).expect("a replica");
    eventually("the whole log", || copy.view.high_watermark() == 41).await;
    assert!(
        first_index(&copy) > 0,
        "the replica starts from a checkpoint"
    );
    eventually("the compacted prefix", || {
        copy.log.compacted_offset().is_some()
    })
    .await;
    eventually("the same records", || records(&copy) == records(&led)).await;
    for broker in brokers.iter().chain([&leader, &back]) {
        broker.partitions.stop();
        broker.metadata.stop();
        broker.raft.shutdown().await;
    }
}
