//! Keeps this version out of a running cluster that is below the [`BASELINE`] feature level.
//!
//! The broker asks its peers before it opens the data directory, so that the version that ran on
//! the directory can run on it again. It keeps looking until its metadata has the baseline.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail};
use drave_broker::broker::Broker;
use drave_config::{Config, HostPort};
use drave_metadata::name_brokers;
use drave_metadata::old_cluster::{self, UPGRADE_ADVICE};
use drave_metadata::state::feature_level::{BASELINE, SUPPORTED};
use drave_raft::{Guest, Security};
use drave_storage::DataDirectory;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::warn;

/// The pause before connected peers are asked again.
const ASK_INTERVAL: Duration = Duration::from_secs(2);

/// Fails if a known peer runs below the baseline, unless this broker has already reached it.
pub(crate) async fn check(
    config: &Config,
    security: Option<Arc<dyn Security>>,
) -> anyhow::Result<()> {
    // Opening the directory reports why it is unreadable.
    let stored = DataDirectory::peek(&config.data).unwrap_or_default();
    if stored.feature_level >= Some(BASELINE.0) {
        return Ok(());
    }
    let guest = Guest {
        broker: config.node_id,
        cluster_id: stored.cluster_id,
        levels: SUPPORTED,
        security,
    };
    let mut handshakes = JoinSet::new();
    for peer in peers(config, &stored.peer_addresses) {
        let guest = guest.clone();
        handshakes.spawn(async move { guest.is_older(&peer).await.then_some(peer.0) });
    }
    let mut older: Vec<u32> = handshakes.join_all().await.into_iter().flatten().collect();
    if !older.is_empty() {
        older.sort_unstable();
        bail!("{}. The data directory is unchanged.", error(&older));
    }
    if let Some(warning) = old_cluster::warning(&config.data) {
        warn!("{warning}");
    }
    Ok(())
}

/// Waits until a running broker is found below the baseline. Returns its id.
pub(crate) async fn found(
    broker: &Broker,
    directory: &DataDirectory,
    security: Option<Arc<dyn Security>>,
) -> u32 {
    let guest = Guest {
        broker: broker.config.node_id,
        cluster_id: directory.cluster_id(),
        levels: SUPPORTED,
        security,
    };
    tokio::select! {
        older = broker.raft.older_peer() => older,
        older = ask_again(broker, directory, &guest) => older,
    }
}

/// Repeats the handshake with connected peers. A broker of the previous release accepts any peer
/// until it knows its cluster's level.
async fn ask_again(broker: &Broker, directory: &DataDirectory, guest: &Guest) -> u32 {
    loop {
        sleep(ASK_INTERVAL).await;
        if broker.metadata.image().feature_level >= BASELINE {
            return pending().await;
        }
        let mut addresses = peers(&broker.config, &directory.peer_addresses());
        for status in broker.raft.peers() {
            // A peer that announces no lower level runs this version, and waits too.
            if status.alive
                && status.levels.min < BASELINE.0
                && let Some(peer) = addresses.remove_entry(&status.broker)
                && guest.is_older(&peer).await
            {
                return status.broker;
            }
        }
    }
}

/// The other brokers. `peers` may omit those that have joined later. Its addresses take precedence,
/// because the stored ones of a copied directory lead to the original cluster.
fn peers(config: &Config, stored: &[(u32, String)]) -> BTreeMap<u32, HostPort> {
    let mut peers = BTreeMap::new();
    for (broker, address) in stored {
        if let Ok(address) = address.parse() {
            peers.insert(*broker, address);
        }
    }
    peers.extend(config.brokers());
    peers.remove(&config.node_id);
    peers
}

/// The error with which this broker exits because of these brokers.
pub(crate) fn error(older: &[u32]) -> anyhow::Error {
    anyhow!(
        "this version cannot join {}, whose version or feature level is older than that of a \
         finalized drave 0.7.0. {UPGRADE_ADVICE}",
        name_brokers(older)
    )
}
