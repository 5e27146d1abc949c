//! Runs the passes of one replica, until it has completed its last permit.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_storage::StorageError;
use tokio::time::Instant;
use tracing::{debug, error, warn};

use super::catch_up::{Outcome, Purpose, copy_from_others};
use super::mode::is_in_pieces;
use super::pass::{Next, Pass, Target};
use super::rewriter::Layout;
use super::worker::Worker;
use super::{background, peers, room, rounds};
use crate::replica::Partition;
use crate::replica::compaction::throttle::CompactionTotals;
use crate::requests::Partitions;
use crate::requests::erasure::is_replaying;
use crate::state::compaction::permit::Permit;
use crate::state::log::ReadError;

/// The retry delay after a failure.
const RETRY: Duration = Duration::from_secs(10);
/// The retry delay after a lack of disk space.
const RETRY_POSTPONED: Duration = Duration::from_secs(2);

impl Partition {
    /// Whether this replica has yet to complete the last permit or round in its log.
    pub(crate) fn has_pending_compaction(&self) -> bool {
        self.view.read().compaction_number() > self.log.prefix().status.completed.number
    }

    /// Whether the disk is too full for the entries or the snapshot with the next permit.
    pub(super) fn is_cut_off(&self) -> bool {
        self.group.refuses_entries() || self.compaction.lacks_space_for_copy.load(Ordering::Relaxed)
    }

    /// Whether a recovery has made this replica the leader before its log reached the end of a
    /// prefix that it had copied. It serves no client until the prefix is shortened.
    pub(super) fn leads_shortened_log(&self) -> bool {
        self.group.ready_term().is_some() && self.log.is_prefix_ahead()
    }

    /// Whether the prefix was trimmed beyond the log start offset. The replica may not have applied
    /// that deletion yet, or a restore of the cluster may have undone it.
    pub(super) fn is_overtrimmed(&self) -> bool {
        let prefix = self.log.prefix();
        self.log
            .check_untrimmed(&prefix, self.deleted_end())
            .is_err()
    }
}

/// Compacts a replica until it is done, is interrupted, or fails.
pub(super) async fn drive(partitions: &Arc<Partitions>, replica: &Arc<Partition>) {
    if is_replaying(replica) {
        return;
    }
    let outcome = if is_in_pieces(partitions, replica) {
        compact(partitions, replica).await
    } else {
        rounds::run_pending(partitions, replica).await
    };
    if !matches!(outcome, Err(ReadError::Stopping)) {
        partitions
            .raft
            .retries()
            .report("log compaction", Some(replica.group()), &outcome);
    }
    let delay = match outcome {
        Ok(()) | Err(ReadError::Stopping) => {
            replica.check_backlog();
            return;
        }
        Err(ReadError::NoSpace { bytes }) => {
            room::postpone(partitions, replica, bytes);
            RETRY_POSTPONED
        }
        Err(error) => {
            warn!(topic = replica.topic, partition = replica.index, %error, "log compaction failed, retrying");
            RETRY
        }
    };
    replica.compaction.pause_until(Instant::now() + delay);
}

async fn compact(partitions: &Arc<Partitions>, replica: &Arc<Partition>) -> Result<(), ReadError> {
    if replica.leads_shortened_log() {
        let _busy = replica.compaction.try_lock()?;
        let log = Arc::clone(&replica.log);
        partitions
            .run_blocking(move || log.shorten_prefix())
            .await?;
        warn!(
            topic = replica.topic,
            partition = replica.index,
            "removed the compacted records after the end of the recovered log"
        );
    }
    if replica.is_overtrimmed() {
        repair_start(partitions, replica).await?;
    }
    while let Some(target) = next_target(partitions, replica).await? {
        let worker = Worker::wait(partitions, replica).await?;
        // Further permits may have arrived during the wait. The replica then keeps its target, so
        // that it completes a permit even if each one takes several passes.
        let target = next_target(partitions, replica).await?.unwrap_or(target);
        run_or_repair(partitions, replica, target, worker).await?;
        while replica.log.prefix().status.clean_offset < target.end.base_offset.0 {
            let worker = Worker::wait(partitions, replica).await?;
            run_or_repair(partitions, replica, target, worker).await?;
        }
    }
    Ok(())
}

/// Restores the records that an undone deletion has removed from the prefix. If no replica has them,
/// the leader serves the log without them.
async fn repair_start(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
) -> Result<(), ReadError> {
    let outcome = repair(partitions, replica, None).await?;
    if outcome != Outcome::NoIntactSource || replica.serving_epoch().is_none() {
        return Ok(());
    }
    let log = Arc::clone(&replica.log);
    let start_offset = replica.deleted_end().0;
    let untrim = move || log.update_prefix(|prefix| prefix.status.start_offset = start_offset);
    partitions.run_blocking(untrim).await
}

/// Returns how far the replica may compact, unless it has come that far.
async fn next_target(
    partitions: &Partitions,
    replica: &Partition,
) -> Result<Option<Target>, ReadError> {
    let (status, prefix_end) = {
        let prefix = replica.log.prefix();
        (prefix.status, prefix.end)
    };
    if replica.log.applied_end().index < prefix_end.index {
        // The replica has copied its prefix, and is still catching up.
        return Ok(None);
    }
    let permit = last_permit(partitions, replica);
    // After a copy, the replica can complete only the permit of its source, or a later one.
    let is_useful =
        permit.number >= status.begun.number || status.clean_offset < permit.end_offset();
    if permit.number > status.completed.number && is_useful {
        let end = permit.end;
        return Ok(Some(Target { permit, end }));
    }
    let leader = partitions
        .leadership(replica.group())
        .filter(|_| replica.is_cut_off());
    let Some(leadership) = leader else {
        return Ok(None);
    };
    // The leader's permit is committed, and this replica's applied entries precede it in the log.
    let Some(permit) = peers::permit(partitions, replica, leadership.leader.broker).await else {
        return Ok(None);
    };
    let log = Arc::clone(&replica.log);
    let limit = permit.end_offset().min(replica.view.last_stable_offset());
    let end = partitions
        .run_blocking(move || log.end_before(limit))
        .await?;
    Ok((end.base_offset.0 > status.clean_offset).then_some(Target { permit, end }))
}

