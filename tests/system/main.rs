//! System tests with real processes, from the view of clients and operators.
#![allow(clippy::unwrap_used, reason = "a test program")]

#[path = "../cluster/mod.rs"]
mod cluster;

mod audit;
mod bad_batches;
mod bad_input;
mod balance;
mod client_certificates;
mod clients;
mod commands;
mod compaction;
mod compression;
mod console;
mod consumer_groups;
mod coordinators;
mod corruption;
mod crowds;
mod damage;
mod delegation_tokens;
mod doctor;
mod durability_bench;
mod failover;
mod fetch_sessions;
mod full_disk;
mod growth;
mod java_members;
mod lag;
mod listeners;
mod local_cluster;
mod lost_disk;
mod members;
mod min_insync;
mod moves;
mod old_metadata;
mod operations;
mod peer_tls;
mod programs;
mod quotas;
mod reading;
mod recover;
mod retention;
mod revocation;
mod rights;
mod security;
mod share_groups;
mod stalls;
mod startup;
mod streams_groups;
mod tenants;
mod tokens;
mod topics;
mod transaction_faults;
mod transactions;
mod upgrade;
mod versions;
