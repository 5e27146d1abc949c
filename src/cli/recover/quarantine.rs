//! `drave recover quarantine`: quarantines a broker's data directory, so that the broker starts
//! with an empty one.
//!
//! The operator accepts that the cluster loses any data that only this broker has. No files are
//! deleted.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::ensure;
use clap::Args;
use drave_cli::output::print_line;
use drave_config::Config;
use drave_metadata::state::image::METADATA_GROUP;
use drave_raft::restoration;
use drave_storage::{DataDirectory, Engine, EngineOptions, SharedStore, UnusableDirectory};

use super::{BrokerArgs, confirm};

/// Arguments of `drave recover quarantine`.
#[derive(Args)]
pub(super) struct QuarantineArgs {
    /// Skip the confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    broker: BrokerArgs,
}

/// Whether a recovered directory is the only voter of the metadata; `None` if it is unusable.
fn is_only_survivor(config: &Config) -> Option<bool> {
    let directory = DataDirectory::open_or_format(&config.data, config.node_id).ok()?;
    if directory.generation().generation.number() == 0 {
        return Some(false);
    }
    directory.check_store().ok()?;
    let options = EngineOptions {
        on_corruption: |_| {},
        ..EngineOptions::default()
    };
    let store: SharedStore = Engine::open(directory.pin_store().ok()?, options).ok()?;
    let metadata = restoration::read(&store, METADATA_GROUP).ok()??;
    let voters = metadata.quorums.iter().flatten().map(|it| it.broker);
    Some(voters.eq([config.node_id]))
}

pub(super) fn run(args: &QuarantineArgs) -> anyhow::Result<()> {
    let config = args.broker.config()?;
    let (broker, path) = (config.node_id, config.data.display());
    // The next check would format an empty directory, which this call refuses.
    drop(UnusableDirectory::lock(&config.data, broker)?);
    ensure!(
        is_only_survivor(&config) != Some(true),
        "nothing was changed: broker {broker} is the only voter of the recovered cluster, so \
         {path} may have the only copy of its data. Start this broker, and quarantine only the \
         lost ones. To abandon the recovery, rename the directory"
    );
    let held = UnusableDirectory::lock(&config.data, broker)?;
    print_line(&format!(
        "Broker {broker} will start with an empty data directory and copy its replicas from the \
         other brokers. The cluster loses any data that exists only in {path}. Continue only if \
         `drave cluster health` shows that the cluster has a controller, and every partition a \
         leader, without this broker."
    ))?;
    confirm(args.yes)?;
    #[expect(clippy::disallowed_methods, reason = "names a folder")]
    let time = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let aside = held.quarantine(time)?;
    DataDirectory::mark_recovered(&config.data)?;
    print_line(&format!(
        "done: start the broker, and keep {} until you have checked that no records are missing",
        aside.display()
    ))
}
