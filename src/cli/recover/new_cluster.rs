//! `drave recover new-cluster`: turns copies of a cluster's data directories into a separate
//! cluster with a new id.
//!
//! The brokers of the two clusters then refuse each other's connections, so neither cluster can
//! mistake the other's data for an older state of its own.

use std::collections::BTreeSet;

use anyhow::{anyhow, bail};
use clap::Args;
use drave_cli::output::print_line;
use drave_metadata::state::names::{kafka_uuid, uuid_of};
use drave_metadata::state::stored_image;
use drave_storage::generation::Fence;
use uuid::Uuid;

use super::{BrokerArgs, confirm, open};

/// Arguments of `drave recover new-cluster`. The broker is configured as for `drave server`.
#[derive(Args)]
pub(super) struct NewClusterArgs {
    /// Cluster id that this command printed for the first copy; default: generate a new id
    #[arg(value_name = "ID", allow_hyphen_values = true)]
    id: Option<String>,
    /// Skip the confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    broker: BrokerArgs,
}

/// Assigns the given cluster id, or a random one, to a stopped broker's data directory.
pub(super) fn run(args: &NewClusterArgs) -> anyhow::Result<()> {
    let config = args.broker.config()?;
    let new = match args.id.as_deref() {
        Some(id) => uuid_of(id).ok_or_else(|| anyhow!("`{id}` is not a valid cluster id"))?,
        None => Uuid::new_v4(),
    };
    let path = config.data.display();
    let (directory, store) = open(&config)?;
    let Some(old) = directory.cluster_id().map(Uuid::from_u128) else {
        bail!("data directory {path} has not joined a cluster yet: there is nothing to do");
    };
    let (old_id, new_id) = (kafka_uuid(old), kafka_uuid(new));
    print_line(&format!(
        "The cluster id of {path} (broker {}) will change from {old_id} to {new_id}.\n\
         Run this command only on copies, and on all of them. The brokers of cluster {old_id} will \
         reject this data directory afterwards.",
        config.node_id
    ))?;
    confirm(args.yes)?;
    let unreadable = |reason| anyhow!("can't change the cluster id in the metadata: {reason}");
    let image = stored_image::read(&store).map_err(unreadable)?;
    let registered = image.brokers.values();
    let registered = registered.map(|broker| broker.peer_address.to_string());
    let met = directory.peer_addresses().into_iter().map(|peer| peer.1);
    let mut left: BTreeSet<String> = registered.chain(met).collect();
    for (_, named) in &config.peers.0 {
        left.remove(&named.to_string());
    }
    stored_image::rename_cluster(&store, new).map_err(unreadable)?;
    // This step follows the metadata, so that an interrupted command can be repeated.
    directory.change_cluster(new.as_u128(), left.into_iter().collect())?;
    let state = directory.generation();
    if state.fence.is_some() || directory.pending_decision() == Some(Fence::Copy.to_string()) {
        directory.decide(&[])?;
        directory.set_generation(state.generation)?;
    }
    print_line(&format!(
        "done; for each remaining copy, run: drave recover new-cluster {new_id}"
    ))?;
    Ok(())
}
