//! `drave remote restore` and `drave remote list`.

use anyhow::{Context, bail};
use clap::Args;
use drave_admin::inspect::times;
use drave_admin::operate::restore::{Command, Event, Terminal, list_gaps};
use drave_api::Question;
use drave_api::remote::Action;
use drave_api::restore::{
    Choice, DescribeRestore, Discarded, ListBackup, Options, Progress, Request, Restored, Step,
};
use indicatif::{HumanBytes, ProgressBar};
use kafka_protocol::ResponseError;
use serde_json::json;

use super::preview;
use super::session::{RemoteArgs, Session};
use crate::account;
use crate::confirm::confirm;
use crate::explained::client_error;
use crate::mirror::session::progress_bar;
use crate::output::{Output, count, print_done, print_json, print_line, print_message, table};
use crate::unsafe_change::UnsafeChange;

const WAITING: &str =
    "waiting for up to one backup interval, to check that the original has stopped";
const HOLD: &str = "Retention keeps the restored records for 24 hours, and those that a group has \
                    not read for the topic's retention.ms: see `drave topic holds`.";
const CONTINUES: &str = "the restore continues in the cluster: repeat the command to follow it, or \
                         run `drave remote restore --cancel`";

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
        allow_hyphen_values = true,
        hide_short_help = true
    )]
    topic_id: Option<String>,
    /// Restore the topic under this name
    #[arg(long = "as", value_name = "NEW", requires = "topic")]
    new_name: Option<String>,
    /// End each partition before its first batch with a later timestamp, such as
    /// 2026-12-17T18:00:00Z
    #[arg(long, value_name = "TIME", requires = "topic", value_parser = times::time)]
    until: Option<i64>,
    /// Also copy the old records of tiered topics from the cluster's own or adopted bucket; records
    /// of another cluster's bucket are always copied
    #[arg(long)]
    download: bool,
    /// Restore all other records if some are missing, and list the gaps
    #[arg(long)]
    skip_missing: bool,
    /// Restore even if some lost records cannot be counted; implied by --latest and --skip-missing
    #[arg(long, conflicts_with = "cancel")]
    accept_unknown: bool,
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
    #[arg(long, conflicts_with_all = ["topic", "adopt"], hide_short_help = true)]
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
    let backup = session.query(None, ListBackup { from: args.from }).await?;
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
        let progress = session.query(None, DescribeRestore).await?;
        let is_cancelled = progress.context("the cluster has no restore")?.step != Step::Done;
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
        catalog: None,
        accept_unknown: args.accept_unknown,
        consistent: args.consistent,
        before_adoption: args.before_adoption,
    };
    let command = Command {
        request,
        options,
        choice,
        timeout: session.timeout,
    };
    let mut screen = Screen {
        session: &session,
        confirms: args.adopt && !args.yes,
        preview: None,
        bar: None,
        last_note: "",
    };
    let outcome = command.run(&mut screen).await;
    let has_begun = screen.bar.take().is_some();
    let report = match outcome {
        Ok(report) => report,
        Err(error) => {
            if has_begun {
                print_message("note", CONTINUES);
            } else if let Some(it) = screen.preview.filter(|_| error.is::<UnsafeChange>()) {
                preview::print_accounts(session.output, &it)?;
            }
            return Err(error);
        }
    };
    let dependency = report.progress.as_ref().and_then(dependency_on_source);
    if let Some(progress) = report.progress {
        print_report(&session, progress, report.was_finished)?;
    } else if report.refusal.is_none() {
        print_done(
            session.output,
            "Adopted the bucket.",
            json!({ "has_adopted": true }),
        )?;
    }
    if let Some(refusal) = report.refusal.or(dependency) {
        bail!(UnsafeChange(refusal));
    }
    Ok(())
}

/// Describes the restored records that exist only in another cluster's bucket. No new restore
/// attaches such records, but the cluster's stored restore may have.
fn dependency_on_source(progress: &Progress) -> Option<String> {
    let mut restored = progress.partitions.iter().flat_map(|it| &it.restored);
    let has_attached = restored.any(|it| it.attached_end_offset > it.start_offset);
    (has_attached && !progress.owns_source).then(|| {
        format!(
            "the attached records are only in {}, and are lost if its owner deletes them: add \
             --adopt, or restore again into a new cluster or with --topic and --as",
            progress.url
        )
    })
}

/// What a running command has shown.
struct Screen<'a> {
    session: &'a Session,
    confirms: bool,
    preview: Option<Discarded>,
    /// Exists once the restore has begun.
    bar: Option<ProgressBar>,
    last_note: &'static str,
}

impl Screen<'_> {
    fn note(&mut self, text: &'static str) {
        if std::mem::replace(&mut self.last_note, text) != text {
            print_message("note", text);
        }
    }
}

impl Terminal for Screen<'_> {
    async fn query<Q: Question + Clone>(&mut self, question: Q) -> anyhow::Result<Q::Answer> {
        self.session.query(None, question).await.map_err(|error| {
            let code = client_error(&error).and_then(|it| it.code());
            if code == Some(ResponseError::PolicyViolation.code()) {
                UnsafeChange(error.to_string()).into()
            } else {
                error
            }
        })
    }

    async fn act(&mut self, action: Action) -> anyhow::Result<()> {
        self.session.act(action).await.map(drop)
    }

    fn show(&mut self, event: Event<'_>) -> anyhow::Result<()> {
        match event {
            Event::Counting => self.note("reading the records after the consistent point"),
            Event::Beginning(discarded) => {
                self.preview = discarded.cloned();
                discarded.into_iter().for_each(preview::print_totals);
                if self.confirms {
                    confirm(
                        "Take the bucket over? The original cluster can then no longer use it.",
                    )?;
                }
            }
            Event::Begun => self.bar = Some(progress_bar()),
            Event::Progress(progress) => {
                if progress.step == Step::Waiting {
                    self.note(WAITING);
                }
                self.bar.iter().for_each(|bar| update(bar, progress));
            }
        }
        Ok(())
    }
}

fn update(bar: &ProgressBar, progress: &Progress) {
    let (mut done, mut total) = (0, 0);
    for partition in &progress.partitions {
        if let Some(it) = &partition.restored {
            done += i128::from(it.end_offset - it.start_offset);
            total += i128::from(partition.backup_end_offset - it.start_offset);
        }
    }
    bar.set_length(total.max(1) as u64);
    bar.set_position(done as u64);
    bar.set_message(activity(progress.step));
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

fn print_report(session: &Session, progress: Progress, was_finished: bool) -> anyhow::Result<()> {
    if session.output.output == Output::Json {
        return print_json(&progress);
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
    if let Some(it) = &progress.account {
        print_line(&format!(
            "\nCompared with the backup:\n{}\n",
            account::format(it)
        ))?;
    }
    let topics = progress
        .partitions
        .iter()
        .filter(|it| it.partition == 0)
        .count();
    let is_adopted = progress.has_adopted && progress.request.topic.is_none();
    let (verb, adopted) = if was_finished {
        ("An earlier command has restored", ". The bucket is adopted")
    } else {
        ("Restored", ", and adopted the bucket")
    };
    let (topics, adopted) = (
        count(topics, "topic"),
        if is_adopted { adopted } else { "" },
    );
    print_line(&format!("{verb} {topics} from {}{adopted}.", progress.url))?;
    // A restore that was stored without an account has no hold either.
    if progress.account.is_some() && !was_finished {
        print_line(HOLD)?;
    }
    if let Some(gaps) = list_gaps(&progress) {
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
