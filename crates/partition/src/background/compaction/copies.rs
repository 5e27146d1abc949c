//! Copies the compacted prefix of another replica. A replica needs a copy when it installs its
//! leader's checkpoint, when it skips rounds, or when its own prefix differs from the majority's.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use drave_base::planted_bugs::{MIX_ROUNDS, crash_after, last_step};
use drave_raft::{GroupId, ReplicaId, SideData, SideDataStep};
use drave_storage::{RunRecord, Unpoisoned};
use futures_util::future::{join, join_all};
use tokio::time::{Instant, timeout};
use tracing::{debug, error, info, warn};

use super::copy_check::CopyCheck;
use super::handover::{ABSENT_SOURCE_WAIT, needs_old_replicas};
use super::peers;
use super::postpone::postpone;
use crate::background::obsolete::free_space_for_copy;
use crate::limits::PREFIX_WRITE_BYTES;
use crate::replica::Partition;
use crate::replica::compaction::space::{Allowance, on_disk};
use crate::requests::Partitions;
use crate::state::log::prefix::Prefix;
use crate::state::log::{PartitionLog, ReadError};

/// A long copy renews its loans on all replicas at this interval, since any of them may become the
/// leader or the next source.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// A round yields to the copy for a checkpoint for this long. The leader retries within 1 s.
const YIELD: Duration = Duration::from_secs(3);

/// How long a copy waits for other copies, unless a checkpoint needs it.
const PERMIT_WAIT: Duration = Duration::from_secs(5);

/// Why a replica copies a prefix.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// To install the checkpoint of this leader, which is also the first source.
    Checkpoint(u32),
    /// The replica can't compute the majority's result.
    Repair,
    /// The replica could run its rounds instead, so it accepts no corrupt prefix.
    Skip,
}

/// Copies another replica's prefix as the next prefix, or resumes an interrupted copy. The copied
/// prefix is newer than this replica's, and its round is at least `round_min`. Returns
/// whether the next prefix is complete. The caller holds
/// [`crate::replica::compaction::progress::Progress::busy`].
///
/// A corrupt prefix is accepted only if no other replica has an intact prefix. The missing records
/// are then lost, but the remaining records must still be replicated. An unreachable replica may
/// have the only intact prefix, so it is skipped only in a reassignment, after
/// [`ABSENT_SOURCE_WAIT`].
pub(super) async fn copy_from_others(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    round_min: u64,
    purpose: Purpose,
) -> Result<bool, ReadError> {
    let (preferred, wait) = match purpose {
        Purpose::Checkpoint(leader) => (Some(leader), Duration::MAX),
        Purpose::Repair | Purpose::Skip => (None, PERMIT_WAIT),
    };
    // A prefix that was chosen before this wait might be replaced by its end.
    let Ok(_permit) = timeout(wait, partitions.cleaning.copy_permit()).await else {
        return Ok(false);
    };
    let round_min = round_min.max(replica.log.prefix().round + 1);
    let stored = stored_copy(partitions, replica).await?;
    let resumed = stored.map(|it| it.round).filter(|it| *it >= round_min);
    let offer =
        |it| async move { Some((it, peers::prefix(partitions, replica, it, resumed).await?)) };
    let offers = join_all(
        sources(partitions, replica, preferred)
            .into_iter()
            .map(offer),
    )
    .await;
    let all_responded = offers.iter().all(Option::is_some);
    let mut offers: Vec<_> = offers.into_iter().flatten().collect();
    offers.sort_by_key(|(_, theirs)| Some(theirs.round) != resumed);
    let (mut corrupt, mut interrupted, began_at) = (None, None, Instant::now());
    for (broker, theirs) in offers {
        let rounds = replica.view.read().rounds;
        // A replica that is still catching up could not use a later round's prefix yet.
        let may_skip = theirs.round <= rounds.last();
        if theirs.round < round_min
            || rounds.digest(theirs.round).is_some_and(|it| it != theirs.digest)
            || (purpose == Purpose::Skip && !may_skip)
            // A copy of another round would delete the interrupted one.
            || interrupted.is_some_and(|round| round != theirs.round)
        {
            continue;
        }
        let copy = PrefixCopy {
            partitions,
            replica,
            broker,
            theirs: Arc::new(theirs),
            began_at,
        };
        match copy.run_verified().await? {
            Outcome::Complete => return Ok(true),
            Outcome::Interrupted => interrupted = Some(copy.theirs.round),
            Outcome::Corrupt => corrupt = corrupt.or(Some(copy)),
        }
    }
    let has_waited = || {
        replica.compaction.corrupt_for(Instant::now()) >= ABSENT_SOURCE_WAIT
            && is_reassigned(partitions, replica)
    };
    match corrupt.filter(|_| purpose != Purpose::Skip && interrupted.is_none()) {
        Some(copy) if all_responded || has_waited() => copy.run_unverified().await,
        _ => Ok(false),
    }
}

