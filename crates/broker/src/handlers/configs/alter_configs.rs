//! AlterConfigs and IncrementalAlterConfigs: changes the configs of topics, brokers and groups.

use std::sync::Arc;
use std::time::Duration;

use drave_api::upgrade_fields::group_pause::ONLY_SHARE_GROUPS;
use drave_metadata::limits::CONFIGURED_GROUPS_MAX;
use drave_metadata::protected_topics;
use drave_metadata::state::command::{Command, ConfigResource, Refusal};
use drave_metadata::state::group_configs::{self, Bounds, PAUSED};
use drave_metadata::state::image::Image;
use drave_metadata::state::names::topic_name_fault;
use drave_metadata::state::topic_configs::{self, tiering};
use futures_util::FutureExt;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::incremental_alter_configs_response as incremental;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};
use kafka_protocol::protocol::StrBytes;
use tokio::time::Instant;

use super::operations::{DELETE, Operation, SET, alter_levels, change, group_change};
use super::resources::{
    BROKER, BROKER_LOGGER, GROUP, TOPIC, check_this_broker, invalid_config, invalid_request,
    without_configs,
};
use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::handlers::duplicates::duplicates;
use crate::handlers::outcome::{done_or_refusal, nullable_text};
use crate::handlers::round_trips::{self, ITEMS_MAX};

/// The timeout for a missing topic to appear in this broker's image.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for brokers to confirm configs. These requests have no timeout field, and clients
/// wait for 30 s or more by default.
const ENFORCEMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces all configs of a resource. Omitted configs are reset to their defaults.
pub(crate) async fn alter_configs(
    broker: Arc<Broker>,
    _context: Context,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let requested = request.resources.iter().map(|resource| {
        let configs = resource.configs.iter().map(|config| Operation {
            name: &config.name,
            number: SET,
            value: config.value.as_deref(),
        });
        RequestedResource {
            kind: resource.resource_type,
            name: &resource.resource_name,
            operations: configs.collect(),
            replaced: Vec::new(),
        }
    });
    let outcomes = alter_each(&broker, requested.collect(), true, request.validate_only).await;
    let responses = outcomes.into_iter().map(|(requested, code, message)| {
        AlterConfigsResourceResponse::default()
            .with_resource_type(requested.kind)
            .with_resource_name(requested.name.clone())
            .with_error_code(code)
            .with_error_message(message)
    });
    AlterConfigsResponse::default().with_responses(responses.collect())
}

/// Changes only the configs that the request lists.
pub(crate) async fn incremental_alter_configs(
    broker: Arc<Broker>,
    _context: Context,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let requested = request.resources.iter().map(|resource| {
        let configs = resource.configs.iter().map(|config| Operation {
            name: &config.name,
            number: config.config_operation,
            value: config.value.as_deref(),
        });
        RequestedResource {
            kind: resource.resource_type,
            name: &resource.resource_name,
            operations: configs.collect(),
            replaced: Vec::new(),
        }
    });
    let outcomes = alter_each(&broker, requested.collect(), false, request.validate_only).await;
    let responses = outcomes.into_iter().map(|(requested, code, message)| {
        incremental::AlterConfigsResourceResponse::default()
            .with_resource_type(requested.kind)
            .with_resource_name(requested.name.clone())
            .with_error_code(code)
            .with_error_message(message)
    });
    IncrementalAlterConfigsResponse::default().with_responses(responses.collect())
}

/// A resource in a request, and the operations on its configs.
struct RequestedResource<'a> {
    /// [`TOPIC`], [`BROKER`], [`BROKER_LOGGER`] or [`GROUP`].
    kind: i8,
    name: &'a StrBytes,
    operations: Vec<Operation<'a>>,
    /// The configs that the resource had before AlterConfigs replaced all of them.
    replaced: Vec<String>,
}

impl<'a> RequestedResource<'a> {
    fn key(&self) -> (i8, &'a str) {
        (self.kind, self.name.as_str())
    }

    /// Whether the request changes a topic config that brokers must enforce. A config named in the
    /// request counts even if its value is unchanged, so that a retry also waits for the brokers.
    fn needs_enforcement(&self) -> bool {
        let named = self.operations.iter().map(|it| it.name);
        let mut names = named.chain(self.replaced.iter().map(String::as_str));
        self.kind == TOPIC && names.any(topic_configs::needs_enforcement)
    }

    /// Rejects a malformed request, before any config is looked up.
    fn check(&self) -> Result<(), Refusal> {
        let repeated = duplicates(self.operations.iter().map(|it| it.name));
        let is_null = |it: &&Operation<'_>| it.number != DELETE && it.value.is_none();
        let message = if let Some(name) = repeated.iter().next() {
            format!("Duplicate config key {name}")
        } else if let Some(operation) = self.operations.iter().find(is_null) {
            format!("Null value not supported for {}", operation.name)
        } else if self.kind == TOPIC && self.name.is_empty() {
            "Topic name must not be empty".to_owned()
        } else {
            return Ok(());
        };
        Err(invalid_request(message))
    }
}

