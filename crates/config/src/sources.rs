//! Reads TOML files, `server.properties` files and environment variables into one form: [`Entry`].

use std::collections::BTreeSet;
use std::path::Path;

use drave_base::java_properties;
use drave_primitives::text;

use super::canonical;

/// Where an entry comes from. A later source overrides an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// A default that follows from other entries or from the container.
    Derived,
    Toml,
    Properties,
    /// `KAFKA_*`, as in the images of Apache and Confluent.
    KafkaVariable,
    /// `KAFKA_CFG_*`
    BitnamiVariable,
    /// `DRAVE_*`
    Variable,
    Flag,
}

impl Source {
    /// Whether the entry was written for Kafka, so that Kafka's names and defaults apply.
    pub(crate) fn is_kafkas(self) -> bool {
        self == Source::Properties || self.is_kafka_variable()
    }

    pub(crate) fn is_kafka_variable(self) -> bool {
        matches!(self, Source::KafkaVariable | Source::BitnamiVariable)
    }
}

/// A key and its value. The value can be a password, so there is no `Debug`.
#[derive(Clone)]
pub(crate) struct Entry {
    /// The key in any spelling. For a variable, it is in lower case and has no prefix.
    pub key: String,
    pub value: String,
    pub source: Source,
    /// The variable, the flag, or the file and line.
    pub origin: String,
}

impl Entry {
    pub(crate) fn is_in_file(&self) -> bool {
        matches!(self.source, Source::Toml | Source::Properties)
    }

    /// The name that the operator wrote.
    pub(crate) fn name(&self) -> &str {
        if self.is_in_file() {
            &self.key
        } else {
            &self.origin
        }
    }

    pub(crate) fn message(&self, text: &str) -> String {
        if self.is_in_file() {
            format!("{}: {} {text}", self.origin, self.key)
        } else {
            format!("{} {text}", self.origin)
        }
    }

    /// The message for a value that the setting `key` does not accept.
    pub(crate) fn invalid(&self, key: &str, reason: &str) -> String {
        let Entry { origin, value, .. } = self;
        if is_secret(key) {
            format!("{origin}: invalid value for {key}")
        } else {
            format!("{origin}: invalid value `{value}` for {key}: {reason}")
        }
    }
}

/// Whether the value of a setting must never be printed.
pub(crate) fn is_secret(key: &str) -> bool {
    let key = canonical(key);
    let endings = ["password", "passphrase", "secret", "_key", "jaas_config"];
    endings.iter().any(|ending| key.ends_with(ending))
}

pub(crate) fn toml_file(path: &Path) -> Result<Vec<Entry>, String> {
    let origin = format!("config file {}", path.display());
    let text = text::read_file(path).map_err(|error| format!("{origin}: {error}"))?;
    let table = parse_toml(&text).map_err(|(line, message)| {
        let hint = if path.extension().is_some_and(|it| it == "toml") {
            ""
        } else {
            " (the file is read as TOML, because its name does not end in .properties)"
        };
        format!("{origin}: line {line}: {message}{hint}")
    })?;
    let entries = flatten(&table).into_iter().map(|(key, value)| Entry {
        key,
        value: plain(value).trim().to_owned(),
        source: Source::Toml,
        origin: origin.clone(),
    });
    Ok(entries.collect())
}

/// Parses TOML in which a key may be the prefix of another, as `log` is of `log.retention.ms`.
/// The error has a line number and a message.
///
/// Strict TOML refuses such keys, because `log` would be both a value and a table. The key of a
/// refused line is therefore quoted, with a trailing space that separates it from the table.
fn parse_toml(text: &str) -> Result<toml::Table, (usize, String)> {
    let mut lines: Vec<String> = text.split('\n').map(str::to_owned).collect();
    loop {
        let current = lines.join("\n");
        let error = match toml::from_str::<toml::Table>(&current) {
            Ok(table) => return Ok(table),
            Err(error) => error,
        };
        let before = error.span().and_then(|span| current.get(..span.start));
        let index = before.unwrap_or_default().matches('\n').count();
        let mut earlier = text.split('\n').take(index).filter_map(bare_key);
        let quoted = match bare_key(&lines[index]) {
            Some(found @ (key, _)) if earlier.all(|it| it != found) => {
                lines[index].replacen(key, &format!("\"{key} \""), 1)
            }
            _ => return Err((index + 1, error.message().replace('\n', " "))),
        };
        lines[index] = quoted;
    }
}

