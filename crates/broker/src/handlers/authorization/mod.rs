//! The authorization checks of all APIs, with one `impl` per request type. A check runs before the
//! handler, and can also amend the handler's response.
//!
//! A request type without a check does not compile, so no API can be missed. Produce and Fetch are
//! the exception: they authorize each partition themselves. The error codes are Kafka's, and do not
//! reveal whether a resource exists to a client that may not describe it.

use drave_auth::authorizer::{Permissions, Resource};
use drave_metadata::state::acls::Operation;
use drave_protocol::control::ControlRequest;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{GroupId, TopicName, TransactionalId};
use kafka_protocol::protocol::StrBytes;

use super::context::Context;
use super::outcome::nullable_text;

mod cluster;
mod configs;
mod group_offsets;
mod groups;
pub(super) mod queries;
mod records;
mod topics;
mod transactions;

pub(super) use self::topics::may_create;

const TOPIC_DENIED: i16 = ResponseError::TopicAuthorizationFailed.code();
const GROUP_DENIED: i16 = ResponseError::GroupAuthorizationFailed.code();
const CLUSTER_DENIED: i16 = ResponseError::ClusterAuthorizationFailed.code();
const TRANSACTION_DENIED: i16 = ResponseError::TransactionalIdAuthorizationFailed.code();

/// Amends or filters a handler's response.
pub(super) type Completion<Response> = Box<dyn FnOnce(&mut Response) + Send>;

/// The result of authorizing a request.
pub(crate) enum Verdict<Response> {
    /// The handler gets the authorized part of the request.
    Allowed,
    /// Like `Allowed`, but the response must be amended or filtered afterwards.
    Partly(Completion<Response>),
    /// The client gets this error response.
    Denied(Response),
}

impl<Response> Verdict<Response> {
    fn partly(complete: impl FnOnce(&mut Response) + Send + 'static) -> Verdict<Response> {
        Verdict::Partly(Box::new(complete))
    }

    /// Denies the request with the given response, unless `is_allowed`.
    fn of(is_allowed: bool, denied: impl FnOnce() -> Response) -> Verdict<Response> {
        if is_allowed {
            Verdict::Allowed
        } else {
            Verdict::Denied(denied())
        }
    }
}

/// A request that is checked against the client's ACLs before its handler runs.
pub(crate) trait Authorize: ControlRequest {
    /// Removes the parts of the request that the client is not authorized for.
    fn guard(&mut self, context: &Context) -> Verdict<Self::Response>;
}

/// A request that can be rejected as a whole, for any reason.
pub(crate) trait Refusable: ControlRequest {
    /// Builds a response with this error in every error field.
    fn refused(&self, code: i16, message: Option<StrBytes>) -> Self::Response;
}

/// Removes the unauthorized items from a list, and returns them.
fn take_denied<T>(list: &mut Vec<T>, mut is_allowed: impl FnMut(&T) -> bool) -> Vec<T> {
    list.extract_if(.., |item| !is_allowed(item)).collect()
}

fn on_topic(permissions: &Permissions, operation: Operation, name: &TopicName) -> bool {
    permissions.authorize(operation, Resource::Topic(name))
}

fn on_group(permissions: &Permissions, operation: Operation, id: &GroupId) -> bool {
    permissions.authorize(operation, Resource::Group(id))
}

fn on_transaction(permissions: &Permissions, operation: Operation, id: &TransactionalId) -> bool {
    permissions.authorize(operation, Resource::TransactionalId(id))
}

fn message(code: i16) -> Option<StrBytes> {
    nullable_text(denial(code))
}

fn denial(code: i16) -> &'static str {
    match code {
        TOPIC_DENIED => "Topic authorization failed.",
        GROUP_DENIED => "Group authorization failed.",
        TRANSACTION_DENIED => "Transactional Id authorization failed.",
        _ => "Cluster authorization failed.",
    }
}
