//! Runs the compaction rounds of this broker's partitions, at most `log.cleaner.threads` at a time.
//!
//! One task checks all replicas. Slow steps run in separate tasks, at most one per replica.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_base::limits::CLEANERS_MAX;
use drave_base::planted_bugs::{crash_after, last_step};
use drave_metadata::broker::confirmation::{Confirmed, Premise};
use drave_metadata::state::feature_level::COMPACTION;
use drave_metadata::state::topic_configs::{Compaction, effective_config};
use drave_protocol::cleaning_status::CleaningStatus;
use drave_raft::{ReplicaId, Selection};
use drave_storage::StorageError;
use futures_util::future::join_all;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{debug, error, warn};

use super::background;
use super::copies::{copy_from_others, replace};
use super::early_adoption::adopt_if_confirmed;
use super::key_map::KeyMap;
use super::order::{DecisionInputs, next_order};
use super::peers;
use super::postpone::{Fit, check_fit, postpone};
use super::run::{Job, trim_offset};
use super::step::{Step, digest_of_majority, next_step};
use crate::background::obsolete::{release_deleted, releases_deleted};
use crate::replica::Partition;
use crate::replica::compaction::progress::Estimate;
use crate::replica::compaction::throttle::Pace;
use crate::requests::Partitions;
use crate::state::command::Command;
use crate::state::compaction::round::{Order, Round};
use crate::state::log::ReadError;
use crate::state::log::prefix::Prefix;

/// Replicas are checked at this interval, or at `log.cleaner.backoff.ms` if that is shorter.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_MIN: Duration = Duration::from_millis(20);
/// The retry delay after a failed step.
const RETRY: Duration = Duration::from_secs(10);
/// The retry delay after a step that lacked disk space.
const RETRY_POSTPONED: Duration = Duration::from_secs(2);
const CONFIRMATION: &str = "the confirmation of log compaction";
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits the number of concurrent rounds.
struct Cleaners(Arc<Semaphore>);

impl Default for Cleaners {
    fn default() -> Self {
        Cleaners(Arc::new(Semaphore::new(CLEANERS_MAX)))
    }
}

impl Cleaners {
    /// Returns a permit for another round, if fewer than `threads` are running.
    fn begin(&self, threads: usize) -> Option<OwnedSemaphorePermit> {
        let running = CLEANERS_MAX - self.0.available_permits();
        let permit = (running < threads).then(|| Arc::clone(&self.0).try_acquire_owned());
        permit?.ok()
    }
}

