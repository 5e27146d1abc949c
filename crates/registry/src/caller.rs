//! The principal of a request: its permissions and its audit trail.

use futures_util::future::BoxFuture;

use crate::log::Unavailable;

/// A permission. Each is the Kafka ACL operation of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Read, list, and check compatibility.
    Describe,
    /// Register.
    Write,
    /// Delete a subject or a version.
    Delete,
    /// Change a config or a mode.
    AlterConfigs,
    /// Import, on the cluster.
    Alter,
}

/// What a permission applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    /// The topic that has a subject's name, without `-key` or `-value`.
    Topic(&'a str),
    /// The whole registry.
    Cluster,
}

/// The topic whose permissions apply to a subject.
pub fn topic_of(subject: &str) -> &str {
    let topic = (subject.strip_suffix("-value")).or_else(|| subject.strip_suffix("-key"));
    topic.filter(|it| !it.is_empty()).unwrap_or(subject)
}

/// An attempted change, for the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change<'a> {
    /// The request's name, such as `RegisterSchema` or `DeleteSubject`.
    pub action: &'static str,
    /// `None` for the global config or mode.
    pub subject: Option<&'a str>,
    /// Details such as the version, the id or the new mode. Never a schema's text.
    pub details: Vec<(&'static str, String)>,
    /// The REST API's error code and message, if the change failed.
    pub error: Option<(u32, String)>,
}

/// The authenticated sender of a request.
pub trait Caller: Send + Sync {
    /// Whether the caller has a permission. Has no side effect, so lists are filtered with it.
    fn is_allowed(&self, operation: Operation, resource: Resource<'_>) -> bool;

    /// Records that a request was refused for lack of a permission.
    fn audit_denial(&self, action: &'static str, operation: Operation, resource: Resource<'_>);

    /// Authorizes an operation that the caller has requested, and records a denial.
    fn authorize(
        &self,
        action: &'static str,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        let is_allowed = self.is_allowed(operation, resource);
        if !is_allowed {
            self.audit_denial(action, operation, resource);
        }
        is_allowed
    }

    /// Called once before a change is appended, after the registry has caught up. An error refuses
    /// the change.
    fn confirm_change<'a>(&'a self, _: &'a Change<'a>) -> BoxFuture<'a, Result<(), Unavailable>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Records an authorized change, whether or not it succeeded.
    fn audit_change(&self, change: &Change<'_>);

    /// Whether the caller is a mirror. A mirror writes regardless of modes and of
    /// [`crate::Head::is_mirrored`], and its registrations are imports.
    fn is_mirror(&self) -> bool {
        false
    }
}

/// The broker itself, which has all permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Internal {
    /// An ordinary client of the registry.
    Client,
    /// See [`Caller::is_mirror`].
    Mirror,
}

impl Caller for Internal {
    fn is_allowed(&self, _: Operation, _: Resource<'_>) -> bool {
        true
    }

    fn audit_denial(&self, _: &'static str, _: Operation, _: Resource<'_>) {}

    fn audit_change(&self, _: &Change<'_>) {}

    fn is_mirror(&self) -> bool {
        *self == Internal::Mirror
    }
}
