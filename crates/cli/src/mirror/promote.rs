//! `drave mirror promote`: starts a promotion and reports its outcome.

use std::io::IsTerminal;

use anyhow::ensure;
use clap::Args;
use drave_admin::inspect::mirrors::{Lag, following};
use drave_admin::operate::cutover::operator::{Selector, listed, names};
use drave_admin::operate::cutover::promotion::{self, Mode, Options, Refused, among, undecided};
use drave_admin::operate::cutover::readiness::{self, NotReady};
use drave_api::mirror::{Description, FindingKind, OpenTransaction, TopicStatus};
use drave_metadata::state::mirrors::Phase;
use serde::Serialize;
use serde_json::json;

use super::describe;
use super::session::{MirrorArgs, Selection, Session};
use crate::confirm::confirm_topics;
use crate::output::{Output, count, print_done, print_json, print_line, print_message, table};
use crate::unsafe_change::UnsafeChange;

/// Extra time for 2 sync passes of the controller and for the partitions to end their imports.
const ARMED_MARGIN_SECONDS: u32 = 15;

/// Arguments of `drave mirror promote`.
#[derive(Args)]
pub struct PromoteArgs {
    #[command(flatten)]
    selection: Selection,
    /// How long the source topics must receive no records
    #[arg(long = "quiet-period", default_value = "30", value_name = "SECONDS", value_parser = millis)]
    quiet_ms: u32,
    /// How long to wait for zero lag and for open transactions to end
    #[arg(long = "wait-timeout", default_value = "300", value_name = "SECONDS", value_parser = millis)]
    timeout_ms: u32,
    /// Promote without the source, for disaster recovery: records that were not copied are lost,
    /// open transactions are aborted, and unknown counts are accepted
    #[arg(long, group = "mode")]
    now: bool,
    /// Only check that the topics are ready; the source's clients can keep running
    #[arg(long, group = "mode")]
    dry_run: bool,
    /// Promote each topic when its source goes quiet; until then, producers get a retriable error
    #[arg(long, group = "mode")]
    arm: bool,
    /// Cancel --arm for the topics that are not promoted yet
    #[arg(long, group = "mode", hide_short_help = true)]
    disarm: bool,
    /// Promote even if the repeated or skipped records of a group are unknown
    #[arg(long, conflicts_with_all = ["dry_run", "disarm"])]
    accept_unknown: bool,
    /// Do not ask for confirmation of --now on a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    mirror: MirrorArgs,
}

fn millis(text: &str) -> Result<u32, String> {
    let seconds = crate::units::seconds(text).filter(|it| (0.0..=86_400.0).contains(it));
    let ms = seconds.map(|it| (it * 1000.0) as u32);
    ms.ok_or_else(|| "expected 0 to 86400 seconds".to_owned())
}

#[derive(Serialize)]
struct Aborted<'a> {
    topic: &'a str,
    partition: usize,
    #[serde(flatten)]
    transaction: OpenTransaction,
}

pub(super) async fn run(args: PromoteArgs) -> anyhow::Result<()> {
    promote(args).await.map_err(|error| {
        if error.is::<NotReady>() || error.is::<Refused>() {
            UnsafeChange(error.to_string()).into()
        } else {
            error
        }
    })
}

impl PromoteArgs {
    fn options(&self) -> Options {
        let modes = [
            (self.now, Mode::Now),
            (self.dry_run, Mode::DryRun),
            (self.arm, Mode::Arm),
            (self.disarm, Mode::Disarm),
        ];
        Options {
            mode: modes
                .iter()
                .find(|it| it.0)
                .map_or(Mode::Planned, |it| it.1),
            quiet_ms: self.quiet_ms,
            timeout_ms: self.timeout_ms,
            accept_unknown: self.accept_unknown,
        }
    }
}

async fn promote(args: PromoteArgs) -> anyhow::Result<()> {
    let (session, options) = (args.mirror.session(), args.options());
    let before = promotion::check(&session, &args.selection, &options).await?;
    let selected = names(args.selection.of(&before)?);
    let (lag, mut warnings) = if args.now {
        // Without the source, only an earlier check can show what is not copied.
        let kinds = [
            FindingKind::Blocked,
            FindingKind::Pending,
            FindingKind::Warning,
        ];
        let found = kinds.map(|kind| readiness::messages(&before, &args.selection, kind));
        let found = Vec::from_iter(found.into_iter().flatten());
        found.iter().for_each(|it| print_message("warning", it));
        (confirm(&session, &args, &before, &selected).await?, found)
    } else {
        (None, Vec::new())
    };
    let promoted = promotion::execute(&session, &options, &before, &selected).await?;
    session.bar.finish_and_clear();
    let Some((after, decided)) = promoted else {
        return report_prepared(
            &session,
            &args,
            &before,
            names(undecided(&before, &selected)),
        );
    };
    warnings.extend(decided);
    report(&session, &args, [&before, &after], lag, &warnings)?;
    let missed = names(following(&after).filter(|it| args.selection.matches(&it.name)));
    ensure!(
        missed.is_empty(),
        "{} appeared during the promotion: repeat the command",
        listed(&missed)
    );
    Ok(())
}

