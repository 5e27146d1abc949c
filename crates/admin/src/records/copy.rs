//! Passes the records of the input to a producer.

use std::time::Duration;

use anyhow::{bail, ensure};
use drave_base::utc;
use drave_client::{NewRecord, Producer};
use drave_protocol::conditional_append::EXPECTED_OFFSET_HEADER;
use futures_util::future::LocalBoxFuture;
use tokio::time::Instant;

use super::input::{InputFormat, InputOptions, InputRecord, RecordReader, Retention};

/// Number of consecutive records without a key that go to the same partition. Larger runs make
/// larger batches.
const RECORDS_PER_TURN: u64 = 500;
const RECORDS_PER_PROGRESS: u64 = 1_024;
/// The default of `retention.ms`, in Kafka and in drave.
const DEFAULT_RETENTION_MS: i64 = 7 * 24 * 3_600_000;
/// The hint for an input record whose partition does not exist in the topic.
const MORE_PARTITIONS: &str =
    ": use a topic with as many partitions as the source, or pass --repartition";

/// Sends all records of the input to `topic`, without flushing the producer. `rate` limits the
/// records per second. `progress` is called from time to time.
pub fn copy_records<'a>(
    options: &'a InputOptions,
    (topic, producer): (&'a str, &'a Producer),
    rate: Option<u64>,
    progress: &'a dyn Fn(),
) -> LocalBoxFuture<'a, anyhow::Result<()>> {
    Box::pin(async move {
        let mut input = RecordReader::open(options).await?;
        let (start, partitions) = (Instant::now(), producer.partitions());
        // Start at a random partition, or many short invocations would all write to partition 0.
        let mut keyless = rand::random_range(0..partitions);
        let mut number: u64 = 0;
        let separator = options.key_separator.as_ref();
        let separator = separator.filter(|_| options.format != InputFormat::Json);
        while let Some(mut record) = input.next().await? {
            if record.is_blank(options) {
                continue;
            }
            if let (Some(separator), None) = (separator, &record.key) {
                bail!("line {} lacks the separator {separator:?}", record.line);
            }
            check_age(&record, topic, options.retention)?;
            record.encode(options)?;
            if let Some(first_offset) = options.expected_offset {
                record.replace_header(EXPECTED_OFFSET_HEADER, (first_offset + number).to_string());
            }
            if number.is_multiple_of(RECORDS_PER_TURN) {
                keyless += 1;
            }
            let partition = match (record.partition, &record.key) {
                (Some(partition), _) => partition,
                (None, Some(key)) => producer.partition_of(key),
                (None, None) => {
                    keyless = producer.available_partition(keyless);
                    keyless
                }
            };
            ensure!(
                partition < partitions,
                "line {}: topic {topic} has partitions 0 to {}, not {partition}{}",
                record.line,
                partitions - 1,
                options.partition.map_or(MORE_PARTITIONS, |_| "")
            );
            if let Some(rate) = rate {
                let due = Duration::from_secs_f64(number as f64 / rate as f64);
                tokio::time::sleep_until(start + due).await;
            }
            let new = NewRecord {
                key: record.key.as_deref(),
                value: record.value.as_deref(),
                headers: &record.headers,
                timestamp: record.timestamp,
            };
            producer.send_record(partition, new).await?;
            if number.is_multiple_of(RECORDS_PER_PROGRESS) {
                progress();
            }
            number += 1;
        }
        Ok(())
    })
}

/// Refuses a record that retention could delete within minutes.
fn check_age(
    record: &InputRecord<'_>,
    topic: &str,
    retention: Option<Retention>,
) -> anyhow::Result<()> {
    let (Some(time), Some(retention)) = (record.timestamp, retention) else {
        return Ok(());
    };
    let (age_ms_max, remedy) = match retention {
        Retention::Known(age_ms_max) => (age_ms_max, "raise retention.ms"),
        Retention::Unknown => (
            DEFAULT_RETENTION_MS,
            "the default is assumed, because the configs cannot be read. Allow DescribeConfigs",
        ),
    };
    ensure!(
        utc::now_ms() - time <= age_ms_max,
        "line {} has the timestamp {}, which is older than the retention.ms of topic {topic}, so \
         the record would be deleted: {remedy}, or pass --allow-expired",
        record.line,
        utc::text(time)
    );
    Ok(())
}
