//! Protects the audit topic from clients.
//!
//! A client can read the topic like any other, subject to ACLs. A client can't produce to the
//! topic, delete its records, add partitions or delete it. Only the retention and the lists of
//! throttled replicas can be altered.

use drave_config::authorization::mode_of;
use drave_config::{AuthorizerMode, Config};
use kafka_protocol::ResponseError;

use crate::state::command::Refusal;
use crate::state::names::collision_key;

/// Name of the audit log topic.
pub const AUDIT_TOPIC: &str = "__audit";
/// The configs that clients may alter. Tools set the last two while they move replicas.
const ALTERABLE: [&str; 4] = [
    "retention.ms",
    "retention.bytes",
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

/// The minimum retention, so that a client cannot empty the topic with a short retention.
const RETENTION_MS_MIN: i64 = 24 * 60 * 60 * 1_000;
const RETENTION_BYTES_MIN: i64 = 64 << 20;

/// Whether the audit log is enabled. By default it is if `authorizer` is `on` or `audit`.
pub fn is_on(config: &Config) -> bool {
    let default = || matches!(mode_of(config), AuthorizerMode::On | AuthorizerMode::Audit);
    config.audit_topic_enable.unwrap_or_else(default)
}

/// Whether `topic` is the audit topic, which only brokers write. If the audit log is disabled, a
/// topic with that name is an ordinary topic.
pub fn is_protected(config: &Config, topic: &str) -> bool {
    topic == AUDIT_TOPIC && is_on(config)
}

/// Refuses a client's creation of the audit topic, or of a topic whose name collides with it in
/// Kafka's metrics.
pub fn check_creation(config: &Config, topic: &str) -> Result<(), Refusal> {
    if collision_key(topic) == AUDIT_TOPIC && is_on(config) {
        return Err(refusal("clients cannot create it"));
    }
    Ok(())
}

/// Refuses changes to the audit topic's protected configs, and a retention below the minimum.
/// `altered` yields the names and new values of the changed configs.
pub fn check_configs<'a>(
    config: &Config,
    topic: &str,
    mut altered: impl Iterator<Item = (&'a str, Option<&'a str>)> + Clone,
    replace_all: bool,
) -> Result<(), Refusal> {
    if !is_protected(config, topic) {
        return Ok(());
    }
    let mut names = altered.clone().map(|(name, _)| name);
    if replace_all || names.any(|name| !ALTERABLE.contains(&name)) {
        return Err(refusal(
            "only retention.ms and retention.bytes can be altered",
        ));
    }
    let is_short = |(name, value): (&str, Option<&str>)| {
        let least = match name {
            "retention.ms" => RETENTION_MS_MIN,
            "retention.bytes" => RETENTION_BYTES_MIN,
            _ => return false,
        };
        let value = value.and_then(|value| value.trim().parse::<i64>().ok());
        value.is_some_and(|value| (0..least).contains(&value))
    };
    if altered.any(is_short) {
        return Err(refusal("its retention must be at least 1 day and 64 MiB"));
    }
    Ok(())
}

/// Refuses to delete the audit topic or to add partitions to it.
pub fn check_change(config: &Config, topic: &str) -> Result<(), Refusal> {
    if is_protected(config, topic) {
        return Err(refusal("clients cannot delete it or add partitions to it"));
    }
    Ok(())
}

/// Builds a refusal with the error code that Kafka uses for its internal topics.
fn refusal(what: &str) -> Refusal {
    let message = format!("{AUDIT_TOPIC} is the brokers' audit log: {what}.");
    Refusal::new(ResponseError::InvalidTopicException, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_topic_is_protected_only_if_the_audit_log_is_enabled() {
        let off = Config::default();
        assert!(!is_on(&off) && check_change(&off, AUDIT_TOPIC).is_ok());
        let on = Config {
            authorizer: Some(AuthorizerMode::On),
            ..Config::default()
        };
        assert!(is_on(&on) && check_change(&on, "orders").is_ok());
        assert!(check_change(&on, AUDIT_TOPIC).is_err());
        assert!(check_creation(&on, "_.audit").is_err());
        let altered = |names: &[&'static str]| {
            let altered = names.iter().map(|name| (*name, Some("86400000")));
            check_configs(&on, AUDIT_TOPIC, altered, false).is_ok()
        };
        assert!(altered(&["retention.ms"]) && !altered(&["retention.ms", "cleanup.policy"]));
        let shortened = |value| {
            let altered = [("retention.ms", Some(value))].into_iter();
            check_configs(&on, AUDIT_TOPIC, altered, false).is_ok()
        };
        assert!(shortened("-1") && shortened("99999999999") && !shortened("1"));
        let without = Config {
            audit_topic_enable: Some(false),
            ..on
        };
        assert!(!is_on(&without));
    }
}
