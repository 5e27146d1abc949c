//! `drave recover`: offline recovery of a stopped broker's data directory, for failures that need
//! an operator's decision.
//!
//! The recovery from quorum loss and the restore from backups are one [`procedure`]: each broker
//! writes a [`report`], and every broker computes the same [`plan`] from all reports and applies
//! its own part. The plan starts a [`generation`], which fences the brokers that do not follow it.

mod apply;
mod bucket;
mod copies;
mod corruption;
mod explain;
mod generation;
mod new_cluster;
mod plan;
mod procedure;
mod quarantine;
mod report;
pub(crate) mod running;
mod saved_offsets;
mod term_openings;

use std::io::{IsTerminal, Write as _, stdin, stdout};
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use drave_config::{Config, Overrides, SETTINGS};
use drave_storage::{DataDirectory, Engine, EngineOptions, SharedStore};

/// Arguments of `drave recover`.
#[derive(Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct RecoverArgs {
    #[command(subcommand)]
    command: Option<RecoverCommand>,
    #[command(flatten)]
    quorum_loss: procedure::QuorumLossArgs,
}

#[derive(Subcommand)]
enum RecoverCommand {
    /// Describe a stopped broker's replicas as JSON, for a recovery or a restore
    Report(report::ReportArgs),
    /// Restore a cluster from backups of its data directories, even if taken at different times
    Restore(procedure::RestoreArgs),
    /// Clone a cluster: assign a new cluster id to a copy of a data directory
    NewCluster(new_cluster::NewClusterArgs),
    /// Quarantine a stopped broker's data, so that the broker is rebuilt from the other replicas
    Quarantine(quarantine::QuarantineArgs),
}

/// A stopped broker, configured as for `drave server`.
#[derive(Args)]
#[command(mut_args(hide_unused))]
struct BrokerArgs {
    /// Config file: TOML, or Kafka's format if the name ends in .properties. Environment variables
    /// and flags override it
    #[arg(long, env = "DRAVE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    overrides: Overrides,
}

/// Hides irrelevant settings from the help. All are accepted, so that the server's command line can
/// be reused.
fn hide_unused(arg: clap::Arg) -> clap::Arg {
    let id = arg.get_id().as_str();
    let is_setting = SETTINGS.iter().any(|setting| setting.key == id);
    let is_unused = is_setting && !["node_id", "data"].contains(&id);
    arg.hide(is_unused)
}

impl BrokerArgs {
    fn config(&self) -> anyhow::Result<Config> {
        Ok(Config::load(self.config.as_deref(), &self.overrides)?.0)
    }
}

pub(crate) fn run(args: RecoverArgs) -> anyhow::Result<()> {
    match args.command {
        None => procedure::recover(&args.quorum_loss),
        Some(RecoverCommand::Report(args)) => report::run(&args),
        Some(RecoverCommand::Restore(args)) => procedure::restore(&args),
        Some(RecoverCommand::NewCluster(args)) => new_cluster::run(&args),
        Some(RecoverCommand::Quarantine(args)) => quarantine::run(&args),
    }
}

/// Opens the data directory of a stopped broker, which must exist.
fn open(config: &Config) -> anyhow::Result<(DataDirectory, SharedStore)> {
    let path = &config.data;
    let mut files = path
        .read_dir()
        .with_context(|| format!("can't read {}", path.display()))?;
    if files.next().is_none() {
        bail!(
            "data directory {} is empty: check --data or --config; for the replacement of a \
             lost disk, run `drave recover report --new-disk` first",
            path.display()
        );
    }
    open_any(config)
}

/// Like [`open`], but formats a data directory that is missing or empty.
fn open_any(config: &Config) -> anyhow::Result<(DataDirectory, SharedStore)> {
    let directory = DataDirectory::open_stopped(&config.data, config.node_id)?;
    crate::stored_level::check(&directory)?;
    directory.check_store()?;
    let store = Engine::open(directory.pin_store()?, EngineOptions::default())?;
    Ok((directory, store))
}

/// Asks for confirmation, unless `yes` is set.
fn confirm(yes: bool) -> anyhow::Result<()> {
    if yes {
        return Ok(());
    }
    if !stdin().is_terminal() {
        bail!("nothing was changed: standard input is not a terminal; pass --yes to confirm");
    }
    print!("Type yes to continue: ");
    stdout().flush()?;
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    if answer.trim() != "yes" {
        bail!("nothing was changed");
    }
    Ok(())
}
