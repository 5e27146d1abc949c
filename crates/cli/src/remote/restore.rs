//! `drave remote restore` and `drave remote list`.
//!
//! The cluster completes a restore without the client, so the command can be interrupted and
//! repeated.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use drave_admin::inspect::times;
use drave_metadata::remote_api::{Action, Query};
use drave_metadata::restore_api::{
    Backup, Choice, Options, PartitionProgress, Progress, Request, Restored, Step,
};
use indicatif::HumanBytes;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::preview;
use super::session::{POLL_INTERVAL, RemoteArgs, Session};
use crate::confirm::confirm;
use crate::mirror::session::progress_bar;
use crate::output::{Output, count, print_done, print_json, print_line, print_message, table};
use crate::unsafe_change::UnsafeChange;

const CONTINUES: &str = "the restore continues in the cluster: repeat the command to follow it, or \
                         run `drave remote restore --cancel`";
/// Delay before a gap is reported, so that the brokers can notice a repaired object.
const GAPS_WAIT: Duration = Duration::from_secs(2);

/// Arguments of `drave remote list`.
#[derive(Args)]
pub struct ListArgs {
    /// The bucket to list, on S3 optionally with ?region=REGION; default:
    /// the cluster's remote.log.storage.url
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    #[command(flatten)]
    remote: RemoteArgs,
}

/// Arguments of `drave remote restore`.
#[derive(Args)]
pub struct RestoreArgs {
    /// The bucket to restore from, on S3 optionally with ?region=REGION; default:
    /// the cluster's remote.log.storage.url
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Restore only this topic; default: everything, into a cluster without topics
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// Select one of several topics with that name; see `drave remote list`
    #[arg(
        long,
        value_name = "ID",
        requires = "topic",
        allow_hyphen_values = true
    )]
    topic_id: Option<String>,
    /// Restore the topic under this name
    #[arg(long = "as", value_name = "NEW", requires = "topic")]
    new_name: Option<String>,
    /// End each partition before its first batch with a later timestamp, such as
    /// 2026-12-17T18:00:00Z
    #[arg(long, value_name = "TIME", requires = "topic", value_parser = times::time)]
    until: Option<i64>,
    /// Also copy the old records of tiered topics, which otherwise stay in the source bucket
    #[arg(long)]
    download: bool,
    /// Restore all other records if some are missing, and list the gaps
    #[arg(long)]
    skip_missing: bool,
    /// Restore the last consistent point even if it is old, and abort all later transactions
    #[arg(long, conflicts_with_all = ["topic", "latest"])]
    consistent: bool,
    /// Also restore the transactions and group offsets from after the last consistent point; a
    /// transaction can then be restored in part
    #[arg(long, conflicts_with = "topic")]
    latest: bool,
    /// Take the bucket over from the original cluster, which must be stopped permanently
    #[arg(long, conflicts_with = "topic")]
    adopt: bool,
    /// Restore the last backup of the cluster that owned the bucket before its adoption
    #[arg(long, conflicts_with_all = ["topic", "adopt"])]
    before_adoption: bool,
    /// Do not ask for confirmation of --adopt on a terminal
    #[arg(long)]
    yes: bool,
    /// Stop the restore that is in progress, and delete its topics
    #[arg(long, conflicts_with_all = ["from", "topic", "download", "adopt", "skip_missing", "consistent", "latest", "before_adoption"])]
    cancel: bool,
    #[command(flatten)]
    remote: RemoteArgs,
}

pub(super) async fn list(args: ListArgs) -> anyhow::Result<()> {
    let session = args.remote.session();
    let backup: Backup = session.query(None, Query::List { from: args.from }).await?;
    if session.output.output == Output::Json {
        return print_json(&backup);
    }
    let extent = match backup.complete_at_ms {
        Some(ms) => format!("complete up to {}", times::utc(ms)),
        None => "incomplete, because backup is off or its uploads have not caught up".to_owned(),
    };
    let rows = backup.topics.into_iter().map(|it| {
        vec![
            it.name,
            it.id,
            it.partitions.to_string(),
            HumanBytes(it.bytes).to_string(),
            if it.is_tiered { "yes" } else { "no" }.to_owned(),
            time(it.deleted_at_ms),
        ]
    });
    let rows = table(
        &["TOPIC", "ID", "PARTITIONS", "SIZE", "TIERED", "DELETED"],
        rows,
    )
    .trim_fmt();
    print_line(&format!(
        "Backup of cluster {} in {}: {extent}.\n{rows}",
        backup.cluster_id, backup.url
    ))
}

