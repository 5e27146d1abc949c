//! Stores the outcome of comparing [generations](drave_storage::generation) in the handshake,
//! before the connection is used.
//!
//! Every change closes all connections of this node. The new handshakes pass an adopted recovery
//! on to the peers, and refuse the peers that it has declared lost. The blocking task that stores a
//! change also reports it, because that task continues if the handshake times out.

use std::future::Future;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_storage::generation::Fence;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::{error, info};

use super::handshake::{HANDSHAKE_TIMEOUT_MAX, HandshakeError, HandshakeRefusal, Hello};
use super::{Shared, Transport};
use crate::blocking;

const POLL: Duration = Duration::from_millis(5);

impl Transport {
    /// Waits until a peer's generation has fenced this node's directory, and that peer has its
    /// response. The caller then exits, and only the response can fence a peer with another plan.
    pub(crate) async fn fenced(&self) -> Fence {
        let mut changes = self.shared.fence.subscribe();
        let fence = (changes.wait_for(Option::is_some).await.ok()).and_then(|it| *it);
        drop(self.shared.responding.write().await);
        fence.expect("the transport owns the sender")
    }

    /// Waits until each known peer has been dialed once. The time limit allows for slow DNS.
    pub(crate) async fn first_handshakes(&self) -> Result<(), Fence> {
        let (shared, deadline) = (&self.shared, Instant::now() + HANDSHAKE_TIMEOUT_MAX);
        let is_done = || (shared.peers.load().values()).all(|it| it.tried.load(Ordering::Acquire));
        while !is_done() && Instant::now() < deadline {
            sleep(POLL).await;
        }
        shared.compare_sides().await;
        if shared.fence.borrow().is_none() {
            return Ok(());
        }
        Err(self.fenced().await)
    }
}

impl Shared {
    /// Whether this node's generation fences the peer's directory.
    pub(super) fn fences(&self, peer: &Hello) -> bool {
        peer.side().fenced_by(self.hello(0).side()).is_some()
    }

    /// Fences this node's directory on the evidence of broker `by`.
    pub(super) async fn store_fence(&self, fence: Fence, by: u32) {
        let Some(directory) = self.config.directory.clone() else {
            return;
        };
        error!(peer = by, reason = ?fence, "the data directory of this broker is fenced");
        let changes = self.fence.clone();
        let store = move || {
            if let Err(error) = directory.set_fence(fence) {
                error!(%error, "failed to store that the data directory is fenced");
            }
            changes.send_replace(Some(fence));
        };
        blocking::on_directory(store).await.ok();
    }

    /// Durably adopts the recoveries of an accepted peer.
    pub(super) async fn adopt_generation(&self, peer: &Hello) -> Result<(), HandshakeError> {
        let (local, peer) = (self.hello(0), peer.clone());
        let directory = self.config.directory.clone();
        let Some(directory) = directory.filter(|_| local.generation != peer.generation) else {
            return Ok(());
        };
        if !local.trusts(&peer) {
            return Ok(());
        }
        let changes = self.fence.clone();
        let adopt = move || {
            let before = directory.generation();
            let adopted = directory.adopt_generation(peer.side());
            let now = directory.generation();
            if now != before {
                let (peer, generation) = (peer.identity.replica, now.generation.number());
                info!(%peer, generation, "adopted the generation of a recovered cluster");
                changes.send_modify(|_| ());
            }
            adopted
        };
        let adopted = blocking::on_directory(adopt).await?;
        let refused = HandshakeError::RefusedHere(HandshakeRefusal::Generation);
        (adopted.map_err(io::Error::other)?.then_some(())).ok_or(refused)
    }
}

/// Runs a connection until the generation changes. `changes` must be older than its handshake.
pub(super) async fn until_changed(
    mut changes: watch::Receiver<Option<Fence>>,
    connection: impl Future<Output = ()>,
) {
    tokio::select! {
        biased;
        _ = changes.changed() => {}
        () = connection => {}
    }
}
