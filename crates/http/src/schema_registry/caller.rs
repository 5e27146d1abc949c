//! Applies a principal's ACLs and the audit log to a request of the registry's REST API.

use std::sync::Mutex;

use axum::http::header::{CONTENT_TYPE, USER_AGENT};
use axum::http::{HeaderValue, Request, Response, StatusCode};
use bytes::Bytes;
use drave_auth::audit::event::{self, Author, Event, text};
use drave_auth::authorizer::Resource;
use drave_broker::broker::Broker;
use drave_broker::handlers::changes::{Described, allowed_by};
use drave_metadata::state::acls::{CLUSTER, Operation, ResourceType};
use drave_registry::{self as registry, Change, Unavailable};
use drave_storage::Unpoisoned;
use futures_util::future::BoxFuture;
use serde_json::{Map, Value, json};

use crate::http_server::access::Caller;

/// Serves a request for an authenticated caller. The URI's path starts with the resource, as in
/// `/subjects`. `listener` is for the audit log.
pub fn respond<'a>(
    broker: &'a Broker,
    caller: &'a Caller,
    listener: &'static str,
    request: Request<Bytes>,
) -> BoxFuture<'a, Response<Bytes>> {
    // Boxed, so that the request is compiled in this crate and not in the caller's.
    Box::pin(async move {
        if !caller.permissions.is_unrestricted()
            && broker.needs_current_acls()
            && !broker.metadata.has_caught_up()
        {
            let reason = "the broker has not loaded the cluster's ACLs yet";
            return error_response(StatusCode::SERVICE_UNAVAILABLE, reason);
        }
        let agent = request.headers().get(USER_AGENT);
        let principal = Principal {
            broker,
            caller,
            listener,
            client_id: text(agent.and_then(|it| it.to_str().ok()).unwrap_or_default()),
            granted: Mutex::default(),
        };
        broker.registry.handle(&principal, request).await
    })
}

/// An error in the REST API's format, with the status as its error code.
pub(super) fn error_response(status: StatusCode, reason: &str) -> Response<Bytes> {
    let body = json!({ "error_code": status.as_u16(), "message": reason });
    let mut response = Response::new(Bytes::from(body.to_string()));
    *response.status_mut() = status;
    let json = HeaderValue::from_static("application/vnd.schemaregistry.v1+json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

/// A permission on a topic, or on the cluster.
type Permission = (Operation, Option<String>);

/// The sender of one request.
struct Principal<'a> {
    broker: &'a Broker,
    caller: &'a Caller,
    listener: &'static str,
    client_id: String,
    /// The permissions that authorize the request's change.
    granted: Mutex<Vec<Permission>>,
}

impl registry::Caller for Principal<'_> {
    fn is_allowed(&self, operation: registry::Operation, on: registry::Resource<'_>) -> bool {
        let (operation, topic) = permission(operation, on);
        self.caller.permissions.allows(operation, resource(topic))
    }

    fn audit_denial(
        &self,
        _: &'static str,
        operation: registry::Operation,
        on: registry::Resource<'_>,
    ) {
        let (operation, topic) = permission(operation, on);
        self.caller
            .permissions
            .authorize(operation, resource(topic));
    }

    /// With `authorizer=audit`, this records a denial and allows the operation.
    fn authorize(
        &self,
        _: &'static str,
        operation: registry::Operation,
        on: registry::Resource<'_>,
    ) -> bool {
        let (operation, topic) = permission(operation, on);
        let is_allowed = self
            .caller
            .permissions
            .authorize(operation, resource(topic));
        if is_allowed && operation != Operation::Describe {
            let permission = (operation, topic.map(str::to_owned));
            let mut granted = self.granted.lock().unpoisoned();
            if !granted.contains(&permission) {
                granted.push(permission);
            }
        }
        is_allowed
    }

    fn confirm_change<'a>(
        &'a self,
        change: &'a Change<'a>,
    ) -> BoxFuture<'a, Result<(), Unavailable>> {
        Box::pin(async move {
            if !self.is_still_authorized() {
                let reason = "the caller's permissions have changed";
                return Err(Unavailable(reason.to_owned()));
            }
            let audit = &self.broker.audit;
            if audit.is_strict() {
                let requested = [Event::ChangeRequested(self.describe(change))];
                if !audit.write(&requested).await {
                    let reason = "the audit log is unavailable (audit.failure.policy=reject)";
                    return Err(Unavailable(reason.to_owned()));
                }
            }
            Ok(())
        })
    }

    fn audit_change(&self, change: &Change<'_>) {
        if self.broker.audit.is_on() {
            let code = change.error.as_ref().map(|(code, _)| code.to_string());
            self.broker.audit.add(&Event::Change {
                change: self.describe(change),
                result: code.unwrap_or_else(|| "NONE".to_owned()),
            });
        }
    }
}

impl Principal<'_> {
    /// Whether the caller's credential and granted permissions are still valid. The request was
    /// first authorized with metadata that may have been stale. The registry has caught up since
    /// then, which also updates the metadata.
    fn is_still_authorized(&self) -> bool {
        let (
            image,
            Caller {
                permissions, basis, ..
            },
        ) = (self.broker.metadata.image(), self.caller);
        let granted = self.granted.lock().unpoisoned();
        let is_held = |(operation, topic): &Permission| {
            permissions.allows(*operation, resource(topic.as_deref()))
        };
        (basis.as_ref()).is_none_or(|basis| self.broker.accounts.credential_exists(&image, basis))
            && granted.iter().all(is_held)
    }

    fn describe(&self, change: &Change<'_>) -> event::Change {
        let granted = self.granted.lock().unpoisoned().last().cloned();
        let (operation, topic) = granted.unwrap_or((Operation::Alter, None));
        let on = match topic {
            Some(_) => ResourceType::Topic,
            None => ResourceType::Cluster,
        };
        let needed = Described {
            kind: on.name(),
            name: topic.unwrap_or_default(),
            needs: (operation, on),
            before: Value::Null,
            after: Value::Null,
        };
        let details = change.details.iter();
        let details: Map<String, Value> = details
            .map(|(name, value)| ((*name).to_owned(), Value::from(text(value))))
            .collect();
        let image = self.broker.metadata.image();
        event::Change {
            by: Author {
                principal: text(&self.caller.principal),
                client: self.caller.address.to_canonical(),
                client_id: self.client_id.clone(),
                listener: self.listener.to_owned(),
            },
            api: change.action.to_owned(),
            resource_type: change.subject.map_or("CLUSTER", |_| "SUBJECT"),
            resource: text(change.subject.unwrap_or(CLUSTER)),
            allowed_by: allowed_by(self.broker, &self.caller.permissions, &image, &needed),
            before: Value::Null,
            after: if details.is_empty() {
                Value::Null
            } else {
                Value::Object(details)
            },
        }
    }
}

/// The ACL operation and the topic of a permission; no topic means the cluster.
fn permission(
    operation: registry::Operation,
    on: registry::Resource<'_>,
) -> (Operation, Option<&str>) {
    let operation = match operation {
        registry::Operation::Describe => Operation::Describe,
        registry::Operation::Write => Operation::Write,
        registry::Operation::Delete => Operation::Delete,
        registry::Operation::AlterConfigs => Operation::AlterConfigs,
        registry::Operation::Alter => Operation::Alter,
    };
    match on {
        registry::Resource::Topic(name) => (operation, Some(name)),
        registry::Resource::Cluster => (operation, None),
    }
}

fn resource(topic: Option<&str>) -> Resource<'_> {
    topic.map_or(Resource::Cluster, Resource::Topic)
}
