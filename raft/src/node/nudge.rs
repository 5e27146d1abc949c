//! Restarts replication that has stalled because openraft is waiting for a heartbeat.
//!
//! After a replica has installed a snapshot, openraft's leader sometimes sends it nothing more
//! until the next write or heartbeat. openraft's heartbeats are disabled (see
//! `crate::node::election_schedule`). One task per node therefore looks for live replicas that lag
//! and make no progress. Their leader writes a blank entry, which restarts replication to every
//! replica.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use drave_storage::GroupId;
use futures_util::future::join_all;
use tracing::{debug, info};

use crate::limits::NUDGES_PER_ROUND_MAX;
use crate::log::activity::Selection;
use crate::node::state::NodeInner;
use crate::replica::inner::ReplicaInner;
use crate::types::ReplicaId;

/// How often leaders check; a replica that stays where it is between two checks has stalled.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Groups at rest, in which every replica had all entries, are checked in one of so many rounds.
const AT_REST_ROUNDS: u64 = 5;
/// How long a blank entry may take.
const BLANK_TIMEOUT: Duration = Duration::from_secs(2);

/// Restarts stalled replication of the groups led here, for as long as the node runs.
pub(crate) async fn run_nudges(node: Arc<NodeInner>) {
    let mut before: HashMap<GroupId, u64> = HashMap::new();
    // Also while this node does not serve them for a moment.
    let mut incomplete = HashSet::new();
    for round in 0u64.. {
        tokio::time::sleep(CHECK_INTERVAL).await;
        node.resend_commits().await;
        let mut behind = HashMap::new();
        let mut stalled = Vec::new();
        let mut groups = if round.is_multiple_of(AT_REST_ROUNDS) {
            Selection::All
        } else {
            node.activity.groups()
        };
        incomplete.retain(|group| node.group(*group).is_some());
        groups.add(incomplete.iter().copied());
        for group in node.led_groups(&groups) {
            if group.raft.slowest_follower(|_| true).is_none() {
                incomplete.remove(&group.id);
                continue;
            }
            // Also for a replica that is dead now.
            incomplete.insert(group.id);
            if node.learner_pace.has_waiting(group.id) {
                continue;
            }
            let is_alive = |replica| node.is_replica_alive(replica);
            let Some(position) = group.raft.slowest_follower(is_alive) else {
                continue;
            };
            // Behind a link that is full, a replica may only wait for its turn.
            let could_move =
                |it: ReplicaId| is_alive(it) && !node.transport.is_backed_up(it.broker);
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
        // All at once: those that have to wait for a quorum must not hold up the others.
        join_all(stalled.into_iter().map(nudge)).await;
    }
}

async fn nudge(group: Arc<ReplicaInner>) {
    info!(group = %group.id, "replication to a live replica has stalled, writing a blank entry");
    let blank = tokio::time::timeout(BLANK_TIMEOUT, group.write_blank());
    if !matches!(blank.await, Ok(true)) {
        debug!(group = %group.id, "the blank entry is not committed yet");
    }
}
