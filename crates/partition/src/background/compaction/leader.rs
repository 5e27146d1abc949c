//! The leader's part of compaction: it issues permits, and has them [settled](super::settlement).
//!
//! Neither waits for a cleaner thread, so a leader with a slow cleaner delays no other replica.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_base::planted_bugs::{crash_after, last_step};
use drave_metadata::broker::confirmation::{Confirmed, Premise};
use drave_metadata::state::topic_configs::Compaction;
use tracing::{debug, warn};

use super::due::{DecisionInputs, due_end};
use super::mode::is_in_pieces;
use super::{room, rounds, settlement};
use crate::replica::Partition;
use crate::requests::Partitions;
use crate::state::compaction::permit::Permit;
use crate::state::log::ReadError;

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Takes the leader's steps that are due.
pub(super) async fn lead(partitions: &Partitions, replica: &Arc<Partition>) {
    let outcome = take_steps(partitions, replica).await;
    let task = "the scheduling of log compaction";
    partitions
        .raft
        .retries()
        .report(task, Some(replica.group()), &outcome);
    match outcome {
        Ok(()) | Err(ReadError::Stopping) => {}
        Err(ReadError::NoSpace { bytes }) => room::postpone(partitions, replica, bytes),
        Err(error) => {
            warn!(topic = replica.topic, partition = replica.index, %error, "can't schedule log compaction, retrying");
        }
    }
}

async fn take_steps(partitions: &Partitions, replica: &Arc<Partition>) -> Result<(), ReadError> {
    let is_in_pieces = is_in_pieces(partitions, replica);
    if is_in_pieces {
        settlement::settle(partitions, replica, PROPOSE_TIMEOUT).await;
    } else if !rounds::confirm(replica, PROPOSE_TIMEOUT).await {
        return Ok(());
    }
    let Some((permit, configs)) = find_due(partitions, replica).await? else {
        return Ok(());
    };
    let proposed = if is_in_pieces {
        let Some(permit) = confirm(partitions, replica, permit, permit.now_ms, configs).await
        else {
            return Ok(());
        };
        replica.permit_compaction(permit, PROPOSE_TIMEOUT).await
    } else {
        let order = rounds::order(partitions, replica, permit).await?;
        let Some(order) = confirm(partitions, replica, order, permit.now_ms, configs).await else {
            return Ok(());
        };
        replica.order_round(order, PROPOSE_TIMEOUT).await
    };
    match proposed {
        Ok(()) => {
            crash_after(last_step::PERMITTED);
            replica.compaction.is_due.store(false, Ordering::Relaxed);
        }
        Err(error) => debug!(group = %replica.group(), %error, "can't start compaction, retrying"),
    }
    Ok(())
}

/// Returns the next permit if one is due, with the configs that make it due. Updates the replica's
/// `is_due`.
async fn find_due(
    partitions: &Partitions,
    replica: &Partition,
) -> Result<Option<(Permit, Compaction)>, ReadError> {
    let image = partitions.image();
    let registry = partitions.registry();
    // A stopped mirror's configs are frozen, and its source may no longer be compacted.
    let is_stopped = image
        .mirrors
        .topics
        .get(&replica.topic)
        .is_some_and(|it| it.is_stopped());
    let may_permit = !is_stopped && replica.view.remote_offsets().is_empty();
    let topic = registry.by_name(&replica.topic).filter(|_| may_permit);
    let is_due = &replica.compaction.is_due;
    let Some(configs) = topic.and_then(|topic| topic.settings.compaction) else {
        is_due.store(false, Ordering::Relaxed);
        return Ok(None);
    };
    let inputs = DecisionInputs {
        configs,
        now_ms: partitions.now_ms(),
        stable_offset: replica.view.last_stable_offset(),
        spare_bytes: spare_bytes(partitions, replica),
    };
    let log = Arc::clone(&replica.log);
    let (dirty_stats, end) = partitions
        .run_blocking(move || due_end(&log, &inputs))
        .await?;
    replica.compaction.set_dirty_stats(dirty_stats);
    let is_in_pieces = is_in_pieces(partitions, replica);
    let expired_offset = replica.log.prefix().status.expired_offset;
    let shared = replica.view.read();
    let due = end.map(|end| Permit {
        number: shared.compaction_number() + 1,
        end,
        now_ms: inputs.now_ms,
        delete_horizon: inputs.now_ms.saturating_add(configs.delete_retention_ms),
        expired: shared.permits.expired_at(inputs.now_ms),
    });
    let due = due.filter(|permit| {
        let expired_end = if is_in_pieces {
            permit.expired.end_offset.max(expired_offset)
        } else {
            permit.end_offset()
        };
        inputs.spare_bytes == 0 || !shared.current_manifest().delays(permit, expired_end)
    });
    is_due.store(due.is_some(), Ordering::Relaxed);
    Ok(due.map(|due| (due, configs)))
}

/// Returns the bytes that producers can write before a live voter has less than two reserves free.
/// Assumes that every broker has the reserve of this one.
fn spare_bytes(partitions: &Partitions, replica: &Partition) -> u64 {
    let disks = partitions.metadata.capacity.disks.load();
    let mut free_bytes = partitions.disk.space().free;
    for voter in replica.group.voters() {
        if let Some(disk) = disks.get(&voter.broker)
            && voter.broker != partitions.broker()
            && partitions.count_alive(&[voter]) > 0
        {
            let free = disk.total.saturating_sub(disk.used);
            free_bytes = free_bytes.min(if disk.is_full { 0 } else { free });
        }
    }
    free_bytes.saturating_sub(partitions.disk.reserve().saturating_mul(2))
}

/// Waits for a backup's pin. Then confirms the time, and that the topic still has the `configs`
/// from which an action was computed.
async fn confirm<A>(
    partitions: &Partitions,
    replica: &Partition,
    action: A,
    now_ms: i64,
    configs: Compaction,
) -> Option<Confirmed<A>> {
    replica.backup_pin.wait().await;
    let registry = partitions.registry();
    if registry.by_name(&replica.topic)?.settings.compaction != Some(configs) {
        return None;
    }
    let decision = replica.decide(action, registry.image());
    let confirmed = partitions.confirm(decision.with_premises([Premise::Time(now_ms)]));
    let postponed = |error: &_| debug!(group = %replica.group(), %error, "compaction is postponed");
    confirmed.await.inspect_err(postponed).ok()
}
