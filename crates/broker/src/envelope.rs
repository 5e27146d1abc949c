//! Forwards a Kafka request to another broker on behalf of a principal.
//!
//! An envelope carries the request as a client would encode it, together with the principal. The
//! receiving broker authorizes the request as that principal. Kafka uses similar envelopes from
//! brokers to the controller (KIP-590).

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use drave_auth::authorizer::broker_principal;
use drave_auth::sasl::Rule;
use drave_client::{Cluster, Security, host_port};
use drave_config::listeners;
use drave_config::protocol::ClientListener;
use drave_kafka_server::{Connection, Dispatch, Dispatched};
use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_protocol::header;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use crate::broker::Broker;
use crate::handlers::admin::reassignments::BALANCER_CLIENT_ID;
use crate::handlers::dispatch::Handlers;
use crate::handlers::throttling::Throttling;
use crate::limits::{ENVELOPE_BYTES_MAX, ENVELOPE_PIPE_BYTES};

/// The RPC timeout, including the time for which a broker may delay the request.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest throttle delay of one request, for a principal that has exceeded a quota.
const MUTED_MAX: Duration = Duration::from_secs(5);
/// The time for which transient errors are retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// This broker's placeholder address until it has registered. Afterwards, all brokers use their
/// advertised addresses.
const THIS_BROKER: &str = "this broker";

/// A request and its principal. Sent between brokers.
#[derive(Serialize, Deserialize)]
struct Envelope {
    /// Includes the principal type, as in ACLs.
    principal: String,
    address: IpAddr,
    /// The encoded request header and body.
    request: Bytes,
}

// The response has the header and body, or is `None` if the broker would close a client's
// connection.
peer_request!(Envelope, Option<Bytes>, Service::Envelope);

/// Registers the inter-broker service for envelopes.
pub fn serve(broker: &Arc<Broker>) {
    peer_calls::serve(&broker.raft, broker, |broker, _, envelope: Envelope| {
        handle_request(broker, envelope)
    });
}

async fn handle_request(broker: Arc<Broker>, envelope: Envelope) -> Option<Bytes> {
    let request = header::decode(&envelope.request).ok()?;
    let from = SocketAddr::new(envelope.address, 0);
    let mut connection = Connection::new(from).through(Arc::new(listener(&broker)), Rule::Disabled);
    connection.login.certify(Some(envelope.principal.into()));
    let handlers = Throttling {
        quotas: broker.quotas.clone(),
        handlers: Handlers(broker),
    };
    let connection = Arc::new(connection);
    let pending = match handlers.dispatch(&connection, request) {
        Dispatched::Running(pending) => pending,
        Dispatched::Preparing(preparing) => preparing.await,
    };
    let outcome = pending.await;
    handlers.closed(&connection);
    // Apply the throttle delay, during which a client's connection would be muted.
    connection.mute.wait(MUTED_MAX).await;
    let mut joined = BytesMut::new();
    for chunk in outcome.ok().flatten()?.chunks {
        joined.extend_from_slice(&chunk);
    }
    Some(joined.freeze())
}

/// The first client listener. Responses to forwarded requests contain its advertised addresses.
fn listener(broker: &Broker) -> ClientListener {
    let configured = listeners::of(&broker.config).unwrap_or_default();
    let first = configured.into_iter().next();
    first.map_or_else(ClientListener::default, |first| ClientListener {
        name: first.name,
        protocol: first.protocol,
        is_like_first: true,
    })
}

/// The identity on whose behalf requests are forwarded.
#[derive(Clone)]
pub struct Sender {
    /// Includes the principal type, as in ACLs: `User:alice`.
    pub principal: Arc<str>,
    /// The client address that ACLs are evaluated against.
    pub address: IpAddr,
    /// The client id for the audit log and for quotas.
    pub client_id: &'static str,
}

/// Returns a cluster client whose requests are authorized as the sender.
pub fn cluster_for(broker: &Arc<Broker>, sender: Sender) -> Cluster {
    let broker = broker.clone();
    let client_id = sender.client_id;
    let own = address_of(&broker, broker.config.node_id).unwrap_or_else(|| THIS_BROKER.to_owned());
    let bootstrap = own.clone();
    let dial = move |address: &str| {
        let here = (address == own).then_some(broker.config.node_id);
        let id = here.or_else(|| broker_at(&broker, address));
        let id = id.ok_or(io::ErrorKind::NotFound)?;
        let (client, server) = tokio::io::duplex(ENVELOPE_PIPE_BYTES);
        tokio::spawn(carry(broker.clone(), sender.clone(), id, server));
        Ok(client)
    };
    let security = Security::dialed(Arc::new(dial));
    Cluster::secured(&bootstrap, client_id, RETRY_TIMEOUT, security)
}

/// Returns the balancer's client, which has this broker's own principal.
pub fn balancer_client(broker: &Arc<Broker>) -> Cluster {
    let sender = Sender {
        principal: broker_principal(broker.config.node_id),
        address: Ipv4Addr::LOCALHOST.into(),
        client_id: BALANCER_CLIENT_ID,
    };
    cluster_for(broker, sender)
}

fn address_of(broker: &Broker, id: u32) -> Option<String> {
    let image = broker.metadata.image();
    let (host, port) = image.brokers.get(&id)?.endpoint(&listener(broker))?;
    Some(host_port(host, i32::from(port)))
}

fn broker_at(broker: &Broker, address: &str) -> Option<u32> {
    let image = broker.metadata.image();
    let mut brokers = image.brokers.keys().copied();
    brokers.find(|id| address_of(broker, *id).is_some_and(|it| it == address))
}

/// Forwards a connection's requests in order, until the client or the broker closes it.
async fn carry(broker: Arc<Broker>, sender: Sender, to: u32, mut stream: DuplexStream) {
    while let Ok(length) = stream.read_u32().await {
        if length as usize > ENVELOPE_BYTES_MAX {
            return;
        }
        let mut request = vec![0; length as usize];
        if stream.read_exact(&mut request).await.is_err() {
            return;
        }
        let envelope = Envelope {
            principal: sender.principal.to_string(),
            address: sender.address,
            request: request.into(),
        };
        let responded = peer_calls::call(&broker.raft, to, &envelope, CALL_TIMEOUT).await;
        let Ok(Some(response)) = responded else {
            return;
        };
        let length =
            u32::try_from(response.len()).expect("an inter-broker message is smaller than 4 GiB");
        let written = async {
            stream.write_u32(length).await?;
            stream.write_all(&response).await
        };
        if written.await.is_err() {
            return;
        }
    }
}
