//! `drave remote check`: starts a check on a broker, and polls it.

use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use drave_api::remote::{Action, CheckReport, DescribeCheck, Finding};
use indicatif::HumanBytes;
use uuid::Uuid;

use super::session::{POLL_INTERVAL, RemoteArgs};
use crate::mirror::session::progress_bar;
use crate::output::{Output, count, print_json, print_line, print_message};
use crate::unsafe_change::UnsafeChange;

/// The exit status for missing or corrupt objects.
const FAULTS_FOUND: u8 = 3;
/// Maximum number of orphans that are printed by key, except in JSON.
const ORPHANS_SHOWN_MAX: usize = 5;

/// Arguments of `drave remote check`.
#[derive(Args)]
pub struct CheckArgs {
    /// Verify only the indexes and the object sizes, without downloading records
    #[arg(long)]
    quick: bool,
    #[command(flatten)]
    remote: RemoteArgs,
}

pub(super) async fn run(CheckArgs { quick, remote }: CheckArgs) -> anyhow::Result<ExitCode> {
    let (session, id) = (remote.session(), Uuid::new_v4());
    let broker = session.act(Action::Check { id, quick }).await?;
    let bar = progress_bar();
    let report = loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let report = session.query(Some(&broker), DescribeCheck { id }).await?;
        if report.done {
            break report;
        }
        bar.set_length(report.total_bytes.max(1));
        bar.set_position(report.checked_bytes);
        bar.set_message(format!("{} checked", HumanBytes(report.checked_bytes)));
    };
    drop(bar);
    if let Some(error) = &report.error {
        bail!("cannot check the bucket: {error}");
    }
    match session.output.output {
        Output::Json => print_json(&report)?,
        Output::Table => print(&report, quick)?,
    }
    if !report.missing.is_empty() || !report.corrupt.is_empty() {
        return Ok(FAULTS_FOUND.into());
    }
    if !report.warnings.is_empty() {
        let message = "the check is incomplete: repeat it when all partitions have a leader and no \
                       restore is running";
        bail!(UnsafeChange(message.to_owned()));
    }
    Ok(ExitCode::SUCCESS)
}

fn print(report: &CheckReport, is_quick: bool) -> anyhow::Result<()> {
    let missing = print_findings("Missing", &report.missing)?;
    let corrupt = print_findings("Corrupt", &report.corrupt)?;
    for key in report.orphaned.iter().take(ORPHANS_SHOWN_MAX) {
        print_line(&format!("Orphaned: {key}"))?;
    }
    print_line(&format!(
        "Checked the {} of {} with {} of records: {missing} missing, {corrupt} corrupt.",
        if is_quick { "sizes" } else { "checksums" },
        count(report.objects, "object"),
        HumanBytes(report.checked_bytes),
    ))?;
    if report.stored_bytes > 0 {
        print_line(&format!(
            "Waste: {} of {} ({}%), with {}.",
            HumanBytes(report.wasted_bytes),
            HumanBytes(report.stored_bytes),
            report.wasted_bytes.saturating_mul(100) / report.stored_bytes,
            count(report.sparse_objects, "sparse object"),
        ))?;
    }
    if report.orphaned_objects > 0 {
        let (objects, bytes) = (
            count(report.orphaned_objects, "orphaned object"),
            HumanBytes(report.orphaned_bytes),
        );
        print_line(&format!("The collector will delete {objects} ({bytes})."))?;
    }
    for warning in &report.warnings {
        print_message("warning", warning);
    }
    Ok(())
}

/// Prints the findings, and returns the number of distinct objects among them.
fn print_findings(kind: &str, findings: &[Finding]) -> anyhow::Result<usize> {
    let mut keys = std::collections::BTreeSet::new();
    for Finding {
        url,
        key,
        records,
        remedy,
    } in findings
    {
        keys.insert(key.as_str());
        print_line(&format!("{kind}: {}/{key}", url.trim_end_matches('/')))?;
        if let Some(it) = records {
            print_line(&format!(
                "  Records: {}-{}, offsets {} to {}",
                it.topic, it.partition, it.first_offset, it.last_offset
            ))?;
        }
        print_line(&format!("  Remedy:  {remedy}"))?;
    }
    Ok(keys.len())
}
