//! Reads a partition's records for Fetch and ShareFetch responses, within the memory budget for
//! unsent records.

use std::sync::Arc;

use drave_base::response_budget::BudgetPermit;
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
/// The permit covers the records until the connection charges their response.
pub(crate) async fn read(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    wanted: ReadRange,
    disk: &mut DiskReads,
    remote: &mut RemoteReads<'_>,
) -> Result<(Records, Option<BudgetPermit>), ResponseError> {
    let budget = &partitions.response_budget;
    loop {
        let allowed = budget.response_bytes();
        let range = ReadRange {
            bytes_max: wanted.bytes_max.min(allowed),
            ..wanted
        };
        let records = read_any_tier(partitions, replica, range, disk, remote).await?;
        let bytes = records.bytes;
        if bytes <= allowed || !wanted.at_least_one || budget.fits(bytes) {
            return Ok((records, (bytes > 0).then(|| budget.take(bytes))));
        }
        // Only a response without records waits, so no two responses wait for each other.
        drop(records);
        budget.wait_for(bytes).await;
    }
}

async fn read_any_tier(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    wanted: ReadRange,
    disk: &mut DiskReads,
    remote: &mut RemoteReads<'_>,
) -> Result<Records, ResponseError> {
    // Try the local log first: eviction can move records to remote storage at any time, never back.
    let local = match replica.log.read_cached(wanted) {
        Err(ReadError::NotInMemory) => disk.read(partitions, replica, wanted).await,
        cached => cached,
    };
    let error = match local {
        Ok(records) => return Ok(records),
        Err(error) => error,
    };
    match remote
        .reader
        .read(replica, wanted, !remote.loading.is_full())
    {
        None => Err(code_of(replica, &error)),
        Some(Ok(records)) => Ok(records),
        Some(Err(Miss::Failed(error))) => {
            remote.has_failed = true;
            Err(code_of_remote(replica, &error))
        }
        Some(Err(Miss::Loading(loading))) => {
            remote.loading.extend(loading);
            Ok(Records::default())
        }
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
