//! `drave config`: works on configuration files, without a cluster.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use drave_config::{Config, ConfigError, Overrides};

use super::output::{print_line, print_message};

/// Subcommands of `drave config`.
#[derive(Subcommand)]
pub enum ConfigCommand {
    /// Check a broker's settings without starting it. Files that the settings name are not read
    Check {
        /// The file for `drave server --config`; environment variables override it
        file: PathBuf,
    },
    /// Print a Kafka server.properties file as TOML, with comments on what was left out
    Convert {
        /// The server.properties file
        file: PathBuf,
    },
}

/// Runs a `drave config` subcommand.
pub fn run(command: ConfigCommand) -> anyhow::Result<()> {
    match command {
        ConfigCommand::Check { file } => check(&file),
        ConfigCommand::Convert { file } => convert(&file),
    }
}

fn check(file: &Path) -> anyhow::Result<()> {
    let (_, report) = Config::load(Some(file), &Overrides::of_environment())?;
    for warning in &report.warnings {
        print_message("warning", warning);
    }
    print_line(&format!("{}: the settings are valid", file.display()))
}

fn convert(file: &Path) -> anyhow::Result<()> {
    let (toml, report) = drave_config::convert(file)?;
    std::io::stdout().write_all(toml.as_bytes())?;
    if !report.errors.is_empty() {
        return Err(ConfigError(report).into());
    }
    for warning in &report.warnings {
        print_message("warning", warning);
    }
    Ok(())
}

/// Prints one line for each problem.
pub fn print_error(ConfigError(report): &ConfigError) {
    for warning in &report.warnings {
        print_message("warning", warning);
    }
    for error in &report.errors {
        print_message("error", error);
    }
}
