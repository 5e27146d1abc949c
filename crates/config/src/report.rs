//! The errors and warnings of a configuration, collected so that one startup reports them all.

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
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.errors.join("\n"))]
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
