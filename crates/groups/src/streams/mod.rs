//! The logic specific to streams groups (KIP-1071). Pure functions.
//!
//! A group has a [`topology`], from which [`plan`] derives the internal topics that the broker
//! creates. An [`assignor`] divides the topology's [`tasks`] among the members.
//!
//! Membership, epochs and reconciliation are common to all groups whose partitions the broker
//! [assigns](super::assigned).

pub(crate) mod assignor;
pub mod client;
pub mod endpoints;
pub mod plan;
pub mod requests;
pub mod status;
pub mod tasks;
#[cfg(test)]
mod tests;
pub mod topology;
