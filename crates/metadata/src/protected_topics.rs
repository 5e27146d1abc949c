//! Protects the topics that only brokers write: the audit log and the schema registry.
//!
//! A client can read these topics, subject to ACLs, and can reassign their replicas. A client can't
//! create them, produce to them, delete their records, add partitions or delete them. Only the
//! lists of throttled replicas and the audit log's retention can be altered. A topic that has
//! [lost all copies](crate::broker::lost_topics) can be deleted.

use drave_config::Config;
use kafka_protocol::ResponseError;

use crate::audit_topic::{self, AUDIT_TOPIC};
use crate::schemas_topic::{SCHEMAS_TOPIC, is_registry};
use crate::state::command::Refusal;
use crate::state::image::Topic;
use crate::state::names::collision_key;
use crate::state::retention_holds::RESTORE_HOLD;

/// Tools set these configs while they move replicas.
const THROTTLES: [&str; 2] = [
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

/// The audit log's minimum retention, so that a client cannot empty it with a short retention.
const RETENTION_MS_MIN: i64 = 24 * 60 * 60 * 1_000;
const RETENTION_BYTES_MIN: i64 = 64 << 20;

/// A topic that only brokers write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protected {
    /// [`AUDIT_TOPIC`]. If the audit log is disabled, that is an ordinary topic.
    Audit,
    /// [`SCHEMAS_TOPIC`], unless a client created it on an earlier release.
    Schemas,
}

impl Protected {
    /// Classifies an existing topic.
    pub fn of(config: &Config, topic: &Topic) -> Option<Protected> {
        if is_registry(&topic.name, &topic.configs) {
            return Some(Protected::Schemas);
        }
        (topic.name == AUDIT_TOPIC && audit_topic::is_on(config)).then_some(Protected::Audit)
    }

    /// The topic that reserves `name`, or a name that collides with it in Kafka's metrics.
    pub fn reserving(config: &Config, name: &str) -> Option<Protected> {
        match collision_key(name).as_str() {
            AUDIT_TOPIC if audit_topic::is_on(config) => Some(Protected::Audit),
            SCHEMAS_TOPIC => Some(Protected::Schemas),
            _ => None,
        }
    }

    /// Builds a refusal with the error code that Kafka uses for its internal topics.
    fn refusal(self, what: &str) -> Refusal {
        let message = match self {
            Protected::Audit => format!("{AUDIT_TOPIC} is the brokers' audit log: {what}."),
            Protected::Schemas => format!("{SCHEMAS_TOPIC} stores the schema registry: {what}."),
        };
        Refusal::new(ResponseError::InvalidTopicException, message)
    }

    fn check_config(self, name: &str, value: Option<&str>) -> Result<(), Refusal> {
        let least = match (self, name) {
            _ if THROTTLES.contains(&name) => return Ok(()),
            (_, RESTORE_HOLD) => return Ok(()),
            (Protected::Audit, "retention.ms") => RETENTION_MS_MIN,
            (Protected::Audit, "retention.bytes") => RETENTION_BYTES_MIN,
            _ => return Err(self.fixed_configs()),
        };
        let value = value.and_then(|value| value.trim().parse::<i64>().ok());
        if value.is_some_and(|value| (0..least).contains(&value)) {
            return Err(self.refusal("its retention must be at least 1 day and 64 MiB"));
        }
        Ok(())
    }

    fn fixed_configs(self) -> Refusal {
        self.refusal(match self {
            Protected::Audit => "only retention.ms and retention.bytes can be altered",
            Protected::Schemas => "its configs cannot be altered",
        })
    }
}

/// Whether only brokers may write to `topic`.
pub fn is_protected(config: &Config, topic: &Topic) -> bool {
    Protected::of(config, topic).is_some()
}

/// Refuses a client's creation of a topic with a reserved name.
pub fn check_creation(config: &Config, name: &str) -> Result<(), Refusal> {
    let reserved = Protected::reserving(config, name);
    reserved.map_or(Ok(()), |it| Err(it.refusal("clients cannot create it")))
}

/// Refuses changes to the fixed configs of a protected topic. `altered` yields the names and new
/// values of the changed configs.
pub fn check_configs<'a>(
    config: &Config,
    topic: &Topic,
    mut altered: impl Iterator<Item = (&'a str, Option<&'a str>)>,
    replace_all: bool,
) -> Result<(), Refusal> {
    match Protected::of(config, topic) {
        None => Ok(()),
        Some(protected) if replace_all => Err(protected.fixed_configs()),
        Some(protected) => {
            altered.try_for_each(|(name, value)| protected.check_config(name, value))
        }
    }
}

/// Refuses to delete a protected topic or to add partitions to it.
pub fn check_change(config: &Config, topic: &Topic) -> Result<(), Refusal> {
    let what = "clients cannot delete it or add partitions to it";
    Protected::of(config, topic).map_or(Ok(()), |it| Err(it.refusal(what)))
}

#[cfg(test)]
mod tests {
    use drave_config::AuthorizerMode;
    use uuid::Uuid;

    use super::*;
    use crate::broker::replacement::tests::new_topic;
    use crate::schemas_topic;

    fn topic(name: &str, configs: Vec<(String, String)>) -> Topic {
        Topic {
            configs: configs.into_iter().collect(),
            ..new_topic(Uuid::from_u128(7), name, Vec::new())
        }
    }

    #[test]
    fn the_audit_topic_is_protected_only_if_the_audit_log_is_enabled() {
        let audit = topic(AUDIT_TOPIC, Vec::new());
        assert!(check_change(&Config::default(), &audit).is_ok());
        let on = Config {
            authorizer: Some(AuthorizerMode::On),
            ..Config::default()
        };
        assert!(check_change(&on, &topic("orders", Vec::new())).is_ok());
        assert!(check_change(&on, &audit).is_err());
        assert!(check_creation(&on, "_.audit").is_err());
        let altered = |names: &[&'static str]| {
            let altered = names.iter().map(|name| (*name, Some("86400000")));
            check_configs(&on, &audit, altered, false).is_ok()
        };
        assert!(altered(&["retention.ms"]) && !altered(&["retention.ms", "cleanup.policy"]));
        let shortened = |value| {
            let altered = [("retention.ms", Some(value))].into_iter();
            check_configs(&on, &audit, altered, false).is_ok()
        };
        assert!(shortened("-1") && shortened("99999999999") && !shortened("1"));
        let without = Config {
            audit_topic_enable: Some(false),
            ..on
        };
        assert!(!is_protected(&without, &audit));
    }

    #[test]
    fn only_the_throttles_of_the_registrys_topic_can_be_altered() {
        let config = Config::default();
        let registry = topic(SCHEMAS_TOPIC, schemas_topic::configs());
        assert!(check_change(&config, &registry).is_err());
        let altered = |name, replace_all| {
            let altered = [(name, Some("-1"))].into_iter();
            check_configs(&config, &registry, altered, replace_all).is_ok()
        };
        assert!(altered(THROTTLES[0], false) && !altered(THROTTLES[0], true));
        assert!(!altered("retention.ms", false));
        assert!(check_creation(&config, "_.schemas").is_err());
        assert!(check_creation(&config, "_schemas").is_ok());
        assert!(!is_protected(&config, &topic(SCHEMAS_TOPIC, Vec::new())));
    }
}
