//! Mutating requests: authorizes them again against the latest metadata, and records each change in
//! the audit log.
//!
//! - [`descriptions`]: the changes of each request, with one `impl` per request type.
//! - [`error_responses`]: the error responses for when changes are temporarily impossible.
//! - [`operations`]: the changes of mirrors, remote storage and roles.
//! - [`queries`]: the changes of the queries of drave's own tools.
//!
//! Some requests create topics as a side effect; see [`Operator::auto_create_used_topics`].

mod descriptions;
mod error_responses;
mod operations;
pub(super) mod queries;

use std::sync::Arc;
use std::time::Duration;

use drave_auth::accounts::ADMIN;
use drave_auth::audit::event::{Author, Change, Event, text};
use drave_auth::authorizer::Permissions;
use drave_auth::sasl::SessionCredential;
use drave_config::AuthorizerMode;
use drave_kafka_server::error_counts;
use drave_kafka_server::{CloseConnection, Connection};
use drave_metadata::state::acls::{AclDecision, CLUSTER, Operation, ResourceType};
use drave_metadata::state::command::Refusal;
use drave_metadata::state::image::Image;
use drave_protocol::control;
use drave_protocol::header::RequestHeader;
use kafka_protocol::ResponseError;
use serde_json::{Value, json};

use self::queries::MutatingQuery;
use super::authorization::{Authorize, Refusable};
use super::context::Context;
use super::outcome::nullable_text;
use crate::broker::Broker;

/// The timeout for this broker's image to catch up with the controller.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) trait Mutating: Authorize + Refusable {
    /// Whether the controller applies the changes, and not a partition leader or a coordinator.
    const IS_BY_CONTROLLER: bool;

    /// Lists the request's changes, which must contain no secrets. Empty for a validate-only
    /// request.
    fn changes(&self, image: &Image) -> Vec<Described>;
}

/// A change to one resource.
#[derive(Debug, PartialEq)]
pub struct Described {
    /// The resource type.
    pub kind: &'static str,
    /// The resource's name.
    pub name: String,
    /// The required permission, on the topic, the group or the cluster.
    pub needs: (Operation, ResourceType),
    /// The state before the change.
    pub before: Value,
    /// The requested state.
    pub after: Value,
}

/// The connection of a client that makes a change, and the broker that handles it.
pub(crate) struct Operator {
    broker: Arc<Broker>,
    connection: Arc<Connection>,
}

impl Operator {
    pub(super) fn new(broker: &Arc<Broker>, connection: &Arc<Connection>) -> Operator {
        Operator {
            broker: broker.clone(),
            connection: connection.clone(),
        }
    }

    /// Catches up with the controller if the client's permissions or credentials are revocable, so
    /// that an isolated broker never authorizes from stale metadata. Fails if changes are blocked.
    pub(super) async fn catch_up(
        &self,
        context: &Context,
    ) -> Result<Option<Refusal>, CloseConnection> {
        let Operator { broker, connection } = self;
        let basis = connection.login.basis();
        let basis =
            basis.filter(|it| !matches!(it, SessionCredential::Password(user) if **user == *ADMIN));
        if context.permissions.is_unrestricted() && basis.is_none() {
            return Ok(None);
        }
        if let Err(error) = broker.metadata.catch_up(CATCH_UP_TIMEOUT).await {
            return Ok(Some(error.refusal()));
        }
        let image = broker.metadata.image();
        if basis.is_some_and(|it| !broker.accounts.credential_exists(&image, &it)) {
            return Err(CloseConnection::because(
                "the client's user was deleted, or its delegation token has expired",
            ));
        }
        Ok(None)
    }

    /// Returns the request's changes, each with the client that requested it. In strict audit mode,
    /// first writes the changes to the audit log.
    pub(super) async fn announce<Req: Mutating>(
        &self,
        context: &Context,
        header: &RequestHeader,
        request: &Req,
    ) -> Result<Vec<Change>, Refusal> {
        if !self.broker.audit.is_on() {
            return Ok(Vec::new());
        }
        let changes = request.changes(&self.broker.metadata.image());
        let api = format!("{:?}", control::api(header).key);
        self.announce_each(context, &api, changes).await
    }

    /// Like `announce`, for a query of drave's own tools.
    pub(super) async fn announce_query(
        &self,
        context: &Context,
        query: &dyn MutatingQuery,
    ) -> Result<Vec<Change>, Refusal> {
        if !self.broker.audit.is_on() {
            return Ok(Vec::new());
        }
        let changes = query.changes(&self.broker.metadata.image());
        self.announce_each(context, query.api(), changes).await
    }

