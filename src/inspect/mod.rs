//! Read-only cluster queries over the Kafka protocol, shared by the CLI and the console.

pub(crate) mod all_brokers;
mod cleaning;
pub(crate) mod configs;
pub(crate) mod controller;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod json_fields;
pub(crate) mod json_record;
pub(crate) mod moving;
pub(crate) mod next_steps;
pub(crate) mod overview;
pub(crate) mod sizes;
pub(crate) mod start_position;
pub(crate) mod times;
pub(crate) mod topics;
pub(crate) mod visibility;
pub(crate) mod words;
