//! Keeps `peer_listen` as well protected as the client listeners. Any process that can join the
//! cluster is sent the metadata and the records, whatever the ACLs say.

use super::draft::Draft;
use super::sources::Entry;
use super::value::Value;
use super::{Config, HostPort, listeners};
use crate::protocol::SecurityProtocol;

const PROTOCOL: &str = "security.inter.broker.protocol";
const LISTENER: &str = "inter.broker.listener.name";
const ENABLE_TLS: &str = "Set peer.ssl.keystore.location and peer.ssl.truststore.location (`drave \
                          cert` creates the files)";

/// Describes the risk if clients must authenticate, but other machines can connect to `peer_listen`
/// without a certificate.
pub fn open_peer_port_warning(config: &Config) -> Option<String> {
    if requires_peer_tls(config) || is_local(config) || !listeners::any_authenticates(config) {
        return None;
    }
    let remedy = if has_peer_tls(config) {
        "remove peer.ssl.optional when all brokers use TLS"
    } else {
        "enable inter-broker TLS (peer.ssl.*), or let only brokers reach that port"
    };
    Some(format!(
        "clients must authenticate, but any process that reaches peer_listen can join the cluster \
         and read all records: {remedy}"
    ))
}

/// Refuses a peer port that is less protected than the client listeners, or than Kafka's controller
/// and inter-broker listeners, unless the operator has chosen that.
pub(crate) fn check(draft: &mut Draft) {
    let config = &draft.config;
    if requires_peer_tls(config) {
        return;
    }
    let remedy = if has_peer_tls(config) {
        "peer.ssl.optional allows plaintext between brokers. Remove peer.ssl.optional".to_owned()
    } else {
        format!(
            "the connections between brokers would be plaintext and unauthenticated. {ENABLE_TLS}"
        )
    };
    let is_alone = config.peers.0.len() <= 1 && is_local(config);
    if let Some((name, protocol)) = listeners::secured_controller(config) {
        let protocol = protocol.name();
        draft.report.errors.push(format!(
            "configuration: the controller listener {name} is {protocol}, but {remedy}, or map \
             {name} to PLAINTEXT in listener.security.protocol.map"
        ));
    } else if let Some((entry, protocol)) = secured_inter_broker(draft).filter(|_| !is_alone) {
        let protocol = protocol.name();
        let text =
            format!("selects {protocol}, but {remedy}, or replace it with {PROTOCOL}=PLAINTEXT");
        draft.refuse(&entry, &text);
    } else if let Some(warning) = open_peer_port_warning(config) {
        check_open_port(draft, warning);
    }
}

fn check_open_port(draft: &mut Draft, warning: String) {
    if let Some(entry) = plaintext_choice(draft) {
        // `drave config convert` writes only the applied entries.
        let entry = Entry {
            value: SecurityProtocol::Plaintext.name().to_owned(),
            ..entry
        };
        draft.applied.insert(PROTOCOL.to_owned(), entry);
    } else if !has_peer_tls(&draft.config) {
        draft.report.errors.push(format!(
            "configuration: clients must authenticate, but any process that reaches peer_listen \
             could join the cluster and read all records. {ENABLE_TLS}; a running cluster also \
             needs peer.ssl.optional at first, see docs/SECURING.md#inter-broker-tls. If only \
             brokers can reach that port, you can instead set {PROTOCOL} to PLAINTEXT on every \
             broker"
        ));
        return;
    }
    draft.report.warnings.push(warning);
}

/// Whether [`check`] would refuse a peer port that other machines can reach.
pub(crate) fn needs_loopback(draft: &Draft) -> bool {
    let config = &draft.config;
    let is_implied = listeners::any_authenticates(config) && plaintext_choice(draft).is_none();
    !has_peer_tls(config) && (is_implied || secured_inter_broker(draft).is_some())
}

/// Finds the setting with which the operator has chosen plaintext between brokers.
fn plaintext_choice(draft: &Draft) -> Option<Entry> {
    let by_protocol = draft.checked(PROTOCOL);
    let by_protocol = by_protocol.filter(|it| {
        SecurityProtocol::parse(&it.value).is_ok_and(|it| it == SecurityProtocol::Plaintext)
    });
    // Kafka's sample file names the listener PLAINTEXT. That line can outlive the listener.
    let clients = listeners::collect(&draft.config, &mut Vec::new());
    let by_listener = draft.checked(LISTENER).filter(|entry| {
        clients.iter().any(|it| {
            it.name.eq_ignore_ascii_case(&entry.value) && it.protocol == SecurityProtocol::Plaintext
        })
    });
    by_protocol.or(by_listener)
}

/// Finds the setting that selects an inter-broker protocol other than PLAINTEXT.
fn secured_inter_broker(draft: &Draft) -> Option<(Entry, SecurityProtocol)> {
    let map = &draft.config.listener_security_protocol_map;
    let names = [LISTENER, "control.plane.listener.name", PROTOCOL];
    names.into_iter().find_map(|name| {
        let entry = draft.checked(name)?;
        let protocol = match name {
            PROTOCOL => SecurityProtocol::parse(&entry.value),
            _ => map.of(&entry.value.to_uppercase()),
        };
        let protocol = protocol.ok()?;
        (protocol != SecurityProtocol::Plaintext).then_some((entry, protocol))
    })
}

fn has_peer_tls(config: &Config) -> bool {
    config.peer_ssl_keystore_location.is_some()
}

/// Whether brokers connect to each other only with TLS.
pub fn requires_peer_tls(config: &Config) -> bool {
    has_peer_tls(config) && !config.peer_ssl_optional
}

/// Whether only this machine can reach the peer port. `peer_advertise` reveals a forwarded port.
fn is_local(config: &Config) -> bool {
    let advertised = config.peer_advertise.as_ref();
    config.peer_listen.is_loopback() && advertised.is_none_or(HostPort::is_loopback)
}
