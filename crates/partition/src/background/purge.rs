//! Frees the space of deleted records on this broker. Owned by the retention task.
//!
//! A Raft log can only be purged up to a checkpoint. There is one every 16 MiB of the newest
//! 256 MiB of a log, and every 128 MiB before that. The deleted entries after the last usable
//! checkpoint are the replica's *slack*.
//!
//! The total slack of all replicas is limited to a share of the disk, or to 0 while the disk is
//! under pressure. Above the limit, the replicas with the most slack rebuild a checkpoint right
//! before their first retained entry. A rebuild reads all of the slack, so it does not run after
//! every trim.
//!
//! The slack of a compacted log is purged once it is large compared with the prefix, or contains
//! the log's first entry. Tombstones expire only after that: see `compaction/settlement.rs`.
//!
//! Slack of any size is purged once a quarter of its topic's erasure lag has passed. The store
//! keeps that time across restarts: see [`Erasures`].
//!
//! Every replica purges slack that contains an unrepairable entry, because a new replica could not
//! replicate past that entry: see [`crate::state::log::salvage`].

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use drave_raft::{GroupId, Retries};
use drave_storage::Erasures;
use futures_util::StreamExt;
use tokio::task::JoinSet;
use tracing::warn;

use super::obsolete;
use super::purge_inputs::Inputs;
use crate::limits::{
    COMPACTED_SLACK_BYTES_MAX, SLACK_BYTES_MIN, SLACK_DISK_SHARE, SLACK_REPLAY_BYTES_MAX,
};
use crate::replica::Partition;
use crate::requests::Partitions;
use crate::requests::erasure::deletion_mark;
use crate::state::log::ReadError;
use crate::state::log::position::Offset;
use crate::state::log::retained::FirstEntry;
use crate::state::machine::PartitionMachine;

/// Checkpoints that are rebuilt at the same time. Their writes share syncs.
const REBUILDS_MAX: usize = 4;

/// The last purge of a replica.
struct Purged {
    replica: Weak<Partition>,
    inputs: Inputs,
    first: FirstEntry,
    slack_bytes: u64,
    /// Whether the slack is due for erasure, contains a lost entry, or contains the first
    /// entry of a compacted log.
    is_urgent: bool,
    /// Whether the slack is already compacted, and large compared with the prefix.
    is_wasteful: bool,
    /// A checkpoint for `first` was requested. After a failure, the next full check allows another
    /// attempt.
    is_rebuilt: bool,
    /// The log start offset of the last search for a remnant, and whether that search succeeded.
    remnant: Option<(i64, bool)>,
}

/// Purges the replicas of a broker, and limits their slack.
#[derive(Default)]
pub(crate) struct Purger {
    purged: BTreeMap<GroupId, Purged>,
    /// At most one task, which returns the groups that it has rebuilt checkpoints for.
    rebuilding: JoinSet<Vec<GroupId>>,
    /// Local follower replicas that the current full check has found to be refusing entries.
    refusing: Vec<Arc<Partition>>,
    /// At most one task, which returns the groups that have more obsolete records.
    requesting: JoinSet<Vec<GroupId>>,
    /// Some slack has changed since the total was last compared with the limit.
    has_changed: bool,
}

impl Purger {
    /// Purges the log and the index of a replica up to its log start offset or the end of its
    /// compacted prefix. Does nothing if neither offset has advanced, unless `is_full` is set.
    pub(crate) async fn purge(
        &mut self,
        partitions: &Partitions,
        replica: &Arc<Partition>,
        is_full: bool,
    ) -> Result<(), ReadError> {
        let mark = deletion_mark(replica);
        let (group, start) = (replica.group(), replica.view.log_start_offset());
        let outcome = self.purge_log(partitions, replica, is_full).await;
        if outcome.is_err() && replica.log.may_have_slack(start) {
            report_slack(partitions, replica, Some(u64::MAX));
        }
        if let Some(purged) = self.purged.get_mut(&group)
            && purged.inputs.reaches_start()
            && purged
                .remnant
                .is_none_or(|(at, is_known)| at != start || is_full && !is_known)
        {
            let is_known = report_remnant(partitions, replica, purged.first, start).await;
            purged.remnant = Some((start, is_known));
        }
        replica
            .retention
            .reported_mark
            .store(mark, Ordering::Release);
        outcome
    }