/// Prints the result of `--dry-run`, `--arm` and `--disarm`.
fn report_prepared(
    session: &Session,
    args: &PromoteArgs,
    mirror: &Description,
    topics: Vec<String>,
) -> anyhow::Result<()> {
    let warnings = readiness::messages(mirror, &args.selection, FindingKind::Warning);
    warnings.iter().for_each(|it| print_message("warning", it));
    let (list, seconds) = (listed(&topics), args.quiet_ms.div_ceil(1_000));
    let (field, sentence) = if topics.is_empty() {
        ("ready", "The topics are already promoted.".to_owned())
    } else if args.dry_run {
        (
            "ready",
            format!("Ready for a promotion: {list}. Nothing was changed."),
        )
    } else if args.arm {
        (
            "armed",
            format!(
                "Armed {list}. Each is promoted after {seconds} s without writes in the source.\n\
             A producer's delivery.timeout.ms must cover the redeploy of all producers of its \
             topic, plus {} s.",
                seconds + ARMED_MARGIN_SECONDS
            ),
        )
    } else {
        ("disarmed", format!("Disarmed {list}."))
    };
    print_done(
        session.output,
        &sentence,
        json!({
            "name": session.name,
            field: topics,
            "warnings": warnings,
            "account": mirror.account,
        }),
    )?;
    describe::print_account(session.output, mirror)
}

fn report(
    session: &Session,
    args: &PromoteArgs,
    [before, after]: [&Description; 2],
    lag: Option<Lag>,
    warnings: &[String],
) -> anyhow::Result<()> {
    let selected = names(args.selection.of(before)?);
    let (old, new): (Vec<_>, Vec<_>) =
        among(before, &selected).partition(|it| it.phase == Phase::Promoted);
    let (old, new, remaining) = (names(old), names(new), names(following(after)));
    let aborted = aborted(among(after, &selected));
    if session.output.output == Output::Json {
        return print_json(&json!({
            "name": session.name,
            "promoted": new,
            "already_promoted": old,
            "still_mirrored": remaining,
            "last_known_lag": lag,
            "aborted_transactions": aborted,
            "warnings": warnings,
            "problems": after.problems,
            "account": after.account,
        }));
    }
    for (label, topics) in [
        ("Promoted and writable", new),
        ("Already promoted", old),
        ("Still mirrored and read-only", remaining),
    ] {
        if !topics.is_empty() {
            print_line(&format!("{label}: {}.", listed(&topics)))?;
        }
    }
    if args.now || !aborted.is_empty() {
        print_aborted(&aborted)?;
    }
    describe::print_account(session.output, after)?;
    let problems = after.problems.iter().map(ToString::to_string);
    // `--now` has printed its warnings before the confirmation.
    for warning in warnings
        .iter()
        .filter(|_| !args.now)
        .cloned()
        .chain(problems.filter(|it| !warnings.contains(it)))
    {
        print_message("warning", &warning);
    }
    Ok(())
}

/// Confirms `--now`. Returns the last known lag, or `None` if all topics were already promoted.
async fn confirm(
    session: &Session,
    args: &PromoteArgs,
    mirror: &Description,
    selected: &[String],
) -> anyhow::Result<Option<Lag>> {
    let topics = undecided(mirror, selected);
    if topics.is_empty() {
        return Ok(None);
    }
    let partitions = || topics.iter().flat_map(|it| &it.partitions);
    let lag = Lag::of(partitions());
    let (known, unknown): (Vec<_>, Vec<_>) =
        partitions().partition(|it| Lag::of([*it]).lag_records.is_some());
    let shown = if known.is_empty() || unknown.is_empty() {
        lag.to_string()
    } else {
        format!(
            "{}, and unknown in {}",
            Lag::of(known),
            count(unknown.len(), "partition")
        )
    };
    let text = format!("Last known lag: {shown}. The source may have received more records since.");
    match session.output.output {
        Output::Table => print_line(&text)?,
        Output::Json => print_message("note", &text),
    }
    print_message(
        "note",
        "a promotion starts retention, which deletes the records that have already expired",
    );
    print_message(
        "note",
        "groups and source connectors can skip the input for lost records: rewind them",
    );
    if let Some(schemas) = mirror.schemas.as_ref().filter(|it| !it.finished) {
        let note = format!(
            "unless the source's registry responds, the newest records can lack their schemas: {}",
            describe::schemas(schemas)
        );
        print_message("note", &note);
    }
    let topics = names(topics);
    if !args.yes && std::io::stdin().is_terminal() {
        describe::print_account(session.output, mirror)?;
        let question = format!(
            "Promote {} without the missing records? This cannot be undone.",
            listed(&topics)
        );
        confirm_topics(&session.cluster, session.timeout, &topics, &question).await?;
    }
    Ok(Some(lag))
}

fn aborted<'a>(topics: impl Iterator<Item = &'a TopicStatus>) -> Vec<Aborted<'a>> {
    let mut aborted = Vec::new();
    for topic in topics {
        for (partition, status) in topic.partitions.iter().enumerate() {
            let ended = status.iter().filter(|it| it.import_ended);
            aborted.extend(ended.flat_map(|it| &it.transactions).map(|it| Aborted {
                topic: &topic.name,
                partition,
                transaction: *it,
            }));
        }
    }
    aborted
}

fn print_aborted(aborted: &[Aborted]) -> anyhow::Result<()> {
    if aborted.is_empty() {
        return print_line("No transactions were aborted.");
    }
    let rows = aborted.iter().map(|it| {
        vec![
            it.topic.to_owned(),
            it.partition.to_string(),
            it.transaction.producer_id.to_string(),
            it.transaction.first_offset.to_string(),
        ]
    });
    let rows = table(
        &["TOPIC", "PARTITION", "SOURCE PRODUCER ID", "FIRST OFFSET"],
        rows,
    )
    .trim_fmt();
    print_line(&format!(
        "Aborted {}:\n{rows}",
        count(aborted.len(), "open transaction")
    ))
}
