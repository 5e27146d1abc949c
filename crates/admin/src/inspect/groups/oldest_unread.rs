//! Performs the reads of [`drave_protocol::lag`] with Fetch requests, which work with any broker.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use drave_client::{Cluster, topic_name};
use drave_protocol::fetch::AbortedTransaction;
use drave_protocol::lag::{Read, Search};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{BrokerId, FetchRequest};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of fetches from one partition. They skip about 64 MiB of aborted records.
const FETCHES_MAX: usize = 256;

/// The age of the oldest record in `unread`; `None` if the leader does not return it.
pub(super) async fn age_seconds(
    cluster: &Cluster,
    leader: i32,
    at: (&str, i32),
    unread: &Range<i64>,
) -> Option<f64> {
    let connection = cluster.broker(leader).await.ok()?;
    // Assumes that no transaction is open, until the first response reports otherwise.
    let (mut search, mut stable_end) = (Search::new(unread.start), unread.end);
    for _ in 0..FETCHES_MAX {
        let Some(read) = search.next_read(stable_end, unread.end) else {
            break;
        };
        let request = request(at, read);
        let response = connection.call(&request, REQUEST_TIMEOUT).await.ok()?;
        let mut partitions = response.responses.into_iter().flat_map(|it| it.partitions);
        let fetched = partitions.next().filter(|it| it.error_code == 0)?;
        let aborted = fetched.aborted_transactions.into_iter().flatten();
        let aborted = Vec::from_iter(aborted.map(|it| AbortedTransaction {
            producer_id: it.producer_id.0,
            first_offset: it.first_offset,
        }));
        let has_advanced = search.advance(read, &fetched.records.unwrap_or_default(), &aborted);
        if !has_advanced && stable_end == fetched.last_stable_offset {
            return None;
        }
        stable_end = fetched.last_stable_offset;
    }
    search.seconds(unread.end, now_ms())
}

pub(super) fn request((topic, partition): (&str, i32), read: Read) -> FetchRequest {
    let bytes_max = i32::try_from(read.bytes_max).unwrap_or(i32::MAX);
    let requested = FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(read.offset)
        .with_partition_max_bytes(bytes_max);
    let topic = FetchTopic::default()
        .with_topic(topic_name(topic))
        .with_partitions(vec![requested]);
    FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        // Otherwise the broker does not wait for a record from remote storage.
        .with_min_bytes(1)
        .with_max_bytes(bytes_max)
        .with_isolation_level(read.read_committed.into())
        .with_topics(vec![topic])
}

#[expect(
    clippy::disallowed_methods,
    reason = "records have the time of other machines"
)]
fn now_ms() -> i64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.unwrap_or_default().as_millis() as i64
}
