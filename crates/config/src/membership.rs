//! Maps Kafka's roles, quorum and controller listener to `peers` and `peer_listen`. Refuses a
//! configuration that would form a different cluster than in Kafka.

use std::net::UdpSocket;

use super::draft::Draft;
use super::sources::Entry;
use super::{Config, HostPort, listeners, peer_security};

const NAME_THE_BROKERS: &str =
    "set controller.quorum.voters (in TOML: peers) to ID@HOST:PORT of every broker";

/// `is_single_replica` is whether the configuration sets `offsets.topic.replication.factor` to 1.
pub(crate) fn check_quorum(draft: &mut Draft, is_single_replica: bool) {
    let roles = draft.checked("process.roles");
    let lacks = |role| {
        let roles = roles.as_ref();
        roles.filter(|it| !it.value.split(',').any(|it| it.trim() == role))
    };
    let has_peers = !draft.config.peers.0.is_empty() || draft.invalid.contains("peers");
    let is_voter = (draft.config.peers.0.iter()).any(|(id, _)| *id == draft.config.node_id);
    let bootstrap = draft.checked("controller.quorum.bootstrap.servers");
    let relies_on_others = if has_peers {
        !is_voter && draft.invalid.is_disjoint(&["peers", "node_id"].into())
    } else {
        bootstrap.is_some()
    };
    if let Some(roles) = lacks("broker") {
        let text = "lacks the broker role, but drave has no separate controllers: remove this \
                    node, and";
        draft.refuse(roles, &format!("{text} {NAME_THE_BROKERS}"));
        draft.invalid.extend(["peers", "listeners"]);
    } else if let Some(roles) = lacks("controller").filter(|_| relies_on_others) {
        let text = "relies on separate controllers, which drave does not have: remove them, and";
        draft.refuse(roles, &format!("{text} {NAME_THE_BROKERS}"));
        draft.invalid.insert("peers");
    } else if let Some(bootstrap) = bootstrap.filter(|_| !has_peers)
        && !is_this_broker(&draft.config, &bootstrap.value)
    {
        let text = "names other nodes, but not their ids:";
        draft.refuse(&bootstrap, &format!("{text} {NAME_THE_BROKERS}"));
    }
    match draft.checked("zookeeper.connect") {
        Some(entry) if has_peers => draft.report.irrelevant.push(entry.name().to_owned()),
        Some(entry) => check_zookeeper(draft, &entry, is_single_replica),
        None => {}
    }
}

/// Refuses a ZooKeeper setting: such brokers do not list each other, so each would form its own
/// cluster. Only warns if the broker already has data, and so has formed its cluster, or appears to
/// be the only broker. A single Kafka broker needs a replication factor of 1 for its offsets, and
/// usually has the id 0 or 1.
fn check_zookeeper(draft: &mut Draft, entry: &Entry, is_single_replica: bool) {
    let config = &draft.config;
    let is_single =
        is_single_replica && config.node_id <= 1 && config.default_replication_factor <= 1;
    let reason = "drave does not use ZooKeeper to find other brokers";
    if is_single || draft.has_data(&config.data) {
        let text = format!("is ignored, and this broker is a cluster of one: {reason}");
        draft.warn(
            entry,
            &format!("{text}. For several brokers, {NAME_THE_BROKERS}"),
        );
    } else {
        let text = format!("is not supported: {reason}. For a single broker, remove the setting");
        draft.refuse(entry, &format!("{text}. For several, {NAME_THE_BROKERS}"));
    }
}

/// Whether `servers`, a list of controller endpoints, contains only this broker's endpoint.
fn is_this_broker(config: &Config, servers: &str) -> bool {
    let Ok(server) = servers.parse::<HostPort>() else {
        return false;
    };
    let port = listeners::of_controller(config).map_or(server.port, |it| it.port);
    // Only an address of this machine can be bound.
    let is_local = || UdpSocket::bind((server.host.as_str(), 0)).is_ok();
    !servers.contains(',')
        && server.port == port
        && (listeners::addresses(config).any(|it| it.host == server.host) || is_local())
}

/// Replaces a sole voter's wildcard address with loopback. Kafka accepts `1@0.0.0.0:9093`.
pub(crate) fn complete_sole_voter(draft: &mut Draft) {
    if let [(id, address)] = &draft.config.peers.0[..]
        && address.is_unspecified()
    {
        draft.derive("peers", format!("{id}@127.0.0.1:{}", address.port));
    }
}

/// Derives `peer_listen` from Kafka's controller listener.
pub(crate) fn complete_peer_listener(draft: &mut Draft) {
    if draft.has("peer_listen") {
        return;
    }
    let config = &draft.config;
    let controller = listeners::of_controller(config).cloned();
    let is_free = |port: &u16| listeners::addresses(config).all(|it| it.port != *port);
    let port = match &controller {
        Some(controller) => controller.port,
        None if config.peers.0.is_empty() => (9093..9644).find(is_free).unwrap_or(9093),
        None => config.peer_advertised().port,
    };
    let needs_loopback = peer_security::needs_loopback(draft);
    let host = match &config.peers.0[..] {
        [] => "127.0.0.1".to_owned(),
        [(id, _)] if needs_loopback => {
            draft.derive("peers", format!("{id}@127.0.0.1:{port}"));
            "127.0.0.1".to_owned()
        }
        _ => (controller.map(|it| it.host).filter(|host| !host.is_empty()))
            .unwrap_or("0.0.0.0".to_owned()),
    };
    draft.derive("peer_listen", HostPort { host, port });
}
