//! Takes the compaction steps of one replica, until the replica has to wait for another one.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use drave_base::planted_bugs::{crash_after, last_step};
use drave_storage::{StorageError, Unpoisoned};
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep};
use tracing::{debug, error, info, warn};

use super::background;
use super::copies::{Purpose, copy_from_others, delete_former, replace};
use super::early_adoption::adopt_if_confirmed;
use super::leader::{RETRY, confirm, find_due, order};
use super::postpone::postpone;
use super::restart::restart_after;
use super::run::{Job, trim_offset};
use super::step::{Step, next_step};
use super::worker::Worker;
use crate::background::obsolete::{release_deleted, releases_deleted};
use crate::replica::Partition;
use crate::replica::compaction::progress::Estimate;
use crate::requests::Partitions;
use crate::state::compaction::round::Round;
use crate::state::log::ReadError;
use crate::state::log::prefix::Prefix;

/// The retry delay after a step that lacked disk space.
const RETRY_POSTPONED: Duration = Duration::from_secs(2);
/// A round's input is stored shortly after the round becomes visible.
const INPUT_WAITS_MS: [u64; 4] = [2, 20, 200, 0];
/// The other replicas serve a round's result shortly after its confirmation.
const SKIP_WAITS_MS: [u64; 3] = [0, 500, 2_000];

impl Partition {
    /// Whether this replica does not serve the result of the last ordered round yet.
    pub(crate) fn has_pending_round(&self) -> bool {
        self.view.read().rounds.last() > self.log.prefix().round
    }

    /// Returns the replica's next compaction step. See [`next_step`] for `skip_min`.
    pub(super) fn next_cleaning_step(&self, skip_min: u64) -> Option<Step> {
        let rounds = self.view.read().rounds;
        let next = self.compaction.next().map(|next| (next.round, next.digest));
        let (leads, prefix) = (self.serving_epoch().is_some(), self.log.prefix().round);
        let is_stuck = next.is_some() && self.group.refuses_entries();
        let wants_check = self.compaction.wants_check.load(Ordering::Relaxed);
        let prefers_copy = self.compaction.lag.lock().unpoisoned().prefers_copy(prefix);
        let skip_min = if prefers_copy { skip_min } else { u64::MAX };
        next_step(&rounds, prefix, next, leads, skip_min)
            .or(is_stuck.then_some(Step::AdoptEarly))
            .or((leads && wants_check && rounds.last() == prefix).then_some(Step::Order))
    }
}

/// Takes steps until one fails or makes no progress. Each step that orders or runs a round holds a
/// strong reference to `space_users`.
pub(super) async fn drive(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    space_users: Weak<()>,
) {
    let mut driver = Driver {
        partitions,
        replica,
        skip_min: 0,
        worker: None,
    };
    let mut last = None;
    while let Some(step) = replica.next_cleaning_step(driver.skip_min)
        && last.replace(step) != Some(step)
        && !replica.compaction.is_interrupted()
    {
        let _user = matches!(step, Step::Order | Step::Run(_)).then(|| space_users.upgrade());
        let taken = driver.take(step).await;
        if matches!(taken, Err(ReadError::Stopping)) {
            return;
        }
        // The step after a skip shows whether compaction has advanced.
        if step != Step::Skip || taken.is_err() {
            (partitions.raft.retries()).report("log compaction", Some(replica.group()), &taken);
        }
        if let Err(error) = taken {
            return pause(partitions, replica, &error);
        }
        delete_former(replica);
        replica.check_backlog();
    }
}

struct Driver<'a> {
    partitions: &'a Arc<Partitions>,
    replica: &'a Arc<Partition>,
    /// After a failed skip, the replica runs its rounds until this round is confirmed.
    skip_min: u64,
    /// The worker that the previous step has used to order a round.
    worker: Option<Worker>,
}

impl<'a> Driver<'a> {
    async fn take(&mut self, step: Step) -> Result<(), ReadError> {
        let (partitions, replica) = (self.partitions, self.replica);
        let worker = (self.worker.take()).filter(|_| matches!(step, Step::Run(_)));
        // These steps may wait for a turn, which must not delay the copy for a leader's checkpoint.
        let _busy = match step {
            Step::Order | Step::Run(_) => None,
            _ => Some(self.lock(step)?),
        };
        match step {
            Step::Order => self.worker = order(partitions, replica).await?,
            Step::Run(round) => self.run_or_copy(round, worker).await?,
            Step::Skip => self.skip().await?,
            Step::Confirm(round) => confirm(partitions, replica, round).await,
            Step::Replace => {
                replace(partitions, replica).await?;
                // The leader stays in the backlog if the next round is due already.
                if replica.serving_epoch().is_some() {
                    find_due(partitions, replica).await?;
                }
            }
            Step::AdoptEarly => adopt_if_confirmed(partitions, replica).await?,
            Step::Discard => discard(partitions, replica).await?,
        }
        Ok(())
    }

