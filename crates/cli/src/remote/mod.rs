//! `drave remote`: tiered storage, backup and restore.

mod check;
mod preview;
mod restore;
mod session;
mod status;

use std::process::ExitCode;

use clap::Subcommand;

/// Subcommands of `drave remote`.
#[derive(Subcommand)]
pub enum RemoteCommand {
    /// Show the bucket, the backup lag, problems, and each topic's local and remote size
    Status(status::StatusArgs),
    /// Verify the objects in the bucket; exits with 3 if some are missing or corrupt
    Check(check::CheckArgs),
    /// List the topics that can be restored, including recently deleted ones
    List(restore::ListArgs),
    /// Restore a cluster or one topic from a bucket, and wait for the result
    Restore(restore::RestoreArgs),
}

/// Runs a subcommand.
pub async fn run(command: RemoteCommand) -> anyhow::Result<ExitCode> {
    match command {
        RemoteCommand::Check(args) => return check::run(args).await,
        RemoteCommand::Status(args) => status::run(args).await,
        RemoteCommand::List(args) => restore::list(args).await,
        RemoteCommand::Restore(args) => restore::run(args).await,
    }?;
    Ok(ExitCode::SUCCESS)
}
