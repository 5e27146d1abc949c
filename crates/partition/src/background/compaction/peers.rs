//! The service by which the replicas of a partition compare and copy their compacted prefixes.

use std::cell::LazyCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_metadata::peer_calls::{self, PeerRequest, Service};
use drave_raft::{FormatError, ReplicaId};
use drave_storage::{RunRecord, Unpoisoned};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use crate::limits::PREFIX_COPY_BYTES;
use crate::replica::Partition;
use crate::replica::compaction::loans::RENEWAL;
use crate::requests::Partitions;
use crate::state::log::ReadError;
use crate::state::log::prefix::Prefix;

const TIMEOUT: Duration = Duration::from_secs(10);
const COPY_RETRIES: usize = 4;
const COPY_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A request about one partition.
#[derive(Debug, Serialize, Deserialize)]
struct Request {
    topic: String,
    index: i32,
    /// The Raft group id, which differs if the topic was recreated.
    group: u64,
    query: Query,
}

/// Sent between brokers: never reorder the variants.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Query {
    /// Requests the digest of a round's output.
    Digest { round: u64 },
    /// Requests the description of the prefix that the replica serves.
    Prefix,
    /// Requests the served prefix's batches from a position on. Begins or renews its loan.
    Batches { round: u64, position: u64 },
    /// Requests the log start offset.
    StartOffset,
    /// Requests the offset before which no replica needs its Raft log. The response is a
    /// `StartOffset`.
    ObsoleteEnd,
    /// Like `Prefix`, but prefers the prefix of a round that is still lent.
    Resume { round: u64 },
    /// Reports that the sender's copy is complete.
    Copied { round: u64 },
    /// Asks whether the replica's entry is corrupt, and its repair has failed.
    Unrepaired { index: u64 },
}

/// Sent between brokers: never reorder the variants.
#[derive(Debug, Serialize, Deserialize)]
enum Response {
    /// The broker has no such replica, round or prefix.
    Nothing,
    Digest {
        /// The data directory id, which identifies the replica in its group.
        directory: u128,
        digest: u64,
    },
    Prefix(Bytes),
    /// Batches with their positions; empty after the last batch.
    Batches(Vec<(u64, Bytes)>),
    StartOffset(i64),
    Unrepaired(bool),
}

impl PeerRequest for Request {
    type Response = Response;
    const SERVICE: Service = Service::Compaction;

    fn refuse(_: Option<FormatError>) -> Response {
        Response::Nothing
    }
}

pub(crate) fn serve(partitions: &Arc<Partitions>) {
    peer_calls::serve(
        &partitions.raft,
        partitions,
        |partitions, from, request| async move { handle_request(&partitions, from, request).await },
    );
}

