//! Measures the latency of single records from producer to consumer.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::LocalBoxFuture;
use tokio::time::Instant;

use super::{Measurement, Progress, ProgressReporter, RandomValues, Usage, histogram};
use drave_client::{
    Cluster, Consumer, ConsumerConfig, LATEST, Producer, ProducerConfig, list_offsets, records,
};

const FETCH_TIMEOUT: Duration = Duration::from_secs(30);

/// Settings of the measurement.
#[derive(Clone, Debug)]
pub struct LatencyLoad {
    /// Name of the topic. No other client may write to it during the measurement.
    pub topic: String,
    /// Number of records, sent one after the other.
    pub records: u64,
    /// Size of a record's value.
    pub record_bytes: usize,
    /// Producer settings. `linger` should be zero, because only one record is in flight.
    pub producer: ProducerConfig,
    /// Processes whose resource usage is measured.
    pub pids: Vec<u32>,
}

/// Sends a record, waits until the consumer has read it, and sends the next.
pub fn latency<'a>(
    cluster: &'a Cluster,
    load: &'a LatencyLoad,
    on_progress: &'a mut dyn FnMut(Progress),
) -> LocalBoxFuture<'a, anyhow::Result<Measurement>> {
    Box::pin(measure_latency(cluster, load, on_progress))
}

async fn measure_latency(
    cluster: &Cluster,
    load: &LatencyLoad,
    on_progress: &mut dyn FnMut(Progress),
) -> anyhow::Result<Measurement> {
    let producer =
        Producer::new(cluster.clone(), &load.topic, load.producer.clone(), |_| {}).await?;
    let from = list_offsets(cluster, &load.topic, LATEST).await?;
    // On a shared connection, a Fetch that waits for records would delay the responses to the
    // producer.
    let separate = cluster.with_own_connections();
    let mut consumer =
        Consumer::start(separate, &load.topic, &from, ConsumerConfig::default()).await?;
    let values = RandomValues::new(load.record_bytes);
    let partitions = producer.partitions() as u64;
    let mut latencies = histogram()?;
    let before = Usage::of(&load.pids)?;
    let mut reporter = ProgressReporter::new(on_progress);
    let start = Instant::now();
    for number in 0..load.records {
        let value = values.of(number);
        let sent_at = Instant::now();
        producer
            .send((number % partitions) as usize, None, Some(value))
            .await?;
        let read = async {
            let next = tokio::time::timeout(FETCH_TIMEOUT, consumer.next()).await;
            let latency = sent_at.elapsed();
            let next = next.with_context(|| {
                format!("record {number} was not consumed within {FETCH_TIMEOUT:?}")
            })?;
            anyhow::Ok((next.context("the consumer stopped unexpectedly")??, latency))
        };
        // Also waits for the acknowledgement, so that a rejected record ends the measurement.
        let written = async { producer.flush().await.map_err(Into::into) };
        let ((fetched, latency), ()) = tokio::try_join!(read, written)?;
        let mut read = Vec::new();
        for batch in &fetched.batches {
            read.extend(records(batch)?);
        }
        let is_it = matches!(&read[..], [record] if record.value.as_deref() == Some(value));
        ensure!(
            is_it,
            "another client is producing to topic {}: use a dedicated topic",
            load.topic
        );
        latencies.saturating_record(latency.as_micros() as u64);
        reporter.update(number + 1, (number + 1) * load.record_bytes as u64);
    }
    Ok(Measurement {
        records: load.records,
        bytes: load.records * load.record_bytes as u64,
        elapsed: start.elapsed(),
        latencies,
        used: Usage::of(&load.pids)? - before,
        offsets_skipped: 0,
    })
}
