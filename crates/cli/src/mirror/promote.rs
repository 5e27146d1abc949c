//! `drave mirror promote`: starts a promotion and reports its outcome.
//!
//! The cluster completes or refuses a promotion without the client, so the command can be
//! interrupted and repeated.

use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use drave_admin::inspect::mirrors::{Lag, following};
use drave_metadata::mirror_api::{Action, Description, FindingKind, OpenTransaction, TopicStatus};
use drave_metadata::state::mirrors::{Phase, Verdict};
use serde::Serialize;
use serde_json::json;
use tokio::time::Instant;
use uuid::Uuid;

use super::describe;
use super::readiness::{self, NotReady};
use super::session::{MirrorArgs, Selection, Session, listed, names, progress_bar, show_lag};
use crate::confirm::confirm_topics;
use crate::output::{Output, count, print_done, print_json, print_line, print_message, table};
use crate::unsafe_change::UnsafeChange;

/// Extra time for 2 sync passes of the controller and for the partitions to end their imports.
const ARMED_MARGIN_SECONDS: u32 = 15;
const CONTINUES: &str = "the promotion continues in the cluster: repeat the command to follow it";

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
    /// Promote without the source, for disaster recovery: records that were not copied are lost, and
    /// open transactions are aborted
    #[arg(long, group = "mode")]
    now: bool,
    /// Only check that the topics are ready; the source's clients can keep running
    #[arg(long, group = "mode")]
    dry_run: bool,
    /// Promote each topic when its source goes quiet; until then, producers get a retriable error
    #[arg(long, group = "mode")]
    arm: bool,
    /// Cancel --arm for the topics that are not promoted yet
    #[arg(long, group = "mode")]
    disarm: bool,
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
    let session = args.mirror.session();
    let mut before = session.describe().await?;
    // The pattern is evaluated only in the CLI, and can match source topics that are not mirrored.
    let has_left_out = !readiness::left_out(&before, &args.selection).is_empty();
    if args.dry_run || args.arm || (has_left_out && !args.now && !args.disarm) {
        before = readiness::wait(&session, &args.selection)
            .await
            .map_err(|error| {
                if error.is::<NotReady>() {
                    UnsafeChange(error.to_string()).into()
                } else {
                    error
                }
            })?;
    }
    let selected = names(args.selection.of(&before)?);
    if args.dry_run || args.arm || args.disarm {
        return prepare(
            &session,
            &args,
            &before,
            names(undecided(&before, &selected)),
        )
        .await;
    }
    let (lag, warnings) = if args.now {
        // Without the source, only an earlier check can show what is not copied.
        let kinds = [
            FindingKind::Blocked,
            FindingKind::Pending,
            FindingKind::Warning,
        ];
        let found = kinds.map(|kind| readiness::messages(&before, &args.selection, kind));
        let found = Vec::from_iter(found.into_iter().flatten());
        found.iter().for_each(|it| print_message("warning", it));
        (force(&session, &args, &before, &selected).await?, found)
    } else {
        (None, plan(&session, &args, &before, &selected).await?)
    };
    let after = wait_until_writable(&session, &selected).await?;
    report(&session, &args, [&before, &after], lag, &warnings)?;
    let missed = names(following(&after).filter(|it| args.selection.matches(&it.name)));
    ensure!(
        missed.is_empty(),
        "{} appeared during the promotion: repeat the command",
        listed(&missed)
    );
    Ok(())
}

/// Implements `--dry-run`, `--arm` and `--disarm`.
async fn prepare(
    session: &Session,
    args: &PromoteArgs,
    mirror: &Description,
    topics: Vec<String>,
) -> anyhow::Result<()> {
    if !args.dry_run {
        let (topics, quiet_ms) = (topics.clone(), args.arm.then_some(args.quiet_ms));
        session.act(Action::Arm { topics, quiet_ms }).await?;
    }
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
        json!({ "name": session.name, field: topics, "warnings": warnings }),
    )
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

fn among<'a>(mirror: &'a Description, names: &[String]) -> impl Iterator<Item = &'a TopicStatus> {
    mirror.topics.iter().filter(|it| names.contains(&it.name))
}

/// Returns the selected topics that still follow the source.
fn undecided<'a>(mirror: &'a Description, selected: &[String]) -> Vec<&'a TopicStatus> {
    among(mirror, selected)
        .filter(|it| it.phase.follows_source())
        .collect()
}

