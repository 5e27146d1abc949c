//! The bodies and headers of responses.

use std::sync::Arc;

use bytes::Bytes;
use drave_schema::SchemaType;
use http::header::{ACCEPT, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderMap, HeaderValue};
use serde::Serialize;
use uuid::Uuid;

use super::request::{MEDIA_TYPES, Query, essence};
use crate::budget::{Lease, Leases};
use crate::content::{Reference, Stored};
use crate::contract::{Metadata, RuleSet, is_default};
use crate::error::{ApiError, Result, TOO_LARGE};
use crate::limits::{INLINE_BYTES_MAX, LIST_BYTES_MAX};
use crate::record::{Entry, Version};

/// What a request has decided from a snapshot.
pub(super) struct Plan {
    /// The response, which is valid once the entries are committed.
    pub(super) body: Bytes,
    pub(super) entries: Vec<Entry>,
    /// The details for the audit log. `None` if the request only read data.
    pub(super) details: Option<Vec<(&'static str, String)>>,
}

impl Plan {
    pub(super) fn text(body: impl Into<Bytes>) -> Plan {
        Plan {
            body: body.into(),
            entries: Vec::new(),
            details: None,
        }
    }

    pub(super) fn json(body: &impl Serialize) -> Result<Plan> {
        let body = serde_json::to_vec(body).map_err(ApiError::internal)?;
        Ok(Plan::text(body))
    }

    pub(super) fn changing(
        self,
        entries: Vec<Entry>,
        details: Vec<(&'static str, String)>,
    ) -> Plan {
        Plan {
            body: self.body,
            entries,
            details: Some(details),
        }
    }
}

pub(super) fn response(request: &HeaderMap, result: Result<Bytes>) -> http::Response<Bytes> {
    let mut response = http::Response::new(Bytes::new());
    match result {
        Ok(body) => *response.body_mut() = body,
        Err(error) => {
            *response.status_mut() = error.status();
            *response.body_mut() = serde_json::to_vec(&error).unwrap_or_default().into();
        }
    }
    let accept = request.get(ACCEPT).and_then(|value| value.to_str().ok());
    let accept = accept.unwrap_or_default().split(',').map(essence);
    let is_accepted = |media_type: &&str| accept.clone().any(|it| it == *media_type);
    let media_type = MEDIA_TYPES.into_iter().find(is_accepted);
    let media_type = HeaderValue::from_static(media_type.unwrap_or(MEDIA_TYPES[0]));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, media_type);
    // A browser must not treat a schema's text as a page.
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// A schema in a response.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SchemaView<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<i32>,
    id: u32,
    guid: Uuid,
    schema_type: SchemaType,
    #[serde(skip_serializing_if = "is_default")]
    references: &'a [Reference],
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<&'a Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule_set: Option<&'a RuleSet>,
    pub(super) schema: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_id: Option<u32>,
}

impl<'a> SchemaView<'a> {
    pub(super) fn new(stored: &'a Stored, at: Option<(&'a str, &Version)>) -> SchemaView<'a> {
        SchemaView {
            subject: at.map(|(subject, _)| subject),
            version: at.map(|(_, version)| version.number),
            id: stored.id,
            guid: stored.guid,
            schema_type: stored.content.kind,
            references: &stored.content.references,
            metadata: stored.content.metadata.as_deref(),
            rule_set: stored.content.rule_set.as_deref(),
            schema: &stored.content.text,
            deleted: at.map(|(_, version)| version.is_deleted),
            max_id: None,
        }
    }
}

/// The JSON array of the items that `offset` and `limit` select. Other tasks run while it is built.
pub(super) struct Page {
    json: Vec<u8>,
    lease: Lease,
    bytes_max: usize,
    to_skip: u64,
    remaining: u64,
    yielded_at: usize,
}

impl Page {
    /// A limit below 1 is no limit.
    pub(super) fn new(query: &Query, leases: &Arc<Leases>) -> Result<Page> {
        let positive = |number: Option<i64>| number.filter(|it| *it > 0).map(i64::unsigned_abs);
        Ok(Page {
            json: vec![b'['],
            lease: leases.take(0)?,
            bytes_max: leases.bytes_max.min(LIST_BYTES_MAX),
            to_skip: positive(query.number("offset")?).unwrap_or(0),
            remaining: positive(query.number("limit")?).unwrap_or(u64::MAX),
            yielded_at: 0,
        })
    }

    /// Whether the caller should look at another item.
    pub(super) async fn wants_more(&mut self) -> bool {
        if self.json.len() - self.yielded_at > INLINE_BYTES_MAX {
            self.yielded_at = self.json.len();
            tokio::task::yield_now().await;
        }
        tokio::task::coop::consume_budget().await;
        self.remaining > 0
    }

    pub(super) fn push(&mut self, item: &impl Serialize) -> Result<()> {
        if self.to_skip > 0 {
            self.to_skip -= 1;
            return Ok(());
        }
        let limit = self.bytes_max;
        if self.json.len() > limit {
            let message = format!("The list exceeds {limit} bytes. Set offset and limit.");
            return Err(ApiError::new(TOO_LARGE, message));
        }
        self.lease.grow_to(self.json.len())?;
        if self.json.len() > 1 {
            self.json.push(b',');
        }
        self.remaining -= 1;
        serde_json::to_writer(&mut self.json, item).map_err(ApiError::internal)
    }

    pub(super) fn finish(mut self) -> Plan {
        self.json.push(b']');
        Plan::text(self.json)
    }
}
