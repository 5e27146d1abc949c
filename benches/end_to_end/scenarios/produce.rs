//! Scenarios with one producer and no concurrent consumer.

use super::Run;
use crate::load::{BOUNDED, latency_at, read_back, throughput};

/// Produces to 6 partitions at full speed, and then consumes the records.
pub(super) async fn and_read_back(run: &Run<'_>) -> anyhow::Result<()> {
    let load = run.load("1KiB × 6", 6, 1024);
    load.create_topic(run.servers).await?;
    let producer = throughput(&load, run.servers);
    run.record_producer(&load, producer).await?;
    run.record("read back", read_back(&load, run.servers).await?);
    load.delete_topic(run.servers).await
}

pub(super) async fn full_speed(
    run: &Run<'_>,
    name: &'static str,
    partitions: i32,
    record_bytes: usize,
) -> anyhow::Result<()> {
    let load = run.load(name, partitions, record_bytes);
    load.create_topic(run.servers).await?;
    let producer = throughput(&load, run.servers);
    run.record_producer(&load, producer).await?;
    load.delete_topic(run.servers).await
}

/// Produces to 6 partitions at full speed, while retention bounds their size.
pub(super) async fn with_retention(run: &Run<'_>, name: &'static str) -> anyhow::Result<()> {
    let load = run.load(name, 6, 1024);
    load.create_topic_with(run.servers, &BOUNDED).await?;
    let producer = throughput(&load, run.servers);
    run.record_producer(&load, producer).await?;
    load.delete_topic(run.servers).await
}

/// Produces `rate` records per second to 6 partitions, without linger.
pub(super) async fn fixed_rate(run: &Run<'_>, name: &'static str, rate: u64) -> anyhow::Result<()> {
    let load = run.load(name, 6, 1024);
    load.create_topic(run.servers).await?;
    let producer = latency_at(&load, run.servers, rate);
    run.record_producer(&load, producer).await?;
    load.delete_topic(run.servers).await
}
