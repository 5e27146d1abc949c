//! Client quotas and the SCRAM credentials of users. The `drave-auth` crate enforces both.
//!
//! Commands and checkpoints store both as dynamic broker configs, so they work at every feature
//! level. The key is the entity as JSON, which can't collide with a broker id. The image has
//! separate fields for them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use drave_primitives::CollectTree;
use imbl::OrdMap;

use crate::limits::CLIENT_ENTITIES_MAX;

/// Kafka's entity type for a user.
pub const USER: &str = "user";
/// Kafka's entity type for a client id.
pub const CLIENT_ID: &str = "client-id";
/// Kafka's entity type for a client's IP address.
pub const IP: &str = "ip";
/// drave's entity type for a role, whose members share its quota.
pub const ROLE: &str = "role";

/// All entity types.
pub const TYPES: [&str; 4] = [USER, CLIENT_ID, IP, ROLE];

/// A quota or credential entity: a name for each entity type. `None` is the default entity.
pub type Entity = BTreeMap<String, Option<String>>;
/// Quotas of an entity by name.
pub type Quotas = BTreeMap<&'static str, f64>;
/// Credentials of a user by SCRAM mechanism.
pub(crate) type Credentials = BTreeMap<String, String>;
type Configs = BTreeMap<String, String>;

/// The client quotas and SCRAM credentials of the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Clients {
    /// The entities that have quotas, including default entities.
    pub quotas: OrdMap<Entity, Quotas>,
    /// Users who have credentials.
    pub users: OrdMap<String, Credentials>,
}

/// A quota type that applies either to users and client ids, or to IP addresses.
struct Quota {
    name: &'static str,
    of_ip: bool,
    /// The maximum of an integer quota; `None` if fractions are allowed.
    integer_max: Option<f64>,
}

const fn quota(name: &'static str, of_ip: bool, integer_max: Option<f64>) -> Quota {
    Quota {
        name,
        of_ip,
        integer_max,
    }
}

const QUOTAS: &[Quota] = &[
    quota("connection_creation_rate", true, Some(i32::MAX as f64)),
    quota("consumer_byte_rate", false, Some(i64::MAX as f64)),
    quota("controller_mutation_rate", false, None),
    quota("producer_byte_rate", false, Some(i64::MAX as f64)),
    quota("request_percentage", false, None),
];

/// Why a quota or its entity is invalid.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum InvalidQuota {
    /// The entity type is not one of [`TYPES`].
    #[error("Unknown entity type {0}.")]
    UnknownEntityType(String),
    /// The entity has no type, or an empty name.
    #[error("An entity needs a type and a name.")]
    IncompleteEntity,
    /// The entity has an IP address and another type.
    #[error("Invalid quota entity combination: an IP address must be the only entity type.")]
    CombinedIp,
    /// The entity has a role and another type.
    #[error("A role can't be combined with a user or client.")]
    CombinedRole,
    /// The name of an IP entity is not an address.
    #[error("{0} is not a valid IP address.")]
    Address(String),
    /// The entity type has no quota with this name.
    #[error("Quota {0} is not supported for this entity type.")]
    Unsupported(String),
    /// The value is out of range, or is a fraction where an integer is required.
    #[error("Invalid value {value} for quota {name}.")]
    Value {
        /// Name of the quota.
        name: String,
        /// The rejected value.
        value: f64,
    },
}

/// Validates a quota entity.
pub fn check_entity(entity: &Entity) -> Result<(), InvalidQuota> {
    if let Some(other) = (entity.keys()).find(|kind| !TYPES.contains(&kind.as_str())) {
        return Err(InvalidQuota::UnknownEntityType(other.clone()));
    }
    let mut names = entity.values().flatten();
    if entity.is_empty() || names.any(String::is_empty) {
        return Err(InvalidQuota::IncompleteEntity);
    }
    if entity.contains_key(IP) && entity.len() > 1 {
        Err(InvalidQuota::CombinedIp)
    } else if entity.contains_key(ROLE) && entity.len() > 1 {
        Err(InvalidQuota::CombinedRole)
    } else {
        Ok(())
    }
}

