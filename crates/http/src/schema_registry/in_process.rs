//! Calls this broker's schema registry in process, with the permissions of an HTTP caller.

use std::sync::Arc;

use axum::http::{Request, Response};
use bytes::Bytes;
use drave_broker::broker::Broker;
use drave_registry_client::{Client, Transport};
use futures_util::future::BoxFuture;

use super::caller::respond;
use crate::http_server::access::Caller;

struct AsCaller {
    broker: Arc<Broker>,
    caller: Caller,
    listener: &'static str,
}

impl Transport for AsCaller {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, anyhow::Result<Response<Bytes>>> {
        let response = respond(&self.broker, &self.caller, self.listener, request);
        Box::pin(async move { Ok(response.await) })
    }
}

/// Returns a client for one request of the caller. `listener` is for the audit log of changes.
pub fn client(broker: &Arc<Broker>, caller: &Caller, listener: &'static str) -> Client {
    Client::new(Arc::new(AsCaller {
        broker: broker.clone(),
        caller: caller.clone(),
        listener,
    }))
}
