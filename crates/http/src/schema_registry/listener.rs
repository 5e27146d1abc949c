//! The listener `schema.registry.listen`.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{Request, StatusCode};
use axum::response::Response;
use drave_broker::broker::Broker;
use drave_registry::REQUEST_BYTES_MAX;
use futures_util::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::caller::{error_response, respond};
use crate::api_listener::{Api, BodyError, Exchange, Listener, authenticate};
use crate::http_server::access::Access;

/// The listener's name in the audit log.
const LISTENER: &str = "SCHEMA_REGISTRY";

struct RegistryApi {
    broker: Arc<Broker>,
    access: Access,
}

/// Serves the registry's REST API until [`Broker::http_stopping`], and then finishes its requests.
pub fn serve(
    broker: &Arc<Broker>,
    socket: TcpListener,
    connections_max: usize,
    access: Access,
) -> JoinHandle<()> {
    let listener = Listener::new(connections_max);
    let counted = listener.clone();
    (broker.collectors).register(move |metrics| metrics.registry_listener = counted.metrics());
    let api = Arc::new(RegistryApi {
        broker: broker.clone(),
        access: access.with_tokens(),
    });
    tokio::spawn(listener.serve(broker, socket, api.access.tls.clone(), api))
}

impl Api for RegistryApi {
    fn handle(self: Arc<Self>, exchange: &mut Exchange) -> BoxFuture<'_, Response> {
        Box::pin(async move {
            let sender = (&exchange.head.headers, &exchange.client);
            let setting = "schema.registry.security.protocol";
            let authenticated = authenticate((&self.broker, &self.access), sender, setting, error);
            let caller = match authenticated.await {
                Ok(caller) => caller,
                Err(refusal) => return *refusal,
            };
            let body = match exchange.read_body(REQUEST_BYTES_MAX).await {
                Ok(body) => body,
                Err(refusal) => return refuse(refusal),
            };
            let request = Request::from_parts(exchange.head.clone(), body);
            let response = respond(&self.broker, &caller, LISTENER, request).await;
            match exchange.slot.charge(response.body().len()) {
                Some(charge) => response.map(|body| Body::from(charge.attach(body))),
                None => refuse(BodyError::OutOfMemory),
            }
        })
    }
}

fn refuse(refusal: BodyError) -> Response {
    let advice = match refusal {
        BodyError::TooLarge(_) => ": split the schema with references",
        _ => "",
    };
    error(refusal.status(), &format!("{refusal}{advice}"))
}

fn error(status: StatusCode, reason: &str) -> Response {
    error_response(status, reason).map(Body::from)
}