pub(super) async fn run(args: RestoreArgs) -> anyhow::Result<()> {
    let session = args.remote.session();
    if args.cancel {
        session.act(Action::CancelRestore).await?;
        let is_cancelled = describe(&session).await?.step != Step::Done;
        let sentence = if is_cancelled {
            "Cancelled the restore and deleted its topics."
        } else {
            "The restore has ended. Its topics were already complete, and are kept."
        };
        return print_done(
            session.output,
            sentence,
            json!({ "cancelled": is_cancelled }),
        );
    }
    let query = Query::Preview {
        from: args.from.clone(),
        before_adoption: args.before_adoption,
    };
    let discarded = match args.topic {
        Some(_) => None,
        None => preview::show(&session, query).await?,
    };
    if args.adopt && !args.yes {
        confirm("Take the bucket over? The original cluster can then no longer use it.")?;
    }
    let request = Request {
        from: args.from,
        topic: args.topic,
        topic_id: args.topic_id,
        new_name: args.new_name,
        until_ms: args.until,
        download: args.download,
        adopt: args.adopt,
    };
    let options = Options {
        skip_missing: args.skip_missing,
        latest: args.latest,
    };
    let choice = Choice {
        catalog: discarded.and_then(|it| it.catalog),
        consistent: args.consistent,
        before_adoption: args.before_adoption,
    };
    let action = if choice != Choice::default() {
        Action::RestoreChosen(request.clone(), options, choice)
    } else if options == Options::default() {
        Action::Restore(request.clone())
    } else {
        Action::RestoreWith(request.clone(), options)
    };
    session.act(action).await?;
    let mut progress = follow(&session)
        .await
        .inspect_err(|_| print_message("note", CONTINUES))?;
    let problem = progress.problem.clone();
    let cancel_reason = || problem.unwrap_or_else(|| "the restore was cancelled".to_owned());
    if (&progress.request.topic, &progress.request.new_name) != (&request.topic, &request.new_name)
    {
        ensure!(
            request.adopt && progress.has_adopted,
            "a later restore has replaced the report of this one"
        );
        return print_done(
            session.output,
            "Adopted the bucket.",
            json!({ "has_adopted": true }),
        );
    }
    if progress.step == Step::Cancelled {
        bail!(UnsafeChange(cancel_reason()));
    }
    let mut reports = progress.partitions.iter().flat_map(|it| &it.restored);
    if !progress.owns_source && reports.any(|it| it.attached_end_offset > it.start_offset) {
        progress.warnings.push(format!(
            "the attached records depend on the objects in {}, and are lost if its owner deletes them: \
             use --adopt or --download for a permanent restore",
            progress.url
        ));
    }
    let losses = discarded.and_then(|it| preview::warning(&it, options.latest));
    progress.warnings.extend(losses);
    print_report(&session, &progress)?;
    if request.adopt && !progress.owns_source {
        bail!(UnsafeChange(format!(
            "the topics are restored, but the bucket is not adopted: {}",
            cancel_reason()
        )));
    }
    Ok(())
}

async fn describe(session: &Session) -> anyhow::Result<Progress> {
    let progress: Option<Progress> = session.query(None, Query::Restore).await?;
    progress.context("the cluster has no restore")
}

