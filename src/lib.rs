//! drave: a replicated log service that speaks Kafka's protocol.
//!
//! Start reading at [`node`], which wires everything. A produce request goes
//! `server::connection` → `drave_protocol` → `handlers::produce` → `partition` →
//! `drave_raft::Group` → `drave_storage`; docs/ARCHITECTURE.md has the map.

// Tasks of simulated nodes can stand still.
#[cfg(feature = "simulation")]
extern crate drave_simulation as tokio;

mod audit;
mod balancer;
mod broker;
mod broker_records;
pub mod cli;
mod client_listeners;
pub mod config;
mod console;
mod copied_directory;
#[cfg(test)]
#[path = "../tests/corpus/mod.rs"]
mod corpus;
mod data_directory;
mod dead_letters;
mod descriptors;
mod disk;
mod disk_reports;
mod envelope;
mod groups;
mod handlers;
mod http;
mod inspect;
mod jaas;
mod java_properties;
mod lag;
mod limits;
mod log_levels;
mod log_message_rate;
mod log_tail;
mod lost_past;
mod memory;
mod metadata;
mod metrics;
mod node;
mod operate;
mod partition;
mod pattern;
mod peer_calls;
mod placement;
mod planted_bugs;
mod quotas;
mod report;
mod scrub;
mod security;
mod server;
mod service_manager;
#[cfg(feature = "simulation")]
pub mod simulated_broker;
mod spelling;
mod text;
mod transactions;
mod utc;
mod verify;
pub mod version;
mod web;

// For the test that compares them with the tables in docs/.
pub use metadata::state::topic_configs;
pub use metrics::SERIES;
