//! Confirms that brokers enforce the configs that make a topic refuse records.
//!
//! [`super::propagation`] gives up silently on a broker that lags. That broker would accept
//! unchecked records after the change was acknowledged, so these configs need a confirmation from
//! every live broker with a replica of the topic. A broker that gets a replica later applies the
//! configs first, because they precede its placement in the metadata log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use drave_raft::{PeerStatus, RaftNode};
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use crate::Metadata;
use crate::broker::outage::name_brokers;
use crate::peer_calls::{self, Service, peer_request};
use crate::state::command::Refusal;
use crate::state::image::Image;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Queries whether a broker's requests use the configs of the entry at this index.
#[derive(Serialize, Deserialize)]
struct IsServed(u64);

peer_request!(IsServed, bool, Service::IsServed);

/// Registers the service that other brokers call.
pub(crate) fn serve(metadata: &Arc<Metadata>) {
    metadata
        .serve(|metadata, _, IsServed(index)| async move { metadata.served.has_reached(index) });
}

impl Metadata {
    /// Waits until every live broker with a replica of one of `topics` enforces the configs that
    /// were committed before the call. The error is retriable.
    pub async fn wait_enforced(&self, topics: &[&str], timeout: Duration) -> Result<(), Refusal> {
        let deadline = Instant::now() + timeout;
        // A change is acknowledged even if this broker's image lacks it.
        let caught_up = self.catch_up(timeout).await;
        caught_up.map_err(|_| unconfirmed("the controller has not responded"))?;
        let lagging = lagging_brokers(&self.raft, &self.image(), topics, deadline).await;
        if lagging.is_empty() {
            return Ok(());
        }
        let brokers = name_brokers(&lagging);
        Err(unconfirmed(&format!("no confirmation from {brokers}")))
    }
}

fn unconfirmed(reason: &str) -> Refusal {
    let message = format!(
        "The configs are stored, but may not be enforced yet ({reason}): repeat the change until \
         it succeeds."
    );
    Refusal::new(ResponseError::RequestTimedOut, message)
}

/// The live brokers with a replica of one of `topics` that have not confirmed `image` by
/// `deadline`.
pub(crate) async fn lagging_brokers(
    raft: &RaftNode,
    image: &Image,
    topics: &[&str],
    deadline: Instant,
) -> Vec<u32> {
    let mut brokers = BTreeSet::new();
    for topic in topics.iter().filter_map(|name| image.topic(name)) {
        for placement in &topic.partitions {
            brokers.extend(placement.holders().map(|replica| replica.broker));
        }
    }
    let mut waits = Vec::new();
    for broker in &brokers {
        let wait = confirmed_or_dead(raft, *broker, image.applied_index);
        waits.push(timeout_at(deadline, wait));
    }
    let results = brokers.into_iter().zip(join_all(waits).await);
    let lagging = results.filter(|(_, result)| result.is_err());
    lagging.map(|(broker, _)| broker).collect()
}

/// A broker that is unreachable from here but reachable from other brokers does not count as dead,
/// because it can still lead partitions.
async fn confirmed_or_dead(raft: &RaftNode, broker: u32, index: u64) {
    let confirmed = async {
        let request = IsServed(index);
        loop {
            if let Ok(true) = peer_calls::call(raft, broker, &request, CALL_TIMEOUT).await {
                return;
            }
            sleep(RETRY_PAUSE).await;
        }
    };
    let dead = async {
        while is_present(&raft.peers(), broker) {
            sleep(RETRY_PAUSE).await;
        }
    };
    tokio::select! {
        biased;
        () = confirmed => {}
        () = dead => {}
    }
}

fn is_present(peers: &[PeerStatus], broker: u32) -> bool {
    peers.iter().any(|it| it.broker == broker && it.present)
}
