//! Lets a follower with a full disk purge records that its leader has deleted.
//!
//! A deletion reaches a follower as a log entry. A follower with a full disk can't store the
//! preceding entries, so it would never free the data that fills its disk. It therefore queries the
//! leader's log start offset. The records before that offset are *obsolete*: their deletion is
//! committed. A read of purged records fails until the follower has applied the deletion.

use std::sync::Arc;

use drave_raft::GroupId;
use futures_util::StreamExt;

use super::compaction::peers;
use crate::replica::Partition;
use crate::requests::Partitions;

/// Requests to leaders that are in flight at the same time.
const REQUESTS_MAX: usize = 16;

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

/// Returns the offset before which the leader has deleted this replica's local records.
async fn deleted_end(partitions: &Partitions, replica: &Partition) -> Option<i64> {
    let leader = partitions.leadership(replica.group())?.leader;
    let start = peers::obsolete_end(partitions, replica, leader.broker).await?;
    Some(start.min(replica.view.high_watermark()))
}

#[cfg(feature = "simulation")]
impl Partitions {
    /// Finds obsolete records as a follower with a full disk would, however much space is free.
    pub async fn find_obsolete(&self, replica: &Partition) {
        if let Some(end) = deleted_end(self, replica).await {
            replica.obsolete.extend_deleted(end);
        }
    }
}
