//! Fetch requests whose records are only on disk.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use drave_base::limits::FETCH_DISK_BYTES_MIN;
use drave_partition::Partition;
use drave_partition::isolation::Isolation;
use drave_partition::log::read::ReadRange;
use drave_partition::prefetch::Prefetched;
use drave_protocol::fetch::FetchRequest;
use drave_storage::{Engine, EngineOptions, LogStore};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use super::cluster::*;
use crate::handlers::context::Context;
use crate::handlers::records::fetch;

const PARTITIONS: usize = 4;
const RECORDS_PER_BATCH: i64 = 5_000;
const MIB: i32 = 1 << 20;

/// Runs `test` with a broker that stores its partitions on disk, and a request for all of them.
fn on_disk(tail_cache_bytes: usize, test: impl AsyncFnOnce(Cluster, FetchRequest)) {
    // A store aborts the process if its directory disappears. The runtime's tasks keep the store
    // open, so the directory must outlive the runtime.
    let directory = tempfile::tempdir().expect("a directory");
    let runtime = Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let (cluster, request) = start(directory.path(), tail_cache_bytes).await;
        test(cluster, request).await;
    });
}

/// Each partition is larger than the disk read limit of one response.
async fn start(directory: &Path, tail_cache_bytes: usize) -> (Cluster, FetchRequest) {
    let options = EngineOptions {
        tail_cache_bytes,
        ..EngineOptions::default()
    };
    let engine = Engine::open(directory, options).expect("a store");
    let cluster = Cluster::start_on(engine.clone()).await;
    let records = batch(plain(now_ms(), RECORDS_PER_BATCH as usize));
    let mut request = from("t0", 0, 0);
    request.topics.clear();
    request.max_bytes = i32::MAX;
    for topic in (0..PARTITIONS).map(|number| format!("t{number}")) {
        cluster.create(&topic, 1, &[]).await;
        for _ in 0..FETCH_DISK_BYTES_MIN * 3 / 2 / records.len() {
            assert_eq!(cluster.produce(&topic, records.clone()).await.error_code, 0);
        }
        let mut requested = from(&topic, 0, 0).topics.remove(0);
        requested.partitions[0].max_bytes = i32::MAX;
        request.topics.push(requested);
    }
    engine.flush().expect("flushed");
    (cluster, request)
}

/// The bytes that a fetch returns for each partition.
async fn fetched(cluster: &Cluster, context: &Context, request: &FetchRequest) -> Vec<usize> {
    let response = fetch::fetch(&cluster.partitions, &no_remote(), context, request.clone()).await;
    let partitions = response.topics.iter().map(|topic| &topic.partitions[0]);
    partitions
        .map(|it| it.records.iter().map(|chunk| chunk.len()).sum())
        .collect()
}

#[test]
fn a_fetch_shrinks_to_one_batch_and_waits_only_if_that_does_not_fit() {
    on_disk(0, async |cluster, request| {
        let (context, budget) = (client(FETCH), &cluster.partitions.response_budget);
        let batch_bytes = batch(plain(now_ms(), RECORDS_PER_BATCH as usize)).len();
        let mut others = budget.take(0);
        while budget.fits(2 * batch_bytes) {
            others.merge(budget.take(batch_bytes));
        }
        let shrunk = timeout(
            Duration::from_secs(30),
            fetched(&cluster, &context, &request),
        );
        assert_eq!(shrunk.await.expect("no wait"), [batch_bytes, 0, 0, 0]);
        others.merge(budget.take(8 * batch_bytes));
        let mut waiting = Box::pin(fetched(&cluster, &context, &request));
        while !budget.is_scarce() {
            let step = timeout(Duration::from_millis(10), &mut waiting);
            assert!(step.await.is_err(), "the batch exceeds its share");
        }
        drop(others);
        assert!(waiting.await.iter().sum::<usize>() >= batch_bytes);
        assert!(!budget.is_scarce());
    });
}

#[test]
fn the_disk_read_limit_starves_no_partition_and_respects_min_bytes() {
    on_disk(0, async |cluster, mut request| {
        let context = client(FETCH);
        let mut totals = fetched(&cluster, &context, &request).await;
        assert!((1..=FETCH_DISK_BYTES_MIN).contains(&totals[0]));
        assert_eq!(totals[1..], [0; PARTITIONS - 1]);
        // Fetch without a session, always listing the partitions in the same order.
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
    });
}

fn replica(cluster: &Cluster, number: usize) -> Arc<Partition> {
    let registry = cluster.partitions.registry();
    let topic = registry.by_name(&format!("t{number}")).expect("a topic");
    topic
        .partition(0)
        .and_then(|slot| slot.replica())
        .expect("a replica")
}

