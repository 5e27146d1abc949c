//! Applies Kafka's defaults for listeners and authorization to a configuration written for Kafka.

use super::draft::Draft;
use super::listeners::{self, Listener};
use super::sources::{Entry, Source};
use super::value::Value;
use super::{AuthorizerMode, canonical};
use crate::protocol::SecurityProtocol;

const BUILT_IN_AUTHORIZERS: [&str; 3] = [
    "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "kafka.security.authorizer.AclAuthorizer",
    "kafka.security.auth.SimpleAclAuthorizer",
];

/// Settings that show that the operator relies on ACLs. In earlier versions, any of them enabled
/// ACLs without `authorizer.class.name`, and an upgrade must not disable enforcement.
const IMPLY_ACLS: [&str; 4] = [
    "super.users",
    "allow.everyone.if.no.acl.found",
    "ssl.principal.mapping.rules",
    "sasl.admin.password.file",
];

/// Derives `listeners` if it is not set. `has_properties` is whether a properties file was read.
pub(crate) fn complete_listeners(draft: &mut Draft, has_properties: bool, in_container: bool) {
    let is_native = ["listen", "advertise", "listener.security.protocol"];
    let is_native = is_native.iter().any(|key| draft.has(key));
    let advertised = draft.applied.get("advertised.listeners").cloned();
    let is_replaced = is_native || advertised.is_some() || draft.has("listeners");
    let names = [
        "host.name",
        "port",
        "advertised.host.name",
        "advertised.port",
    ];
    let old = names.map(|name| draft.checked(name));
    if is_replaced {
        let names = old.iter().flatten().map(|it| it.name().to_owned());
        draft.report.irrelevant.extend(names);
    } else if old.iter().any(Option::is_some) {
        let [host, port, advertised_host, advertised_port] = old.map(|it| it.map(|it| it.value));
        let (host, port) = (host.unwrap_or_default(), port.unwrap_or("9092".to_owned()));
        let advertised_host = advertised_host.unwrap_or_else(|| match host.as_str() {
            "" | "0.0.0.0" if in_container => "localhost".to_owned(),
            "0.0.0.0" => String::new(),
            host => host.to_owned(),
        });
        let advertised_port = advertised_port.unwrap_or_else(|| port.clone());
        draft.derive("listeners", format!("PLAINTEXT://{host}:{port}"));
        let advertised = format!("PLAINTEXT://{advertised_host}:{advertised_port}");
        draft.derive("advertised.listeners", advertised);
    }
    if is_native || draft.has("listeners") {
        return;
    }
    if in_container {
        if advertised.is_some_and(|it| it.source.is_kafkas()) {
            // As in Apache's image: the same ports, on all addresses.
            let all = draft.config.advertised_listeners.clone().on_all_addresses();
            draft.derive("listeners", all.show());
        }
    } else if has_properties {
        draft.derive("listeners", "PLAINTEXT://:9092");
    }
}

/// Kafka enforces ACLs only if `authorizer.class.name` is set. drave's own default is to enforce
/// them wherever clients authenticate.
pub(crate) fn complete_authorizer(draft: &mut Draft) {
    let class = draft.checked("authorizer.class.name");
    let explicit = draft.applied.get("authorizer").map(|it| it.source);
    if let Some(class) = class {
        if explicit.is_some_and(|source| source > class.source) {
            return;
        }
        if !BUILT_IN_AUTHORIZERS.contains(&class.value.as_str()) {
            let text = "is not supported: Java plugins cannot be loaded. To enforce ACLs, set it to \
                        org.apache.kafka.metadata.authorizer.StandardAuthorizer";
            draft.refuse(&class, text);
        }
        draft.derive("authorizer", Some(AuthorizerMode::On).show());
        return;
    }
    let listeners = listeners::of(&draft.config).unwrap_or_default();
    if explicit.is_some() || !listeners.iter().any(Listener::authenticates_clients) {
        return;
    }
    let is_kafkas = |it: &Entry| it.source.is_kafkas();
    let by_kafka =
        client_auth_entries(draft).next().is_some() && client_auth_entries(draft).all(is_kafkas);
    let implied_by = IMPLY_ACLS.into_iter().find(|key| draft.has(key));
    let warning = match implied_by {
        None if by_kafka => {
            draft.derive("authorizer", Some(AuthorizerMode::Auto).show());
            "authorizer.class.name is not set: as in Kafka, every client that connects has all \
             permissions, unless the cluster already has ACLs. To enforce ACLs, set it and \
             super.users"
                .to_owned()
        }
        Some(key) if by_kafka || draft.applied.get("listeners").is_some_and(is_kafkas) => format!(
            "authorizer.class.name is not set, but unlike in Kafka ACLs are enforced, because \
             {key} is set. Set authorizer to on or off"
        ),
        _ => return,
    };
    draft.report.warnings.push(warning);
}

/// The entries for `ssl.client.auth`, including those of single listeners.
fn client_auth_entries(draft: &Draft) -> impl Iterator<Item = &Entry> {
    let entries = draft.applied.values();
    entries.filter(|it| canonical(&it.key).ends_with("ssl_client_auth"))
}

/// Bitnami's image requires client certificates by default. Kafka and drave do not.
pub(crate) fn check_bitnami_client_auth(draft: &mut Draft) {
    let listeners = draft.applied.get("listeners").cloned();
    let Some(listeners) = listeners.filter(|it| it.source == Source::BitnamiVariable) else {
        return;
    };
    if listeners::protocols(&draft.config).any(|it| it == SecurityProtocol::Ssl)
        && client_auth_entries(draft).next().is_none()
    {
        let text = "has an SSL listener, for which Bitnami's image requires client certificates by \
                    default: set KAFKA_CFG_SSL_CLIENT_AUTH to required or none";
        draft.refuse(&listeners, text);
    }
}
