//! Decides what one entry means, without looking at the other entries.

use drave_base::spelling;

use super::kafka_settings::{self, Class, Match, TIERING_PLUGIN, USERS_REMEDY};
use super::listeners::PerListenerSettings;
use super::sources::{Entry, Source};
use super::{RACK_AWARE_SELECTOR, SETTINGS, Setting, TopicDefaults, canonical, find};
use crate::dynamic::{Support, TOPIC_CONFIGS};

/// Parts of the keys of settings that decide where records are kept, for how long, or who reads
/// them.
const PROTECTIVE: &[&str] = &[
    "authorizer",
    "cleanup",
    "insync",
    "log.dir",
    "remote.",
    "replication.factor",
    "retention",
    "sasl.",
    "security",
    "ssl.",
];

pub(crate) enum Classification {
    Setting(&'static Setting),
    TopicDefault,
    /// A per-listener setting: `listener.name.NAME.KEY`.
    OfListener,
    /// A Kafka setting, given by name, that is interpreted together with other settings.
    Checked(&'static str),
    /// A tiered storage plugin setting. Refused if remote storage is enabled, otherwise ignored.
    TieringPlugin,
    Irrelevant,
    /// An empty value, which Kafka treats as the default.
    Unset,
    Warning(String),
    Error(String),
}

pub(crate) fn classify(entry: &Entry) -> Classification {
    let (key, source) = (entry.key.as_str(), entry.source);
    // An empty `log.cleanup.policy` is not its default: it disables retention.
    if source.is_kafkas() && entry.value.is_empty() && key != "log.cleanup.policy" {
        if is_known(key) {
            return Classification::Unset;
        }
        return unknown(entry);
    }
    if canonical(key) == "replica_selector_class"
        && !["", RACK_AWARE_SELECTOR].contains(&entry.value.trim())
    {
        let text = format!("is ignored: only {RACK_AWARE_SELECTOR} is supported");
        return Classification::Warning(entry.message(&text));
    }
    if let Some(setting) = find(key).filter(|it| !source.is_kafka_variable() || is_for_kafka(it)) {
        return Classification::Setting(setting);
    }
    if TopicDefaults::has(key) {
        return Classification::TopicDefault;
    }
    if PerListenerSettings::has(key) {
        return Classification::OfListener;
    }
    if let Some(rest) = canonical(key).strip_prefix("listener_name_") {
        return of_listener(entry, rest);
    }
    let of_image = || kafka_settings::find_image_variable(key);
    let found = kafka_settings::find(key);
    match found.or_else(|| of_image().filter(|_| source.is_kafka_variable())) {
        Some(found) => by_class(entry, found),
        None => unknown(entry),
    }
}

fn is_known(key: &str) -> bool {
    find(key).is_some() || TopicDefaults::has(key) || kafka_settings::find(key).is_some()
}

/// Whether a topic default is only stored and shown, such as `log.flush.interval.ms`.
pub(crate) fn has_no_effect(key: &str) -> bool {
    let key = canonical(key).replace("_hours", "_ms");
    let mut rows = TOPIC_CONFIGS.iter();
    rows.any(|row| canonical(row.broker_name) == key && matches!(row.support, Support::NoEffect(_)))
}

/// Whether a `KAFKA_*` variable may set this setting. Other programs use names like `KAFKA_LOG`.
fn is_for_kafka(setting: &Setting) -> bool {
    setting.key.contains('.') || ["node_id", "listeners", "authorizer"].contains(&setting.key)
}

fn by_class(entry: &Entry, found: Match) -> Classification {
    let refused =
        |remedy| Classification::Error(entry.message(&format!("is not supported: {remedy}")));
    let ignored = |reason| Classification::Warning(entry.message(&format!("is ignored: {reason}")));
    if !entry.source.is_kafkas()
        && let Some(own) = own_name(found)
    {
        return mistaken_key(entry, own, &format!(" (use `{}`)", spelled(entry, own)));
    }
    match found.class {
        _ if found.is_harmless(&entry.value) => Classification::Irrelevant,
        Class::Renamed(key) => Classification::Setting(find(key).expect("the key is in SETTINGS")),
        TIERING_PLUGIN => Classification::TieringPlugin,
        Class::Checked(_) => Classification::Checked(found.name),
        Class::Irrelevant(_) => Classification::Irrelevant,
        Class::Ignored(reason) => ignored(reason),
        Class::Refused(remedy) => refused(remedy),
        Class::Users if entry.source.is_kafka_variable() => ignored(USERS_REMEDY),
        Class::Users => refused(USERS_REMEDY),
    }
}

/// The name that TOML files and `DRAVE_*` variables have to use for a setting of Kafka.
fn own_name(found: Match) -> Option<&'static str> {
    match (found.class, found.name) {
        (Class::Renamed(key), _) => Some(key),
        (_, "authorizer.class.name") => Some("authorizer"),
        (_, "host.name" | "port") => Some("listen"),
        (_, "advertised.host.name" | "advertised.port") => Some("advertise"),
        _ => None,
    }
}

/// Classifies `listener.name.NAME[.MECHANISM].KEY` for a key that cannot be set per listener. A
/// listener's name can contain separators, so the longest known suffix is taken as the key.
fn of_listener(entry: &Entry, rest: &str) -> Classification {
    for key in rest.match_indices('_').map(|(at, _)| &rest[at + 1..]) {
        if let Some(setting) = find(key).filter(|setting| setting.key.contains('.')) {
            let name = setting.key;
            let remedy = format!("it cannot be set for one listener. Set {name} for the broker");
            return if matches!(name, "max.connections" | "replica.selector.class") {
                Classification::Warning(entry.message(&format!("is ignored: {remedy}")))
            } else {
                Classification::Error(entry.message(&format!("is not supported: {remedy}")))
            };
        }
        let is_general = |class| !matches!(class, Class::Renamed(_) | Class::Checked(_));
        if let Some(found) = kafka_settings::find(key).filter(|it| is_general(it.class)) {
            return by_class(entry, found);
        }
    }
    match unknown(entry) {
        // A misspelled listener key is most likely a security setting.
        Classification::Warning(message) if entry.source == Source::Variable => {
            Classification::Error(message)
        }
        meaning => meaning,
    }
}

fn unknown(entry: &Entry) -> Classification {
    let is_name = |letter: char| matches!(letter, 'a'..='z' | '0'..='9' | '.' | '_' | '-');
    let looks_like_key = entry.key.contains('.') && entry.key.chars().all(is_name);
    let near = nearest(&entry.key);
    if entry.source == Source::Properties && !looks_like_key && near.is_none() {
        // Do not log the line: it may be the continuation of a password or private key.
        return Classification::Warning(format!(
            "{} is ignored: it is not a setting. Check that the line before it ends with a \
             backslash if it continues here",
            entry.origin
        ));
    }
    let Some(near) = near else {
        return unknown_key(entry, "");
    };
    let hint = format!(" (did you mean `{}`?)", spelled(entry, near));
    mistaken_key(entry, near, &hint)
}

/// Classifies a key that resembles the setting `meant`. A `DRAVE_*` variable is refused if the
/// default of that setting could lose or expose records.
fn mistaken_key(entry: &Entry, meant: &str, hint: &str) -> Classification {
    let protects_records = meant == "data" || PROTECTIVE.iter().any(|it| meant.contains(it));
    match unknown_key(entry, hint) {
        Classification::Warning(message)
            if protects_records && entry.source == Source::Variable =>
        {
            Classification::Error(message)
        }
        meaning => meaning,
    }
}

/// Kafka ignores unknown keys, and other programs may share the environment. TOML is strict.
fn unknown_key(entry: &Entry, hint: &str) -> Classification {
    let Entry { key, origin, .. } = entry;
    if entry.source == Source::Toml {
        Classification::Error(format!("{origin}: unknown key `{key}`{hint}"))
    } else {
        Classification::Warning(entry.message(&format!("is not a known setting{hint}")))
    }
}

/// Formats a key as the entry's source spells it, such as `KAFKA_NUM_PARTITIONS`.
fn spelled(entry: &Entry, key: &str) -> String {
    let prefix = match entry.source {
        Source::Variable => "DRAVE_",
        Source::KafkaVariable => "KAFKA_",
        Source::BitnamiVariable => "KAFKA_CFG_",
        _ => return key.to_owned(),
    };
    format!("{prefix}{}", canonical(key).to_uppercase())
}

/// Suggests a key: the broker setting for a topic config, or a key with a similar spelling.
fn nearest(key: &str) -> Option<&'static str> {
    let key = canonical(key);
    let mut topic_configs = TOPIC_CONFIGS.iter();
    if let Some(row) = topic_configs.find(|row| canonical(row.name) == key) {
        return Some(row.broker_name);
    }
    let keys = SETTINGS.iter().map(|setting| setting.key);
    let keys = keys.chain(TopicDefaults::keys());
    let keys: Vec<_> = (keys.chain(kafka_settings::names()))
        .map(|key| (canonical(key), key))
        .collect();
    let near = spelling::nearest(&key, keys.iter().map(|(name, _)| name.as_str()))?;
    let found = keys.iter().find(|(name, _)| name == near);
    found.map(|(_, key)| *key)
}
