//! Sends the commit index again to followers that may have missed it.
//!
//! openraft sends a commit index once. If it is lost with its connection, or the leader is parked
//! before it is sent, a follower would keep the old one until the next write. A parked leader sends
//! it without waking.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_storage::GroupId;
use futures_util::{StreamExt, stream};

use crate::limits::BACKGROUND_WAKES_MAX;
use crate::node::state::NodeInner;
use crate::replication::messages::AppendReply;
use crate::types::ReplicaId;

/// A parked leader repeats a commit notice that has no response after this time.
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
        let is_parked = group.raft.instance.is_parked();
        if is_parked && node.flow.is_stalled(broker) {
            node.resyncs.unacknowledged().insert((id, broker));
        } else if is_parked {
            parked.entry(broker).or_default().push((id, follower));
        } else if group.raft.view().voters.contains(&follower) {
            node.resyncs.unacknowledged().insert((id, broker));
            if !node.flow.disk.times().is_hung() {
                group.raft.resend_commit().await;
            }
        }
    }
    for followers in parked.into_values() {
        let node = node.clone();
        tokio::spawn(async move {
            // A notice can wake the follower.
            let notify = |(group, follower)| notify(&node, group, follower);
            (stream::iter(followers).for_each_concurrent(BACKGROUND_WAKES_MAX, notify)).await;
        });
    }
}

/// Sends the commit notice of a parked leader, and wakes the leader if the follower refuses it.
async fn notify(node: &NodeInner, group: GroupId, follower: ReplicaId) {
    let Some(leader) = node.group(group) else {
        return;
    };
    match leader.parked_notices().send(follower, NOTICE_TIMEOUT).await {
        Some(AppendReply::Stored(_)) => return,
        Some(AppendReply::Conflict(_) | AppendReply::HigherVote(_)) => {
            node.parking.wake_later(group);
        }
        None => {}
    }
    (node.resyncs.unacknowledged()).insert((group, follower.broker));
}
