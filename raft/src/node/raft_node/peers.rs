//! The status and the addresses of the other brokers.

use drave_primitives::HostPort;
use tokio::sync::watch;

use super::RaftNode;
use crate::transport::{LinkFault, PeerStatus};

impl RaftNode {
    /// Status of all known brokers, including this broker.
    pub fn peers(&self) -> Vec<PeerStatus> {
        self.inner.transport.peers()
    }

    /// Whether a broker is this broker, or has working connections to it.
    pub fn is_alive(&self, broker: u32) -> bool {
        self.inner.transport.is_alive(broker)
    }

    /// The brokers that count as down on this node because of the network.
    pub fn link_faults(&self) -> Vec<(u32, LinkFault)> {
        self.inner.transport.link_faults()
    }

    /// Bytes queued for each of the other brokers.
    pub fn queued_bytes(&self) -> Vec<(u32, usize)> {
        self.inner.transport.queued_bytes()
    }

    /// Returns the number of plaintext connections to and from each other broker.
    pub fn plaintext_connections(&self) -> Vec<(u32, usize)> {
        self.inner.transport.plaintext_connections()
    }

    /// Watches the status of all brokers, which changes when one comes up, goes down or restarts.
    pub fn watch_peers(&self) -> watch::Receiver<Vec<PeerStatus>> {
        self.inner.transport.watch_peers()
    }

    /// Sets the peer addresses that brokers have registered in the metadata.
    pub fn set_registered(&self, brokers: Vec<(u32, HostPort)>) {
        self.inner.transport.set_registered(brokers);
    }

    /// Forgets a broker that has left the cluster. Returns `false` if it is still present.
    pub fn forget_peer(&self, broker: u32) -> bool {
        self.inner.transport.forget(broker)
    }
}
