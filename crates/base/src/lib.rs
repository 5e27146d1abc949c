//! Utilities for all layers of drave: limits, logging, version information, parsers for text files
//! and Java's configuration formats, an HTTP client, and the messages of `drave cluster verify`.

// The simulation can pause the tasks of a broker.
#[cfg(feature = "simulation")]
extern crate drave_simulation as tokio;

pub mod config_providers;
pub mod http_client;
pub mod jaas;
pub mod java_properties;
pub mod limits;
pub mod log_levels;
pub mod log_message_rate;
pub mod log_tail;
mod log_targets;
pub mod pattern;
pub mod planted_bugs;
pub mod spelling;
pub mod text;
pub mod utc;
pub mod verify_message;
pub mod version;