async fn stored_copy(
    partitions: &Partitions,
    replica: &Partition,
) -> Result<Option<Prefix>, ReadError> {
    let log = Arc::clone(&replica.log);
    partitions.run_blocking(move || log.stored_copy()).await
}

fn is_reassigned(partitions: &Partitions, replica: &Partition) -> bool {
    let registry = partitions.registry();
    let topic = registry.by_name(&replica.topic);
    (topic.and_then(|topic| topic.partition(replica.index))).is_some_and(|slot| slot.is_moving)
}

/// Other brokers with a replica of the partition. A replica without a log knows no voters, so the
/// placement in the metadata is used too.
fn sources(partitions: &Partitions, replica: &Partition, preferred: Option<u32>) -> Vec<u32> {
    let registry = partitions.registry();
    let topic = registry.by_name(&replica.topic);
    let slot = topic.and_then(|topic| topic.partition(replica.index));
    let voters = match slot.filter(|slot| slot.group == replica.group()) {
        Some(slot) if !slot.is_moving => slot.replicas.clone(),
        Some(slot) => [
            &slot.replicas[..],
            &replica.group.status().voters,
            &slot.leaving,
        ]
        .concat(),
        None => replica.group.status().voters,
    };
    let mut brokers = Vec::from_iter(preferred);
    for ReplicaId { broker, .. } in voters {
        if broker != partitions.broker() && !brokers.contains(&broker) {
            brokers.push(broker);
        }
    }
    brokers
}

enum Outcome {
    Complete,
    Interrupted,
    /// The source's prefix has missing batches.
    Corrupt,
}

/// A copy of one broker's prefix.
struct PrefixCopy<'a> {
    partitions: &'a Arc<Partitions>,
    replica: &'a Arc<Partition>,
    broker: u32,
    theirs: Arc<Prefix>,
    began_at: Instant,
}