    async fn purge_log(
        &mut self,
        partitions: &Partitions,
        replica: &Arc<Partition>,
        is_full: bool,
    ) -> Result<(), ReadError> {
        let group = replica.group();
        let inputs = Inputs::of(partitions, replica);
        if is_full && replica.group.refuses_entries() {
            self.refusing.push(Arc::clone(replica));
        }
        if inputs.start == 0 && inputs.prefix_end.index.0 == 0 && inputs.remaining_end.is_none() {
            if is_full
                && !inputs.is_replaying
                && let Some(erasures) = erasures_of(partitions, replica)
            {
                erasures.set_unpurged(group, None);
                erasures.set_remnant(group, None);
            }
            return Ok(());
        }
        let weak = Arc::downgrade(replica);
        let last = (self.purged.get(&group))
            .filter(|last| last.inputs == inputs && last.replica.ptr_eq(&weak))
            .map(|last| (last.first, last.slack_bytes));
        let is_erasure_due = partitions.erasure.purges.load().contains(&group);
        let becomes_urgent =
            is_erasure_due && self.purged.get(&group).is_some_and(|it| !it.is_urgent);
        if last.is_some() && !is_full && !becomes_urgent {
            return Ok(());
        }
        let unchanged = self.purged.remove(&group).filter(|_| last.is_some());
        let first = match last {
            Some((first, _)) => Some(first),
            None => inputs.first_entry(partitions, replica).await?,
        };
        let prefix = replica.log.prefix();
        if prefix.end != inputs.prefix_end {
            // `first` may be the end of the new prefix, while the former one still has readers.
            report_slack(partitions, replica, Some(prefix.end.index.0));
            return Ok(());
        }
        let slack_end = first.and_then(|it| replica.log.unpurged_end(it));
        match slack_end.max(inputs.remaining_end) {
            // The stored time may belong to a deletion that is not applied again yet.
            None if inputs.is_replaying => {}
            Some(_) if inputs.is_replaying => report_slack(partitions, replica, Some(u64::MAX)),
            end => report_slack(partitions, replica, end),
        }
        let Some(first) = first else { return Ok(()) };
        let is_purging = replica.log.purge_before(first).await;
        let slack_bytes = match last {
            Some((_, slack_bytes)) if !is_purging => slack_bytes,
            _ => {
                let log = Arc::clone(&replica.log);
                let slack_bytes = partitions.run_blocking(move || {
                    if is_purging && inputs.deletes_index() {
                        log.delete_index_before(first)?;
                    }
                    log.slack_bytes(first)
                });
                slack_bytes.await?
            }
        };
        let is_compacted =
            slack_bytes >= SLACK_BYTES_MIN && inputs.start < prefix.end.base_offset.0;
        let prefix_bytes = prefix.bytes_from(Offset(inputs.start));
        let is_large = slack_bytes >= COMPACTED_SLACK_BYTES_MAX.max(prefix_bytes / 4);
        // A pass that is still running would need one rebuild for each piece.
        let is_final = !replica.has_pending_compaction();
        let has_first_entry = prefix.is_in_pieces()
            && prefix.status.completed.number > 0
            && replica.group.purge_boundary().is_none();
        let purged = Purged {
            replica: weak,
            inputs,
            first,
            slack_bytes,
            is_wasteful: is_compacted && is_large && is_final && !leads_lagging_follower(replica),
            is_urgent: has_first_entry && slack_bytes > 0
                || is_erasure_due && slack_bytes > 0
                || inputs.held_from.is_none() && replica.log.has_lost_entry_before(first),
            is_rebuilt: false,
            remnant: unchanged.and_then(|it| it.remnant),
        };
        self.purged.insert(group, purged);
        self.has_changed = true;
        Ok(())
    }

