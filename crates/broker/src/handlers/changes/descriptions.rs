//! Describes the changes of each mutating request for the audit log.
//!
//! Passwords, salts and token secrets are omitted. The values of unknown configs are omitted too,
//! because some Kafka configs are passwords.

use drave_auth::audit::event::{acl_text, text};
use drave_auth::scram::Mechanism;
use drave_base::log_levels;
use drave_metadata::state::acls::{Operation, ResourceType};
use drave_metadata::state::group_configs;
use drave_metadata::state::image::{Image, Topic};
use drave_metadata::state::topic_configs::{check_broker_config, check_topic_config};
use kafka_protocol::messages::alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request as incremental;
use kafka_protocol::messages::*;
use serde_json::{Map, Value, json};

use super::{Described, Mutating};
use crate::handlers::configs::operations::{DELETE, SET};
use crate::handlers::configs::resources::{BROKER, BROKER_LOGGER, GROUP, TOPIC};
use crate::handlers::security::acls::{read_acl, read_filter};
use crate::handlers::security::client_quotas::read_entity;

/// The maximum number of list entries in an audit event.
const LISTED_MAX: usize = 100;

pub(super) const ON_CLUSTER: (Operation, ResourceType) = (Operation::Alter, ResourceType::Cluster);

/// Builds a JSON list, and truncates it if it is long.
fn list<T: Into<Value>>(all: impl Iterator<Item = T>) -> Value {
    let mut all = all.map(Into::into);
    let mut listed: Vec<Value> = all.by_ref().take(LISTED_MAX).collect();
    let more = all.count();
    if more > 0 {
        listed.push(format!("and {more} more").into());
    }
    listed.into()
}

/// Builds a JSON object from named values, and truncates it if it is long.
pub(super) fn named<T: Into<Value>>(all: impl Iterator<Item = (String, T)>) -> Value {
    let mut all = all.map(|(name, value)| (text(&name), value.into()));
    let mut listed: Map<String, Value> = all.by_ref().take(LISTED_MAX).collect();
    let more = all.count();
    if more > 0 {
        listed.insert("more".to_owned(), more.into());
    }
    if listed.is_empty() {
        Value::Null
    } else {
        listed.into()
    }
}

/// Describes a change to the resource `name`.
pub(super) fn change(
    kind: &'static str,
    name: impl ToString,
    needs: (Operation, ResourceType),
) -> Described {
    Described {
        kind,
        name: name.to_string(),
        needs,
        before: Value::Null,
        after: Value::Null,
    }
}

impl Described {
    fn from(self, before: Value) -> Described {
        Described { before, ..self }
    }

    pub(super) fn to(self, after: Value) -> Described {
        Described { after, ..self }
    }
}

/// Implements `Mutating` for each request, given whether the controller applies its changes and how
/// to describe them.
macro_rules! changing {
    ($($request:ident $by_controller:literal => |$req:ident, $image:pat_param| $changes:expr,)+) => {
        $(impl Mutating for $request {
            const IS_BY_CONTROLLER: bool = $by_controller;

            fn changes(&self, $image: &Image) -> Vec<Described> {
                let $req = self;
                $changes
            }
        })+
    };
}

