//! Answers the queries that describe and change roles, including tenants.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_api::role::{AlterRole, DescribeRoles, Roles};
use drave_metadata::state::command::{Command, ConfigResource, Refusal};
use drave_metadata::state::image::Image;
use drave_metadata::state::roles;
use drave_primitives::CollectTree;
use kafka_protocol::ResponseError;
use tokio::time::Instant;

use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::handlers::outcome::done_or_refusal;
use crate::limits::{ROLE_CONFIGS_MAX, ROLES_MAX};

/// The time for which a change is repeated while it conflicts with concurrent changes.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(10);

/// A config and its new value, `None` if it is removed.
type Change = (String, Option<String>);

pub(super) async fn describe(
    broker: &Arc<Broker>,
    _: &Context,
    query: DescribeRoles,
) -> Result<Roles, Refusal> {
    let image = broker.metadata.image();
    let all = image.roles.configs();
    Ok(match query.name {
        Some(name) => all
            .get(&name)
            .map(|configs| (name, configs.clone()))
            .into_iter()
            .collect_tree(),
        None => all.clone().into_iter().collect_tree(),
    })
}

pub(super) async fn alter(
    broker: &Arc<Broker>,
    _: &Context,
    query: AlterRole,
) -> Result<(), Refusal> {
    let mut changes = Vec::new();
    for (name, value) in query.configs {
        changes.push((name, value.map(|it| it.trim().to_owned())));
    }
    let deadline = Instant::now() + CONFLICT_TIMEOUT;
    loop {
        match submit(broker, &query.name, &changes).await {
            // This broker's image now includes the conflicting change.
            Err(refusal) if refusal == Refusal::conflict() && Instant::now() < deadline => {}
            outcome => return outcome,
        }
    }
}

async fn submit(broker: &Broker, role: &str, changes: &[Change]) -> Result<(), Refusal> {
    let image = broker.metadata.image();
    check(&image, role, changes)?;
    let resource = ConfigResource::Role(role.to_owned());
    let command = Command::AlterConfigs {
        resource: resource.clone(),
        changes: changes.to_vec(),
        replace_all: false,
    };
    let command = image.if_unchanged(resource, command);
    done_or_refusal(broker.metadata.submit(command).await)
}

/// Rejects changes that are invalid or exceed the limits.
fn check(image: &Image, role: &str, changes: &[Change]) -> Result<(), Refusal> {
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
