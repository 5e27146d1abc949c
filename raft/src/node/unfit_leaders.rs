//! Moves leadership away from brokers that are alive but cannot commit well: their disks are
//! stalled (`crate::flow`), or they reach too few voters.
//!
//! Such a broker transfers its leaderships, which needs no write to its disk. If its replica cannot
//! even do that, the other voters elect a leader without it. Neither happens unless another voter
//! would do better; see [`crate::replica::inner::ReplicaInner::is_unfit`].

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use drave_primitives::CollectTree;
use tracing::{error, info, warn};

use crate::node::leadership_transfer::{successor, transfer_leadership};
use crate::node::state::NodeInner;
use crate::replica::leadership::Event;
use crate::types::ReplicaId;

/// Time between two rounds. Only the stalled broker acts in the first round of a stall.
const ROUND: Duration = Duration::from_secs(1);

/// The task that replaces unfit leaders. `store` identifies the local disk in log messages.
pub(crate) async fn run_unfit_leaders(node: Arc<NodeInner>, store: PathBuf) {
    let (here, store) = (node.replica.broker, store.display());
    let mut changes = node.flow.watch_stalled();
    let mut before = BTreeSet::new();
    loop {
        let stalled: BTreeSet<u32> = changes.borrow_and_update().keys().copied().collect_tree();
        for &broker in stalled.symmetric_difference(&before) {
            match (broker == here, stalled.contains(&broker)) {
                (true, true) => error!(
                    %store,
                    sync_ms = node.flow.disk.times().sync.as_millis() as u64,
                    bytes_per_second = node.flow.disk.times().bytes_per_second,
                    "the disk is stalled, other brokers take over where they can: check the device"
                ),
                (true, false) => info!(%store, "the disk is no longer stalled"),
                (false, true) => warn!(broker, "the disk of a peer is stalled"),
                (false, false) => info!(broker, "a peer no longer reports a stalled disk"),
            }
        }
        if stalled.is_empty() && !node.transport.is_partially_connected() {
            drop(tokio::time::timeout(ROUND, changes.changed()).await);
        } else {
            relieve(&node, &before).await;
            tokio::time::sleep(ROUND).await;
        }
        before = stalled;
    }
}

/// Transfers the leaderships for which this node is unfit, and checks the groups whose leaders are
/// cut off or have an `overdue` stall.
async fn relieve(node: &Arc<NodeInner>, overdue: &BTreeSet<u32>) {
    for group in node.groups_running_first() {
        tokio::task::coop::consume_budget().await;
        let raft = group.raft.view();
        let announced = node.leaders.get(group.id).map(|it| it.leader.replica);
        let mut leaders = raft.leader.iter().chain(&announced);
        let is_cut_off = |it: &ReplicaId| group.is_cut_off(*it, &raft.voters);
        let is_stalled = node.flow.disk_health(node.replica.broker).is_stalled();
        if raft.leads && (is_stalled || is_cut_off(&group.replica)) {
            group.step(Event::Changed);
            // Skip a parked leader, which could not be parked again. The other voters elect a
            // successor.
            if group.is_unfit(group.replica, &raft.voters)
                && !group.raft.instance.is_parked()
                && let Some(to) = successor(node, &group)
            {
                tokio::spawn(transfer_leadership(node.clone(), group, to));
            }
        } else if leaders.any(|leader| overdue.contains(&leader.broker) || is_cut_off(leader)) {
            group.step(Event::LeaderStalled);
        }
    }
}
