//! The leader's steps: ordering a round, and confirming its result.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_base::planted_bugs::{crash_after, last_step};
use drave_metadata::broker::confirmation::{Confirmed, Premise};
use drave_metadata::state::topic_configs::Compaction;
use drave_raft::ReplicaId;
use drave_storage::Unpoisoned;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, error};

use super::order::{DecisionInputs, next_order};
use super::postpone::{Fit, check_fit};
use super::run::{Job, KeyLimit};
use super::step::digest_of_majority;
use super::worker::Worker;
use super::{background, peers};
use crate::replica::Partition;
use crate::requests::Partitions;
use crate::state::command::Command;
use crate::state::compaction::round::{Order, Round};
use crate::state::log::ReadError;

/// The retry delay after a failed step.
pub(super) const RETRY: Duration = Duration::from_secs(10);
const CONFIRMATION: &str = "the confirmation of log compaction";
pub(super) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The leader keeps its cleaner thread and its keys if the order is committed within this time.
const IDLE_TURN_MAX: Duration = Duration::from_secs(1);
/// A postponed round keeps its end for this multiple of the time that finding it took.
const END_LIFETIME_RATIO: u32 = 10;

/// Orders the next round, if it is due. Returns the worker that is to run it.
pub(super) async fn order(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
) -> Result<Option<Worker>, ReadError> {
    let progress = &replica.compaction;
    let mut worker = Worker::new(partitions, replica, |it| it.serving_epoch().is_some());
    // The decision is repeated after the wait for a turn, during which more records arrive.
    let (order, configs, is_whole) = loop {
        progress.wants_check.store(false, Ordering::Relaxed);
        let due = find_due(partitions, replica).await?;
        let Some((whole, configs)) = due else {
            return Ok(None);
        };
        if let Some(order) = limit_keys(partitions, replica, whole, &mut worker).await?
            && let Fit::Fits(order) = check_fit(partitions, replica, order, &worker).await?
        {
            break (
                order,
                configs,
                order.end.base_offset == whole.end.base_offset,
            );
        }
        let dirty_bytes = progress.dirty_stats().uncompacted_bytes;
        worker.wait_for_turn(progress, dirty_bytes).await?;
    };
    let mut proposed = pin!(async {
        replica.backup_pin.wait().await;
        let Some(order) = confirm_order(partitions, replica, order, configs).await else {
            return;
        };
        if let Err(error) = replica.order_round(order, PROPOSE_TIMEOUT).await {
            return debug!(group = %replica.group(), %error, "can't start compaction, retrying");
        }
        crash_after(last_step::ORDERED);
        // The rest of the log does not wait for `log.cleaner.backoff.ms`.
        progress.wants_check.store(!is_whole, Ordering::Relaxed);
    });
    if timeout(IDLE_TURN_MAX, &mut proposed).await.is_ok() {
        return Ok(Some(worker));
    }
    drop(worker);
    proposed.await;
    Ok(None)
}

/// Returns a round for the whole dirty part if one is due, with the configs that make it due.
/// Updates the replica's `is_due`.
pub(super) async fn find_due(
    partitions: &Partitions,
    replica: &Partition,
) -> Result<Option<(Order, Compaction)>, ReadError> {
    let (image, registry) = (partitions.image(), partitions.registry());
    // A stopped mirror's configs are frozen, and its source may no longer be compacted.
    let is_stopped = (image.mirrors.topics.get(&replica.topic)).is_some_and(|it| it.is_stopped());
    let may_order = !is_stopped && replica.view.remote_offsets().is_empty();
    let topic = registry.by_name(&replica.topic).filter(|_| may_order);
    let is_due = &replica.compaction.is_due;
    let Some(configs) = topic.and_then(|topic| topic.settings.compaction) else {
        is_due.store(false, Ordering::Relaxed);
        return Ok(None);
    };
    let inputs = DecisionInputs {
        configs,
        now_ms: partitions.now_ms(),
        stable_offset: replica.view.last_stable_offset(),
        is_space_low: partitions.cleaning.space().is_low(),
    };
    let log = Arc::clone(&replica.log);
    let due = partitions.run_blocking(move || next_order(&log, &inputs));
    let (dirty_stats, due) = due.await?;
    replica.compaction.set_dirty_stats(dirty_stats);
    let manifest = replica.view.read().current_manifest();
    let due = due.filter(|it| inputs.is_space_low || !manifest.delays(it));
    is_due.store(due.is_some(), Ordering::Relaxed);
    Ok(due.map(|due| (due, configs)))
}

