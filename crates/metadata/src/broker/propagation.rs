//! Delays the response to a metadata change until all live brokers have applied the change, for at
//! most 1 second.
//!
//! Clients send Metadata requests to any broker. Without the delay, a client could create a topic
//! and then learn from another broker that the topic does not exist. The client would fail, or
//! would join a consumer group without the topic's partitions and stay idle until its next metadata
//! refresh, minutes later. Likewise, a record would be accepted under a topic's previous configs.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::Metadata;
use crate::peer_calls::{self, Service, peer_request};

/// A change waits at most this long for brokers that lag.
const LAG_WAIT_MAX: Duration = Duration::from_secs(1);

/// The index of the image whose topics and configs this broker uses to serve requests. Another task
/// derives these from the image, so this index lags behind the current image. `None` until that
/// task has started.
#[derive(Default)]
pub(crate) struct Served(watch::Sender<Option<u64>>);

impl Served {
    /// Whether requests use an image with the entry at `index`.
    pub(crate) fn has_reached(&self, index: u64) -> bool {
        self.0.borrow().is_some_and(|it| it >= index)
    }

    /// Returns `false` if requests still use an image from before `index` at `deadline`.
    async fn wait(&self, index: u64, deadline: Instant) -> bool {
        let mut served = self.0.subscribe();
        let reached = served.wait_for(|it| it.is_none_or(|it| it >= index));
        matches!(timeout_at(deadline, reached).await, Ok(Ok(_)))
    }
}

impl Metadata {
    /// Records that requests now use the topics and configs of the image with this applied index.
    pub fn note_served(&self, index: u64) {
        self.served.0.send_replace(Some(index));
    }
}

/// A request that completes when the broker has applied the entry at this index.
#[derive(Serialize, Deserialize)]
struct WaitApplied(u64);

peer_request!(WaitApplied, (), Service::WaitApplied);

/// Registers the service that other brokers call.
pub(crate) fn serve(metadata: &Arc<Metadata>) {
    metadata.serve(|metadata, _, WaitApplied(index)| async move {
        let deadline = Instant::now() + LAG_WAIT_MAX;
        metadata.wait_applied(index, deadline).await;
        metadata.served.wait(index, deadline).await;
    });
}

/// Waits until all live brokers have applied `index`, or until [`LAG_WAIT_MAX`] or `deadline`.
pub(crate) async fn propagate(metadata: &Metadata, index: u64, deadline: Instant) {
    let timeout = LAG_WAIT_MAX.min(deadline.saturating_duration_since(Instant::now()));
    let peers = metadata.raft.watch_peers().borrow().clone();
    let mut calls = JoinSet::new();
    for peer in peers.into_iter().filter(|peer| peer.alive) {
        let raft = metadata.raft.clone();
        calls.spawn(async move {
            peer_calls::notify(&raft, peer.broker, &WaitApplied(index), timeout).await
        });
    }
    // Errors are ignored: a broker that does not respond is dying or far behind.
    calls.join_all().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_metadata_change_waits_until_its_image_is_visible_to_requests() {
        let served = Served::default();
        for (index, expected) in [(None, true), (Some(6), false), (Some(7), true)] {
            served.0.send_replace(index);
            assert_eq!(served.wait(7, Instant::now()).await, expected);
        }
    }
}
