//! Kafka's topic configs: their valid values, drave's support for them, and a topic's effective
//! settings.
//!
//! A config is handled in one of two ways:
//!
//! - It behaves as in Kafka.
//! - It has no meaning in drave and is accepted without effect. The table gives the reason.
//!
//! Unknown names are rejected. Configs are validated before a change is proposed, never in `apply`.

mod settings;
#[cfg(test)]
mod tests;
pub mod tiering;

use std::collections::BTreeMap;

pub use drave_config::dynamic::{
    BROKER_CONFIGS, CORDONED, DEAD_LETTERS_ENABLE, FILL, Kind, QUORUM_AUTO_JOIN, Support,
    TOPIC_CONFIGS, TopicConfig, by_broker_name,
};
use drave_config::dynamic::{
    ERASURE_LAG, KEY_SCHEMA_VALIDATION, KEY_SUBJECT_STRATEGY, VALUE_SCHEMA_VALIDATION,
    VALUE_SUBJECT_STRATEGY, sets_topic_switch, split,
};
use drave_config::{Config, SETTINGS, Setting};
use drave_protocol::conditional_append;
use kafka_protocol::ResponseError;

pub use self::settings::{
    Compaction, Conditions, RemoteStorage, RetentionStep, SubjectStrategy, Tiering, TimestampType,
    TopicSettings,
};
use crate::schemas_topic::is_registry;
use crate::state::command::Refusal;
use crate::state::image::{Image, Topic};
use crate::state::retention_holds::Holds;

/// The `cleanup.policy` value that enables compaction.
const COMPACT: &str = "compact";

/// The configs of broker-side schema validation.
const OF_VALIDATION: [&str; 4] = [
    KEY_SCHEMA_VALIDATION,
    KEY_SUBJECT_STRATEGY,
    VALUE_SCHEMA_VALIDATION,
    VALUE_SUBJECT_STRATEGY,
];

/// Whether a change of this topic config succeeds only once the brokers enforce it.
pub fn needs_enforcement(name: &str) -> bool {
    name == conditional_append::TOPIC_CONFIG || name == ERASURE_LAG || OF_VALIDATION.contains(&name)
}

/// Finds a topic config by its name.
pub fn topic_config(name: &str) -> Option<&'static TopicConfig> {
    TOPIC_CONFIGS.iter().find(|config| config.name == name)
}

/// Validates a topic config; the refusal is for the client.
pub fn check_topic_config(name: &str, value: &str) -> Result<(), Refusal> {
    match topic_config(name) {
        Some(row) => check(row, name, value),
        None => Err(invalid(format!("Unknown topic config name: {name}"))),
    }
}

/// Logs the [`drave_config::dynamic::caveat`] of a value that a client sets.
pub fn log_caveat(name: &str, value: &str) {
    if let Some(caveat) = drave_config::dynamic::caveat(name, value)
        && let Some(withheld) = drave_base::log_message_rate::pass("config caveat")
    {
        tracing::warn!(withheld, "a client has set {name}={value}, which {caveat}");
    }
}

/// Validates a dynamic broker config.
pub fn check_broker_config(name: &str, value: &str) -> Result<(), Refusal> {
    match by_broker_name(name) {
        Some(_) if sets_topic_switch(name, value) => Err(invalid(format!(
            "Configuration {name} can only be set per topic"
        ))),
        Some(row) => check(row, name, value),
        None => Err(not_dynamic(name)),
    }
}

/// Rejects a config change of the internal topic that would affect records. The topic's partitions
/// are coordinators, which have their own retention rules. `now` holds the topic's current configs.
pub fn check_internal(
    now: &BTreeMap<String, String>,
    name: &str,
    value: &str,
) -> Result<(), Refusal> {
    let Some(row) = topic_config(name) else {
        return Ok(());
    };
    let is_about_replicas = row.kind == Kind::Replicas;
    let does_nothing = matches!(row.support, Support::NoEffect(_));
    let is_so_now = now.get(name).map_or(row.default, String::as_str) == value;
    if is_about_replicas || does_nothing || is_so_now {
        Ok(())
    } else {
        Err(invalid(format!(
            "Configuration {name} can't be '{value}': this internal topic represents the group \
             coordinators and stores no records"
        )))
    }
}

/// Refuses topic configs that contradict each other. Unset configs have this broker's defaults.
pub fn check_together(
    own: &BTreeMap<String, String>,
    image: &Image,
    config: &Config,
) -> Result<(), Refusal> {
    tiering::check(own, image, config)?;
    let policy = effective("cleanup.policy", own, image, config).unwrap_or_default();
    if let Some(fault) = Holds::of(own).fault(split(&policy).any(|it| it == COMPACT)) {
        return Err(invalid(fault));
    }
    let lags = ["min.compaction.lag.ms", "max.compaction.lag.ms"];
    if !lags.iter().any(|name| own.contains_key(*name)) {
        return Ok(());
    }
    let [min, max] = lags.map(|name| effective(name, own, image, config)?.parse::<i64>().ok());
    if min > max {
        Err(invalid(format!(
            "{} ({}) must not be greater than {} ({})",
            lags[0],
            min.unwrap_or_default(),
            lags[1],
            max.unwrap_or_default()
        )))
    } else {
        Ok(())
    }
}

