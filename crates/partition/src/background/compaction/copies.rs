//! Copies the compacted prefix of another replica. A replica needs a copy when it installs its
//! leader's checkpoint, or when its own prefix differs from the majority's.

use std::sync::{Arc, Weak};
use std::time::Duration;

use drave_base::limits::PREFIX_WRITE_BYTES;
use drave_base::planted_bugs::{MIX_ROUNDS, crash_after, last_step};
use drave_raft::{GroupId, ReplicaId, SideData, SideDataStep};
use drave_storage::RunRecord;
use tokio::time::Instant;
use tracing::{debug, error, info, warn};

use super::copy_check::{is_only_trimmed, matches_digest};
use super::peers;
use super::postpone::postpone;
use crate::background::obsolete::free_space_for_copy;
use crate::replica::Partition;
use crate::replica::compaction::space::{Allowance, on_disk};
use crate::requests::Partitions;
use crate::state::log::prefix::Prefix;
use crate::state::log::{PartitionLog, ReadError};

/// How long a copy waits for an unreachable replica when all other replicas have a corrupt prefix.
const ABSENT_SOURCE_WAIT: Duration = Duration::from_secs(600);

/// Copies another replica's prefix as the next prefix, or resumes an interrupted copy. The copied
/// prefix is newer than this replica's, and its round is at least `round_min`. `preferred` is tried
/// first. Returns whether the next prefix is complete. The caller holds
/// [`crate::replica::compaction::progress::Progress::busy`].
///
/// A corrupt prefix is accepted only if no other replica has an intact prefix. The missing records
/// are then lost, but the remaining records must still be replicated. An unreachable replica may
/// have the only intact prefix, so it is skipped only in a reassignment, after
/// [`ABSENT_SOURCE_WAIT`].
pub(super) async fn copy_from_others(
    partitions: &Arc<Partitions>,
    replica: &Arc<Partition>,
    preferred: Option<u32>,
    round_min: u64,
) -> Result<bool, ReadError> {
    let round_min = round_min.max(replica.log.prefix().round + 1);
    let (mut corrupt, mut all_responded, mut is_interrupted) = (None, true, false);
    for broker in sources(partitions, replica, preferred) {
        let Some(theirs) = peers::prefix(partitions, replica, broker).await else {
            all_responded = false;
            continue;
        };
        let confirmed = replica.view.read().rounds.digest(theirs.round);
        if theirs.round < round_min || confirmed.is_some_and(|digest| digest != theirs.digest) {
            continue;
        }
        let copy = PrefixCopy {
            partitions,
            replica,
            broker,
            theirs: Arc::new(theirs),
        };
        match copy.run_verified().await? {
            Outcome::Complete => return Ok(true),
            Outcome::Interrupted => is_interrupted = true,
            Outcome::Corrupt => corrupt = corrupt.or(Some(copy)),
        }
    }
    let has_waited = || {
        replica.compaction.corrupt_for(Instant::now()) >= ABSENT_SOURCE_WAIT
            && is_reassigned(partitions, replica)
    };
    match corrupt.filter(|_| !is_interrupted && (all_responded || has_waited())) {
        Some(copy) => copy.run_unverified().await,
        None => Ok(false),
    }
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
        Some(slot) => [slot.replicas.clone(), replica.group.status().voters].concat(),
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
        if !self.transfer().await? {
            return Ok(Outcome::Interrupted);
        }
        if !self.blocking(matches_digest).await? {
            // Request the offset after the transfer, during which the source may trim its prefix.
            let Some(start) = peers::start_offset(self.partitions, replica, broker).await else {
                return Ok(Outcome::Interrupted);
            };
            let is_intact = self.blocking(move |log, copy| is_only_trimmed(log, copy, start));
            if !is_intact.await? {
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
        self.complete().await?;
        Ok(Outcome::Complete)
    }

    async fn run_unverified(&self) -> Result<bool, ReadError> {
        if !self.transfer().await? {
            return Ok(false);
        }
        error!(
            topic = self.replica.topic,
            partition = self.replica.index,
            broker = self.broker,
            end_offset = self.theirs.end.base_offset.0,
            "no replica has an intact compacted log; copied one that lacks records"
        );
        self.complete().await?;
        Ok(true)
    }

    /// Fetches and stores the missing batches. Returns `false` if the transfer was interrupted.
    async fn transfer(&self) -> Result<bool, ReadError> {
        let (partitions, replica) = (self.partitions, self.replica);
        let (broker, round) = (self.broker, self.theirs.round);
        let _turn = partitions.cleaning.copy_permit().await;
        let resumed = self.blocking(PartitionLog::interrupted_copy).await?;
        let mut position = resumed.unwrap_or(0);
        let mut allowance = self.reserve(position as i64).await?;
        if resumed.is_none() {
            replica.compaction.set_next(None);
            self.blocking(PartitionLog::begin_copy).await?;
        }
        debug!(group = %replica.group(), broker, round, position, "copying a compacted log");
        loop {
            let (batches, end) = next_batches(partitions, replica, broker, round, position).await;
            if let Some(last) = batches.last() {
                position = last.position.saturating_add(1);
                allowance.spend(batches.iter().map(|it| it.bytes.len() as u64).sum())?;
                let added = self.blocking(move |log, _| log.add_to_copy(round, batches));
                added.await?;
            }
            match end {
                CopyEnd::NotYet => {}
                CopyEnd::Complete => return Ok(true),
                CopyEnd::Interrupted => return Ok(false),
            }
        }
    }

    /// Reserves the space for the batches from `offset` on that the source has not trimmed.
    async fn reserve(&self, mut offset: i64) -> Result<Allowance<'_>, ReadError> {
        let space = self.partitions.cleaning.space();
        if !space.can_spare(on_disk(self.theirs.retained_bytes(offset))) {
            let start = peers::start_offset(self.partitions, self.replica, self.broker).await;
            offset = offset.max(start.flatten().unwrap_or(0));
        }
        Allowance::reserve(space, self.theirs.retained_bytes(offset))
    }

    /// Installs the copy as the next prefix.
    async fn complete(&self) -> Result<(), ReadError> {
        let stored = self.blocking(|log, copy| {
            log.store_confirmed(copy)?;
            log.store_next_prefix(copy)
        });
        stored.await?;
        (self.replica.compaction).set_next(Some(Arc::clone(&self.theirs)));
        Ok(())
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
enum CopyEnd {
    NotYet,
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
    (batches, CopyEnd::NotYet)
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

/// Copies prefixes for the replicas of this broker that start from a checkpoint of their leader.
pub(crate) struct PrefixCopies(pub Weak<Partitions>);

impl PrefixCopies {
    fn find(&self, group: GroupId) -> Option<(Arc<Partitions>, Arc<Partition>)> {
        let partitions = self.0.upgrade()?;
        let registry = partitions.registry();
        let slots = registry.topics().flat_map(|topic| &topic.partitions);
        let found = slots
            .filter(|slot| slot.group == group)
            .find_map(|slot| slot.replica());
        Some((partitions, found?))
    }
}

impl SideData for PrefixCopies {
    fn copy(&self, group: GroupId, leader: ReplicaId, index: u64) -> SideDataStep<bool> {
        let found = self.find(group);
        Box::pin(async move {
            // The replica may not be open to requests yet, or busy with a round.
            let Some((partitions, replica)) = found else {
                return false;
            };
            if replica.log.has_prefix_to(index) {
                return true;
            }
            let Some(theirs) = peers::prefix(&partitions, &replica, leader.broker).await else {
                return false;
            };
            // The leader has no newer prefix, so it purged the entries after this prefix only
            // because their records were deleted.
            if theirs.round <= replica.log.prefix().round {
                return true;
            }
            let Ok(_busy) = replica.compaction.busy.try_lock() else {
                return false;
            };
            let copied = copy_from_others(&partitions, &replica, Some(leader.broker), theirs.round);
            match copied.await {
                Ok(is_copied) => return is_copied,
                Err(ReadError::NoSpace { bytes }) => {
                    postpone(&partitions, &replica, bytes);
                    let end = theirs.end.base_offset.0;
                    free_space_for_copy(&partitions, &replica, end, bytes).await;
                }
                Err(error) => warn!(%group, %error, "can't copy the leader's compacted log"),
            }
            false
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