async fn handle_request(
    partitions: &Arc<Partitions>,
    from: ReplicaId,
    request: Request,
) -> Response {
    let replica = partitions.partition(&request.topic, request.index);
    let Some(replica) = replica.filter(|replica| replica.group().0 == request.group) else {
        return Response::Nothing;
    };
    let prefix = replica.log.prefix();
    let loans = || replica.compaction.loans.lock().unpoisoned();
    let lent = |round| loans().find(round);
    if let Query::Resume { round } = request.query
        && let Some(lent) = lent(round)
    {
        return Response::Prefix(lent.encode());
    }
    match request.query {
        Query::Copied { round } => {
            loans().complete(from, round);
            Response::Nothing
        }
        Query::Digest { round } => {
            let next = replica.compaction.next();
            let known = [Some(prefix), next].into_iter().flatten();
            let found = known.into_iter().find(|known| known.round == round);
            let directory = replica.group.replica().directory;
            found.map_or(Response::Nothing, |found| Response::Digest {
                directory,
                digest: found.digest,
            })
        }
        Query::Prefix | Query::Resume { .. } => match has_to_adopt(partitions, &replica).await {
            Ok(false) => Response::Prefix(replica.log.prefix().encode()),
            // The current prefix does not reach the Raft log, and is about to be replaced.
            Ok(true) => Response::Nothing,
            Err(error) => {
                warn!(%error, "can't describe a compacted log for another replica");
                Response::Nothing
            }
        },
        Query::Unrepaired { index } if replica.group.status().last_index < Some(index) => {
            Response::Nothing
        }
        Query::Unrepaired { index } => Response::Unrepaired(replica.group.is_unrepaired(index)),
        Query::StartOffset => {
            let start = replica.view.local_start_offset();
            Response::StartOffset(start.max(replica.log.prefix_start()))
        }
        Query::ObsoleteEnd => {
            // Read the offset first: a round ordered after the check below can't start earlier.
            let start = replica.view.local_start_offset();
            match replica.view.read().rounds.unconfirmed() {
                // A majority has yet to run the open round, which reads from an earlier log start
                // offset.
                Some(_) => Response::Nothing,
                None => Response::StartOffset(start),
            }
        }
        Query::Batches { round, position } => {
            // A loan delays purges, so it begins only once batches are requested.
            let Some(prefix) = lent(round).or((round == prefix.round).then_some(prefix)) else {
                return Response::Nothing;
            };
            loans().lend(from, Arc::clone(&prefix), position, Instant::now());
            let is_voter = replica.group.voters().iter().any(|it| it.is_on(from));
            let group = replica.group();
            let read = partitions.run_blocking(move || {
                let store = replica.log.store();
                Ok(store.read_run(prefix.round, position, PREFIX_COPY_BYTES)?)
            });
            match read.await {
                Ok(records) => {
                    let bytes = records.iter().map(|it| it.bytes.len()).sum();
                    let throttle = partitions.raft.wait_for_throttle(group, from.broker, bytes);
                    // After this timeout, the borrower has repeated its request.
                    if !is_voter && bytes > 0 && timeout(TIMEOUT, throttle).await.is_err() {
                        return Response::Nothing;
                    }
                    let records = records.into_iter();
                    let pairs = records.map(|record| (record.position, record.bytes));
                    Response::Batches(pairs.collect())
                }
                Err(error) => {
                    warn!(%error, "can't read a compacted log for another replica");
                    Response::Nothing
                }
            }
        }
    }
}

/// Ends the loans that are no longer needed, or whose space producers need.
pub(super) fn expire_loans(replica: &Partition, spare_bytes: u64, is_low: bool) {
    let status = LazyCell::new(|| replica.group.status());
    let members = || status.voters.iter().chain(&status.learners);
    let is_member = |borrower| members().any(|it| it.is_on(borrower));
    let lag_of = |borrower| {
        let (id, matched) = status.matched.iter().find(|it| it.0.is_on(borrower))?;
        let is_needed = !status.caught_up.contains(id);
        is_needed.then_some(status.last_index?.saturating_sub(matched.unwrap_or(0)))
    };
    let mut loans = replica.compaction.loans.lock().unpoisoned();
    loans.expire(Instant::now(), is_member, lag_of);
    // A copy of the current prefix continues without its loan.
    let is_replaced = (loans.log_start()).is_some_and(|it| it < replica.log.prefix().end);
    if loans.limit(spare_bytes, is_low) && is_replaced {
        let (topic, partition) = (&replica.topic, replica.index);
        warn!(
            topic,
            partition, "the disk is low, so a replica's copy may start over"
        );
    }
}

/// Whether the replica has a next prefix that an installed checkpoint needs.
pub(super) async fn has_to_adopt(
    partitions: &Partitions,
    replica: &Partition,
) -> Result<bool, ReadError> {
    let Some(next) = replica.compaction.next() else {
        return Ok(false);
    };
    let log = Arc::clone(&replica.log);
    let checked = partitions.run_blocking(move || log.has_to_adopt(&next));
    checked.await
}

/// Sends a request about a partition to a broker. `None` if there is no valid response.
async fn send_query(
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
    peer_calls::call(&partitions.raft, broker, &request, TIMEOUT)
        .await
        .ok()
}

