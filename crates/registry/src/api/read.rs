//! The requests that read subjects, versions and schemas.

use std::sync::Arc;

use drave_schema::SchemaId;
use serde_json::json;

use super::access::Access;
use super::context::{self, Context};
use super::request::Query;
use super::response::{Page, Plan, SchemaView};
use super::route::{Form, SchemaRoute, Selector, schema_not_found, unqualified};

use crate::content::Stored;
use crate::error::{ApiError, BAD_REQUEST, FORBIDDEN, Result, SCHEMA_NOT_FOUND};
use crate::state::{Filter, State};

fn prefix<'a>(cx: &Context<'a>) -> Result<&'a str> {
    unqualified(cx.query.get("subjectPrefix").unwrap_or_default())
}

pub(super) async fn list_subjects(cx: Context<'_>) -> Result<Plan> {
    let (mut page, filter) = (Page::new(cx.query, cx.leases)?, cx.query.list_filter());
    for (name, subject) in cx.state.subjects(prefix(&cx)?) {
        if !page.wants_more().await {
            break;
        }
        if filter.accepts(subject.is_deleted()) && cx.access.may_describe(Some(name)) {
            page.push(&name)?;
        }
    }
    Ok(page.finish())
}

/// Includes the subjects without versions, such as aliases.
pub(super) async fn list_configured_subjects(cx: Context<'_>) -> Result<Plan> {
    let mut page = Page::new(cx.query, cx.leases)?;
    for name in cx.state.configured_subjects() {
        if !page.wants_more().await {
            break;
        }
        if cx.access.may_describe(Some(name)) {
            page.push(&name)?;
        }
    }
    Ok(page.finish())
}

/// Lists all allocated ids, including ids whose versions were hard-deleted or replaced.
pub(super) async fn list_taken_ids(cx: Context<'_>) -> Result<Plan> {
    let mut page = Page::new(cx.query, cx.leases)?;
    for id in cx.state.taken_ids() {
        if !page.wants_more().await {
            break;
        }
        page.push(&id)?;
    }
    Ok(page.finish())
}

pub(super) async fn list_schemas(cx: Context<'_>) -> Result<Plan> {
    let (mut page, filter) = (Page::new(cx.query, cx.leases)?, cx.query.filter());
    let is_latest_only = cx.query.flag("latestOnly");
    for (name, subject) in cx.state.subjects(prefix(&cx)?) {
        if !page.wants_more().await {
            break;
        }
        if !cx.access.may_describe(Some(name)) {
            continue;
        }
        let latest = subject.versions(filter).next_back().map(|it| it.number);
        for version in cx.state.versions(name, filter) {
            if (!is_latest_only || latest == Some(version.number)) && page.wants_more().await {
                page.push(&SchemaView::new(cx.schema(version)?, Some((name, version))))?;
            }
        }
    }
    Ok(page.finish())
}

pub(super) async fn list_versions(cx: Context<'_>, name: &str) -> Result<Plan> {
    let (mut page, filter) = (Page::new(cx.query, cx.leases)?, cx.query.list_filter());
    cx.subject(name, filter)?;
    for version in cx.state.versions(name, filter) {
        if !page.wants_more().await {
            break;
        }
        page.push(&version.number)?;
    }
    Ok(page.finish())
}

/// Clients fetch the references of a schema with `deleted=true`, so that also returns a retained
/// version.
pub(super) async fn get_version(
    cx: Context<'_>,
    name: &str,
    selector: Selector,
    form: Form,
) -> Result<Plan> {
    let filter = cx.query.filter();
    let referenced = match (selector, filter) {
        (Selector::Number(number), Filter::All) => cx.state.version(name, number),
        _ => None,
    };
    let version = referenced.map_or_else(|| cx.version(name, selector, filter), Ok)?;
    cx.respond(name, version, form).await
}

