//! Persists the last incarnation and address of each peer in the data directory.
//!
//! After a full cluster restart, each broker dials these addresses first. The configuration may
//! list only some brokers, or addresses that are out of date.

use std::io;

use drave_primitives::HostPort;
use drave_storage::StorageError;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::Shared;
use super::handshake::{HandshakeError, Hello, NO_DIRECTORY};
use crate::blocking;
use crate::types::ReplicaId;

impl Shared {
    /// Returns whether a peer's data directory is at least as new as when it was last seen.
    pub(super) fn recognises(&self, hello: &Hello) -> Result<bool, HandshakeError> {
        let (peer, now) = (hello.identity.replica, hello.incarnations()?);
        if self.is_expelled(peer) {
            return Ok(false);
        }
        let Some(directory) = &self.config.directory else {
            return Ok(true);
        };
        let mut steps = hello.last_steps();
        Ok(directory.check_peer(peer.broker, peer.directory, &now)
            && steps.all(|last| directory.check_peer_step(peer.directory, last)))
    }

    /// Whether a peer's data directory has connected or registered before.
    pub(super) fn has_seen(&self, hello: &Hello) -> bool {
        let ReplicaId { broker, directory } = hello.identity.replica;
        let mut seen = self
            .config
            .directory
            .iter()
            .flat_map(|it| it.peer_directories());
        directory != NO_DIRECTORY && seen.any(|it| (it.0, it.1) == (broker, directory))
    }

    /// Stores the peer's current incarnation. Returns `false` if a later one is stored by now.
    pub(super) async fn record_peer(&self, hello: &Hello) -> Result<bool, HandshakeError> {
        let (peer, now) = (hello.identity.replica, hello.incarnations()?);
        let Some(directory) = self.config.directory.clone() else {
            return Ok(true);
        };
        let address = hello.address.as_ref().map(HostPort::to_string);
        let met = blocking::on_directory(move || {
            directory.record_peer(peer.broker, peer.directory, &now, address)
        });
        Ok(met.await?.map_err(io::Error::other)?)
    }

    /// Stores the incarnations and addresses that the nodes have registered.
    pub(super) async fn store_registrations(&self, nodes: Vec<(ReplicaId, u64, HostPort)>) {
        let Some(directory) = self.config.directory.clone() else {
            return;
        };
        let local = self.config.local;
        let (here, others): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|(node, ..)| *node == local);
        let incarnations = directory.incarnations();
        if here
            .iter()
            .any(|(_, known, _)| !incarnations.may_include(*known))
        {
            self.declare_outdated();
        }
        let noted = blocking::on_directory(move || {
            others.into_iter().try_for_each(|(node, known, address)| {
                directory.record_registration(
                    node.broker,
                    node.directory,
                    known,
                    address.to_string(),
                )
            })
        });
        match noted.await {
            Ok(noted) => warn_unless_kept(noted),
            Err(error) => warn!(%error, "failed to store peer incarnations and addresses"),
        }
    }

    /// Loads the last addresses of the cluster's brokers, including unconfigured ones. Until the
    /// cluster is formed, only the configuration is used.
    pub(super) fn load_peer_addresses(&self) {
        let Some(directory) = &self.config.directory else {
            return;
        };
        if self.config.cluster_id.is_none() {
            return;
        }
        for (broker, address) in directory.peer_addresses().into_iter().rev() {
            let has_capacity = self.peers.load().len() < self.config.peers_max;
            if let Ok(address) = address.parse::<HostPort>()
                && address.fault().is_none()
                && (has_capacity || self.peer(broker).is_some())
            {
                self.learn(broker, |addresses| addresses.proven = Some(address));
            }
        }
    }

    /// Whether the broker at an address belongs to the cluster that this node's directory was
    /// copied from. Such a broker must not be dialed.
    pub(super) fn is_left_behind(&self, address: &HostPort) -> bool {
        let directory = self.config.directory.as_ref();
        directory.is_some_and(|directory| directory.is_left_behind(&address.to_string()))
    }

    /// Deletes the address of a broker that has left the cluster, so that the next start does not
    /// dial it.
    pub(super) fn forget_address(&self, broker: u32) {
        if let Some(directory) = self.config.directory.clone() {
            spawn_blocking(move || warn_unless_kept(directory.forget_peer_address(broker)));
        }
    }

    /// Earlier incarnations of this node's data directory, and the number of steps of each.
    pub(super) fn predecessors(&self) -> (Vec<u64>, Vec<u64>) {
        let Some(directory) = &self.config.directory else {
            return Default::default();
        };
        let mut earlier = directory.incarnations().as_slice().to_vec();
        earlier.pop();
        let counts = earlier.iter().map(|it| directory.step_count(*it)).collect();
        (earlier, counts)
    }
}

fn warn_unless_kept(outcome: Result<(), StorageError>) {
    if let Err(error) = outcome {
        warn!(%error, "failed to store peer incarnations and addresses");
    }
}
