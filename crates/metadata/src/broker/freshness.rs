//! Tracks whether this broker's metadata image is current.
//!
//! A broker that has just started, can't reach the controller or has a stalled disk must not report
//! a topic as unknown only because its image lacks the topic. [`crate::broker::outage`] records
//! when this broker last followed a controller.

use std::sync::Mutex;
use std::time::Duration;

use drave_raft::RaftNode;
use drave_storage::Unpoisoned;
use tokio::time::{Instant, timeout};

use crate::Metadata;
use crate::broker::health::MetadataState;
use crate::state::image::Image;

/// The last time at which this broker followed a controller; `None` if it has followed none since
/// startup.
#[derive(Default)]
pub(crate) struct LastContact(Mutex<Option<Instant>>);

impl LastContact {
    pub(crate) fn note(&self) {
        *self.0.lock().unpoisoned() = Some(Instant::now());
    }

    fn age(&self) -> Option<Duration> {
        let last = *self.0.lock().unpoisoned();
        last.map(|last| last.elapsed())
    }
}

/// Whether the image includes every entry committed before this process started. That is the case
/// once the image contains this process's registration.
pub fn has_caught_up(image: &Image, raft: &RaftNode) -> bool {
    let here = raft.replica();
    let registered = image.brokers.get(&here.broker);
    registered.is_some_and(|it| it.replica == here) && has_registration(image, raft, here.broker)
}

/// Whether the image has the registration of the process that now runs as `broker`, and therefore
/// every change that this process submitted before it.
pub fn has_registration(image: &Image, raft: &RaftNode, broker: u32) -> bool {
    let peers = raft.peers();
    let process = peers.iter().find(|peer| peer.broker == broker);
    let both = process.zip(image.brokers.get(&broker));
    both.is_some_and(|(process, registered)| process.incarnation == registered.incarnation)
}

impl Metadata {
    /// Whether the image includes every entry committed before this broker started. Until then, a
    /// topic that is missing from the image may still exist.
    pub fn has_caught_up(&self) -> bool {
        has_caught_up(&self.image(), &self.raft)
    }

    /// Waits until [`Metadata::has_caught_up`]; false if that takes longer than `within`.
    pub async fn wait_caught_up(&self, within: Duration) -> bool {
        let mut image = self.watch();
        let caught_up = image.wait_for(|image| has_caught_up(image, &self.raft));
        matches!(timeout(within, caught_up).await, Ok(Ok(_)))
    }

    /// Whether a topic that is missing from the image is known not to exist. This requires a
    /// caught-up image, and a controller whose changes this broker receives.
    pub fn is_current(&self) -> bool {
        self.follows_controller() && self.has_caught_up()
    }

    /// Whether there is a controller, and this broker can receive and store its changes. A broker
    /// may know the controller only through other brokers.
    pub(crate) fn follows_controller(&self) -> bool {
        self.controller().is_some_and(|controller| {
            // If the controller's disk is stalled too, no broker has newer metadata.
            let is_stalled =
                self.raft.disk_stall().is_some() && !self.raft.disk_health(controller).is_stalled();
            self.raft.is_alive(controller) && !is_stalled
        })
    }

    /// Milliseconds since this broker last followed a controller; `None` if it has followed none
    /// since startup.
    pub fn age_ms(&self) -> Option<u64> {
        let age = if self.follows_controller() {
            Some(Duration::ZERO)
        } else {
            self.last_contact.age()
        };
        age.map(|age| age.as_millis() as u64)
    }

    /// State of the metadata for Metadata responses.
    pub fn state(&self) -> MetadataState {
        MetadataState {
            caught_up: self.has_caught_up(),
            age_ms: self.age_ms(),
            voters: self.voters(),
            reason: self.outage().unwrap_or_default(),
        }
    }
}