/// Checks every replica on this broker until the task is aborted.
pub(crate) async fn run(partitions: Arc<Partitions>) {
    // The running steps, at most one per replica. They are aborted with this task.
    let mut steps = JoinSet::new();
    let mut rate = JoinSet::new();
    rate.spawn(follow_rate(Arc::clone(&partitions)));
    let cleaners = Cleaners::default();
    let mut checked_at = Instant::now();
    let mut all_at = Instant::now();
    // Each step that orders or runs a round holds a clone.
    let space_users = Arc::new(());
    loop {
        let config = effective_config(&partitions.image(), &partitions.config);
        let backoff = Duration::from_millis(config.log_cleaner_backoff_ms);
        let threads = config.log_cleaner_threads as usize;
        sleep(backoff.clamp(INTERVAL_MIN, INTERVAL)).await;
        while steps.try_join_next().is_some() {}
        // Whether leaders check for due rounds in this iteration.
        let is_time = checked_at.elapsed() >= backoff || partitions.cleaning.space().is_low();
        if is_time {
            checked_at = Instant::now();
        }
        let may_order = is_time && partitions.image().feature_level >= COMPACTION;
        // An idle replica of a topic without compaction may have work left from an earlier policy.
        let uncompacted = if Instant::now() >= all_at {
            all_at = Instant::now() + partitions.raft.sweep_interval();
            Selection::All
        } else {
            partitions.raft.active_groups()
        };
        let has_space_users = Arc::strong_count(&space_users) > 1;
        let mut due = Vec::new();
        for topic in partitions.registry().topics() {
            // A stopped mirror's configs are frozen, and its source may no longer be compacted.
            let is_stopped = || {
                partitions
                    .image()
                    .mirrors
                    .topics
                    .get(&topic.topic.name)
                    .is_some_and(|it| it.is_stopped())
            };
            let configs = topic
                .settings
                .compaction
                .filter(|_| may_order && !is_stopped());
            let groups = match topic.settings.compaction {
                Some(_) => &Selection::All,
                None => &uncompacted,
            };
            for replica in topic.replicas_among(groups) {
                delete_former(&replica);
                if replica.compaction.is_paused(Instant::now()) {
                    continue;
                }
                let configs = configs.filter(|_| replica.view.remote_offsets().is_empty());
                let Some(step) = replica.next_cleaning_step(configs) else {
                    continue;
                };
                let Ok(busy) = Arc::clone(&replica.compaction.busy).try_lock_owned() else {
                    continue;
                };
                due.push((replica, step, busy));
            }
        }
        // Release the reserved space if no round uses it, as after a failed order.
        let is_run_due = due.iter().any(|(_, step, _)| matches!(step, Step::Run(_)));
        if !is_run_due && !has_space_users {
            drop(partitions.cleaning.pending_reservation.take());
        }
        // The replica that ran least recently goes first, so that busy logs can't starve it.
        due.sort_by_key(|(replica, ..)| replica.compaction.ran_at());
        for (replica, step, busy) in due {
            let reads_log = match step {
                Step::Run(_) => true,
                Step::Order(_) => replica.compaction.wants_dry_run.load(Ordering::Relaxed),
                Step::Confirm(_) | Step::Replace | Step::AdoptEarly | Step::Discard => false,
            };
            let permit = reads_log.then(|| cleaners.begin(threads)).flatten();
            if permit.is_none() && matches!(step, Step::Run(_)) {
                continue;
            }
            if permit.is_some() {
                replica.compaction.set_ran_at(Instant::now());
            }
            let partitions = Arc::clone(&partitions);
            let needs_space = matches!(step, Step::Order(_) | Step::Run(_));
            let space_user = needs_space.then(|| Arc::clone(&space_users));
            steps.spawn(async move {
                let taken = take(&partitions, &replica, step, permit.is_some()).await;
                drop(permit);
                partitions
                    .raft
                    .retries()
                    .report("log compaction", Some(replica.group()), &taken);
                if let Err(error) = taken {
                    pause(&partitions, &replica, &error);
                }
                drop((busy, space_user));
            });
        }
    }
}

/// Applies each change of the rate limit immediately, also to the rounds that are waiting.
async fn follow_rate(partitions: Arc<Partitions>) {
    let mut images = partitions.metadata.watch();
    loop {
        let rate = effective_config(&images.borrow_and_update(), &partitions.config)
            .log_cleaner_io_max_bytes_per_second;
        partitions.cleaning.set_bytes_per_second(rate);
        if images.changed().await.is_err() {
            return;
        }
    }
}

impl Partition {
    /// Returns the replica's next compaction step, which orders a round only if `configs` is set.
    fn next_cleaning_step(&self, configs: Option<Compaction>) -> Option<Step> {
        let rounds = self.view.read().rounds;
        let next = self.compaction.next().map(|next| (next.round, next.digest));
        let leads = self.serving_epoch().is_some();
        let prefix = self.log.prefix();
        let is_stuck = next.is_some() && self.group.refuses_entries();
        let step = next_step(&rounds, prefix.round, next, leads);
        let step = step.or(is_stuck.then_some(Step::AdoptEarly));
        let is_new = prefix.end.base_offset.0 < self.view.last_stable_offset();
        let may_order = leads && is_new && rounds.last() == prefix.round;
        step.or(configs.filter(|_| may_order).map(Step::Order))
    }

