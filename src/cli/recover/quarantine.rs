//! `drave recover quarantine`: quarantines a broker's data directory, so that the broker starts
//! with an empty one.
//!
//! The operator accepts that the cluster loses any data that only this broker has. No files are
//! deleted.

use std::time::{SystemTime, UNIX_EPOCH};

use clap::Args;
use drave_cli::output::print_line;
use drave_storage::{DataDirectory, UnusableDirectory};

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

pub(super) fn run(args: &QuarantineArgs) -> anyhow::Result<()> {
    let config = args.broker.config()?;
    let (broker, path) = (config.node_id, config.data.display());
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