impl PrefixCopy<'_> {
    async fn run_verified(&self) -> Result<Outcome, ReadError> {
        let (replica, broker, round) = (self.replica, self.broker, self.theirs.round);
        let is_same = |next: Arc<Prefix>| (next.round, next.digest) == (round, self.theirs.digest);
        if replica.compaction.next().is_some_and(is_same) {
            self.blocking(PartitionLog::store_confirmed).await?;
            return Ok(Outcome::Complete);
        }
        if replica.compaction.is_corrupt_source(broker, round) {
            return Ok(Outcome::Corrupt);
        }
        let is_resumed = self
            .blocking(PartitionLog::interrupted_copy)
            .await?
            .is_some();
        let Some(check) = self.transfer().await? else {
            return Ok(Outcome::Interrupted);
        };
        if !check.matches_digest(&self.theirs) {
            // Request the offset after the transfer, during which the source may trim its prefix.
            let Some(start) = peers::start_offset(self.partitions, replica, broker).await else {
                return Ok(Outcome::Interrupted);
            };
            if !check.is_only_trimmed(&self.theirs, start) {
                self.blocking(|log, _| log.discard_copy()).await?;
                if is_resumed {
                    // A resumed copy may include another broker's batches, so just retry.
                    return Ok(Outcome::Interrupted);
                }
                error!(
                    topic = replica.topic,
                    partition = replica.index,
                    broker,
                    round,
                    "the compacted log on another broker lacks records; discarding the copy"
                );
                replica.compaction.add_corrupt_source(broker, round);
                return Ok(Outcome::Corrupt);
            }
        }
        self.complete().await
    }

    async fn run_unverified(&self) -> Result<bool, ReadError> {
        if self.transfer().await?.is_none() {
            return Ok(false);
        }
        error!(
            topic = self.replica.topic,
            partition = self.replica.index,
            broker = self.broker,
            end_offset = self.theirs.end.base_offset.0,
            "no replica has an intact compacted log; copied one that lacks records"
        );
        self.complete().await.map(|_| true)
    }

    /// Fetches and stores the missing batches. Returns `None` if the transfer was interrupted.
    async fn transfer(&self) -> Result<Option<CopyCheck>, ReadError> {
        let (partitions, replica) = (self.partitions, self.replica);
        let (broker, round) = (self.broker, self.theirs.round);
        let resumed = self.blocking(PartitionLog::interrupted_copy).await?;
        let position = resumed.unwrap_or(0);
        let mut allowance = self.reserve(position as i64).await?;
        debug!(group = %replica.group(), broker, round, position, "copying a compacted log");
        let is_long = resumed.is_none() && self.theirs.bytes > PREFIX_WRITE_BYTES as u64;
        // The loans begin before any local write, because the next round replaces the prefix.
        let mut renewed_at = (!is_long).then(Instant::now);
        self.renew_loans(&mut renewed_at).await?;
        let fetch = |position| next_batches(partitions, replica, broker, round, position);
        let (mut batches, mut next) = fetch(position).await;
        let mut check = match (resumed, next) {
            (_, CopyEnd::Interrupted) if batches.is_empty() => return Ok(None),
            (Some(_), _) => self.check_stored(&mut renewed_at).await?,
            (None, _) => {
                replica.compaction.set_next(None);
                self.blocking(PartitionLog::begin_copy).await?;
                CopyCheck::new()
            }
        };
        while !batches.is_empty() {
            allowance.spend(batches.iter().map(|it| it.bytes.len() as u64).sum())?;
            let stored = self.blocking(move |log, copy| {
                log.add_to_copy(round, batches.clone())?;
                check.add(copy, &batches);
                Ok(check)
            });
            let fetched = async move {
                match next {
                    CopyEnd::ContinuesAt(position) => fetch(position).await,
                    end => (Vec::new(), end),
                }
            };
            let (stored, fetched) = join(stored, fetched).await;
            (check, (batches, next)) = (stored?, fetched);
            self.renew_loans(&mut renewed_at).await?;
        }
        Ok(matches!(next, CopyEnd::Complete).then_some(check))
    }

    /// Reads the batches that an interrupted transfer has stored.
    async fn check_stored(&self, renewed_at: &mut Option<Instant>) -> Result<CopyCheck, ReadError> {
        let (mut check, mut next) = (CopyCheck::new(), Some(0));
        while let Some(position) = next {
            let read = self.blocking(move |log, copy| {
                let batches = (log.store()).read_run(copy.round, position, PREFIX_WRITE_BYTES)?;
                check.add(copy, &batches);
                Ok((check, batches.last().map(|last| last.position + 1)))
            });
            (check, next) = read.await?;
            self.renew_loans(renewed_at).await?;
        }
        Ok(check)
    }

    /// Called after each piece of work, so that only a copy that makes progress keeps its loans.
    /// Fails if the replica was removed.
    async fn renew_loans(&self, renewed_at: &mut Option<Instant>) -> Result<(), ReadError> {
        let (partitions, replica, round) = (self.partitions, self.replica, self.theirs.round);
        if replica.closed.load(Ordering::Acquire) {
            return Err(ReadError::Stopping);
        } else if renewed_at.is_none_or(|at| at.elapsed() >= RENEWAL_INTERVAL) {
            let renew = |broker| peers::renew(partitions, replica, broker, round);
            join_all(self.lenders().map(renew)).await;
            *renewed_at = Some(Instant::now());
        }
        Ok(())
    }

    fn lenders(&self) -> impl Iterator<Item = u32> + use<> {
        sources(self.partitions, self.replica, Some(self.broker)).into_iter()
    }

    /// Reserves the space for the batches from `offset` on that the source has not trimmed.
    async fn reserve(&self, mut offset: i64) -> Result<Allowance<'_>, ReadError> {
        let space = self.partitions.cleaning.space();
        if !space.can_spare(on_disk(self.theirs.retained_bytes(offset))) {
            let start = peers::start_offset(self.partitions, self.replica, self.broker).await;
            offset = offset.max(start.unwrap_or(0));
        }
        Allowance::reserve(space, self.theirs.retained_bytes(offset))
    }

    /// Installs the copy as the next prefix.
    async fn complete(&self) -> Result<Outcome, ReadError> {
        let stored = self.blocking(|log, copy| {
            log.store_confirmed(copy)?;
            log.store_next_prefix(copy)
        });
        stored.await?;
        (self.replica.compaction).set_next(Some(Arc::clone(&self.theirs)));
        self.replica.compaction.lag.lock().unpoisoned().copy_time = self.began_at.elapsed();
        let report = |it| peers::copied(self.partitions, self.replica, it, self.theirs.round);
        join_all(self.lenders().map(report)).await;
        Ok(Outcome::Complete)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&PartitionLog, &Prefix) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let (log, theirs) = (Arc::clone(&self.replica.log), Arc::clone(&self.theirs));
        let done = self.partitions.run_blocking(move || work(&log, &theirs));
        done.await
    }
}