/// The latest version that has all the requested metadata properties.
pub(super) async fn get_by_metadata(cx: Context<'_>, name: &str) -> Result<Plan> {
    let (query, filter) = (cx.query, cx.query.filter());
    if query.all("key").count() != query.all("value").count() {
        return Err(ApiError::new(BAD_REQUEST, "Each key needs one value"));
    }
    cx.subject(name, filter)?;
    for version in cx.state.versions(name, filter).rev() {
        let content = &cx.schema(version)?.content;
        let has = |(key, value)| content.property(key) == Some(value);
        if query.all("key").zip(query.all("value")).all(has) {
            return cx.respond(name, version, Form::Object).await;
        }
    }
    Err(ApiError::new(SCHEMA_NOT_FOUND, "Schema not found"))
}

pub(super) async fn referenced_by(cx: Context<'_>, name: &str, selector: Selector) -> Result<Plan> {
    let version = cx.version(name, selector, Filter::All)?;
    let mut page = Page::new(cx.query, cx.leases)?;
    for id in cx.state.referrers(name, version.number) {
        if !page.wants_more().await {
            break;
        }
        let is_live = cx.state.uses(id).any(|(_, it)| it.is_live_with(id));
        if is_live && cx.access.may_read(cx.state, id, None).await {
            page.push(&id)?;
        }
    }
    Ok(page.finish())
}

/// The schemas with an id or a guid that the caller may read.
pub(super) async fn readable<'a>(
    state: &'a State,
    access: Access<'_>,
    query: &Query,
    id: SchemaId,
) -> Result<Vec<&'a Arc<Stored>>> {
    let hint = query.get("subject").map(unqualified).transpose()?;
    let mut readable = Vec::new();
    for stored in state.schemas(id) {
        if access.may_read(state, stored.id, hint).await {
            readable.push(stored);
        }
    }
    Ok(readable)
}

/// The error for a schema that is unknown or that the caller may not read. It is a 404 only for a
/// caller that may describe the cluster, because consumers skip records after a 404.
fn unreadable(cx: &Context<'_>, id: SchemaId) -> ApiError {
    let name = match id {
        SchemaId::Id(id) => id.to_string(),
        SchemaId::Guid(guid) => guid.to_string(),
    };
    let schemas = cx.state.schemas(id);
    let first_use = schemas.first().and_then(|it| cx.state.uses(it.id).next());
    if first_use.is_none() && cx.access.may_describe(None) {
        return schema_not_found(name);
    }
    cx.access
        .audit_denial(first_use.map(|(subject, _)| subject));
    let message = format!(
        "User is denied operation Describe on every subject that has schema {name}, or the schema \
         does not exist"
    );
    ApiError::new(FORBIDDEN, message)
}

pub(super) async fn schema(cx: Context<'_>, id: SchemaId, route: SchemaRoute) -> Result<Plan> {
    let schemas = readable(cx.state, cx.access, cx.query, id).await?;
    let stored = *schemas.first().ok_or_else(|| unreadable(&cx, id))?;
    let (mut page, filter) = (Page::new(cx.query, cx.leases)?, cx.query.filter());
    match route {
        SchemaRoute::Get(form) => {
            let mut view = SchemaView::new(stored, None);
            view.max_id = cx.query.flag("fetchMaxId").then(|| cx.state.max_id());
            return context::respond(cx.parser, cx.state, cx.query, stored, view, form).await;
        }
        SchemaRoute::Ids => {
            for stored in schemas {
                if page.wants_more().await {
                    page.push(&json!({"context": ".", "id": stored.id}))?;
                }
            }
        }
        SchemaRoute::Subjects | SchemaRoute::Versions => {
            let mut previous = None;
            for (name, version) in cx.state.uses(stored.id) {
                if !page.wants_more().await {
                    break;
                }
                let is_listed = version.id == stored.id && filter.selects(version);
                if !is_listed || !cx.access.may_describe(Some(name)) {
                    continue;
                }
                if route == SchemaRoute::Versions {
                    page.push(&json!({"subject": name, "version": version.number}))?;
                } else if previous.replace(name) != Some(name) {
                    page.push(&name)?;
                }
            }
        }
    }
    Ok(page.finish())
}
