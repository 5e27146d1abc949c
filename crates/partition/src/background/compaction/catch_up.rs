//! Chooses the source of a [`copy`]. A replica needs one when it installs its leader's checkpoint,
//! or when it has lost records that only the other replicas' prefixes still have.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use drave_raft::{GroupId, ReplicaId, SideData, SideDataStep};
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};
use tracing::{error, info, warn};

use super::copy::{CopyEnd, continues, copy, reserve_growth};
use super::mode::is_in_pieces;
use super::peers::{self, Summary};
use super::{room, rounds};
use crate::replica::Partition;
use crate::requests::Partitions;
use crate::state::log::ReadError;

/// A pass yields to the copy for a checkpoint for this long. The leader retries within 1 s.
const YIELD: Duration = Duration::from_secs(3);
/// How long a repair waits for the copies of other partitions.
const PERMIT_WAIT: Duration = Duration::from_secs(5);
/// How long to wait in a reassignment for a replica that is down, and may have the only intact
/// prefix.
const SOURCE_WAIT: Duration = Duration::from_secs(600);

/// Why a replica copies a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// To install the leader's checkpoint at `index`.
    Checkpoint { leader: u32, index: u64 },
    /// The replica has lost the entry at `lost_index`, or else batches of its prefix.
    Repair { lost_index: Option<u64> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Copied,
    /// A later attempt may succeed.
    Postponed,
    /// No other replica can help.
    NoIntactSource,
}

/// What the prefix of a source must have.
struct Need {
    /// It must replace the entries before this index.
    end_index: u64,
    /// The tombstones before this offset may expire, or have been removed from this replica.
    clean_offset: i64,
    /// It must not be trimmed beyond this offset.
    start_offset: i64,
}

impl Need {
    /// Returns `None` if the leader of a checkpoint is not among the `sources`.
    fn of(replica: &Partition, purpose: Purpose, sources: &[Summary]) -> Option<Need> {
        let own = replica.log.prefix();
        let (index, clean_offset, start_offset) = match purpose {
            Purpose::Checkpoint { leader, index } => {
                let status = sources
                    .iter()
                    .find(|it| it.replica.broker == leader)?
                    .status;
                (Some(index), status.clean_offset, status.start_offset)
            }
            Purpose::Repair { lost_index } => {
                (lost_index, own.status.clean_offset, replica.deleted_end().0)
            }
        };
        Some(Need {
            end_index: own.end.index.0.max(index.map_or(0, |it| it + 1)),
            clean_offset: clean_offset.max(own.status.expired_offset),
            start_offset,
        })
    }

    fn is_met_by(&self, source: &Summary) -> bool {
        let status = source.status;
        source.end.index.0 >= self.end_index
            && status.clean_offset >= self.clean_offset.max(status.expired_offset)
            && status.start_offset <= self.start_offset
    }

    /// Whether `source` has the records, and only has to compact them.
    fn is_met_later_by(&self, source: &Summary) -> bool {
        !self.is_met_by(source)
            && source.log_end >= self.end_index
            && source.status.start_offset <= self.start_offset
    }
}

/// Replaces the prefix with another replica's. The caller holds the replica's compaction lock.
///
/// An incomplete prefix is accepted only if no replica has an intact one. The missing records are
/// then lost, but the remaining records must still be replicated.
pub(super) async fn copy_from_others(
    partitions: &Partitions,
    replica: &Arc<Partition>,
    purpose: Purpose,
) -> Result<Outcome, ReadError> {
    let (leader, wait) = match purpose {
        Purpose::Checkpoint { leader, .. } => (Some(leader), Duration::MAX),
        Purpose::Repair { .. } => (None, PERMIT_WAIT),
    };
    let Ok(_permit) = timeout(wait, partitions.cleaning.copy_permit()).await else {
        return Ok(Outcome::Postponed);
    };
    let progress = &replica.compaction;
    let _copying = progress.begin_copy();
    let brokers = other_brokers(partitions, replica, leader);
    let responses = join_all(
        brokers
            .iter()
            .map(|it| peers::summary(partitions, replica, *it)),
    )
    .await;
    let mut sources: Vec<Summary> = responses.into_iter().flatten().collect();
    let Some(need) = Need::of(replica, purpose, &sources) else {
        return Ok(Outcome::Postponed);
    };
    let is_any_absent = sources.len() < brokers.len();
    let is_any_compacting = sources.iter().any(|it| need.is_met_later_by(it));
    sources.retain(|it| need.is_met_by(it));
    let origin = replica.log.prefix().origin;
    sources.sort_by_key(|source| !origin.is_some_and(|it| continues(&it, source)));
    for source in &sources {
        let broker = source.replica.broker;
        if progress.is_incomplete_source(broker) {
            continue;
        }
        match copy(partitions, replica, *source, false).await? {
            CopyEnd::Complete => return Ok(finish(replica, broker)),
            CopyEnd::Interrupted => return Ok(Outcome::Postponed),
            CopyEnd::SourceIncomplete => {
                error!(
                    topic = replica.topic,
                    partition = replica.index,
                    broker,
                    "the compacted log on another broker lacks records; trying the other replicas"
                );
                progress.add_incomplete_source(broker);
            }
        }
    }
    let is_prefix_lost = purpose == Purpose::Repair { lost_index: None };
    if sources.is_empty() && !is_prefix_lost {
        return Ok(Outcome::Postponed);
    }
    // A replica that is down may never return, but only a reassignment can't wait for it.
    let waits_for_absent = is_any_absent
        && (!is_reassigned(partitions, replica)
            || progress.without_source_for(Instant::now()) < SOURCE_WAIT);
    if waits_for_absent || is_any_compacting {
        return Ok(Outcome::Postponed);
    }
    match sources.first().filter(|_| !is_prefix_lost) {
        Some(source) => copy_incomplete(partitions, replica, *source).await,
        None => {
            progress.forget_sources();
            Ok(Outcome::NoIntactSource)
        }
    }
}