/// Returns the canonical form of an IP address; `None` if `name` is not an address.
pub fn address(name: &str) -> Option<String> {
    let address: IpAddr = name.parse().ok()?;
    Some(address.to_canonical().to_string())
}

/// Checks a quota of an entity that has passed [`check_entity`].
pub fn check_quota(entity: &Entity, name: &str, value: f64) -> Result<(), InvalidQuota> {
    let of_ip = entity.contains_key(IP);
    if let Some(Some(name)) = entity.get(IP)
        && address(name).is_none()
    {
        return Err(InvalidQuota::Address(name.clone()));
    }
    let mut quotas = QUOTAS.iter();
    let Some(quota) = quotas.find(|quota| quota.name == name && quota.of_ip == of_ip) else {
        return Err(InvalidQuota::Unsupported(name.to_owned()));
    };
    let is_valid = match quota.integer_max {
        Some(max) => value <= max && value.fract() == 0.0,
        None => value.is_finite(),
    };
    if is_valid && value > 0.0 {
        Ok(())
    } else {
        let name = name.to_owned();
        Err(InvalidQuota::Value { name, value })
    }
}

/// Returns the entity under which a user's SCRAM credentials are stored.
pub fn user(name: &str) -> Entity {
    [(USER.to_owned(), Some(name.to_owned()))].into()
}

/// The entity's key in the dynamic broker configs.
pub fn key(entity: &Entity) -> String {
    serde_json::to_string(entity).expect("an entity serializes to JSON")
}

/// Parses a key of the broker configs as an entity. Returns `None` for a broker's own key.
pub(crate) fn entity_of(key: &str) -> Option<Entity> {
    serde_json::from_str(key).ok()
}

/// The user's name, if the entity consists of only a user.
fn user_of(entity: &Entity) -> Option<&String> {
    let user = entity.get(USER).filter(|_| entity.len() == 1);
    user.and_then(Option::as_ref)
}

impl Clients {
    /// Whether configs can be stored for an entity: the entity already has configs, or the limit on
    /// entities is not reached.
    pub fn has_capacity_for(&self, entity: &Entity) -> bool {
        self.free_capacity() > 0 || !self.configs_of(entity).is_empty()
    }

    /// The number of entities that can still be added.
    pub fn free_capacity(&self) -> usize {
        CLIENT_ENTITIES_MAX.saturating_sub(self.quotas.len() + self.users.len())
    }

    /// The entity's quotas and credentials, as configs.
    pub(crate) fn configs_of(&self, entity: &Entity) -> Configs {
        let quotas = self.quotas.get(entity).into_iter().flatten();
        let quotas = quotas.map(|(name, value)| ((*name).to_owned(), value.to_string()));
        let credentials = user_of(entity).and_then(|user| self.users.get(user));
        let credentials = credentials.into_iter().flatten();
        let credentials = credentials.map(|(name, value)| (name.clone(), value.clone()));
        quotas.chain(credentials).collect_tree()
    }

    /// Changes an entity's configs. Returns the user if the change has removed its last credential.
    pub(crate) fn alter(
        &mut self,
        entity: Entity,
        change: impl FnOnce(&mut Configs),
    ) -> Option<String> {
        let mut credentials = self.configs_of(&entity);
        change(&mut credentials);
        let mut quotas = Quotas::new();
        credentials.retain(|name, value| {
            let quota = QUOTAS.iter().find(|quota| quota.name == name);
            quotas.extend(quota.and_then(|quota| Some((quota.name, value.parse().ok()?))));
            quota.is_none()
        });
        let mut deleted = None;
        if let Some(user) = user_of(&entity) {
            let before = self.users.remove(user);
            if !credentials.is_empty() {
                self.users.insert(user.clone(), credentials);
            } else if before.is_some() {
                deleted = Some(user.clone());
            }
        }
        self.quotas.remove(&entity);
        if !quotas.is_empty() {
            self.quotas.insert(entity, quotas);
        }
        deleted
    }

    /// Adds the quotas and credentials to the broker configs, where checkpoints store them.
    pub fn store(&self, configs: &mut OrdMap<String, Configs>) {
        let users = self.users.keys().map(|name| user(name));
        for entity in self.quotas.keys().cloned().chain(users) {
            configs.insert(key(&entity), self.configs_of(&entity));
        }
    }

