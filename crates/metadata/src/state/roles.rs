//! Roles: sets of users that share ACLs and quotas. Pure.
//!
//! An ACL for a principal such as `Role:billing` applies to every member of the role. A tenant is a
//! role that owns a name prefix and can have a limit on the partitions under that prefix.
//!
//! A role is stored as configs, with one config per member, so that concurrent changes don't
//! overwrite each other.

use std::collections::{BTreeMap, BTreeSet};

use imbl::{HashMap, OrdMap};
/// Role config: the name prefix of a tenant's topics, groups and transactional ids.
pub const PREFIX: &str = "prefix";
/// Role config: the maximum total number of partitions of the topics with that prefix.
pub const PARTITIONS_MAX: &str = "partitions.max";
/// Prefix of the role configs that declare members. The member's principal follows it.
pub const MEMBER: &str = "member.";
/// The prefix of role principals, in the format of Kafka's principal types.
const ROLE: &str = "Role:";

type Configs = BTreeMap<String, String>;

/// The principal of a role in ACLs.
pub fn principal(role: &str) -> String {
    format!("{ROLE}{role}")
}

/// Returns the role name of a `Role:` principal.
pub fn name(principal: &str) -> Option<&str> {
    principal.strip_prefix(ROLE)
}

/// Why a role config is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRoleConfig {
    /// Roles have no config with this name.
    #[error("Unknown role config {0}.")]
    Name(String),
    /// The config does not accept the value.
    #[error("Invalid value `{value}` for role config {name}.")]
    Value {
        /// Name of the config.
        name: String,
        /// The rejected value.
        value: String,
    },
}

/// Validates a role config.
pub fn check(name: &str, value: &str) -> Result<(), InvalidRoleConfig> {
    let is_valid = match name {
        PREFIX => !value.is_empty(),
        PARTITIONS_MAX => value.parse::<u32>().is_ok(),
        _ => {
            let member = name.strip_prefix(MEMBER);
            let member = member.and_then(|it| it.strip_prefix("User:"));
            if member.is_none_or(str::is_empty) {
                return Err(InvalidRoleConfig::Name(name.to_owned()));
            }
            value.is_empty()
        }
    };
    is_valid
        .then_some(())
        .ok_or_else(|| InvalidRoleConfig::Value {
            name: name.to_owned(),
            value: value.to_owned(),
        })
}

/// All roles of the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Roles {
    configs: OrdMap<String, Configs>,
    /// Role principals by member principal.
    of_members: HashMap<String, Vec<String>>,
    /// The names of the tenants, by their prefix.
    by_prefix: HashMap<String, BTreeSet<String>>,
}

impl Roles {
    /// The configs of each role by its name.
    pub fn configs(&self) -> &OrdMap<String, Configs> {
        &self.configs
    }

    /// Returns the principals of the roles that `principal` is a member of.
    pub fn of(&self, principal: &str) -> &[String] {
        if self.of_members.is_empty() {
            return &[];
        }
        self.of_members.get(principal).map_or(&[], Vec::as_slice)
    }

    /// Whether the roles are unchanged since `earlier`.
    pub fn is_unchanged_since(&self, earlier: &Roles) -> bool {
        self.configs.ptr_eq(&earlier.configs)
    }

    /// Changes a role, and removes it if it has no configs left.
    pub(crate) fn alter(&mut self, role: String, change: impl FnOnce(&mut Configs)) {
        let before = self.configs.remove(&role).unwrap_or_default();
        let mut now = before.clone();
        change(&mut now);
        let of_role = principal(&role);
        for member in members(&before).filter(|it| !now.contains_key(&format!("{MEMBER}{it}"))) {
            let mut others = self.of_members.remove(member).unwrap_or_default();
            others.retain(|other| *other != of_role);
            if !others.is_empty() {
                self.of_members.insert(member.to_owned(), others);
            }
        }
        for member in members(&now).filter(|it| !before.contains_key(&format!("{MEMBER}{it}"))) {
            let roles = self.of_members.entry(member.to_owned()).or_default();
            roles.push(of_role.clone());
            // Sorted, so that all replicas have the same order regardless of the history of
            // changes.
            roles.sort_unstable();
        }
        if let Some(prefix) = before.get(PREFIX) {
            let mut others = self.by_prefix.remove(prefix).unwrap_or_default();
            others.remove(&role);
            if !others.is_empty() {
                self.by_prefix.insert(prefix.clone(), others);
            }
        }
        if let Some(prefix) = now.get(PREFIX) {
            let tenants = self.by_prefix.entry(prefix.clone()).or_default();
            tenants.insert(role.clone());
        }
        if !now.is_empty() {
            self.configs.insert(role, now);
        }
    }

