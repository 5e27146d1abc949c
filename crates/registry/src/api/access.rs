//! Authorization and the audit log.
//!
//! A subject has the permissions of the topic of the same name, without `-key` or `-value`. A
//! refusal is the same whether or not the subject or the schema exists.

use std::collections::HashSet;

use tokio::task::coop::consume_budget;

use crate::caller::{Caller, Change, Operation, Resource, topic_of};
use crate::error::{ApiError, FORBIDDEN, OUTCOME_UNKNOWN, Result};
use crate::state::State;

/// The number of characters of an error message in the audit log.
const AUDIT_MESSAGE_CHARS_MAX: usize = 300;

/// The resource of a subject, or of the whole registry.
fn resource(subject: Option<&str>) -> Resource<'_> {
    subject.map_or(Resource::Cluster, |it| Resource::Topic(topic_of(it)))
}

/// The permissions of one request.
#[derive(Clone, Copy)]
pub(super) struct Access<'a> {
    pub(super) caller: &'a dyn Caller,
    /// The request's name in the audit log.
    pub(super) action: &'static str,
}

impl Access<'_> {
    pub(super) fn may_describe(&self, subject: Option<&str>) -> bool {
        (self.caller).is_allowed(Operation::Describe, resource(subject))
    }

    pub(super) fn require(&self, operation: Operation, subject: Option<&str>) -> Result<()> {
        let resource = resource(subject);
        if self.caller.authorize(self.action, operation, resource) {
            return Ok(());
        }
        let object = match resource {
            Resource::Topic(topic) => format!("topic '{topic}'"),
            Resource::Cluster => "the cluster".to_owned(),
        };
        let message = format!("User is denied operation {operation:?} on {object}");
        Err(ApiError::new(FORBIDDEN, message))
    }

    /// Records that a read was refused.
    pub(super) fn audit_denial(&self, subject: Option<&str>) {
        (self.caller).audit_denial(self.action, Operation::Describe, resource(subject));
    }

    /// Whether the caller may describe a subject that has the schema, or may read a schema that
    /// refers to it. `hint` is tried first, because thousands of subjects can share a schema.
    pub(super) async fn may_read(&self, state: &State, id: u32, hint: Option<&str>) -> bool {
        if hint.is_some_and(|it| state.uses_in(id, it).next().is_some() && self.may_describe(hint))
        {
            return true;
        }
        let mut versions = Vec::new();
        self.may_describe_a_use(state, id, &mut versions).await
            || self.may_read_a_referrer(state, versions).await
    }

    /// Whether the caller may read a schema that refers to one of `versions`, also indirectly.
    pub(super) async fn may_read_a_referrer<'s>(
        &self,
        state: &'s State,
        mut versions: Vec<(&'s str, i32)>,
    ) -> bool {
        let mut visited = HashSet::new();
        while let Some((subject, number)) = versions.pop() {
            consume_budget().await;
            for id in state.referrers(subject, number) {
                if visited.insert(id) && self.may_describe_a_use(state, id, &mut versions).await {
                    return true;
                }
            }
        }
        false
    }

    /// Adds the versions that the caller may not describe to `refused`.
    async fn may_describe_a_use<'s>(
        &self,
        state: &'s State,
        id: u32,
        refused: &mut Vec<(&'s str, i32)>,
    ) -> bool {
        for (subject, version) in state.uses(id) {
            if self.may_describe(Some(subject)) {
                return true;
            }
            if version.id == id {
                refused.push((subject, version.number));
            }
            consume_budget().await;
        }
        false
    }
}

/// Audits a change when it is dropped, so a request that is cancelled during its append is audited
/// too.
pub(super) struct Audit<'a> {
    access: Access<'a>,
    subject: Option<&'a str>,
    /// `None` if there is nothing to audit.
    pub(super) details: Option<Vec<(&'static str, String)>>,
    error: Option<(u32, String)>,
}

impl<'a> Audit<'a> {
    pub(super) fn new(access: Access<'a>, subject: Option<&'a str>, is_change: bool) -> Audit<'a> {
        let cancelled = || (OUTCOME_UNKNOWN, "The request was cancelled".to_owned());
        Audit {
            access,
            subject,
            details: is_change.then(Vec::new),
            error: is_change.then(cancelled),
        }
    }

    /// Lets the caller refuse the planned change, as a strict audit log does.
    pub(super) async fn confirm(&self) -> Result<()> {
        let change = Change {
            action: self.access.action,
            subject: self.subject,
            details: self.details.clone().unwrap_or_default(),
            error: None,
        };
        Ok(self.access.caller.confirm_change(&change).await?)
    }

    pub(super) fn finish(mut self, error: Option<&ApiError>) {
        if error.is_some_and(|error| error.code == FORBIDDEN) {
            // The denial has been audited.
            self.details = None;
        }
        self.error = error.map(|error| {
            let message = error.message.chars().take(AUDIT_MESSAGE_CHARS_MAX);
            (error.code, message.collect())
        });
    }
}

impl Drop for Audit<'_> {
    fn drop(&mut self) {
        if let Some(details) = self.details.take() {
            self.access.caller.audit_change(&Change {
                action: self.access.action,
                subject: self.subject,
                details,
                error: self.error.take(),
            });
        }
    }
}
