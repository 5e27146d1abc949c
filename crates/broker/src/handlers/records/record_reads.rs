//! Reads a partition's records for Fetch and ShareFetch responses, within the memory budget for
//! unsent records.

use std::sync::Arc;

use bytes::Bytes;
use drave_partition::fetch_budget::BudgetPermit;
use drave_partition::log::ReadError;
use drave_partition::log::read::{ReadRange, Records};
use drave_partition::{Partition, Partitions};
use drave_remote::error::RemoteError;
use drave_remote::read::{Loading, Miss, Reader};
use drave_storage::StorageError;
use kafka_protocol::ResponseError;
use tracing::error;

use super::disk_reads::DiskReads;

/// The remote reads of one response.
pub(crate) struct RemoteReads<'a> {
    pub reader: &'a Arc<Reader>,
    /// The pending remote loads of the partitions that have returned no records yet.
    pub loading: Loading,
    /// Whether the last error came from remote storage.
    pub has_failed: bool,
}

impl RemoteReads<'_> {
    pub(crate) fn new(reader: &Arc<Reader>) -> RemoteReads<'_> {
        RemoteReads {
            reader,
            loading: Loading::default(),
            has_failed: false,
        }
    }
}

/// Reads from memory, the disk or remote storage. Never waits for remote storage.
/// The permit belongs to the records until they are sent: see [`keep_until_sent`].
pub(crate) async fn read(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    wanted: ReadRange,
    disk: &mut DiskReads,
    remote: &mut RemoteReads<'_>,
) -> Result<(Records, Option<BudgetPermit>), ResponseError> {
    // Try the local log first: eviction can move records to remote storage at any time, never back.
    let error = match read_local(partitions, replica, wanted, disk).await {
        Ok(read) => return Ok(read),
        Err(error) => error,
    };
    match remote
        .reader
        .read(replica, wanted, !remote.loading.is_full())
    {
        None => Err(code_of(replica, &error)),
        Some(Ok(records)) => Ok(take_budget(partitions, records, wanted.at_least_one).await),
        Some(Err(Miss::Failed(error))) => {
            remote.has_failed = true;
            Err(code_of_remote(replica, &error))
        }
        Some(Err(Miss::Loading(loading))) => {
            remote.loading.extend(loading);
            Ok((Records::default(), None))
        }
    }
}

async fn read_local(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    wanted: ReadRange,
    disk: &mut DiskReads,
) -> Result<(Records, Option<BudgetPermit>), ReadError> {
    match replica.log.read_cached(wanted) {
        Ok(records) => Ok(take_budget(partitions, records, wanted.at_least_one).await),
        Err(ReadError::NotInMemory) => disk.read(partitions, replica, wanted).await,
        Err(error) => Err(error),
    }
}

/// Acquires budget for `records`. If the budget is exhausted, waits if they are the `first` records
/// of the response, and otherwise returns no records.
async fn take_budget(
    partitions: &Partitions,
    records: Records,
    first: bool,
) -> (Records, Option<BudgetPermit>) {
    if records.bytes == 0 {
        return (records, None);
    }
    match partitions.fetch_budget.take(records.bytes, first).await {
        Some(permit) => (records, Some(permit)),
        None => (Records::default(), None),
    }
}

/// Bytes that return their permit to the budget when they are dropped after sending.
struct BudgetedBytes {
    bytes: Bytes,
    _permit: BudgetPermit,
}

impl AsRef<[u8]> for BudgetedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Attaches the permit to the last chunk, which is sent last.
pub(crate) fn keep_until_sent(chunks: &mut [Bytes], permit: Option<BudgetPermit>) {
    if let Some(permit) = permit
        && let Some(last) = chunks.last_mut()
    {
        let bytes = std::mem::take(last);
        *last = Bytes::from_owner(BudgetedBytes {
            bytes,
            _permit: permit,
        });
    }
}

/// Maps a remote read error, which the reader has already logged, to a retriable Kafka error.
pub(crate) fn code_of_remote(replica: &Partition, error: &RemoteError) -> ResponseError {
    match error {
        RemoteError::Local(error) if !matches!(**error, ReadError::OutOfRange { .. }) => {
            code_of(replica, error)
        }
        _ => ResponseError::KafkaStorageError,
    }
}

/// Kafka's error for records that can't be read.
fn code_of(replica: &Partition, error: &ReadError) -> ResponseError {
    match error {
        ReadError::OutOfRange { .. } => ResponseError::OffsetOutOfRange,
        ReadError::Stopping => ResponseError::NotLeaderOrFollower,
        // The repair logs the corruption.
        ReadError::Storage(StorageError::Corrupt { .. }) => ResponseError::KafkaStorageError,
        error => {
            let (topic, partition) = (&replica.topic, replica.index);
            error!(topic, partition, %error, "cannot read records");
            ResponseError::KafkaStorageError
        }
    }
}