/// The effective value of a config for a topic with these overrides.
fn effective(
    name: &str,
    own: &BTreeMap<String, String>,
    image: &Image,
    config: &Config,
) -> Option<String> {
    let row = topic_config(name).expect("the config is in the table");
    let defaults = broker_values(row, image, config).into_iter();
    let values = own.get(name).cloned().into_iter();
    let mut values = values.chain(defaults.map(|(_, value, _)| value));
    values.find(|value| row.kind.fault(value).is_none())
}

/// The erasure lag of a topic without configs of its own.
pub fn default_erasure_lag_ms(image: &Image, config: &Config) -> i64 {
    let lag = effective(ERASURE_LAG, &BTreeMap::new(), image, config);
    (lag.and_then(|it| it.parse().ok())).expect("the default is a valid number")
}

/// The refusal for a broker config that is not dynamic, or does not exist.
pub fn not_dynamic(name: &str) -> Refusal {
    if drave_config::is_setting(name) || drave_config::is_kafka_setting(name) {
        Refusal::new(
            ResponseError::InvalidRequest,
            format!("Cannot update these configs dynamically: [{name}]"),
        )
    } else {
        invalid(format!("Unknown broker config name: {name}"))
    }
}

fn check(row: &TopicConfig, name: &str, value: &str) -> Result<(), Refusal> {
    if let Some(fault) = row.kind.fault(value) {
        return Err(invalid(format!(
            "Invalid value {value} for configuration {name}: {fault}"
        )));
    }
    Ok(())
}

pub(super) fn invalid(message: String) -> Refusal {
    Refusal::new(ResponseError::InvalidConfig, message)
}

/// Source of a value, with Kafka's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum Source {
    /// Dynamic config of the topic.
    Topic = 1,
    /// Dynamic config of the broker.
    Broker = 2,
    /// Dynamic default of all brokers.
    Cluster = 3,
    /// Configuration of the broker.
    Static = 4,
    /// The built-in default.
    Default = 5,
    /// A log level of the broker.
    BrokerLogger = 6,
    /// Config of the consumer group.
    Group = 8,
}

/// All values of a topic config as (name, value, source), the effective one first. The schema
/// registry's topic ignores the configs of brokers.
pub fn topic_values(
    row: &TopicConfig,
    topic: Option<&Topic>,
    image: &Image,
    config: &Config,
) -> Vec<(&'static str, String, Source)> {
    let mut values = Vec::new();
    if let Some(value) = topic.and_then(|topic| topic.configs.get(row.name)) {
        values.push((row.name, value.clone(), Source::Topic));
    }
    if topic.is_some_and(|topic| is_registry(&topic.name, &topic.configs)) {
        values.push((row.broker_name, row.default.to_owned(), Source::Default));
    } else {
        values.extend(broker_values(row, image, config));
    }
    let inheriting = topic.filter(|_| row.name == ERASURE_LAG && values[0].2 != Source::Topic);
    if let Some(lag) = inheriting.and_then(|it| settings::implied_erasure_lag_ms(it, image, config))
        && values[0].1.parse().is_ok_and(|default: i64| lag < default)
    {
        // With any other source, tools would take the value for a config that was set.
        values.insert(0, (row.name, lag.to_string(), Source::Default));
    }
    values
}

/// Like [`topic_values`], but for the broker config that provides the topic config's default.
pub fn broker_values(
    row: &TopicConfig,
    image: &Image,
    config: &Config,
) -> Vec<(&'static str, String, Source)> {
    let name = row.broker_name;
    let mut values = Vec::new();
    if !image.broker_configs.is_empty() {
        for (of, source) in [
            (config.node_id.to_string(), Source::Broker),
            (String::new(), Source::Cluster),
        ] {
            if let Some(value) = image.broker_configs.get(&of).and_then(|set| set.get(name)) {
                values.push((name, value.clone(), source));
            }
        }
    }
    let configured = setting(row).map(|setting| setting.value(config));
    let configured = configured.or_else(|| config.topic_defaults.get(name).map(str::to_owned));
    if let Some(value) = configured.filter(|value| value != row.default) {
        values.push((name, value, Source::Static));
    }
    values.push((name, row.default.to_owned(), Source::Default));
    values
}

/// Finds the static broker setting with the same name as a config.
fn setting(row: &TopicConfig) -> Option<&'static Setting> {
    SETTINGS
        .iter()
        .find(|setting| setting.key == row.broker_name)
}

/// This broker's configuration with the dynamic configs applied.
pub fn effective_config(image: &Image, config: &Config) -> Config {
    let mut in_force = config.clone();
    for row in &*BROKER_CONFIGS {
        let mut values = broker_values(row, image, config).into_iter();
        let valid = values.find(|(_, value, _)| row.kind.fault(value).is_none());
        if let (Some(setting), Some((_, value, _))) = (setting(row), valid) {
            // A value that the setting rejects is ignored.
            drop(setting.set(&mut in_force, &value));
        }
    }
    in_force
}
