//! The follower's side of read leases.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_metadata::peer_calls;
use drave_storage::Unpoisoned;
use tokio::time::Instant;

use super::messages::{Progress, RenewLeases, Renewal};
use crate::limits::REPORTED_READERS_BYTES_MAX;
use crate::replica::Partition;
use crate::replica::follower_fetch::{LAG_MAX, LEASE_DURATION};
use crate::requests::Partitions;
use crate::requests::registry::PartitionSlot;

/// Time allowed for redirecting consumers: the follower declines a lease renewal, rechecks the
/// waiting fetches and receives a new fetch.
const REDIRECT_TIME: Duration = Duration::from_millis(1_250);

/// Accepts leases from other brokers.
pub(super) fn serve(partitions: &Arc<Partitions>) {
    peer_calls::serve(
        &partitions.raft,
        partitions,
        |partitions, from, RenewLeases(renewals)| async move {
            if partitions.declines_leases.load(Ordering::Relaxed) {
                return Vec::new();
            }
            let now_ms = partitions.now_ms();
            let accepts_offers = partitions.has_follower_fetch();
            let mut readers_bytes = 0;
            let responses = renewals.iter().map(|renewal| {
                let partition = partitions.partition(&renewal.topic, renewal.index)?;
                let mut progress = partition.renew_lease(from.broker, renewal, accepts_offers)?;
                if readers_bytes < REPORTED_READERS_BYTES_MAX {
                    progress.readers = partition.readers.within(LEASE_DURATION, now_ms);
                    let sizes = progress.readers.iter();
                    readers_bytes += sizes.map(|it| size_of_val(it) + it.0.len()).sum::<usize>();
                }
                Some(progress)
            });
            responses.collect()
        },
    );
}

impl Partitions {
    /// Before a shutdown, redirects consumers from this broker's followers to the leaders. Some
    /// clients keep retrying a follower that has merely closed their connection. Without follower
    /// fetch, no consumer was redirected, so the followers serve their consumers until the exit.
    pub async fn release_read_leases(&self) {
        if !self.has_follower_fetch() {
            return;
        }
        self.declines_leases.store(true, Ordering::Relaxed);
        let (registry, mut has_served) = (self.registry(), false);
        for replica in registry
            .topics()
            .flat_map(|it| &it.partitions)
            .filter_map(|it| it.replica())
        {
            if let Some(lease) = replica.read_lease.0.lock().unpoisoned().as_mut() {
                has_served |= lease.expires.take() > Some(Instant::now());
                lease.has_failed = true;
            }
        }
        if has_served {
            tokio::time::sleep(REDIRECT_TIME).await;
        }
    }

    /// Returns this broker's follower and its leader epoch, if it may serve a consumer in `rack`.
    pub fn serving_follower(
        &self,
        slot: &PartitionSlot,
        rack: Option<&str>,
    ) -> Option<(Arc<Partition>, i32)> {
        let is_near = rack.is_none_or(|rack| self.is_in_rack(rack));
        let partition = slot.replica().filter(|it| is_near && it.can_serve())?;
        let restores = Some(partition.view.read().restores);
        let (_, epoch) = self.last_known_leader(slot)?;
        {
            let mut lease = partition.read_lease.0.lock().unpoisoned();
            let lease = (lease.as_mut())
                .filter(|it| it.expires > Some(Instant::now()) && it.trimmed_after == restores)
                .filter(|it| it.leader_epoch == epoch)?;
            lease.is_used = true;
        }
        Some((partition, epoch))
    }

    /// The broker and the epoch of a partition's newest known leader. This broker may be unable to
    /// reach that leader.
    pub fn last_known_leader(&self, slot: &PartitionSlot) -> Option<(u32, i32)> {
        let announced = (self.leadership(slot.group))
            .map(|it| (it.leader.broker, i32::try_from(it.term).unwrap_or(i32::MAX)));
        let of_lease = slot.replica().and_then(|partition| {
            let lease = partition.read_lease.0.lock().unpoisoned();
            lease
                .as_ref()
                .and_then(|it| Some((it.leader?, it.leader_epoch)))
        });
        (announced.into_iter().chain(of_lease)).max_by_key(|(_, epoch)| *epoch)
    }
}

impl Partition {
    pub(super) fn can_serve(&self) -> bool {
        !self.closed.load(Ordering::Acquire)
            && !self.group.refuses_entries()
            && self.exposes_all_commits()
    }

    fn renew_lease(
        &self,
        leader: u32,
        renewal: &Renewal,
        accepts_offers: bool,
    ) -> Option<Progress> {
        let mut lease = self.read_lease.0.lock().unpoisoned();
        let is_stale = (lease.as_ref()).is_some_and(|it| it.leader_epoch > renewal.leader_epoch);
        let requested_epoch = lease.as_ref().and_then(|it| it.requested_epoch);
        let is_wanted = accepts_offers || requested_epoch == Some(renewal.leader_epoch);
        if is_stale || !is_wanted || self.group().0 != renewal.group {
            return None;
        }
        let lease = lease.get_or_insert_default();
        (lease.leader, lease.leader_epoch) = (Some(leader), renewal.leader_epoch);
        let is_revoked = renewal.applied_end_min.is_none() || lease.has_failed;
        lease.refused = is_revoked.then(|| (renewal.leader_epoch, Instant::now()));
        let applied_end = self.applied_end();
        let restores = Some(self.view.read().restores);
        if self.view.local_start_offset() >= renewal.log_start_offset {
            lease.trimmed_after = restores;
        }
        let accepts = !std::mem::take(&mut lease.has_failed)
            && lease.trimmed_after == restores
            && (renewal.applied_end_min).is_some_and(|min| applied_end >= min)
            && self.can_serve();
        lease.expires = accepts.then(|| Instant::now() + LEASE_DURATION);
        accepts.then(|| Progress {
            applied_end,
            is_used: std::mem::take(&mut lease.is_used),
            readers: Vec::new(),
        })
    }

    /// Releases the read lease after a failed read, so that the leader serves the consumers.
    pub fn give_up_lease(&self) {
        if let Some(lease) = self.read_lease.0.lock().unpoisoned().as_mut() {
            (lease.expires, lease.has_failed) = (None, true);
        }
    }

    /// Whether a fetch should keep waiting for an offset beyond this follower's high watermark.
    /// If the offset does not arrive in time, only the leader knows whether it exists.
    pub fn expects_offset(&self, offset: i64) -> bool {
        let mut lease = self.read_lease.0.lock().unpoisoned();
        let Some(lease) = lease.as_mut() else {
            return false;
        };
        let missing = self.view.high_watermark() + 1..=offset;
        (lease.awaited).take_if(|(awaited, _)| !missing.contains(awaited));
        let (_, since) = lease.awaited.get_or_insert((offset, Instant::now()));
        since.elapsed() < LAG_MAX
    }
}