/// The last permit in the replica's log. A round from before feature level 16 counts as one.
fn last_permit(partitions: &Partitions, replica: &Partition) -> Permit {
    let registry = partitions.registry();
    let configs = registry
        .by_name(&replica.topic)
        .and_then(|it| it.settings.compaction);
    let now_ms = partitions.now_ms();
    let shared = replica.view.read();
    shared.permits.last().unwrap_or(Permit {
        number: shared.rounds.last(),
        end: shared.rounds.end(),
        now_ms,
        delete_horizon: now_ms.saturating_add(configs.map_or(0, |it| it.delete_retention_ms)),
        ..Permit::default()
    })
}

/// Runs a pass. If this replica lacks its input, copies the prefix of another replica instead.
async fn run_or_repair(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    target: Target,
    worker: Worker,
) -> Result<(), ReadError> {
    let Err(error) = run(partitions, replica, target, worker, false).await else {
        return Ok(());
    };
    let lost_index = match error {
        // The other replicas may have purged the entry that a repair needs.
        ReadError::Storage(StorageError::Corrupt { index, .. }) | ReadError::Missing { index } => {
            Some(index)
        }
        ReadError::Incomplete { offset } => {
            error!(
                topic = replica.topic,
                partition = replica.index,
                offset,
                "this replica's compacted log lacks records; replacing it with a copy"
            );
            None
        }
        _ => return Err(error),
    };
    match repair(partitions, replica, lost_index).await? {
        Outcome::Copied => Ok(()),
        Outcome::NoIntactSource if lost_index.is_none() => {
            error!(
                topic = replica.topic, partition = replica.index, %error,
                "no replica has an intact compacted log; compacting one that lacks records"
            );
            let worker = Worker::wait(partitions, replica).await?;
            run(partitions, replica, target, worker, true).await
        }
        _ => Err(error),
    }
}

async fn repair(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    lost_index: Option<u64>,
) -> Result<Outcome, ReadError> {
    let _busy = replica.compaction.try_lock()?;
    copy_from_others(partitions, replica, Purpose::Repair { lost_index }).await
}

/// Runs one pass.
async fn run(
    partitions: &Partitions,
    replica: &Arc<Partition>,
    target: Target,
    worker: Worker,
    accepts_losses: bool,
) -> Result<(), ReadError> {
    let _busy = replica.compaction.try_lock()?;
    if replica.log.applied_end().index < replica.log.prefix().end.index {
        // A copy has overtaken the pass while it waited for its thread.
        return Err(ReadError::Stopping);
    }
    let layout = Layout {
        piece_bytes: partitions.cleaning.space().piece_bytes(),
        accepts_losses,
    };
    let worker = Arc::new(worker);
    let log = Arc::clone(&replica.log);
    let start = replica.deleted_end();
    let keys_max = worker.keys_max;
    let begun = partitions.run_blocking(move || Pass::begin(&log, target, start, keys_max, layout));
    let mut pass = begun.await?;
    while replica.may_compact() {
        let next;
        (pass, next) = advance(partitions, replica, &worker, pass).await?;
        match next {
            Next::Advance => {}
            Next::Install(replacement) => {
                let left_bytes = replacement.bytes;
                let mut allowance = room::reserve(partitions, replica, left_bytes).await?;
                allowance.spend(left_bytes)?;
                let log = Arc::clone(&replica.log);
                let installed = move || pass.install(&log, replacement).map(|()| pass);
                pass = partitions.run_blocking(installed).await?;
                partitions.cleaning.purges.request(replica.group());
                partitions.cleaning.count(CompactionTotals {
                    left_bytes,
                    ..CompactionTotals::default()
                });
            }
            Next::Finished { input_bytes } => {
                replica.compaction.forget_sources();
                debug!(group = %replica.group(), permit = target.permit.number, input_bytes, "compacted a log");
                partitions.cleaning.purges.request(replica.group());
                partitions.cleaning.count(CompactionTotals {
                    read_bytes: input_bytes,
                    left_bytes: 0,
                    rounds: 1,
                });
                return Ok(());
            }
        }
    }
    Err(ReadError::Stopping)
}

/// Takes one step of a pass, on a thread with a low priority.
async fn advance(
    partitions: &Partitions,
    replica: &Arc<Partition>,
    worker: &Arc<Worker>,
    mut pass: Pass,
) -> Result<(Pass, Next), ReadError> {
    #[cfg(feature = "simulation")]
    tokio::cleaner_steps::delay(partitions.broker(), tokio::cleaner_steps::Step::Pass).await;
    let replica = Arc::clone(replica);
    let worker = Arc::clone(worker);
    let advanced = partitions.run_blocking(move || {
        let step = || pass.advance(&replica.log, || replica.deleted_end(), &mut worker.meter());
        let next = background::run(step)?;
        Ok((pass, next))
    });
    advanced.await
}
