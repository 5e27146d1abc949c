//! Exposes roles and tenants as a config resource type, which `drave tenant` alters and describes.
//! Kafka's tools don't know this type.
//!
//! Membership in a role grants the role's ACLs, so these configs need the same permissions as ACLs
//! do.

use std::collections::BTreeMap;

use drave_metadata::state::command::Refusal;
use drave_metadata::state::image::Image;
use drave_metadata::state::roles;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;

use crate::handlers::groups::group_members::text;
use crate::handlers::outcome::nullable_text;
use crate::limits::{ROLE_CONFIGS_MAX, ROLES_MAX};

/// A config and its new value, `None` if it is removed.
pub(crate) type Change = (String, Option<String>);

/// Rejects changes that are invalid or exceed the limits.
pub(crate) fn check(image: &Image, role: &str, changes: &[Change]) -> Result<(), Refusal> {
    if role.is_empty() {
        let message = "The role name must not be empty.";
        return Err(Refusal::new(ResponseError::InvalidRequest, message));
    }
    for (name, value) in changes {
        if let Some(value) = value {
            roles::check(name, value)
                .map_err(|why| Refusal::new(ResponseError::InvalidConfig, why.to_string()))?;
        }
    }
    let known = image.roles.configs();
    let configs = known.get(role).map_or(0, BTreeMap::len);
    if known.len() >= ROLES_MAX && configs == 0 || configs + changes.len() > ROLE_CONFIGS_MAX {
        let message = format!(
            "A cluster can have at most {ROLES_MAX} roles, each with at most {ROLE_CONFIGS_MAX} \
             members."
        );
        return Err(Refusal::new(ResponseError::PolicyViolation, message));
    }
    Ok(())
}

pub(crate) fn describe(image: &Image, role: &str) -> Vec<DescribeConfigsResourceResult> {
    let configs = image.roles.configs().get(role).into_iter().flatten();
    let configs = configs.map(|(name, value)| {
        DescribeConfigsResourceResult::default()
            .with_name(text(name.clone()))
            .with_value(nullable_text(value.clone()))
    });
    configs.collect()
}
