//! `drave schema import` and `drave schema export`.
//!
//! The other registry never gets the credentials or the client certificate of the Kafka connection.

use anyhow::{Context, ensure};
use clap::Args;
use drave_registry_client::Client;
use drave_registry_client::copy::{Mode, copy_until};
use indicatif::ProgressBar;

use super::Common;
use crate::cancellation::Cancellation;
use crate::output::{OutputArgs, count, print_done, print_message};
use crate::registry_connect::separate_client;

/// Arguments of `drave schema import`.
#[derive(Args)]
pub struct ImportArgs {
    /// URL of the registry to read
    #[arg(long, value_name = "URL")]
    from: String,
    /// Properties file with basic.auth.user.info, bearer.auth.token or schema.registry.ssl.* for
    /// --from
    #[arg(long, value_name = "FILE")]
    from_config: Option<String>,
    /// Check for conflicts and count the changes, without writing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: Common,
}

/// Arguments of `drave schema export`.
#[derive(Args)]
pub struct ExportArgs {
    /// URL of the registry to write, which must support IMPORT mode
    #[arg(long, value_name = "URL")]
    to: String,
    /// Properties file with basic.auth.user.info, bearer.auth.token or schema.registry.ssl.* for
    /// --to
    #[arg(long, value_name = "FILE")]
    to_config: Option<String>,
    /// Check for conflicts and count the changes, without writing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: Common,
}

pub(super) async fn import(args: ImportArgs) -> anyhow::Result<()> {
    let timeout = args.common.connect.timeout;
    let source = separate_client(&args.from, args.from_config.as_deref(), timeout);
    let source = source.context("--from")?;
    let target = args.common.client().await?;
    run(&source, &target, args.dry_run, args.common.output).await
}

pub(super) async fn export(args: ExportArgs) -> anyhow::Result<()> {
    let timeout = args.common.connect.timeout;
    let target = separate_client(&args.to, args.to_config.as_deref(), timeout);
    let target = target.context("--to")?;
    let source = args.common.client().await?;
    run(&source, &target, args.dry_run, args.common.output).await
}

async fn run(
    source: &Client,
    target: &Client,
    dry_run: bool,
    output: OutputArgs,
) -> anyhow::Result<()> {
    let mode = if dry_run { Mode::DryRun } else { Mode::Import };
    // Drawn only on a terminal.
    let bar = ProgressBar::new(0);
    let progress = |done: usize, planned: usize| {
        bar.set_length(planned as u64);
        bar.set_position(done as u64);
    };
    let cancellation = Cancellation::start()?;
    let cancelled = Box::pin(cancellation.requested());
    let outcome = copy_until(source, target, mode, &progress, cancelled).await;
    bar.finish_and_clear();
    let report = outcome?;
    for warning in &report.warnings {
        print_message("warning", warning);
    }
    let (copied, configs) = (
        count(report.copied, "version"),
        count(report.configs, "config"),
    );
    let (versions, subjects) = (
        count(report.versions, "version"),
        count(report.subjects, "subject"),
    );
    let deleted = report.deleted;
    let mut done = serde_json::to_value(&report)?;
    let sentence = if dry_run {
        done["dry_run"] = true.into();
        format!("would copy {copied}, soft-delete {deleted} and change {configs}: no conflicts")
    } else {
        format!(
            "copied {copied}, soft-deleted {deleted} and changed {configs}; verified {versions} of \
             {subjects}"
        )
    };
    print_done(output, &sentence, done)?;
    ensure!(
        !report.is_incomplete,
        "the copy is incomplete: the warnings name what it omits"
    );
    Ok(())
}
