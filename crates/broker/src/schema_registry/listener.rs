//! The listener `schema.registry.listen`. One task owns the tasks of all connections.
//!
//! A request is authenticated before its body is read. Connections are kept alive, within the
//! limits of [`super::connections`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::body::Body;
use axum::http::header::X_CONTENT_TYPE_OPTIONS;
use axum::http::{HeaderMap, HeaderValue, Request, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use drave_base::limits::{REGISTRY_HEAD_BYTES_MAX, REGISTRY_SMALL_BODY_BYTES_MAX};
use drave_registry::REQUEST_BYTES_MAX;
use drave_storage::Unpoisoned;
use futures_util::StreamExt;
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};

use super::caller::{error_response, respond};
use super::connections::{Charge, Connections, Slot};
use crate::broker::Broker;
use crate::http_server::access::{Access, Caller};
use crate::http_server::connection::{self, Client, Handler, Responding};
use crate::http_server::hosts;

/// The listener's name in the audit log.
const LISTENER: &str = "SCHEMA_REGISTRY";

/// The number of responses with each status.
type Responses = Arc<Mutex<BTreeMap<u16, u64>>>;

/// The state that all connections share.
struct Listener {
    broker: Arc<Broker>,
    access: Access,
    responses: Responses,
}

/// Serves the registry's REST API until the task is aborted.
pub fn serve(
    broker: &Arc<Broker>,
    socket: TcpListener,
    connections_max: usize,
    access: Access,
) -> JoinHandle<()> {
    let connections = Connections::new(connections_max);
    // A rate misses the first increase of a series that did not exist before.
    let responses: Responses = Arc::new(Mutex::new(BTreeMap::from([(200, 0), (503, 0)])));
    let counted = (connections.clone(), responses.clone());
    broker.collectors.register(move |metrics| {
        metrics.registry_connections = counted.0.count();
        metrics.registry_responses = counted.1.lock().unpoisoned().clone();
    });
    let listener = Arc::new(Listener {
        broker: broker.clone(),
        access: access.with_tokens(),
        responses,
    });
    tokio::spawn(accept(listener, socket, connections, connections_max))
}

async fn accept(
    listener: Arc<Listener>,
    socket: TcpListener,
    connections: Arc<Connections>,
    connections_max: usize,
) {
    let mut http = http1::Builder::new();
    // Without `writev`, hyper would copy a response into a buffer outside the memory budget.
    http.header_read_timeout(None)
        .max_buf_size(REGISTRY_HEAD_BYTES_MAX)
        .writev(true);
    let mut tasks = JoinSet::new();
    loop {
        let (stream, address) = tokio::select! {
            accepted = connection::accept(&socket) => accepted,
            Some(_) = tasks.join_next() => continue,
        };
        // Fails only if the client has already disconnected.
        stream.set_nodelay(true).ok();
        let slot = Arc::new(connections.admit(address));
        // A socket is closed when its task has ended.
        while tasks.len() >= connections_max && tasks.join_next().await.is_some() {}
        let (tls, handler) = (listener.access.tls.clone(), handler(&listener, &slot));
        let served = connection::serve(http.clone(), tls, (stream, address), handler);
        tasks.spawn(async move {
            tokio::select! {
                () = served => {}
                () = slot.closed() => {}
            }
        });
    }
}

fn handler(listener: &Arc<Listener>, slot: &Arc<Slot>) -> Handler {
    let (listener, slot) = (listener.clone(), slot.clone());
    Arc::new(
        move |client: Client, request: Request<Incoming>| -> Responding {
            let (listener, slot) = (listener.clone(), slot.clone());
            Box::pin(async move {
                slot.touch();
                let mut response = listener.handle(&slot, client, request).await;
                slot.touch();
                let headers = response.headers_mut();
                headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
                let mut responses = listener.responses.lock().unpoisoned();
                *responses.entry(response.status().as_u16()).or_default() += 1;
                Ok(response)
            })
        },
    )
}

impl Listener {
    async fn handle(&self, slot: &Slot, client: Client, request: Request<Incoming>) -> Response {
        let (head, body) = request.into_parts();
        let caller = match self.authenticate(&head.headers, client).await {
            Ok(caller) => caller,
            Err(refusal) => return *refusal,
        };
        let body = match read_body(slot, body).await {
            Ok(body) => body,
            Err((status, reason)) => return error(status, reason),
        };
        slot.touch();
        let request = Request::from_parts(head, body);
        let response = respond(&self.broker, &caller, LISTENER, request).await;
        match slot.charge(response.body().len()) {
            Some(charge) => response.map(|body| Body::from(charge.attach(body))),
            None => error(OUT_OF_MEMORY.0, OUT_OF_MEMORY.1),
        }
    }

    async fn authenticate(
        &self,
        headers: &HeaderMap,
        client: Client,
    ) -> Result<Caller, Box<Response>> {
        let broker = &self.broker;
        let mut caller = (self.access.caller(headers, client).await)
            .map_err(|refused| refused.respond("schema.registry.security.protocol", error))?;
        hosts::check(broker, &caller, headers)
            .map_err(|forged| error(StatusCode::FORBIDDEN, &forged.to_string()))?;
        // As on a Kafka listener, ACLs also apply to a client that has not authenticated.
        let authorizer = &broker.authorizer;
        if !caller.is_known && !authorizer.allows_everything(|| broker.metadata.has_caught_up()) {
            caller.permissions =
                authorizer.permissions_of(caller.principal.clone(), caller.address);
        }
        Ok(caller)
    }
}

/// The status and the reason for a refused body.
type BodyError = (StatusCode, &'static str);

const TOO_LARGE: BodyError = (
    StatusCode::PAYLOAD_TOO_LARGE,
    "the request is larger than 4 MiB: split the schema with references",
);
const OUT_OF_MEMORY: BodyError = (
    StatusCode::SERVICE_UNAVAILABLE,
    "too many large requests and responses are in transit: retry",
);
const INCOMPLETE: BodyError = (StatusCode::BAD_REQUEST, "the request body is incomplete");
const _: () = assert!(REQUEST_BYTES_MAX == 4 << 20, "update TOO_LARGE");

/// Reads a request's body. A refused body is read too, so that its sender receives the response.
async fn read_body(slot: &Slot, body: Incoming) -> Result<Bytes, BodyError> {
    let declared = body.size_hint().exact();
    let declared = declared.map(|it| usize::try_from(it).unwrap_or(usize::MAX));
    let mut chunks = Body::new(body).into_data_stream();
    let (mut bytes, mut charge) = (Vec::new(), None);
    let refusal = loop {
        let Some(chunk) = chunks.next().await else {
            let bytes = Bytes::from(bytes);
            return Ok(match charge {
                Some(charge) => Charge::attach(charge, bytes),
                None => bytes,
            });
        };
        let chunk = chunk.map_err(|_| INCOMPLETE)?;
        let received = bytes.len() + chunk.len();
        if declared.unwrap_or(received) > REQUEST_BYTES_MAX {
            break TOO_LARGE;
        }
        if received > REGISTRY_SMALL_BODY_BYTES_MAX && charge.is_none() {
            let total = declared.unwrap_or(REQUEST_BYTES_MAX);
            charge = slot.charge(total);
            if charge.is_none() {
                break OUT_OF_MEMORY;
            }
            bytes.reserve_exact(total - bytes.len());
        }
        bytes.extend_from_slice(&chunk);
    };
    drop((bytes, charge));
    while let Some(Ok(_)) = chunks.next().await {}
    Err(refusal)
}

fn error(status: StatusCode, reason: &str) -> Response {
    error_response(status, reason).map(Body::from)
}