/// The state of a copy after the batches received so far.
#[derive(Clone, Copy)]
enum CopyEnd {
    ContinuesAt(u64),
    Complete,
    Interrupted,
}

/// Requests as many batches as fit into one write.
async fn next_batches(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    broker: u32,
    round: u64,
    mut position: u64,
) -> (Vec<RunRecord>, CopyEnd) {
    let (mut batches, mut bytes) = (Vec::new(), 0);
    while bytes < PREFIX_WRITE_BYTES {
        let Some(more) = peers::batches(partitions, replica, broker, round, position).await else {
            return (batches, CopyEnd::Interrupted);
        };
        let Some(last) = more.last() else {
            return (batches, CopyEnd::Complete);
        };
        position = last.position.saturating_add(1);
        bytes += more.iter().map(|batch| batch.bytes.len()).sum::<usize>();
        batches.extend(more);
    }
    (batches, CopyEnd::ContinuesAt(position))
}

/// Switches readers to the next prefix. The caller holds
/// [`crate::replica::compaction::progress::Progress::busy`].
pub(super) async fn replace(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
) -> Result<(), ReadError> {
    if let Some(next) = replica.compaction.next() {
        // Registered before the replacement, so that no purge removes entries that its readers
        // need.
        replica.compaction.add_former(replica.log.prefix());
        crash_after(last_step::CONFIRMED);
        let log = Arc::clone(&replica.log);
        let mixes = MIX_ROUNDS.is_planted() && partitions.broker() == 1;
        let replaced = partitions.run_blocking(move || {
            if mixes {
                log.mix_rounds(&next)?;
            }
            log.replace_prefix(next)
        });
        replaced.await?;
        crash_after(last_step::REPLACED);
        replica.compaction.set_next(None);
    }
    Ok(())
}

/// Deletes the replaced prefixes that have no readers and no borrowers.
pub(super) fn delete_former(replica: &Partition) {
    for former in replica.compaction.take_unread() {
        replica.log.delete_prefix(&former);
        crash_after(last_step::DELETED);
    }
}

/// Copies prefixes for the replicas of this broker that start from a checkpoint of their leader.
pub(crate) struct PrefixCopies(pub Weak<Partitions>);

impl PrefixCopies {
    fn find(&self, group: GroupId) -> Option<(Arc<Partitions>, Arc<Partition>)> {
        let partitions = self.0.upgrade()?;
        let found = partitions.registry().slot_of(group)?.1.replica();
        Some((partitions, found?))
    }
}

