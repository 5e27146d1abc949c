//! The client commands of `drave`, with their arguments and output.
//!
//! The binary lists the commands and dispatches them.

mod account;
pub mod acl;
mod assignment;
mod balance;
pub mod bench;
mod bootstrap;
mod cancellation;
pub mod cert;
pub mod cluster;
mod command_config;
pub mod config;
mod configs;
mod confirm;
mod connect;
pub mod consume;
pub mod deployment;
pub mod doctor;
mod drain;
mod erasure;
mod explained;
mod features;
pub mod group;
mod hints;
mod holds;
mod local_bucket;
mod local_cluster;
mod members;
pub mod mirror;
mod notation;
pub mod output;
pub mod produce;
pub mod producers;
pub mod profile;
pub mod quota;
mod reassign;
mod registry_connect;
pub mod remote;
mod remove;
mod roles;
pub mod schema;
mod secrets;
mod sizes;
pub mod tenant;
pub mod topic;
mod topic_names;
pub mod transactions;
mod trim;
mod units;
pub mod unsafe_change;
pub mod up;
mod upgrade;
pub mod user;
mod verify;
mod waiting;

use drave_admin::inspect::{reassignment_progress, start_position};

use self::connect::{ClientArgs, Connect};

/// Runs a client command on a single thread.
pub fn client<T>(command: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    cancellation::ensure_default_action()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let outcome = runtime.block_on(command);
    // Don't wait for a blocked read from standard input.
    runtime.shutdown_background();
    outcome
}
