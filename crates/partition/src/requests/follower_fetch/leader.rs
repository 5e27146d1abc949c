//! The leader's side of read leases: selects a consumer's replica, and renews the leases.
//!
//! A fetch or a follower's request adds a [`Grant`] to a partition. Only the task for the follower's
//! broker removes it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use drave_config::protocol::ClientListener;
use drave_metadata::peer_calls;
use drave_storage::Unpoisoned;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, timeout};

use super::messages::{Progress, RenewLeases, Renewal, RequestLeases};
use crate::replica::Partition;
use crate::replica::follower_fetch::LEASE_DURATION;
use crate::replica::follower_fetch::grant::Grant;
use crate::requests::Partitions;
use crate::requests::registry::{PartitionSlot, Registry};

const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);
/// The renewal interval while consumers wait for a new lease.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The replica that serves a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadReplica {
    /// No follower in the consumer's rack can serve it, or the leader is in that rack.
    Leader,
    /// The follower on this broker.
    Follower(u32),
    /// A follower is about to accept or decline its lease.
    Pending,
}

/// The queue of new leases for each broker's renewal task. A partition is queued at most once.
#[derive(Default)]
pub(crate) struct Renewers(Mutex<BTreeMap<u32, UnboundedSender<Weak<Partition>>>>);

/// Offers the leases that followers request.
pub(super) fn serve(partitions: &Arc<Partitions>) {
    peer_calls::serve(
        &partitions.raft,
        partitions,
        |partitions, from, RequestLeases(keys)| async move {
            for (topic, index) in keys {
                if let Some(partition) = partitions.partition(&topic, index)
                    && let Some(epoch) = partition.serving_epoch()
                    && partition.exposes_all_commits()
                {
                    partitions.offer_lease(&partition, epoch, from.broker);
                    // A follower without a lease gets its commit notices late.
                    partition.announce_commit().await;
                }
            }
        },
    );
}

impl Partitions {
    /// Selects the replica for a consumer in `rack`, of a partition that this broker leads.
    pub fn select_replica(
        self: &Arc<Self>,
        registry: &Registry,
        slot: &PartitionSlot,
        rack: &str,
        listener: &ClientListener,
    ) -> ReadReplica {
        let mut selected = ReadReplica::Leader;
        if self.is_in_rack(rack) {
            return selected;
        }
        let led = slot.leader().ok();
        let Some((partition, epoch)) = led.filter(|(it, _)| it.exposes_all_commits()) else {
            return selected;
        };
        let brokers = slot.replicas.iter().map(|replica| replica.broker);
        let candidates = brokers.filter(|broker| {
            let registered = registry.image().advertised_broker(*broker);
            registered.is_some_and(|it| {
                it.rack.as_deref() == Some(rack) && !it.fenced && it.endpoint(listener).is_some()
            })
        });
        for broker in candidates.filter(|broker| *broker != self.broker()) {
            match self.offer_lease(&partition, epoch, broker) {
                ReadReplica::Leader => {}
                ReadReplica::Pending => selected = ReadReplica::Pending,
                follower @ ReadReplica::Follower(_) => return follower,
            }
        }
        selected
    }

    /// Offers a lease to the follower on `broker`, or marks its existing lease as used.
    fn offer_lease(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        epoch: i32,
        broker: u32,
    ) -> ReadReplica {
        let now = Instant::now();
        let new = || Grant::new(epoch, partition.applied_end(), now);
        let mut grants = partition.read_grants.0.lock().unpoisoned();
        let grant = grants.entry(broker).or_insert_with(|| {
            self.start_renewing(broker, partition);
            new()
        });
        if grant.leader_epoch != epoch {
            *grant = new();
        }
        grant.used = now;
        if grant.is_accepted(now) {
            ReadReplica::Follower(broker)
        } else if grant.is_pending(now) {
            ReadReplica::Pending
        } else {
            ReadReplica::Leader
        }
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the queue has each partition at most once"
    )]
    fn start_renewing(self: &Arc<Self>, broker: u32, partition: &Arc<Partition>) {
        let mut renewers = self.lease_renewers.0.lock().unpoisoned();
        let queue = renewers.entry(broker).or_insert_with(|| {
            let (queue, added) = unbounded_channel();
            let task = tokio::spawn(run(Arc::clone(self), broker, added));
            self.tasks.lock().unpoisoned().push(task);
            queue
        });
        // The send fails only at shutdown.
        queue.send(Arc::downgrade(partition)).ok();
    }
}

