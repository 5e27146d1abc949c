//! Watches lagging followers: restarts their stalled replication, and keeps them from blocking a
//! purge (`crate::openraft::network::streams`).
//!
//! openraft's heartbeats are disabled (see `crate::node::election_schedule`), so a stream that has
//! lost an append stalls until the next write or the append's timeout. One task per node therefore
//! looks for live replicas that lag and make no progress. Their leader writes a blank entry, which
//! restarts replication to every replica.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use drave_storage::{GroupId, Unpoisoned};
use futures_util::future::join_all;
use tokio::time::Instant;
use tracing::{debug, info};

use crate::limits::NUDGES_PER_ROUND_MAX;
use crate::log::activity::Selection;
use crate::node::state::NodeInner;
use crate::openraft::commit_resends::resend_commits;
use crate::planted_bugs;
use crate::replica::inner::ReplicaInner;
use crate::types::ReplicaId;

/// Interval between checks. A lagging replica that makes no progress between two checks has
/// stalled.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for writing a blank entry.
const BLANK_TIMEOUT: Duration = Duration::from_secs(2);

/// Restarts stalled replication of the groups led here, for as long as the node runs.
pub(crate) async fn run_nudges(node: Arc<NodeInner>) {
    let mut before: HashMap<GroupId, u64> = HashMap::new();
    let mut marks: HashMap<GroupId, Marks> = HashMap::new();
    // Groups with a lagging follower. They stay in the set while this node briefly does not serve
    // them.
    let mut incomplete = HashSet::new();
    let mut sweep_at = Instant::now();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        resend_commits(&node).await;
        let mut behind = HashMap::new();
        let mut stalled = Vec::new();
        let mut groups = if Instant::now() >= sweep_at {
            sweep_at = Instant::now() + node.sweep_interval();
            Selection::All
        } else {
            node.activity.groups()
        };
        incomplete.retain(|group| node.group(*group).is_some());
        let last_marks = std::mem::take(&mut marks);
        groups.add(incomplete.iter().copied());
        for group in node.led_groups(&groups) {
            if group.raft.slowest_follower(|_| true).is_none() {
                incomplete.remove(&group.id);
                group.overtaken.lock().unpoisoned().clear();
                continue;
            }
            // A follower counts as lagging even if it is down.
            incomplete.insert(group.id);
            let last = last_marks.get(&group.id).copied();
            marks.insert(group.id, unblock_purge(&node, &group, last));
            let is_alive = |replica| node.is_replica_alive(replica);
            let Some(position) = group.raft.slowest_follower(is_alive) else {
                continue;
            };
            if group.raft.instance.is_parked() {
                if (group.raft.slowest_follower(|it| group.can_store(it))).is_some() {
                    node.parking.wake_later(group.id);
                }
                continue;
            }
            let could_move = |it| is_alive(it) && !is_held_back(&node, group.id, it);
            if before.get(&group.id) == Some(&position)
                && group.raft.slowest_follower(could_move) == Some(position)
            {
                stalled.push(group);
            } else {
                behind.insert(group.id, position);
            }
        }
        before = behind;
        stalled.truncate(NUDGES_PER_ROUND_MAX);
        // Run concurrently, so that groups that wait for a quorum do not delay the others.
        join_all(stalled.into_iter().map(nudge)).await;
    }
}

/// Whether flow control or a slow disk explains why a replica makes no progress.
fn is_held_back(node: &NodeInner, group: GroupId, replica: ReplicaId) -> bool {
    let (flow, broker) = (&node.flow, replica.broker);
    broker == node.replica.broker
        || flow.peer(broker).has_waiters()
        || flow.throttles.has_waiters((group, broker))
        || flow.latency_of(broker) > CHECK_INTERVAL / 2
}

/// The state of a leader's log in one round.
#[derive(Clone, Copy)]
struct Marks {
    /// The index after the last entry that is to be purged.
    purge_end: u64,
    applied: Option<u64>,
}

/// Interrupts the replication streams that block a purge. A live follower first gets one round to
/// fetch the entries.
fn unblock_purge(node: &NodeInner, group: &ReplicaInner, last: Option<Marks>) -> Marks {
    let (purge, ends) = (group.raft.postponed_purge(), group.raft.follower_ends());
    let is_overdue = last.is_some_and(|last| purge.start < last.purge_end)
        && !planted_bugs::POSTPONE_PURGES.is_planted();
    // A follower that has passed the previous round's purge boundary is interrupted only if no
    // follower before that boundary blocks the purge.
    let blocks = |boundary: &u64| {
        ends.iter()
            .any(|(_, end)| (purge.start..*boundary).contains(end))
    };
    let overdue_end = last
        .map(|last| last.purge_end)
        .filter(blocks)
        .unwrap_or(purge.end);
    let mut overtaken = group.overtaken.lock().unpoisoned();
    let before = std::mem::take(&mut *overtaken);
    for (follower, end) in ends {
        let is_alive = node.is_replica_alive(follower);
        let is_overtaken =
            !purge.is_empty() && end < purge.end && (!is_alive || is_overdue && end < overdue_end);
        if is_overtaken {
            group.network.streams.interrupt(follower);
        }
        let lags = last.is_some_and(|last| Some(end) <= last.applied);
        if is_alive && lags && (is_overtaken || before.contains(&follower)) {
            overtaken.push(follower);
        }
    }
    Marks {
        purge_end: purge.end,
        applied: group.progress.applied(),
    }
}

async fn nudge(group: Arc<ReplicaInner>) {
    info!(group = %group.id, "replication to a live replica has stalled, writing a blank entry");
    let blank = tokio::time::timeout(BLANK_TIMEOUT, group.write_blank());
    if !matches!(blank.await, Ok(Some(_))) {
        debug!(group = %group.id, "the blank entry is not committed yet");
    }
}
