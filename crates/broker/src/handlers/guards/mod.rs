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
mod records;
mod topics;
mod transactions;

pub(super) use self::topics::may_create;

/// Error codes of what is denied.
const TOPIC_DENIED: i16 = ResponseError::TopicAuthorizationFailed.code();
const GROUP_DENIED: i16 = ResponseError::GroupAuthorizationFailed.code();
const CLUSTER_DENIED: i16 = ResponseError::ClusterAuthorizationFailed.code();
const TRANSACTION_DENIED: i16 = ResponseError::TransactionalIdAuthorizationFailed.code();

/// Completes a response.
type Completion<Response> = Box<dyn FnOnce(&mut Response) + Send>;

/// What the client's rights make of a request.
pub(crate) enum Verdict<Response> {
    /// The handler gets what is left of the request.
    Allowed,
    /// So it does, and its response lacks something, or says too much.
    Partly(Completion<Response>),
    /// The client gets this.
    Denied(Response),
}

impl<Response> Verdict<Response> {
    fn partly(complete: impl FnOnce(&mut Response) + Send + 'static) -> Verdict<Response> {
        Verdict::Partly(Box::new(complete))
    }

    /// Unless `is_allowed`, the client gets the response.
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

/// A request that can be refused as a whole, whatever the reason is.
pub(crate) trait Refusable: ControlRequest {
    /// The response with this error wherever it has one.
    fn refused(&self, code: i16, message: Option<StrBytes>) -> Self::Response;
}

/// Takes out of a list what is not allowed, and returns that.
fn take_denied<T>(list: &mut Vec<T>, mut is_allowed: impl FnMut(&T) -> bool) -> Vec<T> {
    list.extract_if(.., |item| !is_allowed(item)).collect()
}

fn on_topic(rights: &Permissions, operation: Operation, name: &TopicName) -> bool {
    rights.may(operation, Resource::Topic(name))
}

fn on_group(rights: &Permissions, operation: Operation, id: &GroupId) -> bool {
    rights.may(operation, Resource::Group(id))
}

fn on_transaction(rights: &Permissions, operation: Operation, id: &TransactionalId) -> bool {
    rights.may(operation, Resource::TransactionalId(id))
}

/// Explains an error code.
fn message(code: i16) -> Option<StrBytes> {
    nullable_text(match code {
        TOPIC_DENIED => "Topic authorization failed.",
        GROUP_DENIED => "Group authorization failed.",
        TRANSACTION_DENIED => "Transactional Id authorization failed.",
        _ => "Cluster authorization failed.",
    })
}
