//! Protects the console from cross-origin requests and DNS rebinding, and adds security headers to
//! every response.
//!
//! With DNS rebinding, an attacker's host name resolves to this machine, and the attacker's page
//! could read whatever an unauthenticated user can. An unauthenticated request is therefore served
//! only if its `Host` header names this broker. IP addresses are accepted, because they can't be
//! rebound.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::{Extension, Request, State};
use axum::http::header::{
    CONTENT_SECURITY_POLICY, HOST, ORIGIN, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use drave_broker::broker::Broker;
use drave_broker::http_server::Caller;

use super::Console;

/// The Content Security Policy: the page may load only its own files, and no inline code.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Counts refused requests.
#[derive(Default)]
pub struct RejectedRequests {
    origin: AtomicU64,
    host: AtomicU64,
}

impl RejectedRequests {
    /// Returns the number of requests refused for their `Origin` header and for their `Host`
    /// header.
    pub fn counts(&self) -> (u64, u64) {
        let count = |of: &AtomicU64| of.load(Ordering::Relaxed);
        (count(&self.origin), count(&self.host))
    }
}

pub(crate) async fn check(
    State(console): State<Console>,
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = match refusal(&console, &caller, request.headers()) {
        Some(why) => (StatusCode::FORBIDDEN, why).into_response(),
        None => next.run(request).await,
    };
    let headers = response.headers_mut();
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

fn refusal(console: &Console, caller: &Caller, headers: &HeaderMap) -> Option<&'static str> {
    let Console { broker, forged, .. } = console;
    let header = |name: HeaderName| Some(headers.get(name)?.to_str().unwrap_or_default());
    let host = header(HOST).unwrap_or_default();
    let is_own = |origin: &str| {
        let of = origin.split_once("://").map(|(_, of)| of);
        of.is_some_and(|of| of.eq_ignore_ascii_case(host) || is_added(broker, name_in(of)))
    };
    if !header(ORIGIN).is_none_or(is_own) {
        forged.origin.fetch_add(1, Ordering::Relaxed);
        Some("cross-origin requests are not allowed\n")
    } else if !caller.is_known && !is_name_of(broker, name_in(host)) {
        forged.host.fetch_add(1, Ordering::Relaxed);
        Some("the Host header does not name this broker: add the name to console.hosts\n")
    } else {
        None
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
