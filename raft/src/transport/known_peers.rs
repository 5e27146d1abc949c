//! Persists the last incarnation and address of each peer in the data directory.
//!
//! After a full cluster restart, each broker dials these addresses first. The configuration may
//! list only some brokers, or addresses that are out of date.

use std::io;

use drave_primitives::HostPort;
use drave_storage::{DataDirectory, StorageError};
use tokio::task::spawn_blocking;
use tracing::warn;

use super::Shared;
use super::handshake::{HandshakeError, Hello, NO_DIRECTORY};
use crate::types::ReplicaId;

impl Shared {
    /// Returns whether a peer's data directory is at least as new as when it was last seen.
    pub(super) fn recognises(&self, hello: &Hello) -> Result<bool, HandshakeError> {
        let (peer, now) = (hello.identity.replica, hello.incarnations()?);
        let directory = self.config.directory.as_ref();
        Ok(directory
            .is_none_or(|directory| directory.check_peer(peer.broker, peer.directory, &now)))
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

    /// Like [`Shared::recognises`]. The peer's current incarnation is on disk when this returns.
    pub(super) async fn record_peer(&self, hello: &Hello) -> Result<bool, HandshakeError> {
        let (peer, now) = (hello.identity.replica, hello.incarnations()?);
        let Some(directory) = self.config.directory.clone() else {
            return Ok(true);
        };
        let address = hello.address.as_ref().map(HostPort::to_string);
        let met = spawn_blocking(move || {
            directory.record_peer(peer.broker, peer.directory, &now, address)
        });
        let met = met.await.map_err(io::Error::other)?;
        Ok(met.map_err(io::Error::other)?)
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
            self.outdated.send_replace(true);
        }
        let noted = spawn_blocking(move || {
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

    /// Earlier incarnations of this node's data directory.
    pub(super) fn predecessors(&self) -> Vec<u64> {
        let directory = self.config.directory.as_deref();
        let all = directory.map(DataDirectory::incarnations);
        match all.as_ref().and_then(|all| all.as_slice().split_last()) {
            Some((_, before)) => before.to_vec(),
            None => Vec::new(),
        }
    }
}

fn warn_unless_kept(outcome: Result<(), StorageError>) {
    if let Err(error) = outcome {
        warn!(%error, "failed to store peer incarnations and addresses");
    }
}
