//! Confluent's Schema Registry API.
//!
//! A request is authorized and decoded. It then catches up with the log, plans its records and
//! commits them. It repeats these three steps after a write conflict. A read is a plan without
//! records. Only a schema that is requested by its id or guid is served without catching up,
//! because an id never changes.

mod access;
mod candidate;
mod command;
mod compatibility;
mod context;
mod delete;
mod dry_run;
mod import;
mod proposal;
mod read;
mod register;
mod request;
mod response;
mod route;
mod settings;

use std::sync::Arc;

use bytes::Bytes;
use http::header::ALLOW;
use http::{HeaderValue, StatusCode};
use tokio::sync::Mutex;

use self::access::{Access, Audit};
use self::command::Command;
use self::context::Context;
use self::request::Query;
use self::response::SchemaView;
use self::route::Route;
use crate::budget::Leases;
use crate::caller::{Caller, Operation};
use crate::error::{ApiError, REGISTRY_FULL, Result, UNAVAILABLE};
use crate::follower::Follower;
use crate::limits::REQUEST_TIMEOUT;
use crate::parser::Parser;
use crate::record::Entry;
use crate::state::State;
use crate::writer::Writer;

/// The registry, as one caller uses it.
#[derive(Clone, Copy)]
pub(crate) struct Api<'a> {
    pub(crate) follower: &'a Follower,
    pub(crate) writer: &'a Writer,
    pub(crate) parser: &'a Parser,
    /// Held while a list of schemas is built. The listener limits only the memory of finished
    /// responses, and each list can be larger than the whole registry.
    pub(crate) listing: &'a Mutex<()>,
    pub(crate) leases: &'a Arc<Leases>,
    pub(crate) stored_bytes_max: usize,
    pub(crate) caller: &'a dyn Caller,
}

impl Api<'_> {
    pub(crate) async fn handle(self, request: http::Request<Bytes>) -> http::Response<Bytes> {
        let segments = match route::segments(request.uri().path()) {
            Ok(segments) => segments,
            Err(error) => return response::response(request.headers(), Err(error)),
        };
        let path: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();
        let unprefixed = path.strip_prefix(dry_run::PREFIX);
        let path = unprefixed.unwrap_or(&path);
        let result = self.serve(&request, path, unprefixed.is_some()).await;
        let mut response = response::response(request.headers(), result);
        if response.status() == StatusCode::METHOD_NOT_ALLOWED
            && let Ok(methods) = HeaderValue::try_from(route::allowed_methods(path))
        {
            response.headers_mut().insert(ALLOW, methods);
        }
        response
    }

    async fn serve(
        self,
        request: &http::Request<Bytes>,
        path: &[&str],
        is_dry_run: bool,
    ) -> Result<Bytes> {
        let route = Route::parse(request.method(), path)?;
        if let Route::Constant(body) = route {
            return Ok(body.into());
        }
        let caller = self.caller;
        let lease = self.leases.take(0)?;
        let command = Command::admit(self.parser, lease, caller, route, request).await?;
        let (action, operation) = command.action();
        let access = Access { caller, action };
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let is_change = operation != Operation::Describe
            && !matches!(route, Route::CheckImport(_))
            && !is_dry_run;
        let mut audit = Audit::new(access, command.subject(), is_change);
        let executed = self.execute(&command, access, &query, &mut audit, is_dry_run);
        let result = tokio::time::timeout(REQUEST_TIMEOUT, executed).await;
        let result = result.unwrap_or_else(|_| {
            let message = if is_change {
                "The request timed out. The change may or may not have been stored; retry it."
            } else {
                "The request timed out"
            };
            Err(ApiError::new(UNAVAILABLE, message))
        });
        audit.finish(result.as_ref().err());
        result
    }

    async fn execute(
        self,
        command: &Command<'_>,
        access: Access<'_>,
        query: &Query,
        audit: &mut Audit<'_>,
        is_dry_run: bool,
    ) -> Result<Bytes> {
        if let Some(body) = self.known_schema(command, access, query).await {
            return Ok(body);
        }
        let mut write = self.writer.begin(self.follower);
        let (mut candidate, mut is_confirmed) = (None, false);
        loop {
            let snapshot = self.follower.catch_up().await?;
            let _listing = if command.lists_schemas() {
                Some(self.listing.lock().await)
            } else {
                None
            };
            let cx = Context {
                state: &snapshot.state,
                head: snapshot.head,
                access,
                query,
                parser: self.parser,
                leases: self.leases,
                is_dry_run,
            };
            let plan = command.plan(cx, &mut candidate).await?;
            self.check_capacity(&snapshot.state, &plan.entries)?;
            if is_dry_run {
                return Ok(dry_run::report(cx, command.imported_id(), plan.entries)?.body);
            }
            audit.details = plan.details;
            if !plan.entries.is_empty() && !is_confirmed {
                audit.confirm().await?;
                is_confirmed = true;
            }
            if write.commit(snapshot.head, &plan.entries).await? {
                return Ok(plan.body);
            }
            // The version and the id of this plan now belong to another request.
            audit.details = Some(Vec::new());
        }
    }

    /// Refuses entries that grow the state beyond its limit. A full registry accepts deletions.
    fn check_capacity(self, state: &State, entries: &[Entry]) -> Result<()> {
        if entries.is_empty() {
            return Ok(());
        }
        let mut after = state.clone();
        entries.iter().for_each(|entry| after.apply(entry.clone()));
        let (bytes, limit) = (state.stored_bytes, self.stored_bytes_max);
        if after.stored_bytes <= limit.max(bytes) {
            return Ok(());
        }
        let message = format!(
            "The schema registry is full: it uses {bytes} bytes of memory, and the change would \
             exceed the limit of {limit}. Permanently delete unused versions, or raise \
             schema.registry.max.bytes on the brokers."
        );
        Err(ApiError::new(REGISTRY_FULL, message))
    }

    /// Serves a schema from the local state. That state cannot justify an error.
    async fn known_schema(
        self,
        command: &Command<'_>,
        access: Access<'_>,
        query: &Query,
    ) -> Option<Bytes> {
        let (id, form) = (command.schema_by_id()).filter(|_| !query.flag("fetchMaxId"))?;
        let state = self.follower.state();
        let schemas = read::readable(&state, access, query, id).await.ok()?;
        let stored = *schemas.first()?;
        let view = SchemaView::new(stored, None);
        let plan = context::respond(self.parser, &state, query, stored, view, form).await;
        Some(plan.ok()?.body)
    }
}