/// Waits until the restore ends. Fails if a problem blocks all progress for the whole timeout.
async fn follow(session: &Session) -> anyhow::Result<Progress> {
    let (bar, mut furthest, mut since) = (progress_bar(), (Step::Waiting, 0), Instant::now());
    let mut note =
        Some("waiting for up to one backup interval, to check that the original has stopped");
    loop {
        let progress = describe(session).await?;
        if let Some(note) = note.take_if(|_| progress.step == Step::Waiting) {
            print_message("note", note);
        }
        let (mut done, mut total, mut reached) = (0, 0, 0);
        for partition in &progress.partitions {
            if let Some(it) = &partition.restored {
                done += i128::from(it.end_offset - it.start_offset);
                total += i128::from(partition.backup_end_offset - it.start_offset);
                reached += i128::from(it.end_offset) + 1;
            }
        }
        bar.set_length(total.max(1) as u64);
        bar.set_position(done as u64);
        bar.set_message(activity(progress.step));
        let problem = progress
            .problem
            .clone()
            .filter(|_| progress.step.is_active());
        let problem = problem.or_else(|| progress.partitions.iter().find_map(problem_of));
        if problem.is_none() || (progress.step, reached) > furthest {
            (furthest, since) = ((progress.step, reached), Instant::now());
        }
        let is_stalled = since.elapsed() >= session.timeout;
        if !progress.step.is_active() && (problem.is_none() || is_stalled) {
            return Ok(progress);
        }
        if (is_stalled || (is_blocked(&progress) && since.elapsed() >= GAPS_WAIT))
            && !progress.options.skip_missing
            && let Some(gaps) = list_gaps(&progress)
        {
            bail!(
                "the backup lacks these records:{gaps}\nRepair the objects, or repeat the command with --skip-missing."
            );
        }
        if let Some(problem) = problem.filter(|_| is_stalled) {
            bail!("the restore is stalled: {problem}");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether every partition is fully copied or blocked by a gap. Always `false` for a point-in-time
/// restore, which the controller cancels in that state.
fn is_blocked(progress: &Progress) -> bool {
    let is_copied = |it: &PartitionProgress| it.restored.as_ref().is_some_and(|it| it.is_copied);
    progress.request.until_ms.is_none()
        && progress
            .partitions
            .iter()
            .all(|it| is_copied(it) || !it.gaps.is_empty())
}

/// Lists the gaps, if any, one per line.
fn list_gaps(progress: &Progress) -> Option<String> {
    let lines = progress.partitions.iter().flat_map(|it| {
        (it.gaps.iter()).map(|gap| format!("\n  {}-{}: {gap}.", it.topic, it.partition))
    });
    Some(lines.collect::<String>()).filter(|it| !it.is_empty())
}

fn problem_of(it: &PartitionProgress) -> Option<String> {
    let problem = match &it.restored {
        Some(restored) => restored.problem.as_deref()?,
        None => "no leader responds",
    };
    Some(format!("{}-{}: {problem}", it.topic, it.partition))
}

fn activity(step: Step) -> &'static str {
    match step {
        Step::Waiting => "checking that the original cluster has stopped",
        Step::Security => "restoring ACLs, users and configs",
        Step::Topics => "creating topics",
        Step::Records => "restoring records",
        Step::Offsets => "restoring group offsets",
        Step::Adoption => "adopting the bucket",
        Step::Done | Step::Cancelled => "finishing",
    }
}

fn print_report(session: &Session, progress: &Progress) -> anyhow::Result<()> {
    if session.output.output == Output::Json {
        return print_json(progress);
    }
    let rows = progress.partitions.iter().map(|it| {
        let mut row = vec![it.topic.clone(), it.partition.to_string()];
        row.extend(
            it.restored
                .as_ref()
                .map_or_else(|| ["?"; 4].map(String::from), cells),
        );
        row.push(match it.gaps.len() {
            0 => time(it.complete_at_ms),
            gaps => count(gaps, "gap"),
        });
        row
    });
    let header = [
        "TOPIC",
        "PARTITION",
        "START",
        "END",
        "ATTACHED",
        "ABORTED TRANSACTIONS",
        "COMPLETE UP TO",
    ];
    print_line(&table(&header, rows).trim_fmt())?;
    let topics = progress
        .partitions
        .iter()
        .filter(|it| it.partition == 0)
        .count();
    let is_adopted = progress.has_adopted && progress.request.topic.is_none();
    let adopted = if is_adopted {
        ", and adopted the bucket"
    } else {
        ""
    };
    print_line(&format!(
        "Restored {} from {}{adopted}.",
        count(topics, "topic"),
        progress.url
    ))?;
    if let Some(gaps) = list_gaps(progress) {
        print_message("warning", &format!("these records are missing:{gaps}"));
    }
    for warning in &progress.warnings {
        print_message("warning", warning);
    }
    Ok(())
}

fn cells(it: &Restored) -> [String; 4] {
    let attached = if it.attached_end_offset > it.start_offset {
        format!("{} to {}", it.start_offset, it.attached_end_offset - 1)
    } else {
        "-".to_owned()
    };
    let aborted = match it
        .aborted_transactions
        .iter()
        .map(|it| it.first_offset)
        .min()
    {
        Some(first) => format!("{}, from offset {first}", it.aborted_transactions.len()),
        None => "0".to_owned(),
    };
    [
        it.start_offset.to_string(),
        it.end_offset.to_string(),
        attached,
        aborted,
    ]
}

fn time(ms: Option<i64>) -> String {
    ms.map_or_else(|| "-".to_owned(), times::utc)
}
