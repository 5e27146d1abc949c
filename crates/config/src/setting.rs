//! A row of the table of settings, and the spellings of its name.

use super::{Config, InvalidValue, ValueType};

/// A row of the table of settings.
pub struct Setting {
    /// Key in the configuration file, as in docs/CONFIGURATION.md.
    pub key: &'static str,
    /// Description for `--help` and docs/CONFIGURATION.md.
    pub help: &'static str,
    /// Kafka's type of its values, for DescribeConfigs.
    pub value_type: ValueType,
    /// Minimum of a number.
    pub min: Option<u64>,
    /// Maximum of a number.
    pub max: Option<u64>,
    /// Whether the setting is dynamic.
    pub is_alterable: bool,
    /// Parses a value into the field.
    pub(crate) set: fn(&mut Config, &str) -> Result<(), String>,
    /// Formats the field so that `set` can parse it.
    pub(crate) show: fn(&Config) -> String,
}

impl Setting {
    /// Name of the command line flag, without leading dashes.
    pub fn flag(&self) -> String {
        self.key.replace(['.', '_'], "-")
    }

    /// Name of the environment variable.
    pub fn variable(&self) -> String {
        format!("DRAVE_{}", canonical(self.key).to_uppercase())
    }

    /// Parses `text` into this setting of `config`. The error describes the expected value.
    pub fn set(&self, config: &mut Config, text: &str) -> Result<(), InvalidValue> {
        (self.set)(config, text).map_err(InvalidValue)
    }

    /// Describes the bound that a number violates, such as `must be at least 1`.
    pub(crate) fn range_error(&self, text: &str) -> Option<String> {
        let value = text.parse::<f64>().ok()?;
        match (self.min, self.max) {
            (_, Some(max)) if value > max as f64 => Some(format!("must be at most {max}")),
            (Some(min), _) if value.is_nan() || value < min as f64 => {
                Some(format!("must be at least {min}"))
            }
            _ => None,
        }
    }

    /// The setting's value in `config`, as it is written in the file.
    pub fn value(&self, config: &Config) -> String {
        (self.show)(config)
    }
}

/// Returns the spelling in which keys are compared: `.`, `-` and `_` are equivalent.
pub(crate) fn canonical(key: &str) -> String {
    key.replace(['.', '-'], "_")
}
