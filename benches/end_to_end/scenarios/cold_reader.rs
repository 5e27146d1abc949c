//! Compares the produce latency with and without a consumer that reads another topic from disk.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use drave_bench::load::{ConsumeLoad, Progress, consume};
use drave_client::Cluster;

use super::Run;
use super::replay::LARGE_BYTES;
use crate::figures::Figures;
use crate::load::{large_fetches, latency_at, write_batches};
use crate::page_cache;

const RECORDS_A_SECOND: u64 = 1_000;

pub(super) async fn measure(run: &Run<'_>) -> anyhow::Result<()> {
    let old = run.load("cold reader", 6, 1024);
    let load = run.load("1000 a second", 6, 1024);
    old.create_topic(run.servers).await?;
    load.create_topic(run.servers).await?;
    write_batches(&old, run.servers, LARGE_BYTES).await?;
    page_cache::sync_and_evict(run.folder)?;
    let alone = latency_at(&load, run.servers, RECORDS_A_SECOND).await?;
    run.record(load.name, alone);

    let cluster = run.servers.cluster();
    let wanted = old.consume_load(run.servers, large_fetches());
    let folder = run.folder.to_owned();
    let duration = load.warm_up + load.measured;
    // On the producer's thread, the reader's checksums would add to the measured latency.
    let reader =
        tokio::task::spawn_blocking(move || read_for(&cluster, &wanted, &folder, duration));
    let beside = latency_at(&load, run.servers, RECORDS_A_SECOND).await;
    let read_bytes = reader.await??;
    run.record("1000 a second, cold reader", beside?);
    let read = Figures {
        mb_a_second: read_bytes as f64 / 1e6 / duration.as_secs_f64(),
        ..Figures::default()
    };
    run.record(old.name, read);
    old.delete_topic(run.servers).await?;
    load.delete_topic(run.servers).await
}

/// Reads from disk for `duration`, in a runtime of its own. Returns the number of bytes read.
fn read_for(
    cluster: &Cluster,
    load: &ConsumeLoad,
    folder: &Path,
    duration: Duration,
) -> anyhow::Result<u64> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let read_bytes = Cell::new(0);
    runtime.block_on(async {
        let reading = read_repeatedly(cluster, load, folder, &read_bytes);
        let outcome = tokio::time::timeout(duration, reading).await;
        outcome.unwrap_or(Ok(()))
    })?;
    Ok(read_bytes.get())
}

/// Evicts the brokers' files and reads the topic, until an error occurs.
async fn read_repeatedly(
    cluster: &Cluster,
    load: &ConsumeLoad,
    folder: &Path,
    read_bytes: &Cell<u64>,
) -> anyhow::Result<()> {
    loop {
        page_cache::evict(folder)?;
        let before = read_bytes.get();
        let mut on_progress = |progress: Progress| read_bytes.set(before + progress.bytes);
        let measured = consume(&cluster.with_own_connections(), load, &mut on_progress).await?;
        read_bytes.set(before + measured.bytes);
    }
}