    /// State of the compacted log, if this replica is the leader.
    pub fn cleaning_status(&self) -> Option<CleaningStatus> {
        self.serving_epoch()?;
        let prefix = self.log.prefix();
        let is_clean = prefix.end.base_offset.0 >= self.view.last_stable_offset();
        let cleaned_ms_ago = match prefix.round {
            0 => -1,
            _ => self.clock.now_ms().saturating_sub(prefix.ordered_at).max(0),
        };
        Some(CleaningStatus {
            compacted_offset: prefix.end.base_offset.0,
            dirty_millionths: if is_clean {
                0
            } else {
                self.compaction.dirty_stats().millionths()
            },
            cleaned_ms_ago,
        })
    }

    /// Whether a round, a reader of the former prefix or a copying replica may need entries that
    /// the compacted prefix replaces, or that precede the log start offset.
    pub(crate) fn needs_log_before_prefix(&self) -> bool {
        let last = self.view.read().rounds.last();
        last > self.log.prefix().round || self.compaction.holds_log()
    }
}

fn delete_former(replica: &Partition) {
    for former in replica.compaction.take_unread(Instant::now()) {
        replica.log.delete_prefix(&former);
        crash_after(last_step::DELETED);
    }
}

/// Reports a failed step, and delays the next one. The replica is not busy meanwhile, so it can
/// copy a prefix for its leader's checkpoint.
fn pause(partitions: &Partitions, replica: &Partition, error: &ReadError) {
    if releases_deleted(error) {
        release_deleted(replica);
    }
    let delay = if let ReadError::NoSpace { bytes } = error {
        postpone(partitions, replica, *bytes);
        RETRY_POSTPONED
    } else {
        let (topic, partition) = (&replica.topic, replica.index);
        warn!(topic, partition, %error, "log compaction failed, retrying");
        RETRY
    };
    replica.compaction.pause_until(Instant::now() + delay);
}

/// Runs a step. With `has_turn`, it counts against `log.cleaner.threads` and may read the log.
async fn take(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    step: Step,
    has_turn: bool,
) -> Result<(), ReadError> {
    match step {
        Step::Order(configs) => order(partitions, replica, configs, has_turn).await,
        Step::Run(round) => run_next(partitions, replica, round).await,
        Step::Confirm(round) => {
            confirm(partitions, replica, round).await;
            Ok(())
        }
        Step::Replace => replace(partitions, replica).await,
        Step::AdoptEarly => adopt_if_confirmed(partitions, replica).await,
        Step::Discard => discard(partitions, replica).await,
    }
}