/// Renews the leases of the followers on `broker`, until the task is aborted.
async fn run(
    partitions: Arc<Partitions>,
    broker: u32,
    mut added: UnboundedReceiver<Weak<Partition>>,
) {
    let mut leased = Vec::new();
    while let Some(first) = added.recv().await {
        leased.push(first);
        while !leased.is_empty() {
            leased.extend(std::iter::from_fn(|| added.try_recv().ok()));
            let is_pending = renew_all(&partitions, broker, &mut leased).await;
            sleep(RENEWAL_INTERVAL_MIN).await;
            if !is_pending && let Ok(next) = timeout(RENEWAL_INTERVAL, added.recv()).await {
                leased.extend(next);
            }
        }
    }
}

/// Sends one request, and removes the leases that have ended from `leased`. Returns whether
/// consumers still wait for a lease.
async fn renew_all(
    partitions: &Partitions,
    broker: u32,
    leased: &mut Vec<Weak<Partition>>,
) -> bool {
    let sent = Instant::now();
    let (mut renewals, mut ended) = (Vec::new(), Vec::new());
    leased.retain(|partition| {
        let Some(partition) = partition.upgrade() else {
            return false;
        };
        let (renewal, has_ended) = next_renewal(&partition, broker, sent);
        if has_ended {
            ended.push(renewal);
        } else {
            renewals.push(renewal);
        }
        !has_ended
    });
    renewals.append(&mut ended);
    let request = RenewLeases(renewals);
    let response = peer_calls::call(&partitions.raft, broker, &request, LEASE_DURATION).await;
    let mut responses = response.unwrap_or_default().into_iter();
    let (now, now_ms) = (Instant::now(), partitions.now_ms());
    let mut is_pending = false;
    for (partition, renewal) in leased.iter().zip(&request.0) {
        let response: Option<Option<Progress>> = responses.next();
        let Some(partition) = partition.upgrade() else {
            continue;
        };
        let mut grants = partition.read_grants.0.lock().unpoisoned();
        let grant = grants.get_mut(&broker);
        let Some(grant) = grant.filter(|it| it.leader_epoch == renewal.leader_epoch) else {
            continue;
        };
        let Some(progress) = response else {
            grant.revoke(now);
            continue;
        };
        let follower_end = progress.as_ref().map(|it| it.applied_end);
        grant.responded(follower_end, partition.applied_end(), sent);
        is_pending |= grant.is_pending(now);
        let Some(progress) = progress else { continue };
        if progress.is_used {
            grant.used = now;
        }
        for (client_id, host, ms_ago) in progress.readers {
            (partition.readers).note(&client_id, host, now_ms.saturating_sub(ms_ago));
        }
    }
    is_pending
}

/// Returns the next renewal message for a lease, and whether that message ends the lease.
fn next_renewal(partition: &Partition, broker: u32, now: Instant) -> (Renewal, bool) {
    let mut grants = partition.read_grants.0.lock().unpoisoned();
    let grant = grants.get_mut(&broker).expect("only this task removes it");
    let has_ended = grant.is_idle(now)
        || partition.serving_epoch() != Some(grant.leader_epoch)
        || !partition.exposes_all_commits();
    let applied_end_min = grant.renew(partition.applied_end(), now);
    let renewal = Renewal {
        topic: partition.topic.clone(),
        index: partition.index,
        group: partition.group().0,
        leader_epoch: grant.leader_epoch,
        log_start_offset: partition.view.local_start_offset(),
        applied_end_min: applied_end_min.filter(|_| !has_ended),
    };
    if has_ended {
        grants.remove(&broker);
    }
    let serving = grants.iter().filter(|(_, grant)| !grant.is_revoked());
    (partition.group).set_serving_followers(serving.map(|(broker, _)| *broker));
    (renewal, has_ended)
}