    /// Waits for groups to purge again, which have a new checkpoint, more obsolete records or a new
    /// prefix. Cancelling the wait loses none.
    pub(crate) async fn wait_for_due(&mut self, partitions: &Partitions) -> Vec<GroupId> {
        let finished = tokio::select! {
            biased;
            Some(finished) = self.rebuilding.join_next() => finished,
            Some(finished) = self.requesting.join_next() => finished,
            groups = partitions.cleaning.purges.take() => return Vec::from_iter(groups),
        };
        let due = match finished {
            Ok(groups) => groups,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Vec::new(),
        };
        for group in &due {
            self.purged.remove(group);
        }
        due
    }

    /// Starts requesting the obsolete offsets for the followers that refuse entries.
    pub(crate) fn request_obsolete(&mut self, partitions: &Arc<Partitions>) {
        let followers = std::mem::take(&mut self.refusing);
        if !followers.is_empty() && self.requesting.is_empty() {
            (self.requesting).spawn(obsolete::request_all(Arc::clone(partitions), followers));
        }
    }

    /// Starts to rebuild checkpoints if some slack is urgent, or the total is above the limit.
    pub(crate) fn limit_slack(&mut self, partitions: &Partitions) {
        let disk = &partitions.disk;
        let is_under_pressure = disk.is_under_pressure();
        if !self.rebuilding.is_empty() || !(self.has_changed || is_under_pressure) {
            return;
        }
        (self.purged).retain(|_, purged| purged.replica.strong_count() > 0);
        let limit = if is_under_pressure {
            0
        } else {
            disk.space().total / SLACK_DISK_SHARE
        };
        let waiting = self.purged.values_mut().filter(|it| !it.is_rebuilt);
        let slacks = waiting.map(|it| (it.slack_bytes, it));
        let (urgent, others): (Vec<_>, Vec<_>) = slacks.partition(|(_, it)| it.is_urgent);
        let chosen = if urgent.is_empty() {
            let (wasteful, others) = others.into_iter().partition(|(_, it)| it.is_wasteful);
            let mut chosen = choose(others, limit);
            chosen.extend(choose(wasteful, 0));
            chosen
        } else {
            let urgent = urgent
                .into_iter()
                .map(|(bytes, it)| (bytes.max(SLACK_BYTES_MIN), it));
            choose(urgent.collect(), 0)
        };
        self.has_changed = !chosen.is_empty();
        if chosen.is_empty() {
            return;
        }
        let chosen = chosen.into_iter().map(|purged| {
            purged.is_rebuilt = true;
            (purged.replica.clone(), purged.first)
        });
        let retries = Arc::clone(partitions.raft.retries());
        self.rebuilding
            .spawn(rebuild_all(chosen.collect(), retries));
    }
}

/// Starts or ends the erasure lag of a replica's slack, which ends before the entry at `end`.
fn report_slack(partitions: &Partitions, replica: &Partition, end: Option<u64>) {
    if let Some(erasures) = erasures_of(partitions, replica) {
        erasures.set_unpurged(replica.group(), end);
    }
}

/// Reports the deleted records that a purge up to `first` leaves. Returns `false` if the log is
/// unreadable there, in which case a remnant is assumed.
async fn report_remnant(
    partitions: &Partitions,
    replica: &Partition,
    first: FirstEntry,
    start: i64,
) -> bool {
    if erasures_of(partitions, replica).is_none() {
        return true;
    }
    let log = Arc::clone(&replica.log);
    let found = partitions
        .run_blocking(move || log.remnant_end(first, start))
        .await;
    let is_known = found.is_ok();
    if let Some(erasures) = erasures_of(partitions, replica) {
        let end = found.unwrap_or(Some(start + 1));
        erasures.set_remnant(replica.group(), end.map(i64::cast_unsigned));
    }
    is_known
}

