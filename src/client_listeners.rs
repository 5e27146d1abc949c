//! Opens the client listeners: binds their ports, loads their keys and determines their advertised
//! addresses.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use anyhow::Context;
use drave_auth::sasl::Rule;
use drave_auth::tls::Tls;
use drave_config::listeners::{self, Listener};
use drave_config::protocol::ClientListener;
use drave_config::{Config, HostPort};
use drave_kafka_server::listener::Access;
use drave_metadata::state::image::Endpoint;
use tokio::net::{TcpListener, lookup_host};
use tracing::warn;

/// Bound sockets that do not accept connections yet.
#[derive(Default)]
pub(crate) struct ClientListeners {
    pub sockets: Vec<(TcpListener, Access)>,
    /// The advertised endpoints, in the order of `sockets`.
    pub endpoints: Vec<Endpoint>,
    /// The number of listeners that other machines can reach without authentication.
    pub open: usize,
}

impl ClientListeners {
    pub(crate) async fn open(config: &Config) -> anyhow::Result<ClientListeners> {
        let mut opened = ClientListeners::default();
        let listeners = listeners::of(config)?;
        let first = listeners[0].protocol;
        for listener in listeners {
            let socket = bind("clients", &listener.address).await?;
            let bound = socket.local_addr()?;
            let advertised = listener.advertised(bound);
            let (name, protocol) = (listener.name.clone(), listener.protocol);
            if !listener.authenticates_clients() && !bound.ip().is_loopback() {
                opened.open += 1;
                warn!(
                    listener = name,
                    protocol = protocol.name(),
                    address = %bound,
                    "listener has no authentication: every client that reaches this address has \
                     all permissions"
                );
            }
            let through = ClientListener {
                name: name.clone(),
                protocol,
                is_like_first: protocol == first,
            };
            let access = access(&listener, bound, &advertised, through)?;
            opened.sockets.push((socket, access));
            opened.endpoints.push(Endpoint {
                listener: name,
                protocol,
                address: advertised,
            });
        }
        Ok(opened)
    }

    /// The bound addresses, for display.
    pub(crate) fn addresses(&self) -> String {
        let bound = self.sockets.iter().map(|(socket, _)| socket.local_addr());
        let bound = bound.flatten().map(|address| address.to_string());
        bound.collect::<Vec<_>>().join(",")
    }

    /// The advertised addresses, for display.
    pub(crate) fn advertised(&self) -> String {
        let addresses = self.endpoints.iter().map(|it| it.address.to_string());
        addresses.collect::<Vec<_>>().join(",")
    }
}

/// Builds a listener's TLS and authentication settings.
fn access(
    listener: &Listener,
    bound: SocketAddr,
    advertised: &HostPort,
    through: ClientListener,
) -> anyhow::Result<Access> {
    let protocol = listener.protocol;
    let tls = listener
        .tls
        .clone()
        .map(|it| Tls::load(it, &advertised.host));
    let is_private = protocol.has_tls() || bound.ip().is_loopback();
    for mechanism in
        (listener.mechanisms.iter()).filter(|it| !is_private && it.exposes_credentials())
    {
        warn!(
            listener = listener.name,
            mechanism = mechanism.name(),
            "clients send their credentials unencrypted: use SASL_SSL or SCRAM"
        );
    }
    let login = match protocol.has_sasl() {
        false => Rule::Disabled,
        true if !listener.mechanisms.is_empty() => Rule::only(&listener.mechanisms),
        true if is_private => Rule::Private,
        true => Rule::Unencrypted,
    };
    Ok(Access {
        tls: tls.transpose()?,
        login,
        listener: Arc::new(through),
    })
}

/// Listens on the first address of the host that can be bound. `name` is for the error.
pub(crate) async fn bind(name: &str, address: &HostPort) -> anyhow::Result<TcpListener> {
    let bound = addresses(address).await.and_then(|addresses| {
        let mut outcome = Err(io::ErrorKind::AddrNotAvailable.into());
        for address in addresses {
            outcome = drave_kafka_server::bind(address);
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    });
    bound.with_context(|| format!("cannot bind listener {name} to {address}"))
}

async fn addresses(address: &HostPort) -> io::Result<Vec<SocketAddr>> {
    let HostPort { host, port } = address;
    if host.is_empty() {
        // The IPv6 address accepts IPv4 connections too, but some machines have no IPv6.
        return Ok(vec![
            (Ipv6Addr::UNSPECIFIED, *port).into(),
            (Ipv4Addr::UNSPECIFIED, *port).into(),
        ]);
    }
    lookup_host((host.as_str(), *port))
        .await
        .map(Iterator::collect)
}