/// Ends a round where its key map is full. Returns `None` if that takes a read of the log, and
/// `worker` has no turn.
async fn limit_keys(
    partitions: &Partitions,
    replica: &Arc<Partition>,
    order: Order,
    worker: &mut Worker,
) -> Result<Option<Order>, ReadError> {
    let (prefix, start_offset) = (replica.log.prefix(), replica.view.local_start_offset());
    let (start, began) = (start_offset.max(prefix.end.base_offset.0), Instant::now());
    let known = *replica.compaction.round_end.lock().unpoisoned();
    if order.end.base_offset.0 - start <= worker.keys_max as i64 {
        return Ok(Some(order));
    } else if let Some((end, stale_at)) = known
        && began < stale_at
        && start < end.base_offset.0
    {
        let end = end.min(order.end);
        return Ok(Some(Order { end, ..order }));
    } else if worker.turn.is_none() {
        return Ok(None);
    }
    let (log, reader) = (Arc::clone(&replica.log), worker.clone());
    let read = partitions.run_blocking(move || {
        let round = Round::planned(order, start_offset);
        let job = Job::new(&log, &prefix, &round, &reader);
        let keys = background::run(|| job.read_keys(KeyLimit::Keys))?;
        Ok((log.end_before(keys.range.2)?, keys))
    });
    let (end, keys) = read.await?;
    let stale_at = began + began.elapsed() * END_LIFETIME_RATIO;
    *replica.compaction.round_end.lock().unpoisoned() = Some((end, stale_at));
    worker.keys = Some(Arc::new(keys));
    Ok(Some(Order { end, ..order }))
}

/// Confirms that the topic still has the `configs` from which an order was computed.
async fn confirm_order(
    partitions: &Partitions,
    replica: &Partition,
    order: Order,
    configs: Compaction,
) -> Option<Confirmed<Order>> {
    let registry = partitions.registry();
    if registry.by_name(&replica.topic)?.settings.compaction != Some(configs) {
        return None;
    }
    let decision = replica.decide(order, registry.image());
    let confirmed = partitions.confirm(decision.with_premises([Premise::Time(order.now_ms)]));
    let postponed = |error: &_| debug!(group = %replica.group(), %error, "compaction is postponed");
    confirmed.await.inspect_err(postponed).ok()
}

/// Requests the round's digest from the other voters, and commits the majority's digest to the log.
pub(super) async fn confirm(partitions: &Arc<Partitions>, replica: &Arc<Partition>, round: u64) {
    let known = replica.compaction.next();
    let known = known.unwrap_or_else(|| replica.log.prefix());
    let own = Some(known).filter(|known| known.round == round);
    let (status, local) = (replica.group.status(), replica.group.replica());
    let others = status.voters.iter().filter(|voter| **voter != local);
    let requested = others.map(|voter| peers::digest(partitions, replica, *voter, round));
    let mut digests: Vec<(ReplicaId, u64)> =
        join_all(requested).await.into_iter().flatten().collect();
    digests.extend(own.as_ref().map(|own| (local, own.digest)));
    let Some(digest) = digest_of_majority(&digests, &status.voters) else {
        if let Some(next) = own.filter(|_| digests.len() == status.voters.len()) {
            error!(
                group = %replica.group(), topic = replica.topic, partition = replica.index, round, ?digests,
                offset = next.end.base_offset.0,
                "no majority of the replicas agrees on the result of compaction"
            );
            let error = "no majority of the replicas agrees on the result";
            partitions
                .raft
                .retries()
                .failed(CONFIRMATION, Some(replica.group()), &error);
            sleep(RETRY).await;
        }
        return;
    };
    partitions
        .raft
        .retries()
        .succeeded(CONFIRMATION, Some(replica.group()));
    let new_voters = status.next_voters.unwrap_or(status.voters);
    if digest_of_majority(&digests, &new_voters) != Some(digest) {
        return;
    }
    crash_after(last_step::AGREED);
    let command = Command::ConfirmRound { round, digest };
    if let Err(error) = replica.group.propose(command, PROPOSE_TIMEOUT).await {
        debug!(group = %replica.group(), %error, "can't confirm a compaction round, retrying");
    }
}