/// The key of `KEY = VALUE` or `[KEY]` and the character that ends it, unless the key has quotes.
fn bare_key(line: &str) -> Option<(&str, char)> {
    let header = line.trim_start().strip_prefix('[');
    let (rest, end) = header.map_or((line, '='), |rest| (rest, ']'));
    let key = rest.split_once(end)?.0.trim();
    let is_bare = key
        .chars()
        .all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
    (is_bare && !key.is_empty()).then_some((key, end))
}

/// TOML parses `num.partitions` as a key of a nested table: joins such keys again.
fn flatten(table: &toml::Table) -> Vec<(String, &toml::Value)> {
    let mut flat = Vec::new();
    for (key, value) in table {
        let key = key.trim_end();
        match value {
            toml::Value::Table(inner) => flat.extend(
                flatten(inner)
                    .into_iter()
                    .map(|(rest, value)| (format!("{key}.{rest}"), value)),
            ),
            value => flat.push((key.to_owned(), value)),
        }
    }
    flat
}

fn plain(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        toml::Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Reads a `server.properties` file. If a key is repeated, the last entry applies, as in Java.
pub(crate) fn properties_file(path: &Path) -> Result<Vec<Entry>, String> {
    let origin = format!("config file {}", path.display());
    let text = text::read_file(path).map_err(|error| format!("{origin}: {error}"))?;
    let properties = java_properties::parse(&text).map_err(|error| format!("{origin}: {error}"))?;
    let mut seen = BTreeSet::new();
    let last = (properties.into_iter().rev()).filter(|it| seen.insert(it.key.clone()));
    let mut entries: Vec<_> = last
        .map(|property| Entry {
            key: property.key,
            value: property.value.trim().to_owned(),
            source: Source::Properties,
            origin: format!("{origin}: line {}", property.line),
        })
        .collect();
    entries.reverse();
    Ok(entries)
}

/// Reads the `KAFKA_*` and `KAFKA_CFG_*` variables. An empty variable counts as unset.
pub(crate) fn kafka_variables(variables: &[(String, String)]) -> Vec<Entry> {
    let entries = variables.iter().filter_map(|(name, value)| {
        let key = name.strip_prefix("KAFKA_")?;
        if value.is_empty() || is_service_link(name, value) {
            return None;
        }
        let (key, source) = match key.strip_prefix("CFG_") {
            Some(key) => (key, Source::BitnamiVariable),
            None => (key, Source::KafkaVariable),
        };
        // The images write `_` as `__`, and `-` as `___`.
        let key = key.replace("___", "_").replace("__", "_");
        Some(variable(name, &key, value, source))
    });
    entries.collect()
}

/// Reads the `DRAVE_*` variables, except those that are not settings of a broker.
pub(crate) fn drave_variables(variables: &[(String, String)]) -> Vec<Entry> {
    let entries = variables.iter().filter_map(|(name, value)| {
        let key = name.strip_prefix("DRAVE_")?;
        let is_other = OTHER_VARIABLES.contains(&name.as_str()) || key.starts_with("TEST_");
        (!is_other && !is_service_link(name, value))
            .then(|| variable(name, key, value, Source::Variable))
    });
    entries.collect()
}

/// Environment variable that describes the corruption to the new process when the broker restarts
/// itself.
pub const CORRUPTION_FOUND: &str = "DRAVE_DAMAGE_FOUND";

const OTHER_VARIABLES: [&str; 8] = [
    "DRAVE_CONFIG",
    "DRAVE_CONFIG_ERROR_STATUS",
    "DRAVE_BOOTSTRAP",
    "DRAVE_SCHEMA_REGISTRY",
    "DRAVE_COMMAND_CONFIG",
    "DRAVE_PROFILE",
    CORRUPTION_FOUND,
    drave_base::http_client::PROXY_VARIABLE,
];

fn variable(name: &str, key: &str, value: &str, source: Source) -> Entry {
    Entry {
        key: key.to_lowercase(),
        value: value.trim().to_owned(),
        source,
        origin: name.to_owned(),
    }
}

/// Whether Kubernetes set the variable for a Service with a name such as `kafka` or `kafka-ui`.
fn is_service_link(name: &str, value: &str) -> bool {
    let after_port = name.split_once("_PORT_").map(|(_, rest)| rest);
    let has_number = after_port.is_some_and(|it| it.starts_with(|it: char| it.is_ascii_digit()));
    let is_link = has_number
        || name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || (name.ends_with("_PORT") && value.contains("://"));
    is_link && !name.contains("_LISTENER_NAME_")
}