/// Returns `None` for a replica that the manager has removed, and therefore reports itself.
fn erasures_of<'a>(partitions: &'a Partitions, replica: &Partition) -> Option<&'a Erasures> {
    let is_open = !replica.closed.load(Ordering::Acquire);
    partitions.store.erasures().filter(|_| is_open)
}

/// A follower that needs purged entries has to copy the whole prefix.
fn leads_lagging_follower(replica: &Partition) -> bool {
    let status = replica.group.status();
    status.caught_up.len() < status.matched.len()
}

/// Chooses the replicas whose checkpoints to rebuild. If the total slack exceeds `limit`, returns
/// the replicas with the most slack, until 25% of the limit is free.
fn choose<T>(mut slacks: Vec<(u64, T)>, limit: u64) -> Vec<T> {
    let total: u64 = slacks.iter().map(|(bytes, _)| bytes).sum();
    if total <= limit {
        return Vec::new();
    }
    slacks.retain(|(bytes, _)| *bytes >= SLACK_BYTES_MIN);
    slacks.sort_by_key(|(bytes, _)| Reverse(*bytes));
    let mut wanted = (total - limit / 4 * 3).min(SLACK_REPLAY_BYTES_MAX);
    let chosen = slacks.into_iter().map_while(|(bytes, replica)| {
        let is_wanted = wanted > 0;
        wanted = wanted.saturating_sub(bytes);
        is_wanted.then_some(replica)
    });
    chosen.collect()
}

/// Returns the groups whose checkpoint was rebuilt.
async fn rebuild_all(
    chosen: Vec<(Weak<Partition>, FirstEntry)>,
    retries: Arc<Retries>,
) -> Vec<GroupId> {
    let rebuilds: Vec<_> = (chosen.into_iter())
        .map(|(replica, first)| rebuild(replica, first, &retries))
        .collect();
    let rebuilt = futures_util::stream::iter(rebuilds).buffer_unordered(REBUILDS_MAX);
    let rebuilt: Vec<_> = rebuilt.collect().await;
    rebuilt.into_iter().flatten().collect()
}

async fn rebuild(
    replica: Weak<Partition>,
    first: FirstEntry,
    retries: &Retries,
) -> Option<GroupId> {
    let replica = replica.upgrade()?;
    let rebuilt = if replica.log.has_lost_entry_before(first) {
        replica.log.salvage_before(first).await
    } else {
        let machine = PartitionMachine::new(Arc::default());
        replica.log.checkpoint_before(first, machine).await
    };
    let failure = rebuilt
        .as_ref()
        .err()
        .filter(|it| it.kind() != io::ErrorKind::NotFound);
    retries.report(
        "the rebuild of a checkpoint",
        Some(replica.group()),
        &failure.map_or(Ok(()), Err),
    );
    match rebuilt {
        Ok(()) => Some(replica.group()),
        // The log was purged up to a regular checkpoint in the meantime.
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            let (topic, partition) = (&replica.topic, replica.index);
            warn!(topic, partition, %error, "can't rebuild a checkpoint");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn chosen(slacks: &[u64], limit: u64) -> Vec<usize> {
        choose(slacks.iter().copied().zip(0..).collect(), limit)
    }

    #[test]
    fn replicas_with_the_most_reclaimable_space_are_purged_until_well_below_the_limit() {
        let slacks = [2 * MIB, 9 * MIB, MIB, 4 * MIB, SLACK_BYTES_MIN - 1];
        assert!(chosen(&slacks, 17 * MIB).is_empty());
        assert_eq!(chosen(&slacks, 16 * MIB), [1]);
        assert_eq!(chosen(&slacks, 8 * MIB), [1, 3]);
        assert_eq!(chosen(&slacks, 0), [1, 3, 0, 2]);
    }

    #[test]
    fn the_bytes_replayed_in_one_purge_step_are_limited() {
        assert_eq!(chosen(&[SLACK_REPLAY_BYTES_MAX / 2; 5], 0), [0, 1]);
    }
}
