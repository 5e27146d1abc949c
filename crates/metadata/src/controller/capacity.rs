//! This broker's view of the disks of all brokers, and the inter-broker request that reports a
//! disk.
//!
//! `crates/broker/src/disk_reports.rs` serves the request and keeps the reports current.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use arc_swap::ArcSwap;
use drave_primitives::CollectTree;
use drave_raft::{CallError, RaftNode};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::peer_calls::{self, Service, peer_request};
use crate::placement::Disk;

/// Timeout of a disk request. Short enough to leave time for the rest of a controller request.
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// Disks by broker id.
pub type Disks = BTreeMap<u32, Disk>;

/// Capacity of the cluster as this broker last saw it.
#[derive(Default)]
pub struct Capacity {
    /// Disks of the live brokers, about a second old.
    pub disks: ArcSwap<Disks>,
    /// Free bytes of this broker's disk that only a privileged user may write.
    pub privileged_bytes: AtomicU64,
    /// The work that the balancer cannot do for lack of capacity. Empty except on the controller.
    pub shortages: ArcSwap<Vec<String>>,
    /// The brokers that have been down for `balancer.dead.broker.ms`. Empty except on the
    /// controller, and while the balancer is paused.
    pub lost_brokers: ArcSwap<BTreeSet<u32>>,
}

/// Requests a [`DiskReport`]. Sent between brokers.
#[derive(Serialize, Deserialize)]
pub struct DescribeDisk {
    /// Whether to fill [`DiskReport::replica_bytes`].
    pub with_replicas: bool,
}

/// The response to a disk request. Sent between brokers.
#[derive(Debug, Serialize, Deserialize)]
pub struct DiskReport {
    /// Size and usage of the responding broker's disk.
    pub disk: Disk,
    /// Size of each replica on the broker by Raft group, if requested.
    pub replica_bytes: BTreeMap<u64, u64>,
}

// The response is `None` if the broker is stopping.
peer_request!(DescribeDisk, Option<DiskReport>, Service::DescribeDisk);

/// Queries every live broker, including this one. A broker that does not respond maps to `None`.
pub async fn describe_disks(
    raft: &RaftNode,
    with_replicas: bool,
) -> BTreeMap<u32, Option<DiskReport>> {
    let request = &DescribeDisk { with_replicas };
    let mut peers = raft.peers();
    peers.retain(|peer| peer.alive);
    let calls = peers.into_iter().map(|peer| async move {
        let response = peer_calls::call(raft, peer.broker, request, TIMEOUT).await;
        (peer.broker, response)
    });
    reports_of(join_all(calls).await)
}

/// Maps failed calls to `None` instead of omitting them, because the planner applies no limit to an
/// omitted broker. This includes [`CallError::UnknownService`] from a broker that is starting.
fn reports_of(
    responses: Vec<(u32, Result<Option<DiskReport>, CallError>)>,
) -> BTreeMap<u32, Option<DiskReport>> {
    let responses = responses.into_iter();
    responses
        .map(|(id, response)| (id, response.ok().flatten()))
        .collect_tree()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_starting_broker_is_reported_as_unresponsive() {
        let report = DiskReport {
            disk: Disk::new(100, 50, 0.8, false),
            replica_bytes: BTreeMap::new(),
        };
        let starting = CallError::UnknownService(2, Service::DescribeDisk as u8);
        let reports = reports_of(vec![
            (1, Ok(Some(report))),
            (2, Err(starting)),
            (3, Err(CallError::TimedOut(3))),
        ]);
        let responded: Vec<_> = reports.iter().map(|(id, it)| (*id, it.is_some())).collect();
        assert_eq!(responded, [(1, true), (2, false), (3, false)]);
    }
}
