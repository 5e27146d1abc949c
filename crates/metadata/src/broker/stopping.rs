//! Fences a broker that shuts down, before it closes its client listeners.
//!
//! Kafka does the same in a controlled shutdown. Admin clients send requests to every broker that a
//! Metadata response lists, and would otherwise wait for the stopped broker until they time out.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use drave_storage::Unpoisoned;
use tracing::info;

use crate::Metadata;
use crate::broker::client;
use crate::controller::request::Request;
use crate::state::command::{Command, Reply};

/// A shutdown waits at most this long. The controller may be shutting down too.
const FENCE_TIMEOUT: Duration = Duration::from_secs(1);

/// The process of each broker that has last requested to be fenced.
#[derive(Default)]
pub(crate) struct Stopping(Mutex<BTreeMap<u32, u64>>);

impl Stopping {
    /// Keeps the controller from unfencing a process that is still alive.
    pub(crate) fn add(&self, broker: u32, incarnation: u64) {
        self.0.lock().unpoisoned().insert(broker, incarnation);
    }

    pub(crate) fn contains(&self, broker: u32, incarnation: u64) -> bool {
        self.0.lock().unpoisoned().get(&broker) == Some(&incarnation)
    }
}

impl Metadata {
    /// Waits until all live brokers know that this broker is fenced. Call it after the transfer of
    /// the leaderships. It does nothing unless another broker is or can become the controller.
    pub async fn fence_before_exit(&self) {
        let broker = self.raft.replica().broker;
        let (peers, voters) = (self.raft.peers(), self.voters());
        let alive = peers.iter().filter(|it| it.alive);
        let can_elect = alive.filter(|it| voters.contains(&it.broker)).count() * 2 > voters.len();
        // The successor of this broker may not have been elected yet.
        let has_other_controller = self.controller().map_or(can_elect, |it| it != broker);
        let own = peers.iter().find(|it| it.broker == broker);
        let Some(own) = own.filter(|_| has_other_controller) else {
            return;
        };
        let fence = Request::Submit(Command::FenceBroker {
            broker,
            incarnation: own.incarnation,
        });
        let outcome = client::call(self, fence, FENCE_TIMEOUT).await;
        if outcome != Ok(Reply::Done) {
            info!(?outcome, "cannot fence this broker before it exits");
        }
    }
}