changing! {
    CreateTopicsRequest true => |req, _| {
        let topics = req.topics.iter().filter(|_| !req.validate_only).map(|topic| {
            let configs = topic.configs.iter();
            let configs = configs.map(|it| (it.name.to_string(), value(TOPIC, &it.name, it.value.as_deref())));
            let assigned = topic.assignments.len() as i32;
            let counts = [
                ("partitions", topic.num_partitions.max(assigned)),
                ("replication_factor", i32::from(topic.replication_factor)),
            ];
            // Omitted counts use the broker's defaults.
            let counts = counts.into_iter().filter(|(_, count)| *count > 0);
            let counts = counts.map(|(name, count)| (name.to_owned(), count.into()));
            let after = named(counts.chain(configs));
            change("TOPIC", &*topic.name, (Operation::Create, ResourceType::Topic)).to(after)
        });
        topics.collect()
    },
    DeleteTopicsRequest true => |req, image| {
        let names = req.topic_names.iter().map(|name| (image.topic(name), name.to_string()));
        let others = req.topics.iter().map(|topic| {
            let known = image.topic_by_id(&topic.topic_id);
            let known = known.or_else(|| image.topic(topic.name.as_deref()?));
            (known, topic.name.as_ref().map_or_else(|| topic.topic_id.to_string(), |name| name.to_string()))
        });
        let topics = names.chain(others).map(|(known, req)| {
            let name = known.map_or(req, |topic| topic.name.clone());
            let before = known.map_or(Value::Null, |topic| {
                json!({ "id": topic.id.to_string(), "partitions": topic.partitions.len() })
            });
            change("TOPIC", name, (Operation::Delete, ResourceType::Topic)).from(before)
        });
        topics.collect()
    },
    CreatePartitionsRequest true => |req, image| {
        let topics = req.topics.iter().filter(|_| !req.validate_only).map(|topic| {
            let before = image.topic(&topic.name).map(|known| json!({ "partitions": known.partitions.len() }));
            change("TOPIC", &*topic.name, (Operation::Alter, ResourceType::Topic))
                .from(before.unwrap_or_default())
                .to(json!({ "partitions": topic.count }))
        });
        topics.collect()
    },
    DeleteRecordsRequest false => |req, _| {
        let topics = req.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|it| (it.partition_index.to_string(), it.offset));
            change("TOPIC", &*topic.name, (Operation::Delete, ResourceType::Topic))
                .to(json!({ "start_offsets": named(partitions) }))
        });
        topics.collect()
    },
    AlterConfigsRequest true => |req, image| {
        let resources = req.resources.iter().filter(|_| !req.validate_only);
        resources.map(|resource| replaced(resource, image)).collect()
    },
    IncrementalAlterConfigsRequest true => |req, image| {
        let resources = req.resources.iter().filter(|_| !req.validate_only);
        resources.map(|resource| altered(resource, image)).collect()
    },
    CreateAclsRequest true => |req, _| {
        let acls = req.creations.iter().map(|creation| {
            let acl = read_acl(creation).map(|acl| acl_text(&acl));
            change("ACL", &creation.principal, ON_CLUSTER).to(acl.unwrap_or_default().into())
        });
        acls.collect()
    },
    DeleteAclsRequest true => |req, image| {
        let filters = req.filters.iter().map(|filter| {
            let found = read_filter(filter).map(|filter| image.acls.matching(&filter));
            let found = found.unwrap_or_default().into_iter();
            change("ACL", filter.principal_filter.as_deref().unwrap_or("*"), ON_CLUSTER)
                .from(list(found.map(|acl| acl_text(&acl))))
        });
        filters.collect()
    },
    AlterClientQuotasRequest true => |req, image| {
        let entries = req.entries.iter().filter(|_| !req.validate_only).map(|entry| {
            let entity = read_entity(&entry.entity).unwrap_or_default();
            let name = entity.iter().map(|(kind, name)| format!("{kind}={}", name.as_deref().unwrap_or("*")));
            let before = image.clients.quotas.get(&entity).into_iter().flatten();
            let before = before.filter(|(name, _)| entry.ops.iter().any(|op| op.key.as_str() == **name));
            let after = entry.ops.iter().map(|op| {
                let value = if op.remove { Value::Null } else { op.value.into() };
                (op.key.to_string(), value)
            });
            let needs = (Operation::AlterConfigs, ResourceType::Cluster);
            change("QUOTA", name.collect::<Vec<_>>().join(","), needs)
                .from(named(before.map(|(name, value)| ((*name).to_owned(), *value))))
                .to(named(after))
        });
        entries.collect()
    },
    AlterUserScramCredentialsRequest true => |req, image| {
        let mechanism = |number| Mechanism::by_number(number).map_or("unknown", Mechanism::name);
        let before = |user: &str| {
            let known = image.clients.users.get(user).into_iter().flatten();
            list(known.map(|(mechanism, _)| mechanism.clone()))
        };
        let deleted = req.deletions.iter().map(|it| {
            let after = json!({ "deleted": mechanism(it.mechanism) });
            change("USER", &it.name, ON_CLUSTER).from(before(&it.name)).to(after)
        });
        let set = req.upsertions.iter().map(|it| {
            let after = json!({ "set": mechanism(it.mechanism), "iterations": it.iterations });
            change("USER", &it.name, ON_CLUSTER).from(before(&it.name)).to(after)
        });
        deleted.chain(set).collect()
    },
    AlterPartitionReassignmentsRequest true => |req, image| {
        let topics = req.topics.iter().map(|topic| {
            let known = image.topic(&topic.name);
            let before = topic.partitions.iter().filter_map(|it| {
                let placement = known?.partitions.get(usize::try_from(it.partition_index).ok()?)?;
                let replicas = placement.replicas.iter().map(|replica| replica.broker);
                Some((it.partition_index.to_string(), list(replicas)))
            });
            let after = topic.partitions.iter().map(|it| {
                let replicas = it.replicas.as_ref().map(|replicas| list(replicas.iter().map(|id| id.0)));
                (it.partition_index.to_string(), replicas.unwrap_or_default())
            });
            change("TOPIC", &*topic.name, ON_CLUSTER).from(named(before)).to(named(after))
        });
        topics.collect()
    },
    ElectLeadersRequest false => |req, _| {
        let topics = req.topic_partitions.iter().flatten().map(|topic| {
            change("TOPIC", &*topic.topic, ON_CLUSTER)
                .to(json!({ "partitions": list(topic.partitions.iter().copied()) }))
        });
        let all = req.topic_partitions.is_none().then(|| change("TOPIC", "*", ON_CLUSTER));
        topics.chain(all).collect()
    },
    UpdateFeaturesRequest true => |req, _| {
        let features = req.feature_updates.iter().filter(|_| !req.validate_only);
        let features = features.map(|it| {
            change("FEATURE", &it.feature, ON_CLUSTER).to(it.max_version_level.into())
        });
        features.collect()
    },
    UnregisterBrokerRequest true => |req, _| {
        vec![change("BROKER", *req.broker_id, ON_CLUSTER)]
    },
    AddRaftVoterRequest true => |req, _| {
        vec![change("BROKER", req.voter_id, ON_CLUSTER)]
    },
    RemoveRaftVoterRequest true => |req, _| {
        vec![change("BROKER", req.voter_id, ON_CLUSTER)]
    },
    WriteTxnMarkersRequest false => |req, _| {
        let markers = req.markers.iter().map(|marker| {
            let topics = marker.topics.iter().map(|topic| {
                (topic.name.to_string(), list(topic.partition_indexes.iter().copied()))
            });
            change("PRODUCER", marker.producer_id.0, ON_CLUSTER)
                .to(json!({ "commits": marker.transaction_result, "topics": named(topics) }))
        });
        markers.collect()
    },
    DeleteGroupsRequest false => |req, _| {
        let groups = req.groups_names.iter();
        groups.map(|group| change("GROUP", &**group, (Operation::Delete, ResourceType::Group))).collect()
    },
    OffsetDeleteRequest false => |req, _| {
        let topics = req.topics.iter().map(|topic| {
            (topic.name.to_string(), list(topic.partitions.iter().map(|it| it.partition_index)))
        });
        let group = change("GROUP", &*req.group_id, (Operation::Delete, ResourceType::Group));
        vec![group.to(json!({ "deleted": named(topics) }))]
    },
    AlterShareGroupOffsetsRequest false => |req, _| {
        let topics = req.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter();
            let offsets = partitions.map(|it| (it.partition_index.to_string(), it.start_offset));
            (topic.topic_name.to_string(), named(offsets))
        });
        let group = change("GROUP", &*req.group_id, (Operation::Read, ResourceType::Group));
        vec![group.to(json!({ "start_offsets": named(topics) }))]
    },
    DeleteShareGroupOffsetsRequest false => |req, _| {
        let topics = req.topics.iter().map(|topic| topic.topic_name.to_string());
        let group = change("GROUP", &*req.group_id, (Operation::Delete, ResourceType::Group));
        vec![group.to(json!({ "deleted": list(topics) }))]
    },
    CreateDelegationTokenRequest true => |req, _| {
        let renewers = req.renewers.iter();
        let renewers = renewers.map(|it| text(&format!("{}:{}", it.principal_type, it.principal_name)));
        let needs = (Operation::CreateTokens, ResourceType::User);
        let owner = req.owner_principal_name.as_deref().unwrap_or_default();
        vec![change("TOKEN", owner, needs).to(json!({ "renewers": list(renewers) }))]
    },
    RenewDelegationTokenRequest true => |req, image| {
        let after = json!({ "renew_period_ms": req.renew_period_ms });
        vec![change("TOKEN", token_id(image, &req.hmac), (Operation::Describe, ResourceType::DelegationToken)).to(after)]
    },
    ExpireDelegationTokenRequest true => |req, image| {
        let after = json!({ "expiry_time_period_ms": req.expiry_time_period_ms });
        vec![change("TOKEN", token_id(image, &req.hmac), (Operation::Describe, ResourceType::DelegationToken)).to(after)]
    },
}

