//! Read-only cluster queries over the Kafka protocol, shared by the CLI and the console.

pub mod acls;
pub mod all_brokers;
mod compaction;
pub mod configs;
pub mod controller;
pub(crate) mod expiry;
pub mod groups;
pub mod health;
pub mod holds;
pub mod json_fields;
pub mod json_record;
mod leaders;
pub mod mirrors;
pub mod next_steps;
pub mod overview;
pub mod plural;
pub mod reassignment_progress;
pub mod remote;
pub mod separate_clusters;
pub mod sizes;
pub mod start_position;
pub mod times;
pub mod topics;
pub mod transactions;
pub mod users;
pub mod visibility;
