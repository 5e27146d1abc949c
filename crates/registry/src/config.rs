//! Configs and modes, of a subject or of the whole registry.

use serde::{Deserialize, Serialize};

use crate::contract::{Metadata, RuleSet};

/// A compatibility level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum Level {
    None,
    #[default]
    Backward,
    BackwardTransitive,
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
}

/// Which of two compared schemas must be able to read the other's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// The new schema is the reader.
    Backward,
    /// The new schema is the writer.
    Forward,
}

impl Level {
    pub(crate) fn directions(self) -> &'static [Direction] {
        match self {
            Level::None => &[],
            Level::Backward | Level::BackwardTransitive => &[Direction::Backward],
            Level::Forward | Level::ForwardTransitive => &[Direction::Forward],
            Level::Full | Level::FullTransitive => &[Direction::Backward, Direction::Forward],
        }
    }

    /// Whether a new schema is compared with all versions, instead of only the latest.
    pub(crate) fn is_transitive(self) -> bool {
        matches!(
            self,
            Level::BackwardTransitive | Level::ForwardTransitive | Level::FullTransitive
        )
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Mode {
    #[default]
    ReadWrite,
    ReadOnly,
    /// As the global mode, it also applies to subjects that have a mode.
    #[serde(rename = "READONLY_OVERRIDE")]
    ReadOnlyOverride,
    Import,
}

/// The name of a [`Level`] or a [`Mode`] in the REST API.
pub(crate) fn name_of(value: impl Serialize) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(name)) => name,
        _ => String::new(),
    }
}

/// A config. An unset field of a subject's config has the value of the global config.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Config {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) compatibility_level: Option<Level>,
    /// A metadata property. Only versions with the same value are compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) compatibility_group: Option<String>,
    /// The subject that requests for this subject are redirected to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) alias: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) normalize: Option<bool>,
    /// Whether the metadata property `confluent:reserved` is enforced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) validate_fields: Option<bool>,
    /// If false, a new Avro schema may have what an imported one may, such as hyphens in names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) validate_new_schemas: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) default_metadata: Option<Box<Metadata>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) override_metadata: Option<Box<Metadata>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) default_rule_set: Option<Box<RuleSet>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) override_rule_set: Option<Box<RuleSet>>,
}

impl Config {
    /// Fills the unset fields from `global`. The result has a compatibility level.
    pub(crate) fn or(self, global: Config) -> Config {
        let level = self.compatibility_level.or(global.compatibility_level);
        Config {
            compatibility_level: Some(level.unwrap_or_default()),
            compatibility_group: self.compatibility_group.or(global.compatibility_group),
            alias: self.alias,
            normalize: self.normalize.or(global.normalize),
            validate_fields: self.validate_fields.or(global.validate_fields),
            validate_new_schemas: self.validate_new_schemas.or(global.validate_new_schemas),
            default_metadata: self.default_metadata.or(global.default_metadata),
            override_metadata: self.override_metadata.or(global.override_metadata),
            default_rule_set: self.default_rule_set.or(global.default_rule_set),
            override_rule_set: self.override_rule_set.or(global.override_rule_set),
        }
    }
}
