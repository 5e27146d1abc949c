//! The queries that describe and change roles, including tenants.
//!
//! Membership in a role grants the role's ACLs, so these queries need the same permissions as ACLs.
//! [`drave_metadata::state::roles`] defines the configs of a role.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The configs of each role, by its name.
pub type Roles = BTreeMap<String, BTreeMap<String, String>>;

/// Asks for existing [`Roles`]. Needs Describe on the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DescribeRoles {
    /// `None` selects all roles.
    pub name: Option<String>,
}

/// Changes the configs of a role, which exists while it has any. Needs Alter on the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AlterRole {
    /// The name of the role.
    pub name: String,
    /// The new value of each changed config; `None` removes the config.
    pub configs: BTreeMap<String, Option<String>>,
}
