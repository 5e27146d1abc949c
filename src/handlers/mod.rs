//! The request handlers, by API.
//!
//! [`dispatch`] maps each API key to its handler. Most handlers have the form
//! `async fn(part, context, request) -> response` and use kafka-protocol's types. `part` is the
//! broker component that the handler needs, and [`context::Context`] identifies the client. Produce
//! and Fetch have their own codec; see [`record_calls`].

mod acls;
pub(crate) mod alter_configs;
pub(crate) mod api_versions;
mod assigned_groups;
pub(crate) mod authentication;
mod begin_transaction;
mod changes;
pub(crate) mod client_quotas;
mod cluster;
pub(crate) mod config_resources;
pub(crate) mod consumer_groups;
pub(crate) mod context;
pub(crate) mod control_calls;
pub(crate) mod delegation_tokens;
mod delete_records;
pub(crate) mod describe_configs;
pub(crate) mod describe_producers;
pub(crate) mod dispatch;
mod duplicates;
pub(crate) mod elect_leaders;
pub(crate) mod features;
pub(crate) mod fetch;
pub(crate) mod group_admin;
pub(crate) mod group_members;
pub(crate) mod group_offsets;
#[cfg(test)]
mod group_tests;
mod guards;
mod leader_hints;
mod lookup;
pub(crate) mod metadata;
pub(crate) mod offset_commit;
pub(crate) mod offset_lookup;
mod outcome;
pub(crate) mod produce;
pub(crate) mod producer_ids;
pub(crate) mod quorum;
pub(crate) mod reassignments;
pub(crate) mod record_calls;
mod record_reads;
pub(crate) mod role_configs;
mod scram_credentials;
mod share_acknowledge;
mod share_fetch;
mod share_groups;
mod share_offsets;
mod share_reads;
mod streams_groups;
pub(crate) mod throttling;
mod topic_ids;
pub(crate) mod topics;
pub(crate) mod transaction_admin;
pub(crate) mod transactions;
mod verify;

#[cfg(test)]
mod records_tests;
