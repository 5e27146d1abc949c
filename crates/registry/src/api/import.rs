//! Imports: registrations that specify the schema id, and whose text is stored verbatim.
//!
//! Compatibility is not checked, and configs do not apply. Repeating an import changes nothing.

use std::sync::Arc;

use drave_schema::SchemaId;
use serde_json::json;

use super::candidate::{Candidate, Parsing};
use super::context::{Context, not_permitted};
use super::proposal::pin;
use super::register::{details, free_guid, registered};
use super::request::SchemaRequest;
use super::response::Plan;
use crate::config::Mode;
use crate::content::{Content, Stored};
use crate::contract::is_default;
use crate::error::{ApiError, REFERENCE_EXISTS, Result};
use crate::record::{Counter, Entry, Version};

pub(super) async fn import(
    cx: Context<'_>,
    subject: &str,
    id: u32,
    request: &SchemaRequest,
    kept: &mut Option<Candidate>,
) -> Result<Plan> {
    if cx.writable_mode(Some(subject))? != Mode::Import {
        return Err(not_permitted(format!(
            "Subject {subject} is not in import mode, so a schema cannot bring its id"
        )));
    }
    let content = content_of(&cx, request)?;
    // Mirrored and migrated records need their schemas, even those that this broker cannot parse.
    if !cx.access.caller.is_mirror() && !cx.query.flag("allowUnparsable") {
        Candidate::parse(&cx, kept, &content, Parsing::default()).await?;
    }
    let stored = Arc::new(schema(&cx, id, request, content)?);
    let version = version(&cx, subject, id, request.version)?;
    let plan = registered(request, subject, &version, &stored)?;
    let details = details(&version);
    let mut entries = Vec::new();
    if id >= cx.state.counter.next_id {
        // The history stays, so that a pending skip begins after the imported ids.
        entries.push(Entry::Counter(Counter {
            next_id: id + 1,
            ..cx.state.counter
        }));
    }
    if cx.state.schema(id) != Some(&stored) {
        entries.push(Entry::Schema(stored));
    }
    if cx.state.version(subject, version.number) != Some(&version) {
        entries.push(Entry::Version(subject.into(), version));
    }
    Ok(plan.changing(entries, details))
}

/// Reports whether an import could give `id` to the request's schema. Works in every mode.
pub(super) fn check(cx: Context<'_>, id: u32, request: &SchemaRequest) -> Result<Plan> {
    let content = content_of(&cx, request)?;
    let is_importable = schema(&cx, id, request, content).is_ok();
    Plan::json(&json!({"is_importable": is_importable}))
}

fn content_of(cx: &Context<'_>, request: &SchemaRequest) -> Result<Content> {
    let text = request.text.clone();
    Ok(Content {
        kind: request.kind,
        text: text.ok_or_else(|| ApiError::invalid_schema("the schema is empty"))?,
        references: pin(cx, &request.references)?,
        metadata: request.metadata.clone().filter(|it| !is_default(it)),
        rule_set: request.rule_set.clone().filter(|it| !is_default(it)),
    })
}

/// The schema of `id` after the import.
fn schema(cx: &Context<'_>, id: u32, request: &SchemaRequest, content: Content) -> Result<Stored> {
    let refused = |reason: &str| {
        let message = format!("Overwrite new schema with id {id} is not permitted: {reason}");
        Err(not_permitted(message))
    };
    let fingerprint = content.fingerprint();
    if (cx.state.purged_fingerprint(id)).is_some_and(|it| it != fingerprint) {
        return refused("a hard-deleted schema had this id, and clients may have cached it");
    }
    // Confluent's registry gives one text the same guid in every language.
    let owners = request.guid.map(|it| cx.state.schemas(SchemaId::Guid(it)));
    if (owners.iter().flatten()).any(|owner| owner.content.text != content.text) {
        return refused("another schema has its guid");
    }
    let Some(existing) = cx.state.schema(id) else {
        return Ok(Stored {
            id,
            guid: (request.guid).unwrap_or_else(|| free_guid(cx.state, &content)),
            former_guids: Box::default(),
            fingerprint,
            is_imported: true,
            content,
        });
    };
    if existing.content != content {
        return refused("another schema has this id");
    }
    let guid = request.guid.unwrap_or(existing.guid);
    Ok(Stored {
        guid,
        former_guids: existing.guids().filter(|it| *it != guid).collect(),
        ..Stored::clone(existing)
    })
}

/// The version after the import. It replaces a version with the same number, because the source
/// reuses numbers after a hard deletion. Only a mirror may change what a reference resolves to,
/// because it must follow its source.
fn version(cx: &Context<'_>, subject: &str, id: u32, number: Option<i32>) -> Result<Version> {
    let existing = cx.state.uses_in(id, subject).find(|it| it.is_live_with(id));
    let number = match (number, existing) {
        (Some(number @ 1..), _) => number,
        (_, Some(existing)) => existing.number,
        (_, None) => cx.next_version(subject)?,
    };
    let replaced = cx.state.version(subject, number);
    if replaced.is_none_or(|it| it.id != id)
        && !cx.access.caller.is_mirror()
        && cx.state.referrers(subject, number).next().is_some()
    {
        let message = format!(
            "One or more references exist to version {number} of subject '{subject}', so it cannot \
             get id {id}. Permanently delete the schemas that refer to it first."
        );
        return Err(ApiError::new(REFERENCE_EXISTS, message));
    }
    let mut version = Version::new(number, id);
    if let Some(replaced) = replaced {
        version.former_ids = replaced.ids().filter(|it| *it != id).collect();
    }
    Ok(version)
}
