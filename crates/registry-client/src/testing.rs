//! Registries for this crate's tests: scripted ones, and drave's on a log in memory.

use std::sync::Arc;

use bytes::Bytes;
use drave_registry::memory_log::MemoryLog;
use drave_registry::{Budgets, Internal, Registry};
use futures_util::future::BoxFuture;
use http::{Request, Response};
use serde_json::Value;

use crate::{Client, Reference, Transport};

type Intercept = Box<dyn Fn(&Request<Bytes>) -> Option<Response<Bytes>> + Send + Sync>;

struct TestTransport {
    /// Sees each request first, and may respond in place of the registry.
    intercept: Intercept,
    registry: Option<(Arc<Registry>, Internal)>,
}

impl Transport for TestTransport {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, anyhow::Result<Response<Bytes>>> {
        Box::pin(async move {
            tokio::task::yield_now().await;
            if let Some(response) = (self.intercept)(&request) {
                return Ok(response);
            }
            let (registry, caller) = self.registry.as_ref().unwrap();
            Ok(registry.handle(caller, request).await)
        })
    }
}

/// A client whose responses come from a function.
pub(crate) fn mock(
    respond: impl Fn(&Request<Bytes>) -> Response<Bytes> + Send + Sync + 'static,
) -> Client {
    Client::new(Arc::new(TestTransport {
        intercept: Box::new(move |request: &Request<Bytes>| Some(respond(request))),
        registry: None,
    }))
}

/// An empty registry, which runs until the test ends.
pub(crate) fn registry() -> Arc<Registry> {
    let registry = Registry::new(Arc::new(MemoryLog::default()), Budgets::default());
    tokio::spawn(registry.follow());
    registry
}

pub(crate) fn intercepted(
    registry: &Arc<Registry>,
    caller: Internal,
    intercept: impl Fn(&Request<Bytes>) -> Option<Response<Bytes>> + Send + Sync + 'static,
) -> Client {
    Client::new(Arc::new(TestTransport {
        intercept: Box::new(intercept),
        registry: Some((registry.clone(), caller)),
    }))
}

pub(crate) fn client(registry: &Arc<Registry>) -> Client {
    intercepted(registry, Internal::Client, |_| None)
}

pub(crate) fn response(status: u16, body: Value) -> Response<Bytes> {
    let response = Response::builder().status(status);
    response.body(Bytes::from(body.to_string())).unwrap()
}

/// A numeric query parameter, or 0.
pub(crate) fn parameter(request: &Request<Bytes>, name: &str) -> usize {
    let mut pairs = request.uri().query().unwrap_or_default().split('&');
    let value = pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
    value.map_or(0, |it| it.parse().unwrap())
}

/// A reference to version 1 of a subject.
pub(crate) fn reference(name: &str, subject: &str) -> Reference {
    Reference {
        name: name.to_owned(),
        subject: subject.to_owned(),
        version: 1,
    }
}
