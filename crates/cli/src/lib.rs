//! The client commands of `drave`, with their arguments and output.
//!
//! The binary lists the commands and dispatches them.

pub mod acl;
mod balance;
pub mod bench;
pub mod cert;
pub mod cluster;
mod command_config;
pub mod config;
mod configs;
mod connect;
pub mod consume;
pub mod doctor;
mod drain;
mod explained;
mod features;
pub mod group;
mod hints;
mod local_bucket;
mod local_cluster;
mod members;
pub mod mirror;
pub mod output;
pub mod produce;
pub mod producers;
pub mod profile;
pub mod quota;
mod reassign;
pub mod remote;
mod remove;
mod roles;
mod secrets;
mod spread;
pub mod tenant;
pub mod topic;
pub mod transactions;
pub mod unsafe_change;
pub mod up;
mod upgrade;
pub mod user;
mod verify;
mod waiting;

use drave_admin::inspect::{moving, start_position};

use self::connect::Connect;

/// Runs a client command on a single thread.
pub fn client<T>(command: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let outcome = runtime.block_on(command);
    // Don't wait for a blocked read from standard input.
    runtime.shutdown_background();
    outcome
}
