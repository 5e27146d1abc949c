//! A running broker: its request handlers, transaction coordinator, metrics and HTTP server.
//!
//! [`startup`] assembles a [`broker::Broker`], and [`handlers`] serves requests with it.

// The simulation can pause the tasks of a broker.
#[cfg(feature = "simulation")]
extern crate drave_simulation as tokio;

mod api_listener;
pub mod audit_writer;
pub mod broker;
pub mod broker_records;
pub mod dead_letters;
pub(crate) mod diagnostics;
pub mod disk_reports;
pub mod envelope;
mod exposure;
mod faults;
pub mod handlers;
pub mod http_server;
pub mod lag;
pub mod metrics;
mod new_partitions;
pub mod recovery;
pub(crate) mod replica_digests;
pub mod rest;
pub mod restart;
pub mod schema_registry;
pub mod scrub;
pub mod shutdown;
#[cfg(feature = "simulation")]
pub mod simulated_broker;
pub mod startup;
pub(crate) mod transactions;
mod unreadable_tables;
