//! A producer at a fixed rate to many partitions, with consumers that each read every record.

use std::cell::Cell;

use anyhow::Context;
use drave_bench::load::offset_ranges;
use drave_client::{Consumer, ConsumerConfig, EARLIEST, list_offsets};
use futures_util::future::try_join_all;

use super::Run;
use crate::load::latency_lingering;
use crate::servers::Servers;

const RECORDS_A_SECOND: u64 = 10_000;
const CONSUMERS: usize = 3;
/// Consumers that read less than this share of the records make the CPU time look too low.
const KEPT_UP: f64 = 0.9;

pub(super) async fn measure(run: &Run<'_>) -> anyhow::Result<()> {
    let load = run.load("fan-out", 100, 1024);
    load.create_topic(run.servers).await?;
    let consumed = Cell::new(0);
    let consumers = (0..CONSUMERS).map(|_| consume(run.servers, &load.topic, &consumed));
    let producer = async {
        tokio::select! {
            figures = latency_lingering(&load, run.servers, RECORDS_A_SECOND) => figures,
            Err(error) = try_join_all(consumers) => Err(error),
        }
    };
    run.record_producer(&load, producer).await?;
    let offsets = offset_ranges(&run.servers.cluster(), &load.topic).await?;
    let produced: i64 = offsets.values().map(|range| range.end).sum();
    let share = consumed.get() as f64 / CONSUMERS as f64 / produced as f64;
    if share < KEPT_UP {
        let percent = share * 100.0;
        eprintln!("  warning: the consumers read only {percent:.0}% of the records");
    }
    load.delete_topic(run.servers).await
}

/// Consumes the topic until an error occurs, and adds the number of records to `consumed`.
async fn consume(servers: &Servers, topic: &str, consumed: &Cell<i64>) -> anyhow::Result<()> {
    let cluster = servers.cluster();
    let offsets = list_offsets(&cluster, topic, EARLIEST).await?;
    let mut consumer = Consumer::start(cluster, topic, &offsets, ConsumerConfig::default()).await?;
    loop {
        let next = consumer.next().await;
        let fetched = next.context("the consumer stopped unexpectedly")??;
        consumed.set(consumed.get() + fetched.next_offset - fetched.from_offset);
    }
}
