//! Fetch requests whose records are only on disk.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use drave_partition::Partition;
use drave_partition::isolation::Isolation;
use drave_partition::log::read::ReadRange;
use drave_partition::prefetch::{LIFETIME, Prefetched};
use drave_protocol::fetch::FetchRequest;
use drave_storage::{Engine, EngineOptions, LogStore, Unpoisoned};
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::*;
use crate::handlers::context::Context;
use crate::handlers::records::disk_reads::DiskReads;
use crate::handlers::records::fetch;

const PARTITIONS: usize = 4;
const RECORDS_PER_BATCH: i64 = 5_000;
const MIB: i32 = 1 << 20;
const PARTITION_BYTES: usize = 3 << 20;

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
    // A busy machine must not shrink the responses.
    (request.max_bytes, request.max_wait_ms) = (i32::MAX, 600_000);
    for topic in (0..PARTITIONS).map(|number| format!("t{number}")) {
        cluster.create(&topic, 1, &[]).await;
        for _ in 0..PARTITION_BYTES / records.len() {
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
fn a_response_from_disk_is_as_large_as_requested() {
    on_disk(0, async |cluster, mut request| {
        let batch_bytes = batch(plain(now_ms(), RECORDS_PER_BATCH as usize)).len();
        for bytes_max in [MIB as usize, PARTITION_BYTES] {
            (request.topics.iter_mut())
                .for_each(|it| it.partitions[0].max_bytes = bytes_max as i32);
            let bytes = fetched(&cluster, &client(FETCH), &request).await;
            assert_eq!(bytes, [bytes_max / batch_bytes * batch_bytes; PARTITIONS]);
        }
    });
}

#[test]
fn scarce_memory_starves_no_partition_of_a_client_without_a_session() {
    on_disk(0, async |cluster, request| {
        let (context, budget) = (client(FETCH), &cluster.partitions.response_budget);
        let batch_bytes = batch(plain(now_ms(), RECORDS_PER_BATCH as usize)).len();
        let mut others = budget.take(0);
        while budget.fits(2 * batch_bytes) {
            others.merge(budget.take(batch_bytes));
        }
        let mut served = [false; PARTITIONS];
        for _ in 0..100 {
            let bytes = fetched(&cluster, &context, &request).await;
            assert_eq!(bytes.iter().sum::<usize>(), batch_bytes);
            (served.iter_mut().zip(bytes)).for_each(|(served, bytes)| *served |= bytes > 0);
        }
        assert_eq!(served, [true; PARTITIONS]);
    });
}

#[test]
fn a_slow_disk_ends_a_response_only_after_its_first_records_and_the_maximum_wait() {
    on_disk(0, async |cluster, _| {
        let (began, replica) = (
            Instant::now() - Duration::from_secs(1),
            replica(&cluster, 0),
        );
        for (max_wait_s, at_least_one, is_read) in
            [(0, false, false), (0, true, true), (600, false, true)]
        {
            let mut disk = DiskReads::sequential(began, Duration::from_secs(max_wait_s));
            let range = ReadRange {
                at_least_one,
                ..first_mib()
            };
            let records = disk.read(&cluster.partitions, &replica, range).await;
            assert_eq!(records.expect("readable").bytes > 0, is_read);
        }
    });
}

#[test]
fn a_slow_disk_shortens_the_read_of_one_partition() {
    on_disk(0, async |cluster, _| {
        let (began, replica) = (
            Instant::now() - Duration::from_secs(1),
            replica(&cluster, 0),
        );
        let range = ReadRange {
            bytes_max: PARTITION_BYTES,
            ..first_mib()
        };
        let mut disk = DiskReads::sequential(began, Duration::ZERO);
        let now = disk.read(&cluster.partitions, &replica, range).await;
        let prefetcher = &cluster.partitions.prefetcher;
        prefetcher.start([(&replica, range)].into_iter(), usize::MAX, began);
        let Prefetched::Records(ahead) = prefetcher.take(&replica, range).await else {
            panic!("the records are not prefetched");
        };
        for records in [now.expect("readable"), ahead] {
            assert!((1..=2 * MIB as usize).contains(&records.bytes));
        }
    });
}

#[test]
fn nothing_is_prefetched_for_a_slow_consumer() {
    on_disk(0, async |cluster, mut request| {
        request.topics.truncate(1);
        request.topics[0].partitions[0].max_bytes = MIB;
        let (context, replica) = (client(FETCH), replica(&cluster, 0));
        let next = ReadRange {
            offset: RECORDS_PER_BATCH,
            ..first_mib()
        };
        for gap in [LIFETIME, Duration::ZERO] {
            context.last_fetch.lock().unpoisoned().at = Some(Instant::now() - gap);
            fetched(&cluster, &context, &request).await;
            let prefetched = cluster.partitions.prefetcher.take(&replica, next).await;
            assert_eq!(matches!(prefetched, Prefetched::Records(_)), gap.is_zero());
        }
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
fn the_next_response_of_a_session_is_prefetched_and_unused_prefetches_expire() {
    on_disk(0, async |cluster, mut request| {
        (request.topics.iter_mut()).for_each(|it| it.partitions[0].max_bytes = 600_000);
        (request.max_bytes, request.session_epoch) = (1_200_000, 0);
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
        let second = replica(&cluster, 1);
        let next = [(&second, first_mib())].into_iter();
        cluster
            .partitions
            .prefetcher
            .start(next, usize::MAX, Instant::now());
        let response = timeout(Duration::from_secs(30), cluster.fetch(request)).await;
        assert!(response.expect("no wait").record_bytes() > 0);
    });
}

#[test]
fn no_partition_of_a_session_starves_in_memory_or_on_disk() {
    on_disk(2 * MIB as usize, async |cluster, mut request| {
        // The last partition fits into every response, also after others were left out.
        for (place, records) in [(1, RECORDS_PER_BATCH as usize), (3, 1)] {
            let topic = format!("t{place}");
            let produced = cluster.produce(&topic, batch(plain(now_ms(), records)));
            request.topics[place].partitions[0].fetch_offset = produced.await.base_offset;
        }
        (request.max_bytes, request.session_epoch) = (MIB, 0);
        let mut served = Vec::new();
        for _ in 0..PARTITIONS {
            let response = cluster.fetch(request.clone()).await;
            request.topics.clear();
            request.session_id = response.session_id;
            request.session_epoch += 1;
            let topics = response.topics.into_iter();
            served.extend(
                topics
                    .filter(|it| !it.partitions[0].records.is_empty())
                    .map(|it| it.topic),
            );
        }
        assert!((0..PARTITIONS).all(|it| served.contains(&name(&format!("t{it}")))));
    });
}
