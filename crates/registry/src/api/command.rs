//! A decoded request: its name, the permission that it needs, and the function that plans it.

use bytes::Bytes;
use drave_schema::SchemaId;

use super::access::Access;
use super::candidate::Candidate;
use super::context::Context;
use super::request::{SchemaBody, SchemaRequest, body};
use super::response::Plan;
use super::route::{Form, Route, SchemaRoute, Selector, SubjectRoute, Verb};
use super::settings::{ConfigUpdate, ModeBody};
use super::{compatibility, delete, import, read, register, settings};
use crate::budget::Lease;
use crate::caller::{Caller, Operation, Resource};
use crate::config::Mode;
use crate::error::{ApiError, Result};
use crate::parser::Parser;

enum Body {
    None,
    Schema(SchemaRequest),
    Config(ConfigUpdate),
    Mode(Mode),
}

pub(super) struct Command<'a> {
    route: Route<'a>,
    body: Body,
    /// The memory of `body`.
    lease: Lease,
}

impl<'a> Command<'a> {
    /// Authorizes and decodes a request. A large body is expensive, so it is decoded only for a
    /// caller that may be authorized.
    pub(super) async fn admit(
        parser: &Parser,
        lease: Lease,
        caller: &dyn Caller,
        route: Route<'a>,
        request: &http::Request<Bytes>,
    ) -> Result<Command<'a>> {
        let mut command = Command {
            route,
            body: Body::None,
            lease,
        };
        // Only the body distinguishes an import from a registration.
        let may_import = matches!(route, Route::Subject(_, SubjectRoute::Register))
            && caller.is_allowed(Operation::Alter, Resource::Cluster);
        if !may_import {
            command.authorize(caller)?;
        }
        command.body = command.decode(parser, request).await?;
        if may_import || command.imported_id().is_some() {
            command.authorize(caller)?;
        }
        Ok(command)
    }

    fn authorize(&self, caller: &dyn Caller) -> Result<()> {
        let (action, operation) = self.action();
        match self.acl_subject() {
            Some(subject) => Access { caller, action }.require(operation, subject),
            None => Ok(()),
        }
    }

    async fn decode(&mut self, parser: &Parser, request: &http::Request<Bytes>) -> Result<Body> {
        use SubjectRoute::{Check, Lookup, Register};
        let lease = &mut self.lease;
        Ok(match self.route {
            Route::Subject(_, Lookup | Check(_) | Register) | Route::CheckImport(_) => {
                Body::Schema(body(parser, lease, request, SchemaBody::check).await?)
            }
            Route::Config(_, Verb::Put) => {
                Body::Config(body(parser, lease, request, ConfigUpdate::check).await?)
            }
            Route::Mode(_, Verb::Put) => {
                Body::Mode(body(parser, lease, request, ModeBody::check).await?)
            }
            _ => Body::None,
        })
    }

    /// The id that an import brings.
    pub(super) fn imported_id(&self) -> Option<u32> {
        match (self.route, &self.body) {
            (Route::Subject(_, SubjectRoute::Register), Body::Schema(request)) => request.id,
            _ => None,
        }
    }

    /// The request's name in the audit log, and its operation.
    pub(super) fn action(&self) -> (&'static str, Operation) {
        use Operation::{Alter, AlterConfigs, Delete, Describe, Write};
        match self.route {
            _ if self.imported_id().is_some() => ("ImportSchema", Alter),
            Route::Constant(_) => ("DescribeRegistry", Describe),
            Route::ListSubjects | Route::ListConfiguredSubjects => ("ListSubjects", Describe),
            Route::ListTakenIds => ("ListSchemaIds", Describe),
            Route::CheckImport(_) => ("CheckSchemaImport", Alter),
            Route::ListSchemas => ("ListSchemas", Describe),
            Route::Schema(..) => ("GetSchema", Describe),
            Route::Subject(_, route) => match route {
                SubjectRoute::ListVersions => ("ListSchemaVersions", Describe),
                SubjectRoute::GetVersion(..) | SubjectRoute::GetByMetadata => {
                    ("GetSchemaVersion", Describe)
                }
                SubjectRoute::ReferencedBy(_) => ("ListSchemaReferrers", Describe),
                SubjectRoute::Lookup => ("LookUpSchema", Describe),
                SubjectRoute::Check(_) => ("CheckSchemaCompatibility", Describe),
                SubjectRoute::Register => ("RegisterSchema", Write),
                SubjectRoute::Delete => ("DeleteSubject", Delete),
                SubjectRoute::DeleteVersion(_) => ("DeleteSchemaVersion", Delete),
            },
            Route::Config(_, Verb::Get) => ("GetSchemaConfig", Describe),
            Route::Config(_, Verb::Put) => ("UpdateSchemaConfig", AlterConfigs),
            Route::Config(_, Verb::Delete) => ("DeleteSchemaConfig", AlterConfigs),
            Route::Mode(_, Verb::Get) => ("GetSchemaMode", Describe),
            Route::Mode(_, Verb::Put) => ("UpdateSchemaMode", AlterConfigs),
            Route::Mode(_, Verb::Delete) => ("DeleteSchemaMode", AlterConfigs),
        }
    }

    pub(super) fn subject(&self) -> Option<&'a str> {
        match self.route {
            Route::Subject(subject, _) => Some(subject),
            Route::Config(subject, _) | Route::Mode(subject, _) => subject,
            _ => None,
        }
    }

    /// The ACL resource to authorize: a subject, or `Some(None)` for the cluster. Returns `None` if
    /// authorization depends on the registry's state and is left to the planning function.
    fn acl_subject(&self) -> Option<Option<&'a str>> {
        match self.route {
            _ if self.imported_id().is_some() => Some(None),
            Route::Subject(_, SubjectRoute::GetVersion(Selector::Number(_), _)) => None,
            Route::Subject(..) | Route::Config(..) | Route::Mode(..) => Some(self.subject()),
            Route::ListTakenIds | Route::CheckImport(_) => Some(None),
            Route::Constant(_)
            | Route::ListSubjects
            | Route::ListConfiguredSubjects
            | Route::ListSchemas
            | Route::Schema(..) => None,
        }
    }

    pub(super) fn lists_schemas(&self) -> bool {
        self.route == Route::ListSchemas
    }

    /// The schema that the request reads by its id or guid.
    pub(super) fn schema_by_id(&self) -> Option<(SchemaId, Form)> {
        match self.route {
            Route::Schema(id, SchemaRoute::Get(form)) => Some((id, form)),
            _ => None,
        }
    }

    /// Decides the response and the records. Has no effect, apart from auditing a denial.
    pub(super) async fn plan(&self, cx: Context<'_>, kept: &mut Option<Candidate>) -> Result<Plan> {
        match (self.route, &self.body) {
            (Route::Constant(body), _) => Ok(Plan::text(body)),
            (Route::ListSubjects, _) => read::list_subjects(cx).await,
            (Route::ListSchemas, _) => read::list_schemas(cx).await,
            (Route::ListConfiguredSubjects, _) => read::list_configured_subjects(cx).await,
            (Route::ListTakenIds, _) => read::list_taken_ids(cx).await,
            (Route::CheckImport(id), Body::Schema(request)) => import::check(cx, id, request),
            (Route::CheckImport(_), _) => Err(ApiError::internal("the request has no schema")),
            (Route::Schema(id, route), _) => read::schema(cx, id, route).await,
            (Route::Subject(name, route), _) => {
                let subject = self.resolve(&cx, name, route).await?;
                let mut plan = self.plan_for_subject(cx, subject, route, kept).await?;
                if let Some(details) = plan.details.as_mut().filter(|_| subject != name) {
                    details.push(("alias_of", subject.to_owned()));
                }
                Ok(plan)
            }
            (Route::Config(name, _), Body::Config(update)) => {
                settings::put_config(cx, name, update)
            }
            (Route::Config(name, Verb::Delete), _) => settings::delete_config(cx, name),
            (Route::Config(name, _), _) => settings::get_config(cx, name),
            (Route::Mode(name, _), Body::Mode(mode)) => settings::put_mode(cx, name, *mode),
            (Route::Mode(name, Verb::Delete), _) => settings::delete_mode(cx, name),
            (Route::Mode(name, _), _) => settings::get_mode(cx, name),
        }
    }

    /// Resolves an alias. The caller needs the permission on both the alias and its target. Imports
    /// and mirrors do not resolve aliases.
    async fn resolve<'s>(
        &self,
        cx: &Context<'s>,
        name: &'s str,
        route: SubjectRoute,
    ) -> Result<&'s str> {
        if self.imported_id().is_some() || cx.access.caller.is_mirror() {
            return Ok(name);
        }
        let subject = cx.state.resolve_alias(name);
        if let SubjectRoute::GetVersion(Selector::Number(number), _) = route {
            // Clients fetch the references of a schema in this way.
            if !cx.access.may_describe(Some(name))
                && (cx
                    .access
                    .may_read_a_referrer(cx.state, vec![(name, number)]))
                .await
            {
                return Ok(name);
            }
            cx.access.require(Operation::Describe, Some(name))?;
        }
        if subject != name {
            cx.access.require(self.action().1, Some(subject))?;
        }
        Ok(subject)
    }

    async fn plan_for_subject(
        &self,
        cx: Context<'_>,
        name: &str,
        route: SubjectRoute,
        kept: &mut Option<Candidate>,
    ) -> Result<Plan> {
        let request = || match &self.body {
            Body::Schema(request) => Ok(request),
            _ => Err(ApiError::internal("the request has no schema")),
        };
        match route {
            SubjectRoute::ListVersions => read::list_versions(cx, name).await,
            SubjectRoute::GetVersion(selector, form) => {
                read::get_version(cx, name, selector, form).await
            }
            SubjectRoute::GetByMetadata => read::get_by_metadata(cx, name).await,
            SubjectRoute::ReferencedBy(selector) => read::referenced_by(cx, name, selector).await,
            SubjectRoute::Lookup => register::lookup(cx, name, request()?, kept).await,
            SubjectRoute::Check(selector) => {
                compatibility::check(cx, name, selector, request()?, kept).await
            }
            SubjectRoute::Register => match self.imported_id() {
                Some(id) => import::import(cx, name, id, request()?, kept).await,
                None => register::register(cx, name, request()?, kept).await,
            },
            SubjectRoute::Delete => delete::delete_subject(cx, name),
            SubjectRoute::DeleteVersion(selector) => delete::delete_version(cx, name, selector),
        }
    }
}
