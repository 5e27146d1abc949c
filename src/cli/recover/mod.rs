//! `drave recover`: what a person decides about the data of stopped brokers, when the cluster can't decide
//! it by itself. Each way has a file of its own.

mod lost_majority;
mod new_cluster;
mod plan;
mod report;
mod restore;
mod set_aside;

use std::io::{IsTerminal, Write as _, stdin, stdout};
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use drave_storage::{DataDirectory, Engine, EngineOptions, SharedStore};

use crate::config::{Config, Overrides, SETTINGS};

/// Arguments of `drave recover`.
#[derive(Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(super) struct RecoverArgs {
    #[command(subcommand)]
    way: Option<Way>,
    #[command(flatten)]
    lost_majority: lost_majority::LostMajorityArgs,
}

#[derive(Subcommand)]
enum Way {
    /// Print what this stopped broker has, as JSON for `drave recover restore`
    Report(BrokerArgs),
    /// Have a cluster go on from copies of its disks that were made at different times
    Restore(restore::RestoreArgs),
    /// Make a cluster of its own of copies of another one's data directories
    NewCluster(new_cluster::NewClusterArgs),
    /// Set the data of this stopped broker aside: the others fill a new data directory
    SetAside(set_aside::SetAsideArgs),
}

/// A stopped broker, configured as for `drave server`.
#[derive(Args)]
#[command(mut_args(hide_unused))]
struct BrokerArgs {
    /// Config file: TOML, or Kafka's format if the name ends in .properties. Variables and flags override it
    #[arg(long, env = "DRAVE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    overrides: Overrides,
}

/// All settings are taken, so that the server's command line can be used again, but few matter here.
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

pub(super) fn run(args: RecoverArgs) -> anyhow::Result<()> {
    match args.way {
        None => lost_majority::run(&args.lost_majority),
        Some(Way::Report(broker)) => report::run(&broker),
        Some(Way::Restore(args)) => restore::run(&args),
        Some(Way::NewCluster(args)) => new_cluster::run(&args),
        Some(Way::SetAside(args)) => set_aside::run(&args),
    }
}

/// Opens the data directory of a stopped broker, which must exist.
fn open(config: &Config) -> anyhow::Result<(DataDirectory, SharedStore)> {
    let path = &config.data;
    let mut files = path
        .read_dir()
        .with_context(|| format!("can't read {}", path.display()))?;
    if files.next().is_none() {
        bail!("{} is empty: no broker ran here", path.display());
    }
    let directory = DataDirectory::open_stopped(path, config.node_id)?;
    directory.check_store()?;
    let store = Engine::open(&directory.store_path(), EngineOptions::default())?;
    Ok((directory, store))
}

/// Asks whether to go on, unless `yes` says so.
fn confirm(yes: bool) -> anyhow::Result<()> {
    if yes {
        return Ok(());
    }
    if !stdin().is_terminal() {
        bail!("nothing was changed: say --yes to go on without being asked");
    }
    print!("Type yes to go on: ");
    stdout().flush()?;
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    if answer.trim() != "yes" {
        bail!("nothing was changed");
    }
    Ok(())
}