/// Returns the digest of a round on another replica, if that replica has finished the round.
pub(super) async fn digest(
    partitions: &Partitions,
    replica: &Partition,
    other: ReplicaId,
    round: u64,
) -> Option<(ReplicaId, u64)> {
    let query = Query::Digest { round };
    match send_query(partitions, replica, other.broker, query).await? {
        Response::Digest { directory, digest } if directory == other.directory => {
            Some((other, digest))
        }
        _ => None,
    }
}

/// Returns whether another broker has the result of `round`, as its current or its next prefix.
pub(super) async fn has_result(
    partitions: &Partitions,
    replica: &Partition,
    broker: u32,
    round: u64,
) -> bool {
    let response = send_query(partitions, replica, broker, Query::Digest { round }).await;
    matches!(response, Some(Response::Digest { .. }))
}

/// Returns whether another broker has failed to repair its corrupt entry at `index`. Returns `None`
/// if its log ends before that entry.
pub(super) async fn is_unrepaired(
    partitions: &Partitions,
    replica: &Partition,
    broker: u32,
    index: u64,
) -> Option<bool> {
    match send_query(partitions, replica, broker, Query::Unrepaired { index }).await? {
        Response::Unrepaired(is_unrepaired) => Some(is_unrepaired),
        _ => None,
    }
}

/// Returns the prefix of another replica. Its round is 0 if the log was never compacted. Returns
/// the prefix of the round `resumed` instead, if that replica has kept it for a copy.
pub(super) async fn prefix(
    partitions: &Partitions,
    replica: &Partition,
    broker: u32,
    resumed: Option<u64>,
) -> Option<Prefix> {
    let query = resumed.map_or(Query::Prefix, |round| Query::Resume { round });
    match send_query(partitions, replica, broker, query).await? {
        Response::Prefix(bytes) => Prefix::decode(&bytes)
            .inspect_err(
                |error| warn!(broker, %error, "can't decode a compacted log's description"),
            )
            .ok(),
        _ => None,
    }
}

/// Returns the log start offset of another replica.
pub(super) async fn start_offset(
    partitions: &Partitions,
    replica: &Partition,
    broker: u32,
) -> Option<i64> {
    match send_query(partitions, replica, broker, Query::StartOffset).await? {
        Response::StartOffset(offset) => Some(offset),
        // The broker is stopping, or its replica is not open.
        _ => None,
    }
}

/// Returns the offset before which, according to another replica, the Raft log is obsolete.
pub(crate) async fn obsolete_end(
    partitions: &Partitions,
    replica: &Partition,
    broker: u32,
) -> Option<i64> {
    match send_query(partitions, replica, broker, Query::ObsoleteEnd).await? {
        Response::StartOffset(offset) => Some(offset),
        _ => None,
    }
}

/// Begins or renews the loan of a prefix, without requesting batches.
pub(super) async fn renew(partitions: &Partitions, replica: &Partition, broker: u32, round: u64) {
    let query = Query::Batches {
        round,
        position: RENEWAL,
    };
    send_query(partitions, replica, broker, query).await;
}

/// Reports a complete copy. Without this report, the loan expires.
pub(super) async fn copied(partitions: &Partitions, replica: &Partition, broker: u32, round: u64) {
    send_query(partitions, replica, broker, Query::Copied { round }).await;
}

/// Returns batches of the last requested prefix from a position on; empty at the end.
pub(super) async fn batches(
    partitions: &Partitions,
    replica: &Partition,
    broker: u32,
    round: u64,
    position: u64,
) -> Option<Vec<RunRecord>> {
    let query = Query::Batches { round, position };
    let mut response = send_query(partitions, replica, broker, query).await;
    // An interrupted copy has to wait for a permit, and to read its batches again.
    for _ in 0..COPY_RETRIES {
        if response.is_none() && position > 0 {
            sleep(COPY_RETRY_DELAY).await;
            response = send_query(partitions, replica, broker, query).await;
        }
    }
    match response? {
        Response::Batches(batches) => {
            let batches = batches.into_iter();
            let records = batches.map(|(position, bytes)| RunRecord { position, bytes });
            Some(records.collect())
        }
        _ => None,
    }
}