/// Alters the resources, and returns each with its error code and message.
async fn alter_each<'a>(
    broker: &Broker,
    resources: Vec<RequestedResource<'a>>,
    replace_all: bool,
    validate_only: bool,
) -> Vec<(RequestedResource<'a>, i16, Option<StrBytes>)> {
    let duplicates = &duplicates(resources.iter().map(RequestedResource::key));
    // The validation of other resources can depend on the earlier changes of the request.
    let are_topics = resources.iter().all(|it| it.kind == TOPIC);
    let at_once = if are_topics { ITEMS_MAX } else { 1 };
    let outcomes = round_trips::each(resources, at_once, |mut requested| async move {
        let outcome = if duplicates.contains(&requested.key()) {
            Err(invalid_request("Each resource must appear at most once."))
        } else {
            let deadline = Instant::now() + CATCH_UP_TIMEOUT;
            loop {
                match alter(broker, &mut requested, replace_all, validate_only).await {
                    // This broker's image now includes the conflicting change.
                    Err(refusal) if refusal == Refusal::conflict() && Instant::now() < deadline => {
                    }
                    outcome => break outcome,
                }
            }
        };
        let (code, message) = match outcome {
            Ok(()) => (0, None),
            Err(refusal) => (refusal.code, nullable_text(refusal.message)),
        };
        (requested, code, message)
    });
    let mut outcomes = outcomes.boxed().await;
    if !validate_only {
        confirm_enforcement(broker, &mut outcomes).await;
    }
    outcomes
}

