//! A second topic with large records, which saturates disks or provides the data for a rebuild. Its
//! records are not part of the history.

use std::time::Duration;

use anyhow::{anyhow, ensure};
use drave_client::{ClientError, Cluster, Producer, ProducerConfig};
use futures_util::future::try_join_all;
use tokio::task::JoinSet;

use super::final_reads::read_once;
use crate::record::{self, RecordId};

pub(super) const TOPIC: &str = "bulk";
pub(super) const RECORD_BYTES: usize = 32_000;
/// Number of producers that saturate a cluster, each with five batches in flight.
pub(super) const PRODUCERS: u32 = 30;

/// Producers that write as fast as the cluster accepts records. Dropping this stops them.
pub(super) struct Saturation(JoinSet<ClientError>);

impl Saturation {
    pub(super) async fn start(bootstrap: &str) -> anyhow::Result<Saturation> {
        let config = ProducerConfig {
            batch_bytes: 128 << 10,
            buffer_bytes: 1 << 20,
            request_timeout: Duration::from_secs(30),
            ..ProducerConfig::default()
        };
        let producers = (0..PRODUCERS).map(|_| {
            let cluster = Cluster::new(bootstrap, "drave-bench-bulk");
            Producer::new(cluster, TOPIC, config.clone(), drop)
        });
        let producers = try_join_all(producers).await?;
        // A producer's partitions share its buffer, so one partition without a leader would stop
        // all load. Each producer therefore writes to one partition.
        let tasks = producers
            .into_iter()
            .enumerate()
            .map(async |(number, producer)| {
                let partition = number % producer.partitions();
                let value = record::encode(record_id(partition, 0), RECORD_BYTES);
                loop {
                    if let Err(error) = producer.send(partition, None, Some(&value)).await {
                        return error;
                    }
                }
            });
        Ok(Saturation(tasks.collect()))
    }

    /// Stops the producers. Fails if a producer had failed, because the load was then too low.
    pub(super) fn stop(mut self) -> anyhow::Result<()> {
        match self.0.try_join_next() {
            Some(error) => Err(anyhow!("a bulk producer failed: {}", error?)),
            None => Ok(()),
        }
    }
}

/// Writes this number of records to each partition.
pub(super) async fn fill(cluster: &Cluster, records: u64) -> anyhow::Result<()> {
    let producer = Producer::new(cluster.clone(), TOPIC, ProducerConfig::default(), drop).await?;
    for sequence in 0..records {
        for partition in 0..producer.partitions() {
            let value = record::encode(record_id(partition, sequence), RECORD_BYTES);
            producer.send(partition, None, Some(&value)).await?;
        }
        tokio::task::yield_now().await;
    }
    Ok(producer.flush().await?)
}

/// Fails unless each partition has exactly the records that [`fill`] wrote.
pub(super) async fn verify(cluster: &Cluster, partitions: u32, records: u64) -> anyhow::Result<()> {
    let ends = vec![records as i64; partitions as usize];
    for read in read_once(cluster, TOPIC, "the leader", None, &ends).await {
        let partition = read.partition as usize;
        let seen = (read.seen).map_err(|why| anyhow!("cannot read {TOPIC}-{partition}: {why}"))?;
        let written = (0..records).map(|at| (at as i64, Ok(record_id(partition, at))));
        ensure!(
            seen.into_iter()
                .map(|it| (it.offset, it.record))
                .eq(written),
            "{TOPIC}-{partition} lost or changed acknowledged records"
        );
    }
    Ok(())
}

fn record_id(partition: usize, sequence: u64) -> RecordId {
    RecordId::new(partition as u32, sequence)
}
