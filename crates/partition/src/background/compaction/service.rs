//! Answers the [requests](super::peers) of a partition's other replicas.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use drave_metadata::peer_calls;
use drave_raft::ReplicaId;
use tokio::time::timeout;
use tracing::warn;

use super::mode::has_open_round;
use super::peers::{Part, Query, Request, Response, Summary, TIMEOUT};
use super::rounds;
use crate::limits::PREFIX_COPY_BYTES;
use crate::replica::Partition;
use crate::requests::Partitions;
use crate::state::compaction::permit::Permit;
use crate::state::log::ReadError;
use crate::state::log::position::Offset;
use crate::state::log::prefix::{Prefix, Status};

pub(crate) fn serve(partitions: &Arc<Partitions>) {
    peer_calls::serve(
        &partitions.raft,
        partitions,
        |partitions, from, request| async move { handle(&partitions, from, request).await },
    );
}

async fn handle(partitions: &Partitions, from: ReplicaId, request: Request) -> Response {
    let replica = partitions.partition(&request.topic, request.index);
    let Some(replica) = replica.filter(|replica| replica.group().0 == request.group) else {
        return Response::Nothing;
    };
    match request.query {
        Query::Summary => Response::Summary(summarize(&replica, &replica.log.prefix())),
        Query::Part { from: offset } => {
            let read = move |replica: &Partition| read_part(replica, offset).map(Response::Part);
            send_batches(partitions, replica, from, read).await
        }
        Query::Permit => permit_response(&replica, replica.view.read().permits.last()),
        Query::Completed => permit_response(&replica, replica.settled_permit()),
        Query::ObsoleteEnd => {
            // Read the offset first: a round ordered after the check below can't start earlier.
            let start = replica.view.local_start_offset();
            if has_open_round(partitions, &replica) {
                return Response::Nothing;
            }
            Response::StartOffset(start)
        }
        Query::StartOffset => {
            Response::StartOffset(status_of(&replica, &replica.log.prefix()).start_offset)
        }
        Query::Digest { round } => rounds::digest_response(&replica, round),
        Query::RoundPrefix | Query::Resume { .. } => rounds::prefix_response(&replica),
        Query::RoundBatches { round, position } => {
            let read =
                move |replica: &Partition| rounds::batches_response(replica, round, position);
            send_batches(partitions, replica, from, read).await
        }
        Query::Copied { .. } | Query::Unrepaired { .. } => Response::Nothing,
    }
}

fn permit_response(replica: &Partition, permit: Option<Permit>) -> Response {
    permit.map_or(Response::Nothing, |it| {
        Response::Permit(it, replica.group.replica())
    })
}

/// The status of a prefix whose deleted records are already trimmed.
fn status_of(replica: &Partition, prefix: &Prefix) -> Status {
    Status {
        start_offset: prefix
            .status
            .start_offset
            .max(replica.view.local_start_offset()),
        ..prefix.status
    }
}

fn summarize(replica: &Partition, prefix: &Prefix) -> Summary {
    let status = status_of(replica, prefix);
    Summary {
        replica: replica.group.replica(),
        end: prefix.end,
        status,
        bytes: prefix.bytes_from(Offset(status.start_offset)),
        log_end: replica.log.store().state().next_index(),
    }
}

/// Reads the batches that end after `from` and after the log start offset. Blocks.
fn read_part(replica: &Partition, from: Offset) -> Result<Part, ReadError> {
    let prefix = replica.log.prefix();
    let summary = summarize(replica, &prefix);
    let from = from.max(Offset(summary.status.start_offset));
    let mut batches = Vec::new();
    let mut bytes = 0;
    let mut end = from;
    let flow = replica
        .log
        .scan_prefix(&prefix, from, PREFIX_COPY_BYTES, |logged| {
            batches.push(Bytes::copy_from_slice(logged.batch.bytes));
            bytes += logged.batch.bytes.len();
            end = logged.end_offset();
            if bytes < PREFIX_COPY_BYTES {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
    if flow.is_continue() {
        end = prefix.end.base_offset;
    }
    let incomplete = replica.log.incomplete_sections(&prefix, from.0..end.0)?;
    Ok(Part {
        summary,
        batches,
        is_incomplete: !incomplete.is_empty(),
    })
}

/// Reads batches for the replica `to`. The throttle of reassignments applies unless it is a voter.
async fn send_batches(
    partitions: &Partitions,
    replica: Arc<Partition>,
    to: ReplicaId,
    read: impl FnOnce(&Partition) -> Result<Response, ReadError> + Send + 'static,
) -> Response {
    let is_voter = replica.group.voters().iter().any(|it| it.is_on(to));
    let group = replica.group();
    let response = match partitions.run_blocking(move || read(&replica)).await {
        Ok(response) => response,
        Err(error) => {
            warn!(%error, "can't read a compacted log for another replica");
            return Response::Nothing;
        }
    };
    let bytes = match &response {
        Response::Part(part) => part.batches.iter().map(Bytes::len).sum(),
        Response::RoundBatches(batches) => batches.iter().map(|it| it.1.len()).sum(),
        _ => 0,
    };
    if is_voter || bytes == 0 {
        return response;
    }
    // After this timeout, the other replica has repeated its request.
    let throttle = partitions.raft.wait_for_throttle(group, to.broker, bytes);
    match timeout(TIMEOUT, throttle).await {
        Ok(_) => response,
        Err(_) => Response::Nothing,
    }
}
