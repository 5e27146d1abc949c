//! Produces a single record.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use drave_client::{BatchReport, Cluster, Needed, NewRecord, Producer, ProducerConfig};
use drave_primitives::Unpoisoned;

use crate::inspect::json_fields::JsonFields;

/// The topic has no such partition.
#[derive(Debug, thiserror::Error)]
#[error("topic {topic} has no partition {partition}")]
pub struct NoPartition {
    pub(super) topic: String,
    pub(super) partition: usize,
}

/// Produces one record to an existing topic, and waits until a majority of the replicas has synced
/// it. Returns the record's partition and offset.
pub async fn write(
    cluster: &Cluster,
    topic: &str,
    record: JsonFields,
) -> anyhow::Result<(i32, i64)> {
    let written = Arc::new(Mutex::new(None));
    let report = {
        let written = written.clone();
        move |batch: BatchReport| {
            let outcome = batch.outcome.map(|offset| (batch.partition, offset));
            // The callback runs once, because there is only one batch.
            *written.lock().unpoisoned() = Some(outcome);
        }
    };
    let timeout = cluster.retry_timeout();
    let config = ProducerConfig {
        // Idempotence is off, so that the operator needs no permission for idempotent writes. The
        // operator can see and delete a duplicate.
        idempotent: false,
        linger: Duration::ZERO,
        request_timeout: timeout,
        delivery_timeout: timeout,
        ..ProducerConfig::default()
    };
    // Fails if the topic does not exist. The producer would auto-create it.
    cluster.wait_for_leaders(topic, false, Needed::Any).await?;
    let producer = Producer::new(cluster.clone(), topic, config, report).await?;
    let partitions = producer.partitions();
    let (key, value) = (record.key.map(Bytes::from), record.value.map(Bytes::from));
    let partition = match (record.partition, &key) {
        (Some(partition), _) => usize::try_from(partition).unwrap_or(usize::MAX),
        (None, Some(key)) => producer.partition_of(key),
        (None, None) => producer.available_partition(rand::random_range(0..partitions)),
    };
    if partition >= partitions {
        let topic = topic.to_owned();
        return Err(NoPartition { topic, partition }.into());
    }
    // Unlike a delivery timeout, this error shows that the record was not written.
    let target = Needed::Only(partition..partition + 1);
    cluster.wait_for_leaders(topic, false, target).await?;
    let record = NewRecord {
        key: key.as_deref(),
        value: value.as_deref(),
        headers: &record.headers.0,
        timestamp: record.timestamp,
    };
    producer.send_record(partition, record).await?;
    let flushed = producer.flush().await;
    let written = written.lock().unpoisoned().take();
    match written {
        Some(outcome) => Ok(outcome?),
        None => {
            flushed?;
            None.context(
                "no acknowledgement was received: the record may or may not have been written",
            )
        }
    }
}
