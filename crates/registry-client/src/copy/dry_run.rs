//! A transport that turns each write to a drave registry into a dry run, and adds up the memory
//! that the writes would need.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use anyhow::ensure;
use bytes::Bytes;
use drave_primitives::Unpoisoned;
use futures_util::future::BoxFuture;
use http::{Method, Request, Response};
use serde::Deserialize;

use crate::client::Client;
use crate::error::ApiError;
use crate::transport::Transport;

pub(super) const PREFIX: &str = "/drave/dry-run";

/// The response to a write that the registry would accept.
#[derive(Deserialize)]
struct Estimate {
    id: Option<u32>,
    schema_bytes: usize,
    other_bytes: usize,
    free_bytes: usize,
    parsing_bytes_max: usize,
}

#[derive(Default)]
struct Totals {
    /// By id, because versions can share a schema.
    schema_bytes: BTreeMap<Option<u32>, usize>,
    other_bytes: usize,
    free_bytes: usize,
    parsing_bytes_max: usize,
    is_unsupported: bool,
}

pub(super) struct DryRun {
    target: Arc<dyn Transport>,
    totals: Mutex<Totals>,
}

impl DryRun {
    /// Also returns a client that reads `target`, but never changes it.
    pub(super) fn of(target: &Client) -> (Arc<DryRun>, Client) {
        let dry_run = Arc::new(DryRun {
            target: target.transport.clone(),
            totals: Mutex::default(),
        });
        let mut client = target.clone();
        client.transport = dry_run.clone();
        (dry_run, client)
    }

    /// Whether a write has reached a broker whose version has no dry runs.
    pub(super) fn is_unsupported(&self) -> bool {
        self.totals.lock().unpoisoned().is_unsupported
    }

    /// The target's memory for parsing a schema. Known after the first write.
    pub(super) fn parsing_bytes_max(&self) -> usize {
        self.totals.lock().unpoisoned().parsing_bytes_max
    }

    /// Fails if the writes do not fit together.
    pub(super) fn check_capacity(&self) -> anyhow::Result<()> {
        let totals = self.totals.lock().unpoisoned();
        let schemas = totals.schema_bytes.values().copied();
        let needed = schemas.fold(totals.other_bytes, usize::saturating_add);
        ensure!(
            needed <= totals.free_bytes,
            "the copy needs {needed} bytes of memory in the target registry, which has {} bytes \
             free: raise schema.registry.max.bytes on the brokers",
            totals.free_bytes
        );
        Ok(())
    }

    fn record(&self, response: &Response<Bytes>) -> anyhow::Result<()> {
        let mut totals = self.totals.lock().unpoisoned();
        if !response.status().is_success() {
            let error = ApiError::new(response.status(), response.body());
            totals.is_unsupported |= error.is_unsupported() && !error.is_not_found();
            return Ok(());
        }
        let estimate: Estimate = serde_json::from_slice(response.body())?;
        (totals.schema_bytes).insert(estimate.id, estimate.schema_bytes);
        totals.other_bytes = totals.other_bytes.saturating_add(estimate.other_bytes);
        totals.free_bytes = estimate.free_bytes;
        totals.parsing_bytes_max = estimate.parsing_bytes_max;
        Ok(())
    }
}

impl Transport for DryRun {
    fn send(&self, mut request: Request<Bytes>) -> BoxFuture<'_, anyhow::Result<Response<Bytes>>> {
        if request.method() == Method::GET {
            return self.target.send(request);
        }
        Box::pin(async move {
            *request.uri_mut() = format!("{PREFIX}{}", request.uri()).parse()?;
            let response = self.target.send(request).await?;
            self.record(&response).map(|()| response)
        })
    }
}