impl SideData for PrefixCopies {
    fn copy(&self, group: GroupId, leader: ReplicaId, index: u64) -> SideDataStep<bool> {
        let found = self.find(group);
        Box::pin(async move {
            // The replica may not be open to requests yet.
            let Some((partitions, replica)) = found else {
                return false;
            };
            let copied = copy_for_checkpoint(&partitions, &replica, leader.broker, index).await;
            let failed = |error: &_| warn!(%group, %error, "can't copy the leader's compacted log");
            copied.inspect_err(failed).unwrap_or(false)
        })
    }

    fn adopt(&self, group: GroupId) -> SideDataStep<()> {
        let found = self.find(group);
        Box::pin(async move {
            let Some((partitions, replica)) = found else {
                return;
            };
            match adopt(&partitions, &replica).await {
                Ok(true) => info!(%group, "copied the compacted log of the leader"),
                Ok(false) => {}
                Err(error) => warn!(%group, %error, "can't install the copied compacted log yet"),
            }
        })
    }

    fn needs_old_replicas(
        &self,
        group: GroupId,
        remaining: Vec<u32>,
        wait: Option<u64>,
    ) -> SideDataStep<bool> {
        let found = self.find(group);
        Box::pin(async move {
            // The replica may not be open to requests yet.
            let Some((partitions, replica)) = found else {
                return true;
            };
            let mut others = sources(&partitions, &replica, None);
            others.retain(|it| !remaining.contains(it));
            others.extend(remaining.iter().filter(|it| **it != partitions.broker()));
            needs_old_replicas(&partitions, &replica, others, &remaining, wait).await
        })
    }
}

/// Returns whether the replica has the prefix that the leader's checkpoint at `index` needs.
async fn copy_for_checkpoint(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    leader: u32,
    index: u64,
) -> Result<bool, ReadError> {
    if replica.log.has_prefix_to(index) {
        return Ok(true);
    }
    let Ok(_busy) = replica.compaction.busy.try_lock() else {
        replica.compaction.pause_until(Instant::now() + YIELD);
        return Ok(false);
    };
    // Any confirmed prefix that reaches the checkpoint will do, even if the leader has a newer one.
    let stored = (stored_copy(partitions, replica).await?).filter(|it| it.end.index.0 > index);
    if stored.is_some() && replica.compaction.next().as_deref() == stored.as_ref() {
        return Ok(true);
    }
    let resumed = stored.map(|it| it.round);
    let Some(theirs) = peers::prefix(partitions, replica, leader, resumed).await else {
        return Ok(false);
    };
    // The leader has no newer prefix, so it purged the entries after this prefix only because their
    // records were deleted.
    if theirs.round <= replica.log.prefix().round {
        return Ok(true);
    }
    let copied = copy_from_others(
        partitions,
        replica,
        theirs.round,
        Purpose::Checkpoint(leader),
    );
    match copied.await {
        Err(ReadError::NoSpace { bytes }) => {
            postpone(partitions, replica, bytes);
            free_space_for_copy(partitions, replica, theirs.end.base_offset.0, bytes).await;
            Ok(false)
        }
        Ok(true) => Ok(true),
        Err(ReadError::Stopping) => Ok(false),
        incomplete => {
            // A round would delete the partial copy.
            replica.compaction.pause_until(Instant::now() + YIELD);
            incomplete
        }
    }
}

/// Adopts the next prefix if an installed checkpoint needs it. Returns whether it was adopted.
async fn adopt(partitions: &Arc<Partitions>, replica: &Arc<Partition>) -> Result<bool, ReadError> {
    if !peers::has_to_adopt(partitions, replica).await? {
        return Ok(false);
    }
    // No round runs while there is a next prefix.
    let _busy = replica.compaction.busy.lock().await;
    let is_needed = peers::has_to_adopt(partitions, replica).await?;
    if is_needed {
        replace(partitions, replica).await?;
    }
    Ok(is_needed)
}