    /// Locks the replica's prefixes. Fails unless `step` is still the next step.
    fn lock(&self, step: Step) -> Result<MutexGuard<'a, ()>, ReadError> {
        let busy = self.replica.compaction.busy.try_lock().ok();
        let is_next = self.replica.next_cleaning_step(self.skip_min) == Some(step);
        busy.filter(|_| is_next).ok_or(ReadError::Stopping)
    }

    async fn skip(&mut self) -> Result<(), ReadError> {
        let (partitions, replica) = (self.partitions, self.replica);
        let round_min = replica.log.prefix().round + 2;
        for wait_ms in SKIP_WAITS_MS {
            sleep(Duration::from_millis(wait_ms)).await;
            match copy_from_others(partitions, replica, round_min, Purpose::Skip).await {
                Ok(true) => {
                    let (topic, partition) = (&replica.topic, replica.index);
                    info!(
                        topic,
                        partition, "the cleaner is behind; copied a newer compacted log"
                    );
                    return Ok(());
                }
                Ok(false) if !replica.compaction.is_interrupted() => {}
                Ok(false) | Err(ReadError::NoSpace { .. }) => break,
                Err(error) => return Err(error),
            }
        }
        self.skip_min = replica.view.read().rounds.last_confirmed() + 1;
        Ok(())
    }

    /// Runs the next round. If this replica can't, copies the round's output from another replica.
    async fn run_or_copy(&self, round: u64, worker: Option<Worker>) -> Result<(), ReadError> {
        let (partitions, replica) = (self.partitions, self.replica);
        let ran = self.run(round, worker).await;
        let is_open = replica.view.read().rounds.unconfirmed() == Some(round);
        match ran {
            Ok(false) if !is_open => {}
            // Peers may have purged the entries that a repair needs, and a peer's prefix may need
            // less space.
            Err(
                ReadError::Storage(StorageError::Corrupt { .. })
                | ReadError::Missing { .. }
                | ReadError::OutOfRange { .. }
                | ReadError::NoSpace { .. },
            ) => {}
            ran => return ran.map(drop),
        }
        let _busy = self.lock(Step::Run(round))?;
        // The other replicas may form a majority, and only the leader can confirm the round.
        if is_open && replica.serving_epoch().is_some() {
            confirm(partitions, replica, round).await;
            if let Err(ReadError::Storage(StorageError::Corrupt { index, .. })) = ran
                && let Some((input, _)) = self.input(round).await?
            {
                restart_after(partitions, replica, &input, index).await?;
            }
        }
        let is_copied = copy_from_others(partitions, replica, round, Purpose::Repair).await?;
        if is_copied { Ok(()) } else { ran.map(drop) }
    }

    /// Runs a round and stores the next prefix. Returns `false` if the round's input is not stored.
    async fn run(&self, round: u64, orderer: Option<Worker>) -> Result<bool, ReadError> {
        let (partitions, replica, skip_min) = (self.partitions, self.replica, self.skip_min);
        let Some((input, dirty_bytes)) = self.input(round).await? else {
            return Ok(false);
        };
        let is_next =
            move |it: &Partition| it.next_cleaning_step(skip_min) == Some(Step::Run(round));
        let mut worker = Worker::new(partitions, replica, is_next);
        (worker.turn, worker.keys) = orderer.map(|it| (it.turn, it.keys)).unwrap_or_default();
        worker.keys.take_if(|it| it.range.1 != input.start_offset);
        if worker.turn.is_none() {
            worker
                .wait_for_turn(&replica.compaction, dirty_bytes)
                .await?;
        }
        if skip_min > round + 1 {
            // A replica that can't skip has to finish its rounds, however far the others advance.
            worker.is_needed = Worker::new(partitions, replica, |_| true).is_needed;
        }
        let (_busy, cleaned) = (self.lock(Step::Run(round))?, Arc::clone(replica));
        let ran = partitions.run_blocking(move || run_stored(&cleaned, &input, worker));
        let next = ran.await?;
        debug!(group = %replica.group(), round, bytes = next.bytes, "compacted a log");
        replica.compaction.set_next(Some(Arc::new(next)));
        Ok(true)
    }

    /// Returns the stored input of a round, and the dirty bytes of the log.
    async fn input(&self, round: u64) -> Result<Option<(Round, u64)>, ReadError> {
        for wait_ms in INPUT_WAITS_MS {
            let log = Arc::clone(&self.replica.log);
            let read = move || Ok((log.ordered_round(round)?, log.dirty_bytes()));
            if let (Some(stored), dirty_bytes) = self.partitions.run_blocking(read).await? {
                return Ok(Some((Round::decode(&stored)?, dirty_bytes)));
            }
            sleep(Duration::from_millis(wait_ms)).await;
        }
        Ok(None)
    }
}

/// Runs a round and stores the next prefix. Blocks.
fn run_stored(replica: &Partition, input: &Round, worker: Worker) -> Result<Prefix, ReadError> {
    let (log, prefix) = (&replica.log, replica.log.prefix());
    let job = Job::new(log, &prefix, input, &worker);
    let known = (replica.compaction.estimate(input.order.round)).map(|known| known.prefix);
    let mut estimate = known.filter(|known| known.end.base_offset == input.order.end.base_offset);
    let start_offset = trim_offset(&replica.view, input);
    let ran = background::run(|| job.run(start_offset, &mut estimate));
    // The next replica need not wait for the sync below.
    drop(worker);
    if let Some(prefix) = estimate {
        let stale_at = Instant::now();
        (replica.compaction).set_estimate(Estimate { prefix, stale_at });
    }
    let next = ran?;
    log.store_next_prefix(&next)?;
    crash_after(last_step::COMPLETE);
    Ok(next)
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

/// Replaces the next prefix, which differs from the majority's, with a copy of the majority's.
async fn discard(partitions: &Arc<Partitions>, replica: &Arc<Partition>) -> Result<(), ReadError> {
    let differing = replica.compaction.next();
    copy_from_others(partitions, replica, 0, Purpose::Repair).await?;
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
