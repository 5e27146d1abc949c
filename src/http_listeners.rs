//! Chooses the TLS and authentication settings of the HTTP listeners, and opens the listeners
//! of the schema registry and of HTTP produce.

use std::sync::Arc;

use anyhow::ensure;
use drave_broker::broker::Broker;
use drave_config::protocol::SecurityProtocol;
use drave_config::{Config, HostPort, listeners};
use drave_http::http_server::Access;
use tokio::net::TcpListener;
use tracing::{info, warn};

use crate::client_listeners::bind;

/// The client listeners, whose certificates the HTTP listeners use.
type Opened = [(TcpListener, drave_kafka_server::listener::Access)];

/// The settings of `http_listen`. Only an explicit PLAINTEXT exempts anonymous clients from ACLs.
pub(crate) fn console_access(broker: &Arc<Broker>, opened: &Opened) -> anyhow::Result<Access> {
    let protocol = listeners::http_protocol(&broker.config);
    let access = access(broker, opened, "http.security.protocol", protocol)?;
    if broker.config.http_security_protocol == Some(SecurityProtocol::Plaintext) {
        return Ok(access);
    }
    Ok(access.with_anonymous_acls(broker.authorizer.clone()))
}

/// The names of an API listener.
pub(crate) struct Api {
    /// What the listener serves, for log messages.
    name: &'static str,
    /// The beginning of the keys of its settings.
    prefix: &'static str,
    protocol: fn(&Config) -> SecurityProtocol,
}

pub(crate) const REGISTRY: Api = Api {
    name: "the schema registry",
    prefix: "schema.registry",
    protocol: listeners::registry_protocol,
};

pub(crate) const REST: Api = Api {
    name: "the REST API",
    prefix: "rest",
    protocol: listeners::rest_protocol,
};

/// The bound socket of an API listener.
pub(crate) struct ApiListener {
    pub socket: TcpListener,
    pub access: Access,
    /// Whether other machines can reach the listener without authentication.
    pub is_open: bool,
}

impl Api {
    /// Binds `address` if it is set. Stores the bound port in it, because clients discover the
    /// listener with DescribeConfigs.
    pub(crate) async fn bind(
        &self,
        address: &mut Option<HostPort>,
    ) -> anyhow::Result<Option<TcpListener>> {
        let Some(address) = address else {
            return Ok(None);
        };
        let socket = bind(&format!("{}.listen", self.prefix), address).await?;
        address.port = socket.local_addr()?.port();
        Ok(Some(socket))
    }

    pub(crate) fn secure(
        &self,
        broker: &Arc<Broker>,
        opened: &Opened,
        socket: TcpListener,
    ) -> anyhow::Result<ApiListener> {
        let Api { name, prefix, .. } = self;
        let protocol = (self.protocol)(&broker.config);
        let setting = format!("{prefix}.security.protocol");
        let access = access(broker, opened, &setting, protocol)?;
        let address = socket.local_addr()?;
        info!(%address, protocol = protocol.name(), "serving {name}");
        let is_remote = !address.ip().is_loopback();
        let is_open = is_remote && !access.requires_authentication();
        if is_open {
            warn!(
                listener = format!("{prefix}.listen"),
                protocol = protocol.name(),
                %address,
                "listener has no authentication: every client that reaches this address has the \
                 permissions of User:ANONYMOUS"
            );
        } else if is_remote && !protocol.has_tls() {
            warn!(
                %address,
                "clients on other machines cannot authenticate to {name} without TLS: set \
                 {setting} to SASL_SSL"
            );
        }
        Ok(ApiListener {
            socket,
            access,
            is_open,
        })
    }
}

/// Builds the settings for a protocol. `setting` is for the error.
fn access(
    broker: &Arc<Broker>,
    opened: &Opened,
    setting: &str,
    protocol: SecurityProtocol,
) -> anyhow::Result<Access> {
    let has_sasl = protocol.has_sasl();
    let mut tls = None;
    if protocol.has_tls() {
        let secured = opened.iter().filter(|(_, access)| access.tls.is_some());
        // Prefers a listener with the same authentication method.
        let best = secured.max_by_key(|(_, access)| match &access.tls {
            Some(tls) if !has_sasl => tls.needs_certificates(),
            _ => access.listener.protocol.has_sasl(),
        });
        tls = best.and_then(|(_, access)| access.tls.clone());
        let name = protocol.name();
        ensure!(
            tls.is_some(),
            "{setting} = {name} needs a client listener with TLS"
        );
    }
    let by_certificate = !has_sasl && tls.as_ref().is_some_and(|tls| tls.needs_certificates());
    let users = (has_sasl || by_certificate).then(|| broker.clone());
    Ok(Access::new(tls, users, by_certificate))
}