    /// Moves the quotas and credentials out of a checkpoint's broker configs.
    pub(crate) fn restore(configs: &mut OrdMap<String, Configs>) -> Clients {
        let mut clients = Clients::default();
        let names = configs.keys();
        let stored = names.filter_map(|key| Some((key.clone(), entity_of(key)?)));
        for (key, entity) in stored.collect::<Vec<_>>() {
            let stored = configs.remove(&key).unwrap_or_default();
            clients.alter(entity, |configs| *configs = stored);
        }
        clients
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entity(parts: &[(&str, Option<&str>)]) -> Entity {
        let parts = parts.iter();
        let parts = parts.map(|(kind, name)| ((*kind).to_owned(), name.map(str::to_owned)));
        parts.collect()
    }

    #[test]
    fn quotas_and_credentials_are_stored_in_the_broker_configs() {
        let mut clients = Clients::default();
        let set = |name: &str, value: &str| {
            let (name, value) = (name.to_owned(), value.to_owned());
            move |configs: &mut Configs| drop(configs.insert(name, value))
        };
        let everyone = entity(&[(USER, None), (CLIENT_ID, Some("a\"b"))]);
        clients.alter(everyone.clone(), set("producer_byte_rate", "1024"));
        clients.alter(user("alice"), set("request_percentage", "0.5"));
        clients.alter(user("alice"), set("SCRAM-SHA-256", "secret"));
        let (of_everyone, of_alice) = (&clients.quotas[&everyone], &clients.quotas[&user("alice")]);
        assert_eq!(*of_everyone, [("producer_byte_rate", 1024.0)].into());
        assert_eq!(*of_alice, [("request_percentage", 0.5)].into());
        assert_eq!(clients.users["alice"]["SCRAM-SHA-256"], "secret");

        let of_brokers = ["", "1"].map(|broker| (broker.to_owned(), Configs::new()));
        let of_brokers: OrdMap<String, Configs> = of_brokers.into_iter().collect();
        let mut configs = of_brokers.clone();
        clients.store(&mut configs);
        let of_alice = configs[r#"{"user":"alice"}"#].iter();
        let expected = [("SCRAM-SHA-256", "secret"), ("request_percentage", "0.5")];
        assert!(
            of_alice
                .map(|(name, value)| (&name[..], &value[..]))
                .eq(expected)
        );
        assert_eq!(Clients::restore(&mut configs), clients);
        assert_eq!(configs, of_brokers);

        let deleted = clients.alter(user("alice"), Configs::clear);
        assert_eq!(deleted.as_deref(), Some("alice"));
        assert!(clients.users.is_empty() && clients.quotas.len() == 1);
    }

    #[test]
    fn quotas_are_validated_as_in_kafka() {
        let (alice, ip) = (user("alice"), entity(&[(IP, Some("10.0.0.1"))]));
        let host = entity(&[(IP, Some("localhost"))]);
        let is_valid = |entity, name, value| check_quota(entity, name, value).is_ok();
        assert!(is_valid(&alice, "request_percentage", 0.5));
        assert!(is_valid(&ip, "connection_creation_rate", 3.0));
        for (entity, name, value) in [
            (&alice, "producer_byte_rate", 0.5),
            (&alice, "producer_byte_rate", 0.0),
            (&alice, "request_percentage", f64::NAN),
            (&alice, "connection_creation_rate", 3.0),
            (&ip, "connection_creation_rate", 3e9),
            (&ip, "producer_byte_rate", 1.0),
            (&host, "connection_creation_rate", 3.0),
        ] {
            assert!(!is_valid(entity, name, value), "{name} {value}");
        }
        for bad in [
            entity(&[]),
            entity(&[("group", Some("g"))]),
            entity(&[(USER, Some(""))]),
            entity(&[(USER, None), (IP, None)]),
            entity(&[(USER, None), (ROLE, Some("r"))]),
        ] {
            assert!(check_entity(&bad).is_err(), "{bad:?}");
        }
    }
}
