//! A rolling upgrade during the faults. The brokers first support only the feature level of the
//! previous release, at which they compact in rounds.

use std::sync::Arc;
use std::time::Duration;

use drave_client::str_bytes;
use drave_metadata::state::feature_level::{FEATURE, KNOWN};
use kafka_protocol::messages::UpdateFeaturesRequest;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use tokio::time::sleep;
use tracing::info;
use turmoil::Sim;

use super::admin::{self, TIMEOUT_MS};
use super::client::Client;
use super::cluster::Cluster;
use super::faults::Faults;
use super::trace::now_ms;

/// The time between the restarts of two brokers, and the time for which each is down.
const RESTART_INTERVAL_MS: u64 = 700;
const DOWN_MS: u64 = 100;
const POLL: Duration = Duration::from_millis(100);

/// Makes a cluster that has not started yet begin at the level of the previous release.
pub(crate) fn start_with_old_brokers(cluster: &Cluster) {
    cluster.old_nodes().extend(0..cluster.shape.nodes);
}

/// From `begin_ms` on, restarts the old brokers in turn with support for the highest level. Call it
/// before each step.
pub(crate) fn restart_old_brokers(
    cluster: &Cluster,
    begin_ms: u64,
    sim: &mut Sim<'_>,
    faults: &mut Faults,
) {
    let Some(node) = cluster.old_nodes().first().copied() else {
        return;
    };
    if now_ms() >= begin_ms + node as u64 * RESTART_INTERVAL_MS {
        cluster.old_nodes().remove(&node);
        faults.crash(sim, node, now_ms() + DOWN_MS);
    }
}

/// Raises the feature level once no broker is old.
pub(crate) async fn finalize(cluster: Arc<Cluster>) {
    while !cluster.old_nodes().is_empty() {
        sleep(POLL).await;
    }
    let update = FeatureUpdateKey::default()
        .with_feature(str_bytes(FEATURE))
        .with_max_version_level(KNOWN.max as i16);
    let request = UpdateFeaturesRequest::default()
        .with_timeout_ms(TIMEOUT_MS)
        .with_feature_updates(vec![update]);
    let client = &mut Client::new(&cluster);
    admin::until_accepted(client, 1, &request, |it| it.error_code).await;
    info!(target: "simulation", "the upgrade is finalized");
}