/// The id of the token with this secret; empty if there is none.
fn token_id<'a>(image: &'a Image, secret: &[u8]) -> &'a str {
    let token = image.tokens.by_secret(secret);
    token.map_or("", |token| &token.id)
}

/// Returns a config value for the audit log, or a placeholder if the config is unknown or invalid.
fn value(kind: i8, name: &str, value: Option<&str>) -> Value {
    let Some(value) = value else {
        return Value::Null;
    };
    let is_known = match kind {
        TOPIC => check_topic_config(name, value).is_ok(),
        BROKER => check_broker_config(name, value).is_ok(),
        GROUP => group_configs::check(name, value).is_ok(),
        BROKER_LOGGER => log_levels::all().contains_key(name),
        _ => false,
    };
    if is_known {
        text(value).into()
    } else {
        "not recorded".into()
    }
}

/// Describes a config resource, with the current values of its altered configs.
fn configured(
    kind: i8,
    resource: &str,
    image: &Image,
    is_altered: impl Fn(&str) -> bool,
) -> Described {
    let (word, on) = match kind {
        TOPIC => ("TOPIC", ResourceType::Topic),
        GROUP => ("GROUP", ResourceType::Group),
        BROKER_LOGGER => ("BROKER_LOGGER", ResourceType::Cluster),
        _ => ("BROKER", ResourceType::Cluster),
    };
    let topic = |topic: &Topic| topic.configs.clone();
    let now = match kind {
        TOPIC => image.topic(resource).map(|it| topic(it)),
        GROUP => image.group_configs.get(resource).cloned(),
        // Broker configs also store users and quotas, under names that are not broker ids.
        BROKER if resource.parse::<u32>().is_ok() || resource.is_empty() => {
            image.broker_configs.get(resource).cloned()
        }
        _ => None,
    };
    let now = now
        .into_iter()
        .flatten()
        .filter(|(name, _)| is_altered(name));
    change(word, resource, (Operation::AlterConfigs, on)).from(named(now))
}

