//! Fetches the timestamp of the record at a given offset.

use std::time::Duration;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{BrokerId, FetchRequest};

use super::batch::{batches, records};
use super::cluster::{Cluster, topic_name};
use super::error::{ClientError, check};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the timestamp of the first record at or after `offset`, in milliseconds since 1970.
/// `None` if the batch there has no data record, such as a transaction marker.
pub async fn record_time(
    cluster: &Cluster,
    leader: i32,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<Option<i64>, ClientError> {
    let requested = FetchPartition::default()
        .with_partition(partition)
        .with_current_leader_epoch(-1)
        .with_fetch_offset(offset)
        .with_last_fetched_epoch(-1)
        .with_log_start_offset(-1)
        // The broker still returns one whole batch.
        .with_partition_max_bytes(1);
    let topics = FetchTopic::default()
        .with_topic(topic_name(topic))
        .with_partitions(vec![requested]);
    let request = FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        // Otherwise the broker does not wait for a record from remote storage.
        .with_min_bytes(1)
        .with_max_bytes(1)
        .with_session_epoch(-1)
        .with_topics(vec![topics]);
    let connection = cluster.broker(leader).await?;
    let response = connection.call(&request, REQUEST_TIMEOUT).await?;
    let about = || format!("record {offset} of {topic}-{partition}");
    check(response.error_code, about, None)?;
    let mut topics = response.responses.into_iter();
    let found = topics.find_map(|topic| topic.partitions.into_iter().next());
    let Some(found) = found else { return Ok(None) };
    check(found.error_code, about, None)?;
    let batches = batches(found.records.unwrap_or_default()).unwrap_or_default();
    let data = batches.iter().filter(|batch| !batch.is_control());
    let mut records = data.flat_map(|batch| records(batch).unwrap_or_default());
    let record = records.find(|record| record.offset >= offset);
    Ok(record.map(|record| record.timestamp))
}