/// Fails the stored changes that brokers must enforce, unless the brokers confirm them in time.
/// All topics of a request share one wait and its result.
async fn confirm_enforcement(
    broker: &Broker,
    outcomes: &mut [(RequestedResource<'_>, i16, Option<StrBytes>)],
) {
    let (mut topics, mut errors) = (Vec::new(), Vec::new());
    for (requested, code, message) in outcomes {
        if *code == 0 && requested.needs_enforcement() {
            topics.push(requested.name.as_str());
            errors.push((code, message));
        }
    }
    if topics.is_empty() {
        return;
    }
    let enforced = broker.metadata.wait_enforced(&topics, ENFORCEMENT_TIMEOUT);
    if let Err(refusal) = enforced.await {
        for (code, message) in errors {
            *code = refusal.code;
            *message = nullable_text(refusal.message.clone());
        }
    }
}

async fn alter(
    broker: &Broker,
    requested: &mut RequestedResource<'_>,
    replace_all: bool,
    validate_only: bool,
) -> Result<(), Refusal> {
    requested.check()?;
    let name = requested.name.as_str();
    if requested.kind == BROKER_LOGGER && !replace_all {
        check_this_broker(broker, name)?;
        return alter_levels(&requested.operations, validate_only);
    }
    if requested.kind == TOPIC && broker.metadata.image().topic(name).is_none() {
        // The topic may be very new, or this broker may have just started.
        let caught_up = broker.metadata.catch_up(CATCH_UP_TIMEOUT).await;
        caught_up.map_err(|error| error.refusal())?;
    }
    let image = broker.metadata.image();
    let topic = image.topic(name).filter(|_| requested.kind == TOPIC);
    if let Some(topic) = topic {
        let altered = requested.operations.iter().map(|it| (it.name, it.value));
        protected_topics::check_configs(&broker.config, topic, altered, replace_all)?;
    }
    let resource = match requested.kind {
        TOPIC => match topic {
            Some(topic) => topic.config_resource(),
            None => {
                if let Some(fault) = topic_name_fault(name) {
                    return Err(Refusal::new(ResponseError::InvalidTopicException, fault));
                }
                let message = format!("The topic '{name}' does not exist.");
                return Err(Refusal::new(
                    ResponseError::UnknownTopicOrPartition,
                    message,
                ));
            }
        },
        BROKER => match name.parse::<u32>() {
            Ok(id) if image.brokers.contains_key(&id) => ConfigResource::Broker(id.to_string()),
            _ if name.is_empty() => ConfigResource::Broker(String::new()),
            _ => return Err(invalid_request(format!("broker '{name}' does not exist"))),
        },
        GROUP => ConfigResource::Group(check_group(&image, name)?),
        other => return Err(without_configs(other)),
    };
    let before = match (topic, &resource) {
        (Some(topic), _) => Some(&topic.configs),
        (None, ConfigResource::Broker(id)) => image.broker_configs.get(id),
        (None, ConfigResource::Group(id)) => image.group_configs.get(id),
        (None, ConfigResource::Topic(_) | ConfigResource::Role(_)) => None,
    };
    let mut changes = Vec::with_capacity(requested.operations.len());
    for operation in &requested.operations {
        if let ConfigResource::Group(_) = resource {
            let change = group_change(operation, &broker.config)?;
            changes.push((operation.name.to_owned(), change));
            continue;
        }
        let current = before.and_then(|configs| configs.get(operation.name));
        let change = change(topic.is_some(), operation, current)?;
        if let Some(value) = &change
            && let Some(internal) = topic.filter(|topic| topic.is_internal())
        {
            topic_configs::check_internal(&internal.configs, operation.name, value)?;
        }
        changes.push((operation.name.to_owned(), change));
    }
    let mut configs = before.filter(|_| !replace_all).cloned().unwrap_or_default();
    for (name, value) in &changes {
        match value {
            Some(value) => configs.insert(name.clone(), value.clone()),
            None => configs.remove(name),
        };
    }
    match requested.kind {
        TOPIC => topic_configs::check_together(&configs, &image, &broker.config)?,
        BROKER => tiering::check_defaults(&changes, &image)?,
        GROUP => Bounds::of(&broker.config).check_together(&configs)?,
        _ => {}
    }
    if let Some(topic) = topic {
        tiering::check_disabling(&topic.configs, &configs)?;
        if tiering::is_tiered(&configs) && !tiering::is_tiered(&topic.configs) {
            check_bucket(broker).await?;
        }
    }
    if requested.kind == GROUP
        && configs
            .get(PAUSED)
            .is_some_and(|it| it.eq_ignore_ascii_case("true"))
        && !group_configs::is_on(&image, name, PAUSED)
    {
        check_pausable(broker, name).await?;
    }
    if validate_only {
        return Ok(());
    }
    if replace_all && let Some(before) = before {
        requested.replaced.extend(before.keys().cloned());
    }
    let command = Command::AlterConfigs {
        resource: resource.clone(),
        changes,
        replace_all,
    };
    let command = image.if_unchanged(resource, command);
    done_or_refusal(broker.metadata.submit(command).await)
}

/// Refuses to enable tiered storage while this broker cannot use the bucket.
pub(crate) async fn check_bucket(broker: &Broker) -> Result<(), Refusal> {
    let access = broker.remote.bucket.check_access().await;
    access.map_err(|error| invalid_config(format!("Cannot enable remote storage: {error}")))
}

/// Refuses to pause any group but a share group. This broker may have no replica of the group's
/// coordinator, but the partitions know each share group that has begun to read them.
async fn check_pausable(broker: &Broker, group: &str) -> Result<(), Refusal> {
    let coordinator = broker.groups.coordinator(group);
    if coordinator.is_ok_and(|it| it.has_share_group(group)) {
        return Ok(());
    }
    let offsets = broker.partitions.shared_offsets(group).await;
    if offsets.by_partition.is_empty() {
        return Err(invalid_config(format!(
            "Group {group} cannot be paused, because {ONLY_SHARE_GROUPS}. A new share group can be \
             paused once it has start offsets."
        )));
    }
    Ok(())
}

/// Checks that configs can be set for the group, and returns the group id.
fn check_group(image: &Image, name: &str) -> Result<String, Refusal> {
    let has_capacity = image.group_configs.len() < CONFIGURED_GROUPS_MAX;
    if name.is_empty() {
        Err(invalid_request("Group name must not be empty"))
    } else if !has_capacity && !image.group_configs.contains_key(name) {
        let message =
            format!("The limit of {CONFIGURED_GROUPS_MAX} groups with configs is reached.");
        Err(Refusal::new(ResponseError::PolicyViolation, message))
    } else {
        Ok(name.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_values_duplicate_keys_and_empty_topic_names_are_invalid_requests() {
        let check = |topic, numbers: &[i8]| {
            let operation = |&number| Operation {
                name: "unknown",
                number,
                value: None,
            };
            let requested = RequestedResource {
                kind: TOPIC,
                name: &StrBytes::from_static_str(topic),
                operations: numbers.iter().map(operation).collect(),
                replaced: Vec::new(),
            };
            requested.check().map_err(|refusal| refusal.code)
        };
        let invalid = Err(ResponseError::InvalidRequest.code());
        assert_eq!(check("orders", &[DELETE]), Ok(()));
        assert_eq!(check("orders", &[SET]), invalid);
        assert_eq!(check("orders", &[DELETE, DELETE]), invalid);
        assert_eq!(check("", &[]), invalid);
    }

    #[test]
    fn only_conditional_append_and_schema_validation_wait_for_enforcement() {
        for (kind, name, expected) in [
            (TOPIC, "conditional.append.enable", true),
            (TOPIC, "confluent.key.schema.validation", true),
            (TOPIC, "confluent.value.subject.name.strategy", true),
            (TOPIC, "retention.ms", false),
            (BROKER, "conditional.append.enable", false),
        ] {
            let operation = Operation {
                name,
                number: DELETE,
                value: None,
            };
            let mut requested = RequestedResource {
                kind,
                name: &StrBytes::from_static_str("orders"),
                operations: vec![operation],
                replaced: Vec::new(),
            };
            let waits = requested.needs_enforcement();
            assert_eq!(waits, expected, "{name}");
            requested.operations.clear();
            requested.replaced.push(name.to_owned());
            let waits = requested.needs_enforcement();
            assert_eq!(waits, expected, "omitted {name}");
        }
    }
}
