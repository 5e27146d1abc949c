//! Replays old data: reads topics that are not in the page cache.

use std::time::Duration;

use drave_bench::load::Usage;
use drave_client::ConsumerConfig;
use tokio::time::{Instant, sleep};

use super::{REPLICAS, Run};
use crate::cgroup::Throttle;
use crate::cold::{Reader, Volume};
use crate::device::Device;
use crate::figures::Figures;
use crate::load::{Load, large_fetches, read_back, write_batches, write_single_records};
use crate::machine::Disk;
use crate::page_cache;
use crate::target::Target;

const PARTITIONS: i32 = 100;
/// A read of one partition is short, so the result is the median over this many partitions.
const SAMPLES: i32 = 9;
/// The limits of a small cloud volume.
const SMALL_VOLUME: Throttle = Throttle {
    reads_a_second: 3_000,
    bytes_a_second: 125_000_000,
};
/// drave caches the last 64 MiB that it has written in its own memory. This much data in another
/// topic displaces the measured records from that cache.
const FILLER_BYTES: u64 = 128 << 20;
/// Size of a topic of large batches.
pub(super) const LARGE_BYTES: u64 = 1_000_000_000;

/// Measures cold reads of one partition and of all, first unthrottled and then throttled.
pub(super) async fn small(run: &Run<'_>, disk: Disk) -> anyhow::Result<()> {
    let record_bytes = run.arguments.replay_record_bytes as usize;
    let load = run.load("single records × 100", PARTITIONS, record_bytes);
    let filler = run.load("filler", 6, 1024);
    load.create_topic(run.servers).await?;
    filler.create_topic(run.servers).await?;
    run.record(load.name, write_and_settle(run, &load, &filler).await?);

    let wanted = load.consume_load(run.servers, ConsumerConfig::default());
    let reader = Reader::new(run.servers, wanted).await?;
    warm_up(&reader, load.warm_up).await?;
    let mut volume = Volume::new(run.servers, run.folder, disk);
    run.record("replay 1 of 100", median(&reader, &volume, 0).await?);
    run.record("replay all 100", reader.cold(&volume, None).await?);
    match volume.set_throttle(SMALL_VOLUME) {
        Ok(()) => {
            let one = median(&reader, &volume, 1).await?;
            run.record("replay 1 of 100, throttled", one);
            let all = reader.cold(&volume, None).await?;
            run.record("replay all 100, throttled", all);
        }
        Err(error) => eprintln!("  skipped the throttled replay: {error:#}"),
    }
    drop(volume);
    filler.delete_topic(run.servers).await?;
    load.delete_topic(run.servers).await
}

/// Writes the records and waits for drave to rewrite them. The write amplification in the result
/// includes that wait.
async fn write_and_settle(run: &Run<'_>, load: &Load, filler: &Load) -> anyhow::Result<Figures> {
    let record_bytes = run.arguments.replay_record_bytes;
    let records = (run.arguments.replay_mb * 1_000_000 / record_bytes).max(PARTITIONS as u64);
    let synced_bytes = || {
        page_cache::sync_and_evict(run.folder)?;
        match Device::of(run.folder) {
            Ok(device) => device.written_bytes(),
            Err(_) => Ok(Usage::of(run.servers.pids())?.written_bytes),
        }
    };
    let before = synced_bytes()?;
    let mut figures = write_single_records(load, run.servers, records).await?;
    write_batches(filler, run.servers, FILLER_BYTES).await?;
    if !matches!(run.target, Target::Kafka { .. }) {
        sleep(Duration::from_secs(run.arguments.settle)).await;
    }
    let written_bytes = synced_bytes()?.saturating_sub(before + REPLICAS * FILLER_BYTES);
    figures.written_a_byte = written_bytes as f64 / (records * record_bytes) as f64;
    Ok(figures)
}

/// Reads all partitions, and then single ones for `duration`. A JVM compiles its fetch path only
/// after many requests, and a read of all partitions takes few.
async fn warm_up(reader: &Reader<'_>, duration: Duration) -> anyhow::Result<()> {
    reader.warm_up(None).await?;
    let deadline = Instant::now() + duration;
    let mut partition = 0;
    while Instant::now() < deadline {
        reader.warm_up(Some(partition)).await?;
        partition = (partition + 1) % PARTITIONS;
    }
    Ok(())
}

/// The median of cold reads of single partitions, evenly spaced from partition `first` on.
async fn median(reader: &Reader<'_>, volume: &Volume<'_>, first: i32) -> anyhow::Result<Figures> {
    let mut samples = Vec::new();
    for sample in 0..SAMPLES {
        let partition = first + sample * (PARTITIONS / SAMPLES);
        samples.push(reader.cold(volume, Some(partition)).await?);
    }
    Ok(Figures::median(&samples))
}

/// Measures the first read of large batches and a cold read, and compares them with a cold
/// sequential read of a plain file.
pub(super) async fn large(run: &Run<'_>) -> anyhow::Result<()> {
    let load = run.load("large batches", 6, 1024);
    load.create_topic(run.servers).await?;
    write_batches(&load, run.servers, LARGE_BYTES).await?;
    let first = read_back(&load, run.servers).await?;
    run.record("large batches, first read", first);
    // The speed of a shared disk varies, so it is measured again, after the brokers' writes.
    page_cache::sync_and_evict(run.folder)?;
    let disk = Disk::measure(run.folder)?;
    let plain = Figures {
        mb_a_second: disk.read_mb_a_second,
        ..Figures::default()
    };
    run.record("plain file, cold read", plain);
    let wanted = load.consume_load(run.servers, large_fetches());
    let reader = Reader::new(run.servers, wanted).await?;
    let volume = Volume::new(run.servers, run.folder, disk);
    let cold = reader.cold(&volume, None).await?;
    drop(volume);
    run.record("large batches, cold read", cold);
    load.delete_topic(run.servers).await
}
