//! A follower requests read leases for the consumers that stay with it after a leader change.
//!
//! A waiting fetch repeats its request, because the new leader may not be known or ready yet.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_metadata::peer_calls;
use drave_raft::GroupId;
use drave_storage::Unpoisoned;
use tokio::time::sleep;

use super::messages::RequestLeases;
use crate::replica::follower_fetch::LEASE_DURATION;
use crate::requests::Partitions;
use crate::requests::registry::PartitionSlot;

/// Partitions are collected for this long, so that they share a request.
const BATCH_WAIT: Duration = Duration::from_millis(20);
/// After a refusal, consumers are sent to the leader for this long.
const REFUSAL_DURATION: Duration = Duration::from_secs(5);

/// The topic and index of each partition in one request.
type Batch = BTreeMap<GroupId, (String, i32)>;

/// The next request to each leader. Each entry has a task that sends it.
#[derive(Default)]
pub(crate) struct UnsentRequests(Mutex<BTreeMap<u32, Batch>>);

impl Partitions {
    /// Requests a lease for this broker's follower. Returns whether a fetch should wait for it.
    pub fn request_lease(self: &Arc<Self>, slot: &PartitionSlot) -> bool {
        let may_serve = !self.declines_leases.load(Ordering::Relaxed)
            && self.count_alive(&slot.replicas) > slot.replicas.len() / 2;
        let Some(partition) = slot.replica().filter(|it| may_serve && it.can_serve()) else {
            return false;
        };
        let known = self.last_known_leader(slot);
        let Some((leader, epoch)) = known.filter(|it| it.0 != self.broker()) else {
            return true;
        };
        {
            let mut lease = partition.read_lease.0.lock().unpoisoned();
            let lease = lease.get_or_insert_default();
            if (lease.refused).is_some_and(|it| it.0 == epoch && it.1.elapsed() < REFUSAL_DURATION)
            {
                return false;
            }
            lease.requested_epoch = Some(epoch);
        }
        let mut unsent = self.lease_requests.0.lock().unpoisoned();
        let batch = unsent.entry(leader).or_default();
        if batch.is_empty() {
            tokio::spawn(send(Arc::clone(self), leader));
        }
        batch.insert(slot.group, (partition.topic.clone(), partition.index));
        true
    }
}

async fn send(partitions: Arc<Partitions>, leader: u32) {
    sleep(BATCH_WAIT).await;
    let batch = (partitions.lease_requests.0.lock().unpoisoned()).remove(&leader);
    let batch = batch.unwrap_or_default();
    let request = RequestLeases(batch.into_values().collect());
    drop(peer_calls::call(&partitions.raft, leader, &request, LEASE_DURATION).await);
}
