//! Sends the commit index again to followers that may have missed it.
//!
//! openraft sends each commit index once. The message can be lost with its connection, or the
//! leader can be parked before sending it. The follower would then keep a stale commit index until
//! the next write. A parked leader resends the commit index without waking.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use drave_storage::GroupId;
use futures_util::{StreamExt, stream};
use rand::seq::SliceRandom;

use crate::flow::health::DiskHealth;
use crate::limits::BACKGROUND_WAKES_MAX;
use crate::node::state::NodeInner;
use crate::replication::messages::AppendReply;
use crate::types::ReplicaId;

/// A parked leader resends a commit notice if it gets no response within this time.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends the commit indexes that are due. Each call also repeats the unacknowledged requests,
/// because a starting broker drops the requests for groups that it has not opened yet.
pub(crate) async fn resend_commits(node: &Arc<NodeInner>) {
    let brokers = std::mem::take(&mut *node.resyncs.resynced());
    let mut due = std::mem::take(&mut *node.resyncs.unacknowledged());
    for broker in brokers {
        due.extend(node.open_groups().iter().map(|group| (group.id, broker)));
    }
    let mut parked: BTreeMap<u32, Vec<(GroupId, ReplicaId)>> = BTreeMap::new();
    for (id, broker) in due {
        let Some(group) = node.group(id) else {
            continue;
        };
        let mut followers = group.raft.follower_ends().into_iter().map(|(it, _)| it);
        let Some(follower) = followers.find(|it| it.broker == broker && node.is_replica_alive(*it))
        else {
            continue;
        };
        if node.flow.disk_health(broker).delays_writes() {
            node.resyncs.unacknowledged().insert((id, broker));
        } else if group.raft.instance.is_parked() {
            parked.entry(broker).or_default().push((id, follower));
        } else if group.raft.view().voters.contains(&follower) {
            node.resyncs.unacknowledged().insert((id, broker));
            if node.flow.disk_health(node.replica.broker) != DiskHealth::Hung {
                group.raft.resend_commit().await;
            }
        }
    }
    for (broker, followers) in parked {
        let node = node.clone();
        tokio::spawn(async move {
            let notify = |(group, follower)| notify(&node, group, follower);
            let left = notify_until_unresponsive(followers, notify).await;
            let left = left.into_iter().map(|(group, _)| (group, broker));
            node.resyncs.unacknowledged().extend(left);
        });
    }
}

/// Calls `notify` for each follower until too many calls fail. Returns the skipped followers.
///
/// A starting broker first opens the groups that peers request. Notices for all idle groups would
/// keep it from prioritizing the active groups.
async fn notify_until_unresponsive<T: Copy, F: Future<Output = bool>>(
    mut followers: Vec<T>,
    notify: impl Fn(T) -> F,
) -> Vec<T> {
    // Followers that never respond must not starve the others.
    followers.shuffle(&mut rand::rng());
    let failures = &AtomicUsize::new(0);
    let is_responsive = || failures.load(Ordering::Relaxed) < BACKGROUND_WAKES_MAX;
    let taken = std::iter::from_fn(|| is_responsive().then(|| followers.pop())?);
    let send = |follower| {
        let has_responded = notify(follower);
        async move {
            let has_failed = !has_responded.await;
            failures.fetch_add(has_failed.into(), Ordering::Relaxed);
        }
    };
    // Limit the concurrency, because a notice can wake the follower.
    (stream::iter(taken).for_each_concurrent(BACKGROUND_WAKES_MAX, send)).await;
    followers
}

/// Sends the commit notice of a parked leader, and wakes the leader if the follower refuses it.
/// Returns `false` if the follower has not responded.
async fn notify(node: &NodeInner, group: GroupId, follower: ReplicaId) -> bool {
    let Some(leader) = node.group(group) else {
        return true;
    };
    let reply = match leader.raft.instance.parked_notice() {
        Some(notice) => leader.notify(follower, notice, NOTICE_TIMEOUT).await,
        None => None,
    };
    match reply {
        Some(AppendReply::Stored(_)) => return true,
        Some(AppendReply::Conflict(_) | AppendReply::HigherVote(_)) => {
            node.parking.wake_later(group);
        }
        None => {}
    }
    (node.resyncs.unacknowledged()).insert((group, follower.broker));
    reply.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn commit_index_resends_stop_only_after_many_followers_fail_to_respond() {
        const ALL: usize = 10 * BACKGROUND_WAKES_MAX;
        let left = async |unresponsive: usize| {
            let notify = |follower: usize| async move { follower >= unresponsive };
            let followers = Vec::from_iter(0..ALL);
            notify_until_unresponsive(followers, notify).await.len()
        };
        assert_eq!(left(BACKGROUND_WAKES_MAX - 1).await, 0);
        let sent = ALL - left(ALL).await;
        assert!((BACKGROUND_WAKES_MAX..=2 * BACKGROUND_WAKES_MAX).contains(&sent));
    }
}
