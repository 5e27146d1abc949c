//! Protects the console and the schema registry from cross-origin requests and DNS rebinding.
//!
//! With DNS rebinding, an attacker's host name resolves to this machine, and the attacker's page
//! could read whatever an unauthenticated user can. An unauthenticated request is therefore served
//! only if its `Host` header names this broker. IP addresses are accepted, because they can't be
//! rebound.

use std::net::IpAddr;

use axum::http::header::{HOST, ORIGIN};
use axum::http::{HeaderMap, HeaderName};
use drave_broker::broker::Broker;

use super::access::Caller;

/// The header for which a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Forged {
    /// `Origin` names another site.
    #[error("cross-origin requests are not allowed")]
    Origin,
    /// `Host` has an unknown name.
    #[error("the Host header does not name this broker: add the name to console.hosts")]
    Host,
}

/// Refuses a request that another site's page may have made a browser send.
pub fn check(broker: &Broker, caller: &Caller, headers: &HeaderMap) -> Result<(), Forged> {
    let header = |name: HeaderName| Some(headers.get(name)?.to_str().unwrap_or_default());
    let host = header(HOST).unwrap_or_default();
    let is_own = |origin: &str| {
        let of = origin.split_once("://").map(|(_, of)| of);
        of.is_some_and(|of| of.eq_ignore_ascii_case(host) || is_added(broker, name_in(of)))
    };
    if !header(ORIGIN).is_none_or(is_own) {
        Err(Forged::Origin)
    } else if !caller.is_known && !is_name_of(broker, name_in(host)) {
        Err(Forged::Host)
    } else {
        Ok(())
    }
}

/// The name in `NAME:PORT`.
fn name_in(host: &str) -> &str {
    let is_port = |port: &str| port.bytes().all(|it| it.is_ascii_digit());
    let name = match host.rsplit_once(':') {
        Some((name, port)) if is_port(port) => name,
        _ => host,
    };
    name.trim_start_matches('[').trim_end_matches(']')
}

fn is_name_of(broker: &Broker, name: &str) -> bool {
    if name.parse::<IpAddr>().is_ok() || name.eq_ignore_ascii_case("localhost") {
        return true;
    }
    let image = broker.metadata.image();
    let registered = image.brokers.get(&broker.config.node_id).into_iter();
    let advertised = registered.flat_map(|it| {
        let others = it.endpoints.iter().map(|endpoint| &*endpoint.address.host);
        others.chain([&*it.host])
    });
    let machine = rustix::system::uname();
    let machine = machine.nodename().to_str().ok();
    let mut own = advertised.chain(machine);
    own.any(|own| own.eq_ignore_ascii_case(name)) || is_added(broker, name)
}

/// Whether `console.hosts` lists the name, for example for a proxy that rewrites `Host`.
fn is_added(broker: &Broker, name: &str) -> bool {
    let mut added = (broker.config.console_hosts.iter()).flat_map(|names| names.split(','));
    added.any(|added| added.trim().eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_is_stripped_from_a_host_name() {
        for (host, name) in [
            ("localhost:9644", "localhost"),
            ("[::1]:9644", "::1"),
            ("[::1]", "::1"),
            ("kafka-1", "kafka-1"),
            ("evil.example:x", "evil.example:x"),
            ("", ""),
        ] {
            assert_eq!(name_in(host), name, "{host}");
        }
    }
}
