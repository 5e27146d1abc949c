//! The context of a request: the client, its connection and its permissions.

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use drave_auth::authorizer::Permissions;
use drave_auth::quotas::Client;
use drave_base::failed_batches::FailedBatches;
use drave_config::protocol::ClientListener;
use drave_kafka_server::{Connection, LastFetch};
use drave_protocol::header::RequestHeader;
use kafka_protocol::protocol::StrBytes;

/// The request context, which all APIs share.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    /// API version of request and response.
    pub version: i16,
    /// The client id; empty if the client did not send one.
    pub client_id: StrBytes,
    pub client: SocketAddr,
    /// Identifies the client's connection.
    pub connection: u64,
    pub last_fetch: Arc<Mutex<LastFetch>>,
    pub failed_batches: Arc<FailedBatches>,
    pub has_stale_metadata: Arc<AtomicBool>,
    pub is_closing: Arc<AtomicBool>,
    pub permissions: Permissions,
    /// The client's quotas, or `None` if no quota applies.
    pub quotas: Option<Arc<Client>>,
    /// The listener that accepted the connection. Responses contain the brokers' addresses for this
    /// listener.
    pub listener: Arc<ClientListener>,
}

impl Context {
    pub(crate) fn of(
        connection: &Connection,
        header: &RequestHeader,
        permissions: Permissions,
    ) -> Context {
        Context {
            version: header.api_version,
            client_id: header.client_id.clone().unwrap_or_default(),
            client: connection.peer,
            connection: connection.id,
            last_fetch: connection.last_fetch.clone(),
            failed_batches: connection.failed_batches.clone(),
            has_stale_metadata: connection.has_stale_metadata.clone(),
            is_closing: connection.is_closing.clone(),
            permissions,
            quotas: connection.quotas.client(),
            listener: connection.listener.clone(),
        }
    }
}