fn first_mib() -> ReadRange {
    ReadRange {
        offset: 0,
        bytes_max: MIB as usize,
        at_least_one: true,
        isolation: Isolation::ReadUncommitted,
    }
}

#[test]
fn a_consumer_gets_each_batch_once_while_its_limits_change() {
    on_disk(0, async |cluster, all| {
        let end = replica(&cluster, 0).view.high_watermark();
        let limits = [
            (MIB, MIB),
            (MIB, 50 * MIB),
            (MIB / 2, MIB + 1),
            (MIB / 2 - 1, MIB),
            (1, 1),
        ];
        for (count, first) in [1, PARTITIONS]
            .into_iter()
            .flat_map(|it| (0..limits.len()).map(move |at| (it, at)))
        {
            let (context, mut request) = (client(FETCH), all.clone());
            request.topics.truncate(count);
            for (partition_bytes, bytes) in limits.into_iter().cycle().skip(first) {
                request
                    .topics
                    .retain(|topic| topic.partitions[0].fetch_offset < end);
                if request.topics.is_empty() {
                    break;
                }
                request.max_bytes = bytes;
                (request.topics.iter_mut())
                    .for_each(|it| it.partitions[0].max_bytes = partition_bytes);
                let response =
                    fetch::fetch(&cluster.partitions, &no_remote(), &context, request.clone())
                        .await;
                let (mut batches, mut fits) = (0, response.record_bytes() <= bytes as usize);
                for (requested, topic) in request.topics.iter_mut().zip(&response.topics) {
                    fits &= topic.partitions[0].records.concat().len() <= partition_bytes as usize;
                    for offset in base_offsets(&topic.partitions[0]) {
                        assert_eq!(offset, requested.partitions[0].fetch_offset);
                        requested.partitions[0].fetch_offset += RECORDS_PER_BATCH;
                        batches += 1;
                    }
                }
                assert!(batches == 1 || batches > 1 && fits, "{batches} batches");
            }
        }
    });
}

#[test]
fn skipped_partitions_are_prefetched_and_unused_prefetches_expire() {
    on_disk(0, async |cluster, mut request| {
        (request.topics.iter_mut()).for_each(|it| it.partitions[0].max_bytes = MIB);
        assert_eq!(
            fetched(&cluster, &client(FETCH), &request).await[2..],
            [0, 0]
        );
        let (prefetcher, third) = (&cluster.partitions.prefetcher, replica(&cluster, 2));
        let remainder = ReadRange {
            bytes_max: 1,
            at_least_one: false,
            ..first_mib()
        };
        let fourth = replica(&cluster, 3);
        assert!(matches!(
            prefetcher.take(&fourth, remainder).await,
            Prefetched::TooLarge
        ));
        let committed = ReadRange {
            isolation: Isolation::ReadCommitted,
            ..first_mib()
        };
        assert!(matches!(
            prefetcher.take(&third, committed).await,
            Prefetched::Missing
        ));
        let Prefetched::Records(records) = prefetcher.take(&third, first_mib()).await else {
            panic!("the records are not prefetched");
        };
        let expected = third.log.read(first_mib()).expect("readable");
        assert!(records.chunks.concat() == expected.chunks.concat());

        let expiry = async {
            while matches!(
                prefetcher.take(&fourth, remainder).await,
                Prefetched::TooLarge
            ) {
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(Duration::from_secs(30), expiry)
            .await
            .expect("expired");
    });
}

#[test]
fn an_oversized_prefetch_does_not_delay_the_response() {
    on_disk(0, async |cluster, mut request| {
        let end = replica(&cluster, 0).view.high_watermark();
        request.topics[0].partitions[0].fetch_offset = end - 1;
        (request.max_bytes, request.min_bytes, request.max_wait_ms) = (MIB, MIB, 600_000);
        (cluster.partitions.prefetcher).start(vec![(&replica(&cluster, 1), first_mib())]);
        let response = timeout(Duration::from_secs(30), cluster.fetch(request)).await;
        assert!(response.expect("no wait").record_bytes() > 0);
    });
}

#[test]
fn a_cached_partition_does_not_starve_between_partitions_on_disk() {
    on_disk(2 * MIB as usize, async |cluster, mut request| {
        let produced = cluster
            .produce("t1", batch(plain(now_ms(), RECORDS_PER_BATCH as usize)))
            .await;
        assert_eq!(produced.error_code, 0);
        request.topics[1].partitions[0].fetch_offset = produced.base_offset;
        request.max_bytes = MIB;
        let context = client(FETCH);
        assert_eq!(fetched(&cluster, &context, &request).await[1], 0);
        assert!(fetched(&cluster, &context, &request).await[1] > 0);
    });
}
