//! Calls this broker's schema registry in process, with the permissions of the console's user.

use std::sync::Arc;

use axum::http::{Request, Response};
use bytes::Bytes;
use drave_broker::broker::Broker;
use drave_http::http_server::Caller;
use drave_http::schema_registry;
use drave_registry_client::{Client, Transport};
use futures_util::future::BoxFuture;

/// The listener's name in the audit log.
const LISTENER: &str = "HTTP";

struct AsUser {
    broker: Arc<Broker>,
    caller: Caller,
}

impl Transport for AsUser {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, anyhow::Result<Response<Bytes>>> {
        let response = schema_registry::respond(&self.broker, &self.caller, LISTENER, request);
        Box::pin(async move { Ok(response.await) })
    }
}

/// Returns a client for one request of the caller.
pub(crate) fn client(broker: &Arc<Broker>, caller: &Caller) -> Client {
    Client::new(Arc::new(AsUser {
        broker: broker.clone(),
        caller: caller.clone(),
    }))
}
