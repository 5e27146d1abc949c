//! The `drave` binary: wires the crates into a broker and a command line.
//!
//! Start reading at [`node`]. docs/ARCHITECTURE.md has the map of the crates.

pub mod cli;
mod client_listeners;
mod cluster_id_file;
mod copied_directory;
mod data_directory;
mod descriptors;
mod divergence;
mod http_listeners;
mod limits;
mod log_writer;
mod node;
mod older_brokers;
mod service_manager;
mod shutdown;
mod stored_level;

pub use drave_base::version;
pub use drave_config as config;
pub use drave_metadata::state::topic_configs;
pub use drave_metrics::SERIES;