/// Forces a promotion. Returns the last known lag, or `None` if all topics were already promoted.
async fn force(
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
    if let Some(schemas) = mirror.schemas.as_ref().filter(|it| !it.finished) {
        let note = format!(
            "unless the source's registry responds, the newest records can lack their schemas: {}",
            describe::schemas(schemas)
        );
        print_message("note", &note);
    }
    let topics = names(topics);
    if !args.yes {
        let question = format!(
            "Promote {} without the missing records? This cannot be undone.",
            listed(&topics)
        );
        confirm_topics(&session.cluster, session.timeout, &topics, &question).await?;
    }
    session.act(Action::PromoteNow { topics }).await?;
    Ok(Some(lag))
}

/// Waits for any promotion in progress, then starts a promotion for the remaining topics. Returns
/// the warnings.
async fn plan(
    session: &Session,
    args: &PromoteArgs,
    mirror: &Description,
    selected: &[String],
) -> anyhow::Result<Vec<String>> {
    let (mut topics, mut warnings) = (undecided(mirror, selected), Vec::new());
    let (quiet_ms, timeout_ms) = (args.quiet_ms, args.timeout_ms);
    let limit = Duration::from_millis((quiet_ms + timeout_ms).into()) + session.timeout;
    if let Some(promotion) = &mirror.promotion {
        let draining = names(topics.extract_if(.., |it| it.phase == Phase::Draining));
        if !draining.is_empty() {
            print_message(
                "note",
                "following the promotion that is already in progress",
            );
            warnings = verdict(session, promotion.id, &draining, limit).await?;
        } else if topics.is_empty()
            && let Some(Verdict::Accepted { warnings }) = &promotion.verdict
        {
            // An interrupted command may not have printed the warnings.
            return Ok(warnings.clone());
        }
    }
    if !topics.is_empty() {
        let (id, topics) = (Uuid::new_v4(), names(topics));
        let action = Action::Promote {
            id,
            topics: topics.clone(),
            quiet_ms,
            timeout_ms,
        };
        session.act(action).await?;
        warnings.extend(verdict(session, id, &topics, limit).await?);
    }
    Ok(warnings)
}

/// Returns the warnings of an accepted promotion, and fails for a refused one.
async fn verdict(
    session: &Session,
    id: Uuid,
    topics: &[String],
    limit: Duration,
) -> anyhow::Result<Vec<String>> {
    let (started, bar) = (Instant::now(), progress_bar());
    let verdict_in =
        |mirror: &Description| mirror.promotion.clone().filter(|it| it.id == id)?.verdict;
    let decided = session.poll(|mirror| {
        let left = undecided(mirror, topics);
        show_lag(&bar, Lag::of(left.iter().flat_map(|it| &it.partitions)));
        let is_decided = left.is_empty() || verdict_in(mirror).is_some();
        ensure!(
            is_decided || started.elapsed() < limit,
            "no decision after {} s",
            limit.as_secs()
        );
        Ok(is_decided)
    });
    let mirror = decided
        .await
        .inspect_err(|_| print_message("note", CONTINUES))?;
    match verdict_in(&mirror) {
        Some(Verdict::Accepted { warnings }) => Ok(warnings),
        Some(Verdict::Refused { reason }) => bail!(UnsafeChange(format!(
            "the promotion of {} was refused: {reason}",
            listed(topics)
        ))),
        None => Ok(vec![
            "a later promotion has replaced the report of this one".to_owned(),
        ]),
    }
}

/// Waits until the promoted topics are writable and every leader has reported its status, which
/// lists the aborted transactions.
async fn wait_until_writable(
    session: &Session,
    selected: &[String],
) -> anyhow::Result<Description> {
    let (mut left_min, mut progressed) = (usize::MAX, Instant::now());
    let writable = session.poll(|mirror| {
        ensure!(
            among(mirror, selected).count() == selected.len(),
            "a topic was deleted during the promotion"
        );
        let left = names(
            among(mirror, selected)
                .filter(|it| it.phase != Phase::Promoted || it.partitions.contains(&None)),
        );
        if left.len() < left_min {
            (left_min, progressed) = (left.len(), Instant::now());
        }
        ensure!(
            left.is_empty() || progressed.elapsed() < session.timeout,
            "still waiting for the leaders of {}: see `drave cluster health`",
            listed(&left)
        );
        Ok(left.is_empty())
    });
    writable
        .await
        .inspect_err(|_| print_message("note", CONTINUES))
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
