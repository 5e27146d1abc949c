//! Authorization of the queries of drave's own tools.
//!
//! This file decides whether a query runs. A handler whose answer lists topics or groups also omits
//! those that the principal may not describe.

use drave_api::Query;
use drave_auth::authorizer::{Permissions, Resource};
use drave_metadata::state::acls::Operation;
use drave_metadata::state::command::Refusal;

use super::{CLUSTER_DENIED, denial};

/// Fails unless the principal may run the query.
pub(in crate::handlers) fn authorize(
    query: &Query,
    permissions: &Permissions,
) -> Result<(), Refusal> {
    match query {
        // The tools add these facts to their output if they can, so a denial is not audited.
        Query::ExposedDirectories(_) => {
            let is_allowed = permissions.allows(Operation::Describe, Resource::Cluster);
            require(is_allowed, CLUSTER_DENIED)
        }
    }
}

fn require(is_allowed: bool, code: i16) -> Result<(), Refusal> {
    if is_allowed {
        return Ok(());
    }
    let message = denial(code).to_owned();
    Err(Refusal { code, message })
}
