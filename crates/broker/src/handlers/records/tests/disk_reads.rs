//! Fetch requests whose records are only on disk.

use drave_base::limits::FETCH_DISK_BYTES_MIN;
use drave_protocol::fetch::FetchRequest;
use drave_storage::{Engine, EngineOptions, LogStore};
use tempfile::TempDir;

use super::cluster::*;
use crate::handlers::context::Context;
use crate::handlers::records::fetch;

const PARTITIONS: usize = 4;

/// A broker without a tail cache, and a request for its partitions. Each partition has more than
/// one response may read from disk.
async fn cold_partitions() -> (TempDir, Cluster, FetchRequest) {
    let folder = tempfile::tempdir().expect("a folder");
    let options = EngineOptions {
        tail_cache_bytes: 0,
        ..EngineOptions::default()
    };
    let engine = Engine::open(folder.path(), options).expect("a store");
    let cluster = Cluster::start_on(engine.clone()).await;
    let records = batch(plain(now_ms(), 5_000));
    let mut request = from("t0", 0, 0);
    request.topics.clear();
    request.max_bytes = i32::MAX;
    for topic in (0..PARTITIONS).map(|number| format!("t{number}")) {
        cluster.create(&topic, 1, &[]).await;
        for _ in 0..FETCH_DISK_BYTES_MIN * 3 / 2 / records.len() {
            assert_eq!(cluster.produce(&topic, records.clone()).await.error_code, 0);
        }
        let mut asked = from(&topic, 0, 0).topics.remove(0);
        asked.partitions[0].max_bytes = i32::MAX;
        request.topics.push(asked);
    }
    engine.flush().expect("flushed");
    (folder, cluster, request)
}

/// The bytes that a fetch returns for each partition.
async fn fetched(cluster: &Cluster, context: &Context, request: &FetchRequest) -> Vec<usize> {
    let response = fetch::fetch(&cluster.partitions, &no_remote(), context, request.clone()).await;
    let partitions = response.topics.iter().map(|topic| &topic.partitions[0]);
    partitions
        .map(|it| it.records.iter().map(|chunk| chunk.len()).sum())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limit_on_reads_from_disk_starves_no_partition_and_yields_to_min_bytes() {
    let (_folder, cluster, mut request) = cold_partitions().await;
    let context = client(FETCH);
    let mut totals = fetched(&cluster, &context, &request).await;
    assert!((1..=FETCH_DISK_BYTES_MIN).contains(&totals[0]));
    assert_eq!(totals[1..], [0; PARTITIONS - 1]);
    // Without a session, and always in the same order.
    for _ in 1..PARTITIONS {
        let bytes = fetched(&cluster, &context, &request).await;
        totals
            .iter_mut()
            .zip(bytes)
            .for_each(|(total, bytes)| *total += bytes);
    }
    assert!(!totals.contains(&0), "{totals:?}");

    let bytes_min = 4 * FETCH_DISK_BYTES_MIN;
    request.min_bytes = bytes_min as i32;
    let bytes = fetched(&cluster, &client(FETCH), &request).await;
    assert!(bytes.iter().sum::<usize>() >= bytes_min, "{bytes:?}");
}
