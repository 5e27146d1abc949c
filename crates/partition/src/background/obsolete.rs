//! Lets a follower with a full disk purge records that its leader no longer has in its Raft log.
//!
//! A deletion or a compaction round reaches a follower as a log entry. A follower with a full disk
//! can't store the preceding entries, so it would never free the data that fills its disk. The
//! follower therefore queries the leader for the records that are *obsolete*:
//!
//! - records before the leader's log start offset, if the follower rejects entries and no
//!   compaction round is open;
//! - records before the follower's log start offset, if the follower lacks the space or input for a
//!   confirmed round;
//! - records that the leader's compacted prefix replaces, if the leader sends a snapshot and the
//!   copy of that prefix fits only after they are purged.
//!
//! In each case, the deletion or the round is committed. A read of purged records fails until the
//! follower has applied the deletion or copied the prefix. If a round needs purged records, the
//! follower copies the round's result instead. `compaction/early_adoption.rs` frees the input of a
//! round that the follower has finished.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use drave_raft::GroupId;
use futures_util::StreamExt;

use super::compaction::peers;
use crate::replica::Partition;
use crate::requests::Partitions;
use crate::state::log::ReadError;

/// Requests to leaders that are in flight at the same time.
const REQUESTS_MAX: usize = 16;

/// Whether a compaction step that failed with `error` calls for [`release_deleted`].
pub(crate) fn releases_deleted(error: &ReadError) -> bool {
    matches!(error, ReadError::NoSpace { .. } | ReadError::Missing { .. })
}

/// Lets the replica purge its deleted records when compaction lacks disk space or input. A
/// confirmed round no longer needs them, because the replica can copy the result instead. If no
/// replica has that result, the round stays pending, and must not block later purges.
pub(crate) fn release_deleted(replica: &Partition) {
    // Read the offset first, so that a round ordered after the check below can't start earlier.
    let start = replica.view.local_start_offset();
    let rounds = replica.view.read().rounds;
    if rounds.unconfirmed().is_none() && rounds.last() > replica.log.prefix().round {
        replica.obsolete.extend_deleted(start);
    }
}

/// Queries the leaders of `followers` for obsolete records. Returns the groups that have new
/// obsolete records.
pub(crate) async fn request_all(
    partitions: Arc<Partitions>,
    followers: Vec<Arc<Partition>>,
) -> Vec<GroupId> {
    let requests: Vec<_> = (followers.into_iter())
        .map(|replica| request(&partitions, replica))
        .collect();
    let responses = futures_util::stream::iter(requests).buffer_unordered(REQUESTS_MAX);
    let groups: Vec<_> = responses.collect().await;
    groups.into_iter().flatten().collect()
}

async fn request(partitions: &Partitions, replica: Arc<Partition>) -> Option<GroupId> {
    let end = deleted_end(partitions, &replica).await?;
    let is_extended = replica.group.refuses_entries() && replica.obsolete.extend_deleted(end);
    is_extended.then(|| replica.group())
}

/// Frees space when the copy of the leader's prefix, which ends at `prefix_end`, lacks `bytes` of
/// disk space. This is safe because the leader's snapshot will replace the local log.
pub(crate) async fn free_space_for_copy(
    partitions: &Partitions,
    replica: &Partition,
    prefix_end: i64,
    bytes: u64,
) {
    let log = Arc::clone(&replica.log);
    let freed = partitions.run_blocking(move || Ok(log.store().size_on_disk()));
    let free = partitions.disk.space().free;
    if freed.await.is_ok_and(|freed| free + freed >= bytes) {
        // The last record stays, so that the log reaches the end of the copy.
        let end = replica.view.high_watermark().min(prefix_end);
        (replica.obsolete.compacted_end).fetch_max(end - 1, Ordering::Relaxed);
    }
}

/// Returns the offset before which the leader has deleted this replica's local records.
async fn deleted_end(partitions: &Partitions, replica: &Partition) -> Option<i64> {
    let leader = partitions.leadership(replica.group())?.leader;
    let start = peers::obsolete_end(partitions, replica, leader.broker).await?;
    Some(start.min(replica.view.high_watermark()))
}

#[cfg(feature = "simulation")]
impl Partitions {
    /// Finds obsolete records as a follower with a full disk would. Simulated disks are never full.
    pub async fn find_obsolete(&self, replica: &Partition) {
        if let Some(end) = deleted_end(self, replica).await {
            replica.obsolete.extend_deleted(end);
        }
    }
}
