//! `drave config`: works on configuration files, without a cluster.

use std::io::Write;
use std::path::PathBuf;

use clap::Subcommand;
use drave_config::ConfigError;

use super::output::print_message;

/// Subcommands of `drave config`.
#[derive(Subcommand)]
pub enum ConfigCommand {
    /// Print a Kafka server.properties file as TOML, with comments on what was left out
    Convert {
        /// The server.properties file
        file: PathBuf,
    },
}

/// Runs a `drave config` subcommand.
pub fn run(command: ConfigCommand) -> anyhow::Result<()> {
    let ConfigCommand::Convert { file } = command;
    let (toml, report) = drave_config::convert(&file)?;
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