/// Orders the next round, if it is due.
async fn order(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    configs: Compaction,
    has_turn: bool,
) -> Result<(), ReadError> {
    let wants_dry_run = &replica.compaction.wants_dry_run;
    wants_dry_run.store(false, Ordering::Relaxed);
    let config = effective_config(&partitions.image(), &partitions.config);
    // Concurrent rounds share the deduplication buffer.
    let threads = (config.log_cleaner_threads as usize).min(CLEANERS_MAX);
    let buffer_bytes = config.log_cleaner_dedupe_buffer_size as usize / threads;
    let inputs = DecisionInputs {
        configs,
        now_ms: partitions.now_ms(),
        stable_offset: replica.view.last_stable_offset(),
        records_max: KeyMap::records_max(buffer_bytes),
        is_space_low: partitions.cleaning.space().is_low(),
    };
    let log = Arc::clone(&replica.log);
    let due = partitions.run_blocking(move || next_order(&log, &inputs));
    let (dirty_stats, due) = due.await?;
    replica.compaction.set_dirty_stats(dirty_stats);
    let manifest = replica.view.read().current_manifest();
    if let Some(due) = due.filter(|it| inputs.is_space_low || !manifest.delays(it)) {
        let Fit::Fits(due) = check_fit(partitions, replica, due, has_turn).await? else {
            wants_dry_run.store(true, Ordering::Relaxed);
            return Ok(());
        };
        replica.backup_pin.wait().await;
        let Some(due) = confirm_order(partitions, replica, due, configs).await else {
            return Ok(());
        };
        match replica.order_round(due, PROPOSE_TIMEOUT).await {
            Ok(()) => crash_after(last_step::ORDERED),
            Err(error) => {
                debug!(group = %replica.group(), %error, "can't start compaction, retrying");
            }
        }
    }
    Ok(())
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

/// Runs the next round. If this replica can't, copies the round's output from another replica.
async fn run_next(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    round: u64,
) -> Result<(), ReadError> {
    let (cleaned, pace) = (Arc::clone(replica), Arc::clone(&partitions.cleaning));
    let ran = partitions.run_blocking(move || run_stored(&cleaned, &pace, round));
    match ran.await {
        Ok(Some(next)) => {
            debug!(group = %replica.group(), round, bytes = next.bytes, "compacted a log");
            replica.compaction.set_next(Some(Arc::new(next)));
            Ok(())
        }
        // The round's input is stored shortly after the round becomes visible.
        Ok(None) if replica.view.read().rounds.unconfirmed() == Some(round) => Ok(()),
        Ok(None) => (copy_from_others(partitions, replica, None, round).await).map(drop),
        // Copy the result from a peer instead. Peers may have purged the entries that a repair
        // needs, and a peer's prefix may need less space.
        Err(
            error @ (ReadError::Storage(StorageError::Corrupt { .. })
            | ReadError::Missing { .. }
            | ReadError::OutOfRange { .. }
            | ReadError::NoSpace { .. }),
        ) => {
            // The other replicas may form a majority, and only the leader can confirm the round.
            let is_open = replica.view.read().rounds.unconfirmed() == Some(round);
            if is_open && replica.serving_epoch().is_some() {
                confirm(partitions, replica, round).await;
            }
            if copy_from_others(partitions, replica, None, round).await? {
                Ok(())
            } else {
                Err(error)
            }
        }
        Err(error) => Err(error),
    }
}

/// Runs a round and stores the next prefix; `None` if the round's input is not stored. Blocks.
fn run_stored(replica: &Partition, pace: &Pace, round: u64) -> Result<Option<Prefix>, ReadError> {
    let log = &replica.log;
    let Some(stored) = log.ordered_round(round)? else {
        return Ok(None);
    };
    let (input, prefix) = (Round::decode(&stored)?, log.prefix());
    let job = Job {
        log,
        prefix: &prefix,
        round: &input,
        secret: rand::random(),
        pace,
    };
    let known = replica.compaction.estimate(round).map(|known| known.prefix);
    let mut estimate = known.filter(|known| known.end.base_offset == input.order.end.base_offset);
    let start_offset = trim_offset(&replica.view, &input);
    let ran = background::run(|| job.run(start_offset, &mut estimate));
    if let Some(prefix) = estimate {
        let stale_at = Instant::now();
        (replica.compaction).set_estimate(Estimate { prefix, stale_at });
    }
    let next = ran?;
    log.store_next_prefix(&next)?;
    crash_after(last_step::COMPLETE);
    Ok(Some(next))
}

/// Requests the round's digest from the other voters, and commits the majority's digest to the log.
async fn confirm(partitions: &Arc<Partitions>, replica: &Arc<Partition>, round: u64) {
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

/// Replaces the next prefix, which differs from the majority's, with a copy of the majority's.
async fn discard(partitions: &Arc<Partitions>, replica: &Arc<Partition>) -> Result<(), ReadError> {
    let differing = replica.compaction.next();
    copy_from_others(partitions, replica, None, 0).await?;
    let copied = replica.compaction.next();
    if let (Some(differing), Some(copied)) = (differing, copied)
        && copied.digest != differing.digest
    {
        error!(
            group = %replica.group(), topic = replica.topic, partition = replica.index, round = differing.round,
            offset = differing.end.base_offset.0,
            "this replica's compacted log differs from the majority's; replacing it with a copy"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_concurrent_rounds_follows_the_current_thread_limit() {
        let cleaners = Cleaners::default();
        let first = cleaners.begin(1);
        assert!(first.is_some() && cleaners.begin(1).is_none());
        let second = cleaners.begin(2);
        assert!(second.is_some() && cleaners.begin(2).is_none());
        drop(first);
        assert!(cleaners.begin(1).is_none(), "one round is still running");
        let more: Vec<_> = (0..100).map_while(|_| cleaners.begin(100)).collect();
        assert_eq!(more.len(), CLEANERS_MAX - 1);
    }
}
