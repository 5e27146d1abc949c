//! Registers this broker in the metadata, and passes the registered brokers to the transport. One
//! task on every broker.
//!
//! The registrations are the authoritative list of brokers. The `peers` setting only helps a new
//! broker to find the cluster. The task logs each difference between the two once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_primitives::CollectTree;
use drave_raft::HostPort;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::Metadata;
use crate::broker::{broker_discovery, recovery};
use crate::state::command::{Command, Reply};
use crate::state::image::{BrokerRegistration, Image};

/// Pause after a failed registration.
const RETRY: Duration = Duration::from_millis(250);
/// Time within which brokers that start together are expected to register.
const SETTLED: Duration = Duration::from_secs(10);

/// Registers this broker whenever its registration in the image is missing or outdated.
pub(crate) async fn run(metadata: Arc<Metadata>) {
    let mut image = metadata.watch();
    let mut known: Vec<(u32, HostPort)> = Vec::new();
    let mut forgotten: Vec<u32> = Vec::new();
    let mut registered_since = None;
    let mut logged = None;
    let mut known_processes = Vec::new();
    let mut has_reported_recovery = false;
    loop {
        let now = image.borrow_and_update().clone();
        let brokers = now.brokers.iter();
        let brokers: Vec<_> = brokers
            .map(|(id, broker)| (*id, broker.peer_address.clone()))
            .collect();
        if brokers != known {
            metadata.raft.set_registered(brokers.clone());
            forgotten.extend(known.iter().map(|(id, _)| *id));
            known = brokers;
        }
        if !now.cluster_id.is_nil() {
            metadata.raft.set_level(now.feature_level.0);
        }
        // `forget_peer` fails while the transport considers the broker alive, and is then retried.
        forgotten.retain(|id| !now.brokers.contains_key(id) && !metadata.raft.forget_peer(*id));
        let processes: Vec<_> = (now.brokers.values())
            .map(|broker| {
                let address = broker.peer_address.clone();
                (broker.replica, broker.incarnation, address)
            })
            .collect();
        if processes != known_processes {
            metadata.raft.store_registrations(processes.clone()).await;
            known_processes = processes;
        }
        if now.cluster_id.is_nil() {
            broker_discovery::discover(&metadata).await;
            sleep(RETRY).await;
            continue;
        }
        if !has_reported_recovery && let Err(error) = recovery::report(&metadata).await {
            warn!(%error, "cannot report a recovery to the controller; retrying");
            sleep(RETRY).await;
            continue;
        }
        has_reported_recovery = true;
        if !register(&metadata, &now).await {
            sleep(RETRY).await;
            continue;
        }
        let since = *registered_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= SETTLED {
            forget_unregistered_peers(&metadata, &now);
            compare_peers(&metadata, &now, &mut logged);
        }
        // Peers can change without a new image, so check again after a timeout.
        let pause = if forgotten.is_empty() { SETTLED } else { RETRY };
        let is_relevant = |image: &Arc<Image>| {
            !image.brokers.ptr_eq(&now.brokers) || image.feature_level != now.feature_level
        };
        if let Ok(Err(_)) = timeout(pause, image.wait_for(is_relevant)).await {
            return;
        }
    }
}

/// Stops dialing dead peers that are not registered. They can still connect to this broker.
fn forget_unregistered_peers(metadata: &Metadata, image: &Image) {
    let quorum = metadata.quorum();
    let votes = |broker| quorum.voters.iter().any(|voter| voter.broker == broker);
    for peer in metadata.raft.peers() {
        if !peer.alive && !image.brokers.contains_key(&peer.broker) && !votes(peer.broker) {
            metadata.raft.forget_peer(peer.broker);
        }
    }
}

/// Logs how `peers` differs from the registered brokers, once for each difference.
fn compare_peers(metadata: &Metadata, image: &Image, logged: &mut Option<Difference>) {
    let registered = image.brokers.iter();
    let registered = registered.map(|(id, broker)| (*id, &broker.peer_address));
    let difference = Difference::between(&metadata.settings.peers, registered.collect_tree());
    if logged.as_ref() == Some(&difference) {
        return;
    }
    if !difference.is_none() {
        warn!(
            missing = ?difference.missing,
            unknown = ?difference.unknown,
            moved = ?difference.moved,
            "the peers setting differs from the cluster's brokers; this has no effect unless this \
             broker starts with an empty disk"
        );
    }
    *logged = Some(difference);
}

