//! DescribeClientQuotas and AlterClientQuotas: reads and stores quotas, which
//! [`drave_auth::quotas`] enforces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drave_metadata::limits::CLIENT_ENTITIES_MAX;
use drave_metadata::state::clients::{self, Entity, IP};
use drave_metadata::state::command::{Command, ConfigResource, Refusal};
use drave_metadata::state::image::Image;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData};
use kafka_protocol::messages::alter_client_quotas_response as altered;
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_client_quotas_response as described;
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
};
use kafka_protocol::protocol::StrBytes;

use crate::broker::Broker;
use crate::handlers::changes::refuse;
use crate::handlers::configs::resources::invalid_request;
use crate::handlers::context::Context;
use crate::handlers::groups::group_members::text;
use crate::handlers::outcome::{done_or_refusal, error_fields};
use crate::handlers::round_trips::{self, ITEMS_MAX};

pub(crate) async fn alter_client_quotas(
    broker: Arc<Broker>,
    _context: Context,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let mut seen = BTreeSet::new();
    let entries = request
        .entries
        .into_iter()
        .map(|entry| match read_entity(&entry.entity) {
            Ok(entity) if !seen.insert(entity.clone()) => (
                entry,
                Err(invalid_request("Duplicate entity in the request.")),
            ),
            entity => (entry, entity),
        });
    let (broker, entries) = (&broker, Vec::from_iter(entries));
    let at_once = concurrent_changes(broker, entries.len());
    let entries = round_trips::each(entries, at_once, |(entry, entity)| async move {
        let outcome = match entity {
            Ok(entity) => alter(broker, entity, &entry, request.validate_only).await,
            Err(refusal) => Err(refusal),
        };
        let entity = entry.entity.into_iter().map(|part| {
            altered::EntityData::default()
                .with_entity_type(part.entity_type)
                .with_entity_name(part.entity_name)
        });
        let (code, message) = error_fields(outcome);
        altered::EntryData::default()
            .with_entity(entity.collect())
            .with_error_code(code)
            .with_error_message(message)
    });
    AlterClientQuotasResponse::default().with_entries(entries.await)
}

/// How many of a request's `entities` may change at once. Near the limit on entities, each change
/// must see the earlier ones.
pub(super) fn concurrent_changes(broker: &Broker, entities: usize) -> usize {
    if entities <= broker.metadata.image().clients.free_capacity() {
        ITEMS_MAX
    } else {
        1
    }
}

pub(crate) fn read_entity(parts: &[EntityData]) -> Result<Entity, Refusal> {
    let mut entity = Entity::new();
    for part in parts {
        let mut name = part.entity_name.as_ref().map(|name| name.to_string());
        if part.entity_type.as_str() == IP {
            name = name.map(|name| clients::address(&name).unwrap_or(name));
        }
        if entity.insert(part.entity_type.to_string(), name).is_some() {
            return Err(invalid_request("Duplicate entity type."));
        }
    }
    clients::check_entity(&entity).map_err(|why| invalid_request(why.to_string()))?;
    Ok(entity)
}

/// The config resource that stores an entity's quotas. Rejects a new entity beyond the limit.
pub(crate) fn resource(image: &Image, entity: &Entity) -> Result<ConfigResource, Refusal> {
    if image.clients.has_capacity_for(entity) {
        return Ok(ConfigResource::Broker(clients::key(entity)));
    }
    let message = format!(
        "The limit of {CLIENT_ENTITIES_MAX} users, clients and IP addresses with quotas or \
         credentials is reached."
    );
    Err(Refusal::new(ResponseError::PolicyViolation, message))
}

async fn alter(
    broker: &Broker,
    entity: Entity,
    entry: &EntryData,
    validate_only: bool,
) -> Result<(), Refusal> {
    let mut changes = BTreeMap::new();
    for change in &entry.ops {
        let name = change.key.as_str();
        let value = if change.remove {
            None
        } else {
            clients::check_quota(&entity, name, change.value)
                .map_err(|why| invalid_request(why.to_string()))?;
            Some(change.value.to_string())
        };
        if changes.insert(name.to_owned(), value).is_some() {
            return Err(invalid_request(format!("Duplicate quota key {name}.")));
        }
    }
    let image = broker.metadata.image();
    let resource = resource(&image, &entity)?;
    if validate_only {
        return Ok(());
    }
    let command = Command::AlterConfigs {
        resource,
        changes: changes.into_iter().collect(),
        replace_all: false,
    };
    done_or_refusal(broker.metadata.submit(command).await)
}

pub(crate) async fn describe_client_quotas(
    broker: Arc<Broker>,
    _context: Context,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let response = DescribeClientQuotasResponse::default().with_error_message(None);
    let filter = match Filter::read(&request) {
        Ok(filter) => filter,
        Err(refusal) => return refuse(&request, refusal),
    };
    let image = broker.metadata.image();
    let all = &image.clients.quotas;
    let matching: Vec<_> = match filter.only_entity() {
        Some(entity) => all.get_key_value(&entity).into_iter().collect(),
        None => all.iter().filter(|(it, _)| filter.matches(it)).collect(),
    };
    let entries = matching.into_iter().map(|(entity, quotas)| {
        let values = quotas.iter().map(|(name, value)| {
            described::ValueData::default()
                .with_key(StrBytes::from_static_str(name))
                .with_value(*value)
        });
        let entity = entity.iter().map(|(kind, name)| {
            described::EntityData::default()
                .with_entity_type(text(kind.clone()))
                .with_entity_name(name.clone().map(text))
        });
        described::EntryData::default()
            .with_entity(entity.collect())
            .with_values(values.collect())
    });
    response.with_entries(Some(entries.collect()))
}