fn replaced(resource: &AlterConfigsResource, image: &Image) -> Described {
    let kind = resource.resource_type;
    let configs = resource.configs.iter();
    let after = configs.map(|it| {
        (
            it.name.to_string(),
            value(kind, &it.name, it.value.as_deref()),
        )
    });
    // Configs that the request omits are reset to their defaults.
    configured(kind, &resource.resource_name, image, |_| true).to(named(after))
}

fn altered(resource: &incremental::AlterConfigsResource, image: &Image) -> Described {
    let kind = resource.resource_type;
    let after = resource.configs.iter().map(|it| {
        let given = value(kind, &it.name, it.value.as_deref());
        let after = match it.config_operation {
            SET => given,
            DELETE => Value::Null,
            // Items that are appended to or subtracted from a list.
            _ => json!({ "changed_by": given }),
        };
        (it.name.to_string(), after)
    });
    let is_altered = |name: &str| resource.configs.iter().any(|it| it.name.as_str() == name);
    configured(kind, &resource.resource_name, image, is_altered).to(named(after))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
    use kafka_protocol::protocol::StrBytes;

    use super::*;

    const SECRET: &str = "wonderland";

    fn config(name: &'static str, value: &'static str) -> incremental::AlterableConfig {
        incremental::AlterableConfig::default()
            .with_name(StrBytes::from_static_str(name))
            .with_value(Some(StrBytes::from_static_str(value)))
    }

    #[test]
    fn audit_events_omit_values_that_may_be_secrets() {
        let altered = [
            config("ssl.keystore.password", SECRET),
            config("log.retention.ms", "5"),
        ];
        let resource = incremental::AlterConfigsResource::default()
            .with_resource_type(BROKER)
            .with_configs(altered.into());
        let altered = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let altered = altered.changes(&Image::default());
        let after = json!({ "ssl.keystore.password": "not recorded", "log.retention.ms": "5" });
        assert_eq!(altered[0].after, after);

        let password = Bytes::from_static(SECRET.as_bytes());
        let upsertion = ScramCredentialUpsertion::default()
            .with_name(StrBytes::from_static_str("alice"))
            .with_mechanism(2)
            .with_iterations(4_096)
            .with_salt(password.clone())
            .with_salted_password(password.clone());
        let user = AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
        let user = user.changes(&Image::default());
        assert_eq!(user[0].name, "alice");
        assert_eq!(
            user[0].after,
            json!({ "set": "SCRAM-SHA-512", "iterations": 4_096 })
        );
        let renewal = RenewDelegationTokenRequest::default().with_hmac(password);
        let all = format!("{user:?} {:?}", renewal.changes(&Image::default()));
        assert!(!all.contains(SECRET), "{all}");
    }

    #[test]
    fn audit_events_truncate_long_lists() {
        let listed = list(0..1_000);
        assert_eq!(listed.as_array().unwrap().len(), LISTED_MAX + 1);
        assert_eq!(listed[LISTED_MAX], "and 900 more");
        assert_eq!(named([("a".to_owned(), 1)].into_iter()), json!({ "a": 1 }));
    }
}