/// Differences of `peers` from the registered brokers.
#[derive(Debug, Default, PartialEq)]
struct Difference {
    /// Registered, but not in `peers`.
    missing: Vec<u32>,
    /// In `peers`, but not registered.
    unknown: Vec<u32>,
    /// Registered with a different address than in `peers`.
    moved: Vec<u32>,
}

impl Difference {
    fn between(configured: &[(u32, HostPort)], registered: BTreeMap<u32, &HostPort>) -> Self {
        let configured: BTreeMap<u32, &HostPort> =
            configured.iter().map(|(id, it)| (*id, it)).collect_tree();
        let only_in = |these: &BTreeMap<u32, _>, those: &BTreeMap<u32, _>| {
            let ids = these.keys().copied();
            ids.filter(|id| !those.contains_key(id)).collect()
        };
        // A host name and an IP address may be the same host.
        let differ = |a: &HostPort, b: &HostPort| a.ip().is_some() == b.ip().is_some() && a != b;
        let moved = configured.iter().filter(|(id, address)| {
            let known = registered.get(id);
            known.is_some_and(|known| differ(known, address))
        });
        Difference {
            missing: only_in(&registered, &configured),
            unknown: only_in(&configured, &registered),
            moved: moved.map(|(id, _)| *id).collect(),
        }
    }

    fn is_none(&self) -> bool {
        *self == Difference::default()
    }
}

/// Registers this broker unless the image already shows it. Returns `true` if it is registered.
async fn register(metadata: &Metadata, image: &Image) -> bool {
    let Some(registration) = registration(metadata) else {
        return false;
    };
    let broker = registration.replica.broker;
    if let Some(known) = image.brokers.get(&broker)
        && (BrokerRegistration {
            fenced: registration.fenced,
            ..(**known).clone()
        }) == registration
    {
        return true;
    }
    let endpoints = registration.endpoints.clone();
    let command = Command::RegisterListeners(registration, endpoints);
    match metadata.submit(command).await {
        Ok(Reply::Done) => {
            info!(broker, "registered with the cluster");
            true
        }
        Ok(reply) => {
            warn!(broker, ?reply, "broker registration was rejected; retrying");
            false
        }
        Err(error) => {
            warn!(broker, %error, "broker registration failed; retrying");
            false
        }
    }
}

/// Builds this broker's expected registration.
fn registration(metadata: &Metadata) -> Option<BrokerRegistration> {
    let replica = metadata.raft.replica();
    let process = metadata
        .raft
        .peers()
        .into_iter()
        .find(|peer| peer.broker == replica.broker)?;
    let settings = &metadata.settings;
    let first = &settings.endpoints[0].address;
    Some(BrokerRegistration {
        replica,
        incarnation: process.incarnation,
        host: first.host.clone(),
        port: first.port,
        peer_address: settings.peer_address.clone(),
        rack: settings.rack.clone(),
        fenced: false,
        endpoints: settings.endpoints.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peer_list_diff_reports_missing_and_unknown_brokers_and_changed_addresses() {
        let between = |configured: &[&str], registered: &[&str]| {
            let parse = |text: &&str| -> (u32, HostPort) {
                let (id, address) = text.split_once('@').unwrap();
                (id.parse().unwrap(), address.parse().unwrap())
            };
            let configured: Vec<_> = configured.iter().map(parse).collect();
            let registered: Vec<_> = registered.iter().map(parse).collect();
            let registered = registered.iter().map(|(id, address)| (*id, address));
            Difference::between(&configured, registered.collect())
        };
        assert!(between(&["2@b:1", "1@a:1"], &["1@a:1", "2@10.0.0.2:1"]).is_none());
        let difference = between(
            &["1@10.0.0.1:1", "3@c:1", "5@e:1"],
            &["1@10.0.0.9:1", "2@b:1", "3@c:1", "4@d:1"],
        );
        assert_eq!(difference.missing, [2, 4]);
        assert_eq!(difference.unknown, [5]);
        assert_eq!(difference.moved, [1]);
    }
}
