//! Copies the result of another replica's last round.

use std::sync::Arc;

use drave_storage::Write;
use tracing::info;

use super::copy_check::CopyCheck;
use crate::background::compaction::copy::checked_record;
use crate::background::compaction::peers::{self, Query, Response};
use crate::replica::Partition;
use crate::replica::compaction::space::Allowance;
use crate::requests::Partitions;
use crate::state::log::ReadError;
use crate::state::log::position::Offset;
use crate::state::log::prefix_store::{delete_run, write_durably};
use crate::state::log::round_prefix::RoundPrefix;

/// Returns whether the replica now has the round of `source`, or a later one. The caller holds the
/// replica's compaction lock.
pub(in crate::background::compaction) async fn copy_from(
    partitions: &Partitions,
    replica: &Partition,
    source: u32,
) -> Result<bool, ReadError> {
    let _permit = partitions.cleaning.copy_permit().await;
    let _copying = replica.compaction.begin_copy();
    let response = peers::send(partitions, replica, source, Query::RoundPrefix).await;
    let Some(Response::RoundPrefix(described)) = response else {
        return Ok(false);
    };
    let theirs = RoundPrefix::decode(&described)?;
    if theirs.round <= replica.log.prefix().status.completed.number {
        return Ok(true);
    }
    let transferred = transfer(partitions, replica, source, &theirs).await;
    let Ok(Some(start_offset)) = transferred else {
        delete_run(replica.log.store(), theirs.round);
        return transferred.map(|_| false);
    };
    let log = Arc::clone(&replica.log);
    partitions
        .run_blocking(move || log.install_round(theirs, start_offset))
        .await?;
    info!(
        topic = replica.topic,
        partition = replica.index,
        broker = source,
        "copied the compacted log of another replica"
    );
    Ok(true)
}

/// Stores and checks the batches. Returns the offset before which they are trimmed, or `None` if
/// the transfer was interrupted.
async fn transfer(
    partitions: &Partitions,
    replica: &Partition,
    source: u32,
    theirs: &RoundPrefix,
) -> Result<Option<i64>, ReadError> {
    let space = partitions.cleaning.space();
    let mut allowance = Allowance::reserve(space, theirs.bytes)?;
    let mut check = CopyCheck::new();
    let round = theirs.round;
    let mut next = Offset(0);
    let mut is_complete = false;
    while !is_complete {
        let mut records = Vec::new();
        let mut bytes = 0;
        while !is_complete && bytes < space.piece_bytes() {
            let position = next.0 as u64;
            let query = Query::RoundBatches { round, position };
            let response = peers::send_patiently(partitions, replica, source, query).await;
            let Some(Response::RoundBatches(batches)) = response else {
                return Ok(None);
            };
            is_complete = batches.is_empty();
            for (_, batch) in batches {
                bytes += batch.len() as u64;
                let record;
                (record, next) = checked_record(batch, next)?;
                records.push(record);
            }
        }
        allowance.spend(bytes)?;
        let log = Arc::clone(&replica.log);
        let described = theirs.clone();
        let stored = partitions.run_blocking(move || {
            check.add(&described, &records);
            if !records.is_empty() {
                write_durably(
                    log.store(),
                    Write::Run {
                        run: round,
                        records,
                    },
                )?;
            }
            Ok(check)
        });
        check = stored.await?;
    }
    if check.matches_digest(theirs) {
        return Ok(Some(0));
    }
    // Request the offset after the transfer, during which the source may trim its prefix.
    match peers::send(partitions, replica, source, Query::StartOffset).await {
        Some(Response::StartOffset(start)) if check.is_only_trimmed(theirs, start) => {
            Ok(Some(start))
        }
        Some(Response::StartOffset(offset)) => Err(ReadError::Incomplete { offset }),
        _ => Ok(None),
    }
}
