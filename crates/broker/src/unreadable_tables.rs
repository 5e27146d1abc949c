//! Handles persistent read errors on a RocksDB table. Each broker runs one task.
//!
//! 1. The store retries the read every second. A successful read resets the failure count.
//! 2. After [`TRANSFER_AFTER`] failures, the broker reports the table in its health status, and
//!    transfers the leadership of its partitions. Peers poll this state and do not transfer
//!    leadership back.
//! 3. After [`REPLACE_AFTER`] failures, the broker replaces its data directory as soon as the other
//!    brokers can rebuild the data. Until then, the broker keeps running as a follower.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_metadata::peer_calls::{self, PeerRequest, Service};
use drave_metadata::state::image::PARTITION_GROUP_MIN;
use drave_primitives::CollectTree;
use drave_raft::{FormatError, GroupId, RaftNode, ReplicaId};
use drave_storage::Unpoisoned;
use drave_storage::unusable_directory::store_bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{error, info};

use crate::broker::Broker;
use crate::restart::{can_be_rebuilt, restart_process};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const TRANSFER_AFTER: u64 = 3;
/// Failed reads before the data directory is replaced. Set high to outlast short storage outages.
const REPLACE_AFTER: u64 = 30;
const TIMEOUT: Duration = Duration::from_secs(1);
const TRANSFERS_MAX: usize = 64;

/// Queries whether a broker has an unreadable or corrupt table. Sent between brokers.
#[derive(Serialize, Deserialize)]
pub(crate) struct HasUnreadableTable;

impl PeerRequest for HasUnreadableTable {
    type Response = bool;
    const SERVICE: Service = Service::UnreadableTables;

    fn refuse(_: Option<FormatError>) -> bool {
        true
    }
}

/// Returns for each live broker that responds whether it has an unreadable table.
pub(crate) async fn poll(raft: &RaftNode) -> BTreeMap<u32, bool> {
    let peers = raft.peers().into_iter().filter(|peer| peer.alive);
    let calls = peers.map(|peer| async move {
        let response = peer_calls::call(raft, peer.broker, &HasUnreadableTable, TIMEOUT).await;
        Some((peer.broker, response.ok()?))
    });
    join_all(calls).await.into_iter().flatten().collect_tree()
}

/// Whether all other live brokers have intact tables. A broker with a bad table can exit at any
/// time, so no other broker may discard its data in the meantime.
pub(crate) async fn are_peers_readable(raft: &RaftNode) -> bool {
    let (polled, here) = (poll(raft).await, raft.replica().broker);
    let mut others = raft
        .peers()
        .into_iter()
        .filter(|it| it.alive && it.broker != here);
    others.all(|peer| polled.get(&peer.broker) == Some(&false))
}

/// Runs until the task is aborted.
pub(crate) async fn run(broker: Arc<Broker>) {
    peer_calls::serve(
        &broker.raft,
        &broker,
        |broker, _, _: HasUnreadableTable| async move {
            broker.unreadable_table.lock().unpoisoned().is_some()
                || broker.has_corrupt_table.load(Ordering::Relaxed)
        },
    );
    let mut failures = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        let store = broker.store.clone();
        let Ok(mut tables) = spawn_blocking(move || store.unreadable_tables()).await else {
            return;
        };
        let Some(corruption) = tables.pop() else {
            failures = 0;
            if broker.unreadable_table.lock().unpoisoned().take().is_some() {
                info!("all tables are readable again");
            }
            continue;
        };
        failures += 1;
        let reason = corruption.unrecoverable_corruption();
        if failures == TRANSFER_AFTER {
            error!(reason, "a table is unreadable, transferring leadership");
        }
        if failures >= TRANSFER_AFTER {
            *broker.unreadable_table.lock().unpoisoned() = reason;
            transfer_leadership(&broker.raft).await;
            if failures >= REPLACE_AFTER && are_peers_readable(&broker.raft).await {
                let broker = broker.clone();
                let replace = move || {
                    if store_bytes(&broker.config.data).is_ok_and(|it| can_be_rebuilt(&broker, it))
                    {
                        restart_process(&corruption);
                    }
                };
                drop(spawn_blocking(replace).await);
            }
        }
    }
}

/// Transfers the leadership of all partitions to brokers whose tables are readable. The broker
/// keeps leading the metadata and coordinator groups, because they are served from memory.
async fn transfer_leadership(raft: &RaftNode) {
    let peers = poll(raft).await.into_iter();
    let readable: Vec<u32> = peers
        .filter_map(|(id, is_unreadable)| (!is_unreadable).then_some(id))
        .collect();
    let (mut led, brokers) = (raft.groups_led(), &readable);
    led.retain(|group| group.0 >= PARTITION_GROUP_MIN);
    let transfers = stream::iter(led).for_each_concurrent(TRANSFERS_MAX, |group| async move {
        if let Some(to) = successor(raft, group, brokers) {
            raft.transfer_group_leadership(group, Some(to), TIMEOUT)
                .await;
        }
    });
    transfers.await;
}

/// Chooses a voter on one of `brokers` that has caught up and has disk space.
fn successor(raft: &RaftNode, group: GroupId, brokers: &[u32]) -> Option<ReplicaId> {
    let status = raft.group(group)?.status();
    let mut candidates = status.caught_up;
    candidates.retain(|replica| {
        status.voters.contains(replica)
            && brokers.contains(&replica.broker)
            && !raft.avoids_leadership_on(group, replica.broker)
    });
    let place = (group.0 as usize).checked_rem(candidates.len())?;
    Some(candidates[place])
}
