//! Utilities for the broker and the commands: shared limits, logging, version information, parsers
//! for Java's configuration formats, and an HTTP client. This crate does not depend on Raft,
//! storage or Kafka's protocol.

// The simulation can pause the tasks of a broker.
#[cfg(feature = "simulation")]
extern crate drave_simulation as tokio;

pub mod config_providers;
pub mod failed_batches;
pub mod http_client;
pub mod jaas;
pub mod java_properties;
pub mod json_splitter;
pub mod limits;
pub mod log_levels;
pub mod log_message_rate;
pub mod log_tail;
pub mod pattern;
pub mod planted_bugs;
pub mod request_charge;
pub mod response_budget;
pub mod spelling;
pub mod units;
pub mod utc;
pub mod version;