    async fn announce_each(
        &self,
        context: &Context,
        api: &str,
        changes: Vec<Described>,
    ) -> Result<Vec<Change>, Refusal> {
        let audit = &self.broker.audit;
        let image = self.broker.metadata.image();
        let by = Author {
            principal: text(&self.connection.login.principal()),
            client: context.client.ip().to_canonical(),
            client_id: text(&context.client_id),
            listener: context.listener.name.clone(),
        };
        let changes = changes.into_iter().map(|it| Change {
            by: by.clone(),
            api: api.to_owned(),
            resource_type: it.kind,
            allowed_by: allowed_by(&self.broker, &context.permissions, &image, &it),
            resource: text(&it.name),
            before: it.before,
            after: it.after,
        });
        let changes: Vec<Change> = changes.collect();
        if audit.is_strict() {
            let requested = changes.iter().cloned().map(Event::ChangeRequested);
            if !audit.write(&requested.collect::<Vec<_>>()).await {
                let message = "The change was rejected because the audit log is unavailable \
                     (audit.failure.policy=reject).";
                return Err(Refusal::new(ResponseError::PolicyViolation, message));
            }
        }
        Ok(changes)
    }

    /// Auto-creates topics and audits only the successes, because clients retry failures
    /// indefinitely. `create` returns an error code for each topic, or 0.
    pub(super) async fn auto_create_used_topics(
        &self,
        context: &Context,
        api: &str,
        topics: Vec<(&str, usize)>,
        create: impl Future<Output = Vec<i16>>,
    ) -> Result<(), Refusal> {
        if !self.broker.audit.is_on() {
            create.await;
            return Ok(());
        }
        let topics = topics.into_iter().map(|(name, partitions)| Described {
            kind: "TOPIC",
            name: name.to_owned(),
            needs: (Operation::Create, ResourceType::Topic),
            before: Value::Null,
            after: json!({ "partitions": partitions }),
        });
        let changes = (self.announce_each(context, api, topics.collect())).await?;
        let codes = create.await;
        let made = changes
            .into_iter()
            .zip(&codes)
            .filter(|(_, code)| **code == 0);
        let made: Vec<Change> = made.map(|(change, _)| change).collect();
        let codes = vec![0; made.len()];
        self.record(made, &codes);
        Ok(())
    }

    /// Records the outcome of each change. `codes` are the response's error codes, in order.
    pub(super) fn record(&self, changes: Vec<Change>, codes: &[i16]) {
        let name = |code: &i16| match code {
            0 => "NONE".into(),
            code => error_counts::name(*code),
        };
        let all = || {
            let mut names: Vec<_> = codes.iter().filter(|code| **code != 0).map(name).collect();
            names.sort_unstable();
            names.dedup();
            if names.is_empty() {
                "NONE".to_owned()
            } else {
                names.join(",")
            }
        };
        let is_one_by_one = codes.len() == changes.len();
        for (position, change) in changes.into_iter().enumerate() {
            let result = match codes.get(position) {
                Some(code) if is_one_by_one => name(code).into_owned(),
                _ => all(),
            };
            self.broker.audit.add(&Event::Change { change, result });
        }
    }
}

/// Describes the ACL that allows a change, or the reason why no ACL is needed.
pub fn allowed_by(
    broker: &Broker,
    permissions: &Permissions,
    image: &Image,
    change: &Described,
) -> String {
    let mode = broker.authorizer.mode();
    let Some(subject) = permissions.subject() else {
        let why = match mode {
            AuthorizerMode::Off => "authorizer=off",
            _ => "super user",
        };
        return why.to_owned();
    };
    let roles = image.roles.of(&subject.principal);
    let (operation, on) = change.needs;
    let of_cluster = (ResourceType::Cluster, CLUSTER);
    let own = match on {
        ResourceType::Cluster => of_cluster,
        on => (on, change.name.as_str()),
    };
    // A principal with Create or Delete on the cluster needs no permission on the topic.
    let is_for_all = matches!(operation, Operation::Create | Operation::Delete);
    let wanted = [of_cluster, own].into_iter();
    let mut decisions = wanted
        .filter(|on| is_for_all || *on == own)
        .map(|on| image.acls.decide(subject, roles, operation, on));
    let allowed = decisions.find_map(|decision| match decision {
        AclDecision::Allowed(acl) => Some(acl.to_string()),
        _ => None,
    });
    allowed.unwrap_or_else(|| {
        let why = match mode {
            AuthorizerMode::Audit => "authorizer=audit",
            _ if change.kind == "TOKEN" => "one's own token",
            _ => "allow.everyone.if.no.acl.found",
        };
        why.to_owned()
    })
}

/// Builds the error response for a whole request.
pub(super) fn refuse<Req: Refusable>(request: &Req, refusal: Refusal) -> Req::Response {
    request.refused(refusal.code, nullable_text(refusal.message))
}
