//! The identity of this node's cluster and data directory, and the peers' verdicts on them.

use std::sync::Arc;
use std::time::Duration;

use drave_primitives::HostPort;
use drave_storage::generation::Fence;
use drave_storage::{DataDirectory, GroupId};
use tokio::sync::watch;

use super::RaftNode;
use crate::replication::divergence::{Divergence, HistoryComparison};
use crate::replication::history_requests;
use crate::transport::Rejected;
use crate::types::ReplicaId;

/// Polling interval of [`RaftNode::rejected`].
const REJECTED_POLL: Duration = Duration::from_millis(250);

impl RaftNode {
    /// This node's data directory; `None` in most simulations.
    pub fn directory(&self) -> Option<Arc<DataDirectory>> {
        self.inner.transport.directory()
    }

    /// Whether an address belongs to the cluster that this node's directory was copied from.
    pub fn is_left_behind(&self, address: &HostPort) -> bool {
        self.inner.transport.is_left_behind(address)
    }

    /// Id of this node's cluster, once it is known.
    pub fn cluster_id(&self) -> Option<u128> {
        self.inner.transport.cluster_id()
    }

    /// Sets the cluster's feature level. Peers that do not support it are rejected from now on.
    pub fn set_level(&self, level: u16) {
        self.inner.transport.set_level(level);
    }

    /// Sets the id of the cluster when it is formed. Peers of other clusters are refused from now
    /// on.
    pub fn set_cluster_id(&self, cluster_id: u128) {
        self.inner.transport.set_cluster_id(cluster_id);
    }

    /// Waits until it is certain that the other brokers reject this node, and returns the reason
    /// and their ids. Never returns after a successful handshake with any peer.
    pub async fn rejected(&self) -> (Rejected, Vec<u32>) {
        while let Some(by) = self.inner.transport.rejected_by() {
            let others = self.peers().len() - 1;
            for reason in [
                Rejected::OtherCluster,
                Rejected::IdInUse,
                Rejected::OldBinary,
            ] {
                let by = by.iter().filter(|(_, theirs)| *theirs == reason);
                let mut by: Vec<u32> = by.map(|(broker, _)| *broker).collect();
                // One peer suffices for a duplicate id or an old binary. For a cluster id mismatch,
                // most peers must reject this node.
                let is_certain = match reason {
                    Rejected::IdInUse | Rejected::OldBinary => !by.is_empty(),
                    Rejected::OtherCluster => by.len() * 2 > others,
                };
                if is_certain {
                    by.sort_unstable();
                    return (reason, by);
                }
            }
            tokio::time::sleep(REJECTED_POLL).await;
        }
        std::future::pending().await
    }

    /// Waits until a live broker runs below this binary's lowest feature level, and returns its id.
    /// Never returns once this node has reached that level: it then only refuses such brokers.
    pub async fn older_peer(&self) -> u32 {
        self.inner.transport.older_peer().await
    }

    /// The brokers that are down because this node has found their data directories outdated.
    pub fn outdated_peers(&self) -> Vec<u32> {
        self.inner.transport.outdated_peers()
    }

    /// Waits until a peer has seen a later state of this data directory. The disk has then lost
    /// synced writes or was restored, or a copy of it has run. The node refuses all peers from then
    /// on.
    pub async fn outdated(&self) {
        let mut outdated = self.inner.transport.watch_outdated();
        if outdated.wait_for(|outdated| *outdated).await.is_err() {
            std::future::pending().await
        }
    }

    /// Waits until a peer has fenced this node's data directory. The fence is then stored,
    /// and the node refuses all peers.
    pub async fn fenced(&self) -> Fence {
        self.inner.transport.fenced().await
    }

    /// Waits until each known peer has been dialed once, for at most 16 s. Fails if this node's data
    /// directory is fenced by then.
    pub async fn first_handshakes(&self) -> Result<(), Fence> {
        self.inner.transport.first_handshakes().await
    }

    /// Watches for divergence: leaders that lack entries that this node has committed. This happens
    /// only if other nodes' disks were restored from backups. No entries are accepted from those
    /// leaders.
    pub fn watch_divergences(&self) -> watch::Receiver<Vec<Divergence>> {
        self.inner.histories.watch_lost()
    }

    /// Compares this node's committed history of these groups with their leaders' logs, whether or
    /// not the groups are open on this node.
    pub async fn compare_histories(&self, groups: &[GroupId]) -> HistoryComparison {
        history_requests::compare(&self.inner, groups).await
    }

    /// Stores the incarnations and peer addresses that nodes have registered. This node can then
    /// detect a stale copy of a directory that it never connected to, and find its peers after a
    /// full cluster restart.
    pub async fn store_registrations(&self, nodes: Vec<(ReplicaId, u64, HostPort)>) {
        self.inner.transport.store_registrations(nodes).await;
    }
}
