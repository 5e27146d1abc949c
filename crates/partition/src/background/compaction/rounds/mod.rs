//! Compaction below feature level 16, where brokers of version 0.7 may be in the cluster, or may
//! open the data directory again after a rollback.
//!
//! The leader orders a *round* with a command in the log. Every replica must retain exactly the same
//! records, and [writes](run) them to one new run beside the old one. The leader confirms the round
//! with the [`digest`] of its own result. A round that does not fit on a disk, or whose input is
//! lost, waits until level 16 is finalized.

mod copy;
mod copy_check;
mod digest;
mod run;

#[cfg(test)]
pub(super) mod tests;

use std::sync::Arc;
use std::time::Duration;

use tracing::debug;

use super::peers::Response;
use super::worker::keys_max;
use crate::limits::PREFIX_COPY_BYTES;
use crate::replica::Partition;
use crate::replica::compaction::space::on_disk;
use crate::requests::Partitions;
use crate::state::command::Command;
use crate::state::compaction::permit::Permit;
use crate::state::compaction::round::Order;
use crate::state::log::ReadError;
use crate::state::log::round_prefix::RoundPrefix;

pub(super) use copy::copy_from;
pub(super) use run::run_pending;

/// As the leader, confirms the open round if this replica has run it. Returns whether the next
/// round may be ordered.
pub(super) async fn confirm(replica: &Partition, timeout: Duration) -> bool {
    let rounds = replica.view.read().rounds;
    let own = replica.log.prefix().round.clone().unwrap_or_default();
    if own.round != rounds.last() {
        return false;
    }
    let Some(round) = rounds.unconfirmed() else {
        return true;
    };
    let digest = own.digest;
    let proposed = replica
        .group
        .propose(Command::ConfirmRound { round, digest }, timeout)
        .await;
    let failed =
        |error: &_| debug!(group = %replica.group(), %error, "can't confirm a compaction round");
    proposed.inspect_err(failed).is_ok()
}

/// Returns the round for a permit that is due. It ends early if its keys may not fit into the map.
pub(super) async fn order(
    partitions: &Partitions,
    replica: &Partition,
    permit: Permit,
) -> Result<Order, ReadError> {
    let log = Arc::clone(&replica.log);
    let records_max = keys_max(partitions) as i64;
    let measured = partitions.run_blocking(move || {
        let start = log.uncompacted_start()?;
        let limited = log.end_before(permit.end_offset().min(start.base_offset.0 + records_max))?;
        let end = if limited.base_offset > start.base_offset {
            limited
        } else {
            permit.end
        };
        Ok((end, log.prefix_bytes() + log.bytes_between(start, end)?))
    });
    let (end, input_bytes) = measured.await?;
    let bytes = on_disk(input_bytes);
    if !partitions.cleaning.space().can_spare(bytes) {
        return Err(ReadError::NoSpace { bytes });
    }
    Ok(Order {
        round: permit.number,
        end,
        now_ms: permit.now_ms,
        delete_horizon: permit.delete_horizon,
        keys_end: None,
    })
}

pub(super) fn digest_response(replica: &Partition, round: u64) -> Response {
    match &replica.log.prefix().round {
        Some(own) if own.round == round => Response::Digest {
            directory: replica.group.replica().directory,
            digest: own.digest,
        },
        _ => Response::Nothing,
    }
}

pub(super) fn prefix_response(replica: &Partition) -> Response {
    let prefix = replica.log.prefix();
    match &prefix.round {
        Some(own) => Response::RoundPrefix(own.encode()),
        None if prefix.is_in_pieces() => Response::Nothing,
        None => Response::RoundPrefix(RoundPrefix::default().encode()),
    }
}

/// Blocks.
pub(super) fn batches_response(
    replica: &Partition,
    round: u64,
    position: u64,
) -> Result<Response, ReadError> {
    // The run is not deleted while the prefix is held.
    let prefix = replica.log.prefix();
    if prefix.round.as_ref().is_none_or(|it| it.round != round) {
        return Ok(Response::Nothing);
    }
    let records = replica
        .log
        .store()
        .read_run(round, position, PREFIX_COPY_BYTES)?;
    let batches = records.into_iter().map(|it| (it.position, it.bytes));
    Ok(Response::RoundBatches(batches.collect()))
}
