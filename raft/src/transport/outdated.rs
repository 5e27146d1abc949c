//! Keeps a node with an outdated data directory out of the cluster, from either side.
//!
//! Only the handshake tells a node that it is outdated. A leader that has other proof therefore
//! *expels* the node: it closes the connections, and refuses the next handshake. The proof is not
//! stored, because the refused node marks its own directory.

use std::sync::atomic::Ordering;

use tracing::warn;

use super::{Shared, Transport, lock};
use crate::types::ReplicaId;

impl Transport {
    /// Refuses the data directory of a replica as outdated, for as long as this process runs.
    pub(crate) fn expel(&self, replica: ReplicaId) {
        let Some(peer) = self.shared.peer(replica.broker) else {
            return;
        };
        // A late response may come from a directory that the broker has replaced since.
        if peer.identity().is_some_and(|it| replica.is_on(it.replica)) {
            *lock(&peer.expelled) = Some(replica);
            peer.disconnect();
        }
    }

    /// The brokers that were refused as outdated and have not returned, in the order of their ids.
    pub(crate) fn outdated_peers(&self) -> Vec<u32> {
        let peers = self.shared.peers.load();
        let outdated = peers
            .values()
            .filter(|peer| peer.is_outdated.load(Ordering::Acquire) && !peer.is_alive());
        let mut brokers: Vec<u32> = outdated.map(|peer| peer.broker).collect();
        brokers.sort_unstable();
        brokers
    }
}

impl Shared {
    pub(super) fn is_expelled(&self, node: ReplicaId) -> bool {
        let expelled = self.peer(node.broker).and_then(|it| *lock(&it.expelled));
        expelled.is_some_and(|replica| replica.is_on(node))
    }

    /// Records that a peer is refused as outdated.
    pub(super) fn note_outdated(&self, node: ReplicaId) {
        if let Some(peer) = self.peer(node.broker)
            && !peer.is_outdated.swap(true, Ordering::AcqRel)
        {
            warn!(peer = %node, "refusing a peer whose disk lost synced writes or was restored");
        }
    }

    /// Declares this node outdated, and closes all connections. It must not vote with the peers that
    /// lack the proof while its process stops.
    pub(super) fn declare_outdated(&self) {
        if !self.outdated.send_replace(true) {
            self.fence.send_modify(|_| ());
        }
    }
}
