//! A follower requests read leases for the consumers that stay with it after a leader change.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_metadata::peer_calls;
use drave_raft::CallError;
use drave_storage::Unpoisoned;
use tokio::time::{Instant, sleep};

use super::messages::RequestLeases;
use crate::replica::Partition;
use crate::replica::follower_fetch::LEASE_DURATION;
use crate::replica::follower_fetch::request::{LeaseRequest, Step};
use crate::requests::Partitions;
use crate::requests::registry::PartitionSlot;

/// The partitions of one Fetch request are collected for this long, so that they share a request.
const BATCH_WAIT: Duration = Duration::from_millis(10);

/// The partitions of the next request to each leader. Each entry has a task that sends it.
#[derive(Default)]
pub(crate) struct UnsentRequests(Mutex<BTreeMap<u32, Vec<Arc<Partition>>>>);

impl Partitions {
    /// Requests a lease for this broker's follower. Returns whether a fetch should wait for it.
    pub fn request_lease(self: &Arc<Self>, slot: &PartitionSlot) -> bool {
        let is_stopping = self.declines_leases.load(Ordering::Relaxed);
        let Some(partition) = slot.replica().filter(|it| !is_stopping && it.can_serve()) else {
            return false;
        };
        let step = {
            let now = Instant::now();
            let mut lease = partition.read_lease.0.lock().unpoisoned();
            let request = &mut lease.get_or_insert_default().request;
            request.get_or_insert(LeaseRequest::new(now)).step(now)
        };
        if step == Step::Send
            && let Some((leader, _)) = self.last_known_leader(slot)
            && leader != self.broker()
        {
            let mut unsent = self.lease_requests.0.lock().unpoisoned();
            let batch = unsent.entry(leader).or_default();
            if batch.is_empty() {
                tokio::spawn(send(Arc::clone(self), leader));
            }
            batch.push(partition);
        }
        step != Step::GiveUp
    }
}

async fn send(partitions: Arc<Partitions>, leader: u32) {
    sleep(BATCH_WAIT).await;
    let batch = (partitions.lease_requests.0.lock().unpoisoned()).remove(&leader);
    let batch = batch.unwrap_or_default();
    let keys = batch.iter().map(|it| (it.topic.clone(), it.index));
    let request = RequestLeases(keys.collect());
    let response = peer_calls::call(&partitions.raft, leader, &request, LEASE_DURATION).await;
    // The leader has an earlier version. After any other error, the next leader may grant a lease.
    if matches!(response, Err(CallError::UnknownService(..))) {
        for partition in batch {
            let mut lease = partition.read_lease.0.lock().unpoisoned();
            if let Some(request) = lease.as_mut().and_then(|it| it.request.as_mut()) {
                request.give_up(Instant::now());
            }
        }
    }
}
