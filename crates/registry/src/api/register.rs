//! Registrations and lookups.

use std::sync::Arc;

use drave_schema::SchemaId;
use serde_json::json;
use uuid::Uuid;

use super::candidate::Candidate;
use super::compatibility::problems;
use super::context::{Context, not_permitted};
use super::proposal::Proposal;
use super::request::SchemaRequest;
use super::response::{Plan, SchemaView};
use super::route::{Form, Selector};
use crate::config::Mode;
use crate::content::{Content, Stored, rehash};
use crate::contract::VERSION_PROPERTY;
use crate::error::{ApiError, INCOMPATIBLE, INVALID_SCHEMA, Result, SCHEMA_NOT_FOUND};
use crate::limits::ID_MAX;
use crate::record::{Counter, Entry, Version};
use crate::state::{Filter, State};

pub(super) async fn lookup<'a>(
    cx: Context<'a>,
    subject: &'a str,
    request: &'a SchemaRequest,
    kept: &mut Option<Candidate>,
) -> Result<Plan> {
    let filter = cx.query.filter();
    cx.subject(subject, filter)?;
    if let Some(proposal) = Proposal::new(&cx, subject, request)? {
        let versions = proposal.search_order(&cx, filter);
        if let Some(version) = proposal.find(&cx, kept, versions).await? {
            return cx.respond(subject, version, Form::Object).await;
        }
    }
    Err(ApiError::new(SCHEMA_NOT_FOUND, "Schema not found"))
}

/// A schema that the subject already has is returned in every mode, so that producers keep working
/// while the registry is read-only.
pub(super) async fn register<'a>(
    cx: Context<'a>,
    subject: &'a str,
    request: &'a SchemaRequest,
    kept: &mut Option<Candidate>,
) -> Result<Plan> {
    let proposal = Proposal::required(&cx, subject, request)?;
    let number = cx.next_version(subject)?;
    let select = |selector| Vec::from_iter(cx.select(subject, selector, Filter::Live));
    let versions = match request.version {
        Some(-1) => select(Selector::Latest),
        Some(wanted) => select(Selector::Number(wanted)),
        None if proposal.hinted_version() == Some(number) => Vec::new(),
        None => proposal.search_order(&cx, Filter::Live),
    };
    if let Some(version) = proposal.find(&cx, kept, versions).await? {
        return registered(request, subject, version, cx.schema(version)?);
    }
    if cx.writable_mode(Some(subject))? == Mode::Import {
        return Err(not_permitted(format!(
            "Subject {subject} is not in read-write mode. In IMPORT mode, a schema needs an id."
        )));
    }
    if let Some(wanted) = request.version.filter(|it| ![-1, number].contains(it)) {
        let message = format!(
            "Version is not one more than previous version: the next version of subject {subject} \
             is {number}, not {wanted}"
        );
        return Err(ApiError::new(INVALID_SCHEMA, message));
    }
    let candidate = proposal.validate(&cx, kept).await?;
    let messages = problems(&cx, &proposal, candidate, None).await?;
    if !messages.is_empty() {
        let message = format!(
            "Schema being registered is incompatible with an earlier schema for subject \
             \"{subject}\", details: [{}]",
            messages.join(", ")
        );
        return Err(ApiError::new(INCOMPATIBLE, message));
    }
    let mut content = proposal.content;
    content.text = candidate.text.clone();
    if request.version.is_some() || content.property(VERSION_PROPERTY).is_some() {
        let properties = &mut content.metadata.get_or_insert_default().properties;
        properties.insert(VERSION_PROPERTY.to_owned(), number.to_string());
    }
    let (stored, mut entries) = assign_id(&cx, content)?;
    let version = Version::new(number, stored.id);
    let plan = registered(request, subject, &version, &stored)?;
    let details = details(&version);
    entries.push(Entry::Version(subject.into(), version));
    Ok(plan.changing(entries, details))
}

/// Returns the schema that has this content, and the entries that create it if it is new.
fn assign_id(cx: &Context<'_>, content: Content) -> Result<(Arc<Stored>, Vec<Entry>)> {
    let fingerprint = content.fingerprint();
    if let Some(stored) = cx.state.find(&content, fingerprint) {
        return Ok((stored.clone(), Vec::new()));
    }
    let mut counter = cx.state.counter;
    if counter.history != cx.head.history {
        counter = counter.skipped(cx.head.history);
    }
    let id = counter.next_id;
    if id > ID_MAX {
        let message = format!("No schema ids are left: the next would exceed {ID_MAX}");
        return Err(not_permitted(message));
    }
    let stored = Arc::new(Stored {
        id,
        guid: free_guid(cx.state, &content),
        former_guids: Box::default(),
        fingerprint,
        is_imported: false,
        content,
    });
    let counter = Counter {
        next_id: id + 1,
        ..counter
    };
    let entries = vec![Entry::Counter(counter), Entry::Schema(stored.clone())];
    Ok((stored, entries))
}

/// Returns a guid that no other content uses. Guids can collide, because the same text can be valid
/// in two schema languages.
pub(super) fn free_guid(state: &State, content: &Content) -> Uuid {
    let mut guid = content.guid();
    while (state.schemas(SchemaId::Guid(guid)).iter()).any(|other| other.content != *content) {
        guid = rehash(guid, content.kind.name());
    }
    guid
}

pub(super) fn details(version: &Version) -> Vec<(&'static str, String)> {
    let (number, id) = (version.number.to_string(), version.id.to_string());
    vec![("version", number), ("id", id)]
}

/// The response has the schema only if its metadata or rule set is not the request's. Clients cache
/// a returned schema instead of their own, and the Python client cannot read Protobuf as text.
pub(super) fn registered(
    request: &SchemaRequest,
    subject: &str,
    version: &Version,
    stored: &Stored,
) -> Result<Plan> {
    let content = &stored.content;
    if content.metadata == request.metadata && content.rule_set == request.rule_set {
        Plan::json(&json!({"id": stored.id, "version": version.number, "guid": stored.guid}))
    } else {
        Plan::json(&SchemaView::new(stored, Some((subject, version))))
    }
}
