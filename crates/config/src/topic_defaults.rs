//! The broker settings that define defaults for topic configs, named as in Kafka's
//! server.properties.

use std::collections::BTreeMap;

use super::value::InvalidValue;
use crate::dynamic::{Kind, TOPIC_CONFIGS, TopicConfig, sets_topic_switch};

/// Kafka's time settings with coarser units: the name, the equivalent `.ms` setting, and the unit
/// in milliseconds. A finer unit takes precedence.
const COARSER: [(&str, &str, i64); 4] = [
    ("log.retention.minutes", "log.retention.ms", 60_000),
    ("log.retention.hours", "log.retention.ms", 3_600_000),
    ("log.roll.hours", "log.roll.ms", 3_600_000),
    ("log.roll.jitter.hours", "log.roll.jitter.ms", 3_600_000),
];

/// The broker's defaults for configs that a topic does not override.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TopicDefaults {
    /// The defaults by broker setting name. Each entry is the unit of the setting that the operator
    /// used, in milliseconds, and the value.
    values: BTreeMap<&'static str, (i64, String)>,
}

impl TopicDefaults {
    /// The value of a topic config, by the name of its broker setting.
    pub fn get(&self, broker_name: &str) -> Option<&str> {
        self.values.get(broker_name).map(|(_, value)| &**value)
    }

    pub(crate) fn keys() -> impl Iterator<Item = &'static str> {
        let rows = TOPIC_CONFIGS.iter().map(|row| row.broker_name);
        let coarser = COARSER.iter().map(|(name, ..)| *name);
        rows.filter(|name| !name.is_empty()).chain(coarser)
    }

    /// Whether `key` names a topic default.
    pub(crate) fn has(key: &str) -> bool {
        TopicDefaults::default().set(key, "").is_some()
    }

    /// Overrides these defaults with those in `others`.
    pub(crate) fn override_by(&mut self, others: TopicDefaults) {
        self.values.extend(others.values);
    }

    /// Sets a default by its key in any spelling; `None` if the key is not a topic default.
    pub fn set(&mut self, key: &str, text: &str) -> Option<Result<(), InvalidValue>> {
        let has_key = |name: &str| super::canonical(name) == super::canonical(key);
        let coarser = COARSER.iter().find(|(name, ..)| has_key(name));
        let (name, unit_ms) = coarser.map_or((key, 1), |(_, finer, unit_ms)| (*finer, *unit_ms));
        let mut rows = TOPIC_CONFIGS.iter();
        let row = rows.find(|row| super::canonical(row.broker_name) == super::canonical(name))?;
        Some(self.set_row(row, text, unit_ms).map_err(InvalidValue))
    }

    fn set_row(&mut self, row: &TopicConfig, text: &str, unit_ms: i64) -> Result<(), String> {
        let mut value = text.trim().to_owned();
        if unit_ms > 1 {
            let number: i64 = value.parse().map_err(|_| "not an integer".to_owned())?;
            value = match number {
                // A negative value means unlimited.
                ..0 => number,
                _ => number.saturating_mul(unit_ms),
            }
            .to_string();
        }
        if row.kind == Kind::Replicas {
            return Err("throttled replicas can only be set per topic".to_owned());
        }
        if sets_topic_switch(row.name, &value) {
            return Err("this config can only be set per topic".to_owned());
        }
        if let Some(fault) = row.kind.fault(&value) {
            return Err(fault);
        }
        let known = self.values.get(row.broker_name);
        if known.is_none_or(|(known_ms, _)| unit_ms <= *known_ms) {
            self.values.insert(row.broker_name, (unit_ms, value));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Setup, load};
    use super::TopicDefaults;

    #[test]
    fn topic_defaults_are_read_from_server_properties() {
        let file = "min.insync.replicas = 2\nlog.retention.hours = 48\nlog_cleanup_policy = \"compact\"\n\
                    log.roll.ms = 5\nlog.roll.hours = 1\nlog.retention.bytes = 7";
        let defaults = load(Some(file), &[]).unwrap().topic_defaults;
        assert_eq!(defaults.get("min.insync.replicas"), Some("2"));
        assert_eq!(defaults.get("log.retention.ms"), Some("172800000"));
        assert_eq!(defaults.get("log.roll.ms"), Some("5"));
        assert_eq!(defaults.get("log.cleanup.policy"), Some("compact"));
        assert_eq!(defaults.get("log.retention.bytes"), Some("7"));
        let forever = load(Some("log.retention.hours = -1"), &[]).unwrap();
        assert_eq!(forever.topic_defaults.get("log.retention.ms"), Some("-1"));
    }

    #[test]
    fn an_environment_variable_overrides_a_topic_default_in_the_file() {
        let variables = [("DRAVE_LOG_RETENTION_HOURS", "1")];
        let config = Setup::toml("log.retention.ms = 5").env(&variables).config();
        assert_eq!(
            config.topic_defaults.get("log.retention.ms"),
            Some("3600000")
        );
        assert!(TopicDefaults::has("log_retention_hours") && !TopicDefaults::has("xyz"));
    }

    #[test]
    fn an_invalid_topic_default_is_refused() {
        for (line, reason) in [
            ("min.insync.replicas = 0", "at least 1"),
            ("log.retention.hours = \"x\"", "not an integer"),
            ("leader.replication.throttled.replicas = \"*\"", "per topic"),
        ] {
            let error = load(Some(line), &[]).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn a_kafka_name_in_a_toml_file_is_refused_with_the_drave_name() {
        let error = load(Some("log.dirs = \"/data\""), &[]).unwrap_err();
        assert!(
            error
                .to_string()
                .ends_with("unknown key `log.dirs` (use `data`)"),
            "{error}"
        );
    }
}