async fn copy_incomplete(
    partitions: &Partitions,
    replica: &Arc<Partition>,
    source: Summary,
) -> Result<Outcome, ReadError> {
    if copy(partitions, replica, source, true).await? != CopyEnd::Complete {
        return Ok(Outcome::Postponed);
    }
    let broker = source.replica.broker;
    error!(
        topic = replica.topic,
        partition = replica.index,
        broker,
        end_offset = source.end.base_offset.0,
        "no replica has an intact compacted log; copied one that lacks records"
    );
    Ok(finish(replica, broker))
}

fn finish(replica: &Partition, broker: u32) -> Outcome {
    replica.compaction.forget_sources();
    info!(
        topic = replica.topic,
        partition = replica.index,
        broker,
        "copied the compacted log of another replica"
    );
    Outcome::Copied
}

fn is_reassigned(partitions: &Partitions, replica: &Partition) -> bool {
    let registry = partitions.registry();
    let topic = registry.by_name(&replica.topic);
    let slot = topic.and_then(|topic| topic.partition(replica.index));
    slot.is_some_and(|slot| slot.is_moving)
}

/// The other brokers with a replica of the partition, the `leader` first. A replica without a log
/// knows no voters, so the placement in the metadata is used too.
pub(super) fn other_brokers(
    partitions: &Partitions,
    replica: &Partition,
    leader: Option<u32>,
) -> Vec<u32> {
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
    let mut brokers = Vec::from_iter(leader);
    for ReplicaId { broker, .. } in voters {
        if broker != partitions.broker() && !brokers.contains(&broker) {
            brokers.push(broker);
        }
    }
    brokers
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
            let lacks_space = matches!(copied, Err(ReadError::NoSpace { .. }));
            replica
                .compaction
                .lacks_space_for_copy
                .store(lacks_space, Ordering::Relaxed);
            match copied {
                Ok(has_prefix) => return has_prefix,
                Err(ReadError::Stopping) => {}
                Err(ReadError::NoSpace { bytes }) => room::postpone(&partitions, &replica, bytes),
                Err(error) => warn!(%group, %error, "can't copy the leader's compacted log"),
            }
            false
        })
    }
}

/// Returns whether the replica has the prefix that the leader's checkpoint at `index` needs.
async fn copy_for_checkpoint(
    partitions: &Partitions,
    replica: &Arc<Partition>,
    leader: u32,
    index: u64,
) -> Result<bool, ReadError> {
    if replica.log.has_prefix_to(index) {
        return Ok(true);
    } else if replica.compaction.is_copying.load(Ordering::SeqCst) {
        return Ok(false);
    }
    let is_in_pieces = is_in_pieces(partitions, replica);
    if is_in_pieces {
        let Some(leaders) = peers::summary(partitions, replica, leader).await else {
            return Ok(false);
        };
        // The leader has purged beyond its prefix, so all records of that prefix are deleted.
        if leaders.end.index.0 <= index {
            return Ok(true);
        }
        // Without the space, the replica's own pass must go on, because it frees some.
        drop(reserve_growth(partitions, replica, &leaders)?);
    }
    let busy = replica.compaction.try_lock();
    let has_prefix = match &busy {
        Err(_) => Ok(false),
        Ok(_) if is_in_pieces => {
            let copied =
                copy_from_others(partitions, replica, Purpose::Checkpoint { leader, index });
            copied.await.map(|it| it == Outcome::Copied)
        }
        // Feature level 16 may have been finalized before the lock was taken.
        Ok(_) if replica.log.prefix().is_in_pieces() => Ok(false),
        Ok(_) => rounds::copy_from(partitions, replica, leader).await,
    };
    if matches!(has_prefix, Ok(false)) {
        // This ends a running pass, and keeps the next one from discarding an unfinished copy.
        replica.compaction.pause_until(Instant::now() + YIELD);
    }
    has_prefix
}
