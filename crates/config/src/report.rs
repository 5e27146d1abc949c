//! The errors and warnings of a configuration, collected so that one startup reports them all.

use std::fmt;

/// Findings about a configuration. None of them contains the value of an unknown or secret setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Problems that prevent startup, each with its remedy.
    pub errors: Vec<String>,
    /// Settings that are ignored, or that act differently than in Kafka.
    pub warnings: Vec<String>,
    /// Names of the settings that only tune Kafka's own implementation.
    pub irrelevant: Vec<String>,
}

/// A configuration with at least one error.
#[derive(Debug)]
pub struct ConfigError(pub Report);

impl ConfigError {
    /// A single error, without warnings.
    pub fn new(error: String) -> ConfigError {
        ConfigError(Report {
            errors: vec![error],
            ..Report::default()
        })
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.errors.join("\n"))
    }
}

impl std::error::Error for ConfigError {}
