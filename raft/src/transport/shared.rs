//! Access to the state that all tasks of a transport share.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::addresses::Addresses;
use super::handshake::{Hello, HelloGeneration, Identity, PROTOCOL_VERSION};
use super::peer::{Peer, PeerStatus};
use super::{Shared, lock};
use crate::types::Levels;

impl Shared {
    /// Returns whether a peer's binary supports the cluster's feature level.
    pub(super) fn can_follow(&self, hello: &Hello) -> bool {
        let level = self.level.load(Ordering::Relaxed);
        hello.levels.contains(level.max(self.config.levels.min))
    }

    /// Whether this node has yet to see its cluster at the lowest level of its binary.
    pub(super) fn is_below_lowest_level(&self) -> bool {
        self.level.load(Ordering::Relaxed) < self.config.levels.min
    }

    /// The levels in this node's hello. A broker refuses a peer that lacks its cluster's level. A
    /// node that has not seen its own lowest level yet uses that to learn of older brokers. Later
    /// it announces the lower levels too, so that a broker that is still replaying them connects.
    fn announced_levels(&self) -> Levels {
        let levels = self.config.levels;
        if self.is_below_lowest_level() {
            return levels;
        }
        Levels { min: 1, ..levels }
    }

    pub(super) fn peer(&self, broker: u32) -> Option<Arc<Peer>> {
        self.peers.load().get(&broker).cloned()
    }

    pub(super) fn peer_or_insert(&self, broker: u32) -> Arc<Peer> {
        let _change = lock(&self.peers_change);
        if let Some(peer) = self.peer(broker) {
            return peer;
        }
        let peer = Arc::new(Peer::new(broker));
        let mut peers = HashMap::clone(&self.peers.load());
        peers.insert(broker, peer.clone());
        self.peers.store(Arc::new(peers));
        self.new_peer.notify_one();
        peer
    }

    /// Updates the known addresses of a broker.
    pub(super) fn learn(&self, broker: u32, learn: impl FnOnce(&mut Addresses)) {
        if broker != self.config.local.broker {
            self.peer_or_insert(broker).learn(learn);
        }
    }

    /// Milliseconds since the start, never 0.
    pub(super) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64 + 1
    }

    /// Extends a timeout while this node is [starved](super::starvation).
    pub(super) fn extended(&self, timeout: Duration) -> Duration {
        timeout.saturating_add(Duration::from_millis(
            self.extension_ms.load(Ordering::Relaxed),
        ))
    }

    /// The current time without traffic after which a peer is down.
    pub(super) fn dead_after(&self) -> Duration {
        self.extended(self.config.dead_after)
    }

    /// Closes connections to other clusters that were accepted before this node knew its cluster
    /// id. Called when the node learns the id, and for every new connection.
    pub(super) fn recheck_cluster(&self, peer: &Peer) {
        let cluster_id = *lock(&self.cluster_id);
        if let Some(cluster_id) = cluster_id {
            peer.close_other_clusters(cluster_id);
        }
    }

    /// Builds this node's hello message. `subject` is the id of the target broker.
    pub(super) fn hello(&self, subject: u32) -> Hello {
        let mut peers = self.config.peers.iter();
        let here = peers.find(|(broker, _)| *broker == self.config.local.broker);
        let (predecessors, step_counts) = self.predecessors();
        Hello {
            version: PROTOCOL_VERSION,
            cluster_id: *lock(&self.cluster_id),
            identity: Identity {
                replica: self.config.local,
                incarnation: self.config.incarnation,
            },
            subject,
            address: here.map(|(_, address)| address.clone()),
            predecessors,
            step_counts,
            generation: match &self.config.directory {
                Some(directory) => HelloGeneration::Known(directory.generation().generation),
                None => HelloGeneration::Absent,
            },
            levels: self.announced_levels(),
        }
    }

    pub(super) fn current_statuses(&self) -> Vec<PeerStatus> {
        let mut statuses: Vec<_> = self
            .peers
            .load()
            .values()
            .map(|peer| peer.status())
            .collect();
        statuses.push(PeerStatus {
            broker: self.config.local.broker,
            replica: Some(self.config.local),
            alive: true,
            present: true,
            incarnation: self.config.incarnation,
            sync_age_ms: (self.sync_age_ms)(),
            levels: self.config.levels,
        });
        statuses.sort_by_key(|status| status.broker);
        statuses
    }

    /// Publishes the current status of all brokers.
    pub(super) fn publish(&self) {
        self.statuses
            .send_modify(|statuses| *statuses = self.current_statuses());
    }
}
