//! The requests by which the replicas of a partition learn about each other's compaction, and copy
//! a prefix. [`super::service`] answers them.

use std::time::Duration;

use bytes::Bytes;
use drave_metadata::peer_calls::{self, PeerRequest, Service};
use drave_raft::{FormatError, ReplicaId};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::replica::Partition;
use crate::requests::Partitions;
use crate::state::compaction::permit::Permit;
use crate::state::log::position::{Offset, Position};
use crate::state::log::prefix::Status;

pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// The next permit waits for a settlement, so a member that hangs gets little time.
const COMPLETED_TIMEOUT: Duration = Duration::from_secs(2);
const COPY_RETRIES: usize = 4;
const COPY_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A request about one partition.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub topic: String,
    pub index: i32,
    /// The Raft group id, which differs if the topic was recreated.
    pub group: u64,
    pub query: Query,
}

/// Sent between brokers: never reorder the variants. Those from `Summary` on need feature level 16.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Query {
    /// Requests the digest of a round's result.
    Digest { round: u64 },
    /// Requests the description of the last round's result.
    RoundPrefix,
    /// Requests the batches of a round's result from a position on.
    RoundBatches { round: u64, position: u64 },
    /// Requests the offset before which the prefix may be trimmed.
    StartOffset,
    /// Requests the log start offset. The response is a `StartOffset`.
    ObsoleteEnd,
    /// Sent by version 0.7, and treated like `RoundPrefix`.
    Resume { round: u64 },
    /// Sent by version 0.7, and ignored.
    Copied { round: u64 },
    /// Sent by version 0.7, and ignored.
    Unrepaired { index: u64 },
    /// Requests the [`Summary`] of the prefix.
    Summary,
    /// Requests the next [`Part`] of the prefix.
    Part { from: Offset },
    /// Requests the last permit in the replica's log.
    Permit,
    /// Requests the last permit that the replica has completed for good.
    Completed,
}

/// Sent between brokers: never reorder the variants.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Response {
    /// The broker has no such replica, or no answer yet.
    Nothing,
    Digest {
        /// The data directory id, which identifies the replica in its group.
        directory: u128,
        digest: u64,
    },
    RoundPrefix(Bytes),
    /// Batches with their positions; empty after the last batch.
    RoundBatches(Vec<(u64, Bytes)>),
    StartOffset(i64),
    Summary(Summary),
    Part(Part),
    /// A permit, and the replica that responds.
    Permit(Permit, ReplicaId),
}

/// Describes the prefix of a replica at one moment.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Summary {
    pub replica: ReplicaId,
    pub end: Position,
    pub status: Status,
    /// The size of the batches.
    pub bytes: u64,
    /// The index after the last entry of the replica's Raft log.
    pub log_end: u64,
}

/// Consecutive batches of the prefix that `summary` describes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Part {
    pub summary: Summary,
    /// Empty after the last batch.
    pub batches: Vec<Bytes>,
    /// Whether the source has lost batches among or right after these.
    pub is_incomplete: bool,
}

impl PeerRequest for Request {
    type Response = Response;
    const SERVICE: Service = Service::Compaction;

    fn refuse(_: Option<FormatError>) -> Response {
        Response::Nothing
    }
}

/// Sends a request about a partition to a broker. `None` if there is no valid response.
pub(super) async fn send(
    partitions: &Partitions,
    replica: &Partition,
    broker: u32,
    query: Query,
) -> Option<Response> {
    let request = Request {
        topic: replica.topic.clone(),
        index: replica.index,
        group: replica.group().0,
        query,
    };
    let timeout = match query {
        Query::Completed => COMPLETED_TIMEOUT,
        _ => TIMEOUT,
    };
    peer_calls::call(&partitions.raft, broker, &request, timeout)
        .await
        .ok()
}

/// Like [`send`], but repeats a request that fails, so that a copy does not lose its batches.
pub(super) async fn send_patiently(
    partitions: &Partitions,
    replica: &Partition,
    broker: u32,
    query: Query,
) -> Option<Response> {
    for _ in 0..COPY_RETRIES {
        if let Some(response) = send(partitions, replica, broker, query).await {
            return Some(response);
        }
        sleep(COPY_RETRY_DELAY).await;
    }
    None
}

pub(super) async fn summary(
    partitions: &Partitions,
    replica: &Partition,
    broker: u32,
) -> Option<Summary> {
    match send(partitions, replica, broker, Query::Summary).await? {
        Response::Summary(summary) => Some(summary),
        _ => None,
    }
}

/// Returns the batches of another replica's prefix that begin at or after `from`.
pub(super) async fn part(
    partitions: &Partitions,
    replica: &Partition,
    broker: u32,
    from: Offset,
) -> Option<Part> {
    match send_patiently(partitions, replica, broker, Query::Part { from }).await? {
        Response::Part(part) => Some(part),
        _ => None,
    }
}

/// Returns the last permit that another replica has applied.
pub(super) async fn permit(
    partitions: &Partitions,
    replica: &Partition,
    broker: u32,
) -> Option<Permit> {
    match send(partitions, replica, broker, Query::Permit).await? {
        Response::Permit(permit, _) => Some(permit),
        _ => None,
    }
}

/// Returns the last permit that a member has completed for good.
pub(super) async fn completed(
    partitions: &Partitions,
    replica: &Partition,
    member: ReplicaId,
) -> Option<Permit> {
    match send(partitions, replica, member.broker, Query::Completed).await? {
        Response::Permit(permit, responder) if responder == member => Some(permit),
        _ => None,
    }
}

/// Returns the offset before which, according to another replica, the Raft log is obsolete.
pub(crate) async fn obsolete_end(
    partitions: &Partitions,
    replica: &Partition,
    broker: u32,
) -> Option<i64> {
    match send(partitions, replica, broker, Query::ObsoleteEnd).await? {
        Response::StartOffset(offset) => Some(offset),
        _ => None,
    }
}
