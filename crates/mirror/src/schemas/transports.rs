//! The transports to the source and local schema registries. Each transport records its own
//! outages, because the error of a schema copy does not identify the registry that failed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;
use bytes::Bytes;
use drave_metadata::state::mirrors::Mirror;
use drave_metadata::{Metadata, SUBMIT_TIMEOUT};
use drave_registry::{Internal, Registry};
use drave_registry_client::{HttpTransport, Transport};
use futures_util::future::BoxFuture;
use http::{Method, Request, Response};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::Mirroring;

type Outcome = anyhow::Result<Response<Bytes>>;

/// Whether a request has failed for a reason that may pass.
fn is_outage(outcome: &Outcome) -> bool {
    match outcome {
        Ok(response) => matches!(response.status().as_u16(), 408 | 429 | 500 | 502..),
        Err(_) => true,
    }
}

/// The source's registry.
pub(super) struct Source {
    http: HttpTransport,
    has_failed: AtomicBool,
}

impl Source {
    pub(super) fn new(http: HttpTransport) -> Source {
        Source {
            http,
            has_failed: AtomicBool::new(false),
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }
}

impl Transport for Source {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Outcome> {
        Box::pin(async move {
            let outcome = self.http.send(request).await;
            (self.has_failed).fetch_or(is_outage(&outcome), Ordering::Relaxed);
            outcome.map(without_error_text)
        })
    }
}

/// Removes the text of an error response. The creator of a mirror chooses the URL, so a problem
/// report must never quote that server's error text.
fn without_error_text(response: Response<Bytes>) -> Response<Bytes> {
    if response.status().is_success() {
        return response;
    }
    response.map(|body| {
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let code = body["error_code"].as_u64().unwrap_or(0);
        Bytes::from(json!({ "error_code": code }).to_string())
    })
}

/// This cluster's registry, for one mirror.
pub(super) struct Local {
    metadata: Arc<Metadata>,
    registry: Arc<Registry>,
    name: String,
    id: Uuid,
    url: Option<String>,
    has_failed: AtomicBool,
}

impl Local {
    pub(super) fn new(broker: &Mirroring, name: &str, mirror: &Mirror) -> Local {
        Local {
            metadata: broker.metadata.clone(),
            registry: broker.registry.clone(),
            name: name.to_owned(),
            id: mirror.id,
            url: mirror.registry_url().map(str::to_owned),
            has_failed: AtomicBool::new(false),
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    /// Checks the mirror against current metadata. The registry accepts a mirror's writes at any
    /// time, and this broker may be a deposed controller.
    async fn confirm_mirror(&self) -> anyhow::Result<()> {
        self.metadata.catch_up(SUBMIT_TIMEOUT).await?;
        let image = self.metadata.image();
        let mirror = image.mirrors.by_name.get(&self.name);
        let mirror = mirror.filter(|it| it.id == self.id && !it.is_paused);
        let source = mirror.and_then(|it| it.copied_registry());
        ensure!(
            source.is_some_and(|it| Some(&it.url) == self.url.as_ref()),
            "the mirror no longer copies this registry"
        );
        Ok(())
    }

    async fn handle(&self, request: Request<Bytes>) -> Outcome {
        if request.method() != Method::GET {
            self.confirm_mirror().await?;
        }
        Ok(self.registry.handle(&Internal::Mirror, request).await)
    }
}

impl Transport for Local {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Outcome> {
        Box::pin(async move {
            let outcome = self.handle(request).await;
            (self.has_failed).fetch_or(is_outage(&outcome), Ordering::Relaxed);
            outcome
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_response_of_the_source_keeps_only_its_code() {
        for (status, body, expected) in [
            (200, "[1]", "[1]"),
            (
                404,
                r#"{"error_code":40401,"message":"private"}"#,
                r#"{"error_code":40401}"#,
            ),
            (403, "private", r#"{"error_code":0}"#),
        ] {
            let response = Response::builder().status(status).body(Bytes::from(body));
            let response = without_error_text(response.unwrap());
            assert_eq!(response.into_body(), expected);
        }
    }
}
