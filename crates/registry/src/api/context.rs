//! The inputs for planning a request: a snapshot of the state, the caller and the query.

use std::sync::Arc;

use super::access::Access;
use super::request::Query;
use super::response::{Plan, SchemaView};
use super::route::{Form, Selector};
use crate::budget::Leases;
use crate::config::Mode;
use crate::content::Stored;
use crate::error::{ApiError, NOT_PERMITTED, Result};
use crate::log::Head;
use crate::parser::Parser;
use crate::record::Version;
use crate::source::Source;
use crate::state::{Filter, State, Subject};

#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) state: &'a State,
    pub(super) head: Head,
    pub(super) access: Access<'a>,
    pub(super) query: &'a Query,
    pub(super) parser: &'a Parser,
    pub(super) leases: &'a Arc<Leases>,
    /// Whether the request is a [dry run](super::dry_run).
    pub(super) is_dry_run: bool,
}

impl<'a> Context<'a> {
    /// A subject with a version that `filter` accepts.
    pub(super) fn subject(&self, name: &str, filter: Filter) -> Result<&'a Subject> {
        let subject = self.state.subject(name);
        (subject.filter(|subject| filter != Filter::Live || !subject.is_deleted()))
            .ok_or_else(|| ApiError::subject_not_found(name))
    }

    pub(super) fn select(
        &self,
        name: &str,
        selector: Selector,
        filter: Filter,
    ) -> Option<&'a Version> {
        match selector {
            Selector::Latest => self.state.versions(name, filter).next_back(),
            Selector::Number(number) => {
                (self.state.version(name, number)).filter(|it| filter.selects(it))
            }
        }
    }

    /// As [`Context::select`], with an error that says whether the subject or the version is
    /// missing.
    pub(super) fn version(
        &self,
        name: &str,
        selector: Selector,
        filter: Filter,
    ) -> Result<&'a Version> {
        self.subject(name, filter)?;
        (self.select(name, selector, filter)).ok_or_else(|| ApiError::version_not_found(selector))
    }

    pub(super) fn schema(&self, version: &Version) -> Result<&'a Arc<Stored>> {
        let missing = || ApiError::internal(format_args!("schema {} is missing", version.id));
        self.state.schema(version.id).ok_or_else(missing)
    }

    /// The number of a subject's next version. Soft-deleted versions keep their numbers. So does a
    /// hard-deleted version while a schema refers to it, or that schema's id would change meaning.
    pub(super) fn next_version(&self, name: &str) -> Result<i32> {
        let last = self.select(name, Selector::Latest, Filter::All);
        let last = last.map_or(0, |version| version.number);
        let mut numbers = (last..i32::MAX).map(|number| number + 1);
        let next = numbers.find(|number| self.state.referrers(name, *number).next().is_none());
        next.ok_or_else(|| not_permitted(format!("Subject {name} has no version numbers left")))
    }

    /// Whether this caller is locked out because a mirror writes the registry.
    pub(super) fn is_mirrored(&self) -> bool {
        self.head.is_mirrored && !self.access.caller.is_mirror()
    }

    pub(super) fn check_not_mirrored(&self) -> Result<()> {
        if self.is_mirrored() {
            return Err(not_permitted(
                "The registry is in read-only mode, because a mirror copies another registry into \
                 it. Make the change in the source registry, or promote the mirror's topics.",
            ));
        }
        Ok(())
    }

    /// Fails if a subject, or the registry as a whole, is read-only. Otherwise returns its mode.
    pub(super) fn writable_mode(&self, subject: Option<&str>) -> Result<Mode> {
        self.check_not_mirrored()?;
        if self.access.caller.is_mirror() || self.is_dry_run {
            return Ok(Mode::Import);
        }
        match (self.state.effective_mode(subject), subject) {
            (mode @ (Mode::ReadWrite | Mode::Import), _) => Ok(mode),
            (_, Some(name)) => Err(not_permitted(format!(
                "Subject {name} is in read-only mode"
            ))),
            (_, None) => Err(not_permitted("The registry is in read-only mode")),
        }
    }

    /// Responds with a subject's version.
    pub(super) async fn respond(&self, name: &str, version: &Version, form: Form) -> Result<Plan> {
        let stored = self.schema(version)?;
        let view = SchemaView::new(stored, Some((name, version)));
        respond(self.parser, self.state, self.query, stored, view, form).await
    }
}

pub(super) fn not_permitted(message: impl Into<String>) -> ApiError {
    ApiError::new(NOT_PERMITTED, message)
}

/// Responds with a schema in the requested `format`. A format that the schema's language lacks is
/// ignored, as clients expect.
pub(super) async fn respond(
    parser: &Parser,
    state: &State,
    query: &Query,
    stored: &Stored,
    view: SchemaView<'_>,
    form: Form,
) -> Result<Plan> {
    let mut formatted = None;
    if let Some(format) = query.get("format").map(str::to_ascii_lowercase) {
        let source = Source::of(state, stored)?;
        let text = parser.with_schemas([source], move |[it]| Ok(it.formatted(&format)));
        formatted = text.await?;
    }
    let mut view = view;
    view.schema = formatted.as_deref().unwrap_or(view.schema);
    match form {
        Form::Object => Plan::json(&view),
        Form::Text => Ok(Plan::text(view.schema.to_owned())),
    }
}
