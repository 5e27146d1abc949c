//! The waiting records of a share-partition, and the key that blocks most of them.
//!
//! The broker reports only the offset of the blocking record. The key is fetched with the caller's
//! credentials, so it requires Read on the topic.

use std::time::Duration;

use drave_api::share::WaitingRecords;
use drave_client::Cluster;
use drave_protocol::batches::Batches;
use drave_protocol::keys;
use drave_protocol::lag::Read;
use serde::Serialize;

use super::oldest_unread;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A longer key is truncated.
const KEY_LENGTH_MAX: usize = 256;

/// The records that the leader has read ahead, but may not deliver yet.
#[derive(Serialize)]
pub struct Waiting {
    /// Records that wait for their retry backoff.
    pub backoff: i64,
    /// Records that wait for an earlier record of their key.
    pub key: i64,
    /// Records that wait for their timestamp.
    pub timestamp: i64,
    /// Whether the limit of waiting records delays later records.
    pub limit_reached: bool,
    /// The key that most records wait for, if any.
    pub blocking_key: Option<BlockingKey>,
    /// The offset at which to measure the lag in seconds.
    #[serde(skip)]
    pub lag_offset: i64,
}

/// A key whose first unsettled record blocks later records.
#[derive(Serialize)]
pub struct BlockingKey {
    /// The offset of that record.
    pub offset: i64,
    /// The number of blocked records.
    pub records: i64,
    /// The start of the key, with `\xNN` escapes for invalid UTF-8; `None` if it can't be fetched.
    pub key: Option<String>,
}

impl From<WaitingRecords> for Waiting {
    fn from(reported: WaitingRecords) -> Waiting {
        Waiting {
            backoff: reported.backoff,
            key: reported.key,
            timestamp: reported.timestamp,
            limit_reached: reported.is_limit_reached,
            blocking_key: (reported.blocked_max > 0).then_some(BlockingKey {
                offset: reported.blocking_offset,
                records: reported.blocked_max,
                key: None,
            }),
            lag_offset: reported.lag_offset,
        }
    }
}

/// Fetches the key of the record at `offset`.
pub(super) async fn fetch_key(
    cluster: &Cluster,
    leader: i32,
    at: (&str, i32),
    offset: i64,
) -> Option<String> {
    let read = Read {
        offset,
        bytes_max: 1,
        read_committed: false,
    };
    let request = oldest_unread::request(at, read);
    let connection = cluster.broker(leader).await.ok()?;
    let response = connection.call(&request, REQUEST_TIMEOUT).await.ok()?;
    let topic = response.responses.into_iter().next()?;
    let records = topic.partitions.into_iter().next()?.records?;
    // Decompressing a batch can take long, and the console runs in a broker.
    let key = tokio::task::spawn_blocking(move || {
        Batches::of(&records).find_map(|batch| keys::prefix(batch, offset, KEY_LENGTH_MAX))
    });
    Some(text(&key.await.ok()??))
}

fn text(key: &[u8]) -> String {
    let mut text = String::new();
    for chunk in key.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

#[cfg(test)]
mod tests {
    #[test]
    fn binary_keys_remain_distinguishable() {
        assert_eq!(super::text(b"gr\xc3\xbcn\xff\xfe"), "grün\\xff\\xfe");
    }
}