/// A filter's condition on one entity type.
#[derive(Debug, PartialEq)]
enum Match {
    /// This name, or the default.
    Exactly(Option<String>),
    /// Any name, or the default.
    Anything,
}

#[derive(Debug)]
struct Filter {
    by_type: BTreeMap<String, Match>,
    /// Whether to exclude entities that have additional types.
    strict: bool,
}

impl Filter {
    fn read(request: &DescribeClientQuotasRequest) -> Result<Filter, Refusal> {
        let mut by_type = BTreeMap::new();
        for component in &request.components {
            let (kind, wanted) = read_component(component)?;
            if by_type.insert(kind, wanted).is_some() {
                return Err(invalid_request("Duplicate entity type."));
            }
        }
        if by_type.contains_key(IP) && by_type.len() > 1 {
            let why = "Invalid entity filter component combination: an IP address must be the \
                       only entity type.";
            return Err(invalid_request(why));
        }
        Ok(Filter {
            by_type,
            strict: request.strict,
        })
    }

    /// Returns the entity if the filter can match no other.
    fn only_entity(&self) -> Option<Entity> {
        let parts = self.by_type.iter().map(|(kind, wanted)| match wanted {
            Match::Exactly(name) => Some((kind.clone(), name.clone())),
            Match::Anything => None,
        });
        parts.collect::<Option<Entity>>().filter(|_| self.strict)
    }

    fn matches(&self, entity: &Entity) -> bool {
        let mut wanted = self.by_type.iter();
        let all = wanted.all(|(kind, wanted)| match (entity.get(kind), wanted) {
            (Some(name), Match::Exactly(wanted)) => name == wanted,
            (Some(_), Match::Anything) => true,
            (None, _) => false,
        });
        all && (!self.strict || entity.len() == self.by_type.len())
    }
}

fn read_component(component: &ComponentData) -> Result<(String, Match), Refusal> {
    let kind = component.entity_type.as_str();
    if kind.is_empty() {
        return Err(invalid_request("The entity type must not be empty."));
    }
    if !clients::TYPES.contains(&kind) {
        let message = format!("Unsupported entity type {kind}.");
        return Err(Refusal::new(ResponseError::UnsupportedVersion, message));
    }
    let name = component._match.as_ref().map(|name| name.to_string());
    let wanted = match (component.match_type, name) {
        (0, Some(name)) => Match::Exactly(Some(name)),
        (1, None) => Match::Exactly(None),
        (2, None) => Match::Anything,
        (other, _) => {
            let message =
                format!("Match type {other} is unknown or invalid for the given entity name.");
            return Err(invalid_request(message));
        }
    };
    Ok((kind.to_owned(), wanted))
}

#[cfg(test)]
mod tests {
    use drave_metadata::state::clients::{CLIENT_ID, USER};

    use super::*;

    fn component(kind: &'static str, match_type: i8, name: Option<&'static str>) -> ComponentData {
        ComponentData::default()
            .with_entity_type(StrBytes::from_static_str(kind))
            .with_match_type(match_type)
            .with_match(name.map(StrBytes::from_static_str))
    }

    #[test]
    fn combining_ip_and_user_entities_returns_kafkas_error_messages() {
        let entity = [USER, IP].map(|kind| {
            EntityData::default()
                .with_entity_type(kind.into())
                .with_entity_name(None)
        });
        let message = read_entity(&entity).unwrap_err().message;
        assert!(message.starts_with("Invalid quota entity combination"));
        let components = [USER, IP].map(|kind| component(kind, 2, None));
        let request = DescribeClientQuotasRequest::default().with_components(components.into());
        let message = Filter::read(&request).unwrap_err().message;
        assert!(message.starts_with("Invalid entity filter component combination"));
    }

    #[test]
    fn a_quota_filter_matches_entities_by_type_and_name() {
        let alice = clients::user("alice");
        let mut with_client = alice.clone();
        with_client.insert(CLIENT_ID.to_owned(), None);
        let found = |components: Vec<ComponentData>, strict| {
            let request = DescribeClientQuotasRequest::default()
                .with_components(components)
                .with_strict(strict);
            let filter = Filter::read(&request).unwrap();
            [filter.matches(&alice), filter.matches(&with_client)]
        };
        let exactly = || component(USER, 0, Some("alice"));
        assert_eq!(found(vec![exactly()], false), [true, true]);
        assert_eq!(found(vec![exactly()], true), [true, false]);
        assert_eq!(found(vec![component(USER, 1, None)], false), [false, false]);
        let both = vec![exactly(), component(CLIENT_ID, 2, None)];
        assert_eq!(found(both, true), [false, true]);
        assert_eq!(found(Vec::new(), false), [true, true]);
        for bad in [
            vec![component(USER, 0, None)],
            vec![component(USER, 3, None)],
            vec![exactly(), exactly()],
            vec![exactly(), component(IP, 1, None)],
        ] {
            let request = DescribeClientQuotasRequest::default().with_components(bad);
            assert!(Filter::read(&request).is_err());
        }
    }
}