    /// Returns the first tenant whose limit the added partitions would exceed, with its partition
    /// count and its limit. `existing` counts the partitions of the topics with a given prefix.
    pub(crate) fn full_tenant(
        &self,
        topic: &str,
        added: usize,
        mut existing: impl FnMut(&str) -> usize,
    ) -> Option<(&str, usize, usize)> {
        let prefixes = (0..=topic.len()).filter_map(|length| topic.get(..length));
        let tenants = prefixes.flat_map(|prefix| {
            let names = self.by_prefix.get(prefix).into_iter().flatten();
            names.map(move |name| (name, prefix))
        });
        let full = tenants.filter_map(|(name, prefix)| {
            let most: usize = self.configs.get(name)?.get(PARTITIONS_MAX)?.parse().ok()?;
            let existing = existing(prefix);
            (existing + added > most).then_some((&name[..], existing, most))
        });
        full.min()
    }
}

/// Principals of the members in a role's configs.
pub fn members(configs: &Configs) -> impl Iterator<Item = &str> {
    configs.keys().filter_map(|key| key.strip_prefix(MEMBER))
}

impl From<BTreeMap<String, Configs>> for Roles {
    fn from(stored: BTreeMap<String, Configs>) -> Roles {
        let mut roles = Roles::default();
        for (role, stored) in stored {
            roles.alter(role, |configs| *configs = stored);
        }
        roles
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn tenant(most: &str) -> Configs {
        let configs = [(PREFIX, "acme."), (PARTITIONS_MAX, most)];
        configs
            .map(|(key, value)| (key.into(), value.into()))
            .into()
    }

    #[test]
    fn the_cost_of_finding_the_tenant_of_a_topic_is_constant() {
        drave_corpus::growth::assert_constant(500, |count| {
            let mut roles = Roles::default();
            for number in 0..count {
                roles.alter(number.to_string(), |configs| *configs = tenant("1"));
                let prefix = format!("{number}.");
                roles.alter(number.to_string(), |it| {
                    drop(it.insert(PREFIX.into(), prefix))
                });
            }
            move || {
                assert_eq!(roles.full_tenant("7.orders", 2, |_| 0), Some(("7", 0, 1)));
                assert_eq!(roles.full_tenant("acme.orders", 2, |_| 0), None);
            }
        });
    }

    #[test]
    fn a_tenant_cannot_exceed_its_partition_limit() {
        let roles: Roles = BTreeMap::from([("acme".to_owned(), tenant("8"))]).into();
        let full = |topic, added| roles.full_tenant(topic, added, |prefix| prefix.len());
        assert_eq!(full("acme.c", 3), None);
        assert_eq!(full("acme.c", 4), Some(("acme", 5, 8)));
        assert_eq!(full("acmes", 100), None);
    }

    #[test]
    fn invalid_role_configs_are_refused() {
        for (name, value) in [
            ("member.User:alice", ""),
            ("member.User:CN=a, O=b", ""),
            (PREFIX, "acme."),
            (PARTITIONS_MAX, "0"),
        ] {
            assert_eq!(check(name, value), Ok(()), "{name}");
        }
        for (name, value) in [
            ("member.alice", ""),
            ("member.User:", ""),
            ("member.Role:b", ""),
            ("member.User:alice", "x"),
            (PREFIX, ""),
            (PARTITIONS_MAX, "-1"),
            ("retention.ms", "1"),
        ] {
            assert!(check(name, value).is_err(), "{name}");
        }
    }

    proptest! {
        /// Each change adds a member to a role or removes it.
        #[test]
        fn the_member_index_matches_role_configs(changes in proptest::collection::vec((0..4u8, 0..4u8, any::<bool>()), 0..40)) {
            let mut roles = Roles::default();
            for (role, member, is_in) in changes {
                let key = format!("{MEMBER}User:{member}");
                roles.alter(role.to_string(), |configs| {
                    if is_in {
                        configs.insert(key, String::new());
                    } else {
                        configs.remove(&key);
                    }
                });
            }
            for member in 0..4 {
                let member = format!("User:{member}");
                let expected = roles.configs().iter().filter(|(_, it)| members(it).any(|it| it == member));
                let expected: Vec<String> = expected.map(|(role, _)| principal(role)).collect();
                prop_assert_eq!(roles.of(&member), expected);
            }
            let stored: BTreeMap<String, Configs> = roles.configs().clone().into_iter().collect();
            prop_assert_eq!(Roles::from(stored), roles);
        }
    }
}
