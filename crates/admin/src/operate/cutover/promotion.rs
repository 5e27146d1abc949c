//! Starts a promotion and follows it. The cluster completes or refuses a promotion without the
//! client, so each step can be interrupted and repeated.

use std::time::Duration;

use anyhow::{bail, ensure};
use drave_api::mirror::{Action, Description, TopicStatus};
use drave_metadata::state::mirrors::{Phase, Verdict};
use tokio::time::Instant;
use uuid::Uuid;

use super::operator::{Operator, Selector, listed, names, poll};
use super::readiness;
use crate::inspect::mirrors::Lag;

const CONTINUES: &str = "the promotion continues in the cluster: repeat the command to follow it";

/// A promotion was refused, and nothing was changed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refused(pub String);

/// The ways to run `drave mirror promote`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Promotes all selected topics or none, after their source has been quiet.
    Planned,
    /// Promotes without the source, and therefore accepts unknown counts.
    Now,
    /// Only runs the checks.
    DryRun,
    /// Lets the cluster promote each topic when its source goes quiet.
    Arm,
    /// Undoes `Arm`.
    Disarm,
}

/// The operator's choices.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The kind of promotion.
    pub mode: Mode,
    /// How long the source topics must receive no records.
    pub quiet_ms: u32,
    /// How long a planned promotion waits for zero lag and for open transactions.
    pub timeout_ms: u32,
    /// Whether groups may have unknown counts in the selected topics.
    pub accept_unknown: bool,
}

/// Stores the acceptance of unknown counts, and runs the checks before a promotion. Returns the
/// description to pass to [`execute`].
pub async fn check(
    operator: &impl Operator,
    selection: &impl Selector,
    args: &Options,
) -> anyhow::Result<Description> {
    let mirror = operator.describe().await?;
    if args.accept_unknown && args.mode != Mode::Now {
        let topics = names(undecided(&mirror, &names(selection.of(&mirror)?)));
        operator.act(Action::AcceptUnknown { topics }).await?;
    }
    let waits = match args.mode {
        Mode::Now | Mode::Disarm => false,
        Mode::DryRun | Mode::Arm => true,
        // The cluster does not see the selection, which can match topics that are not mirrored.
        Mode::Planned => !readiness::left_out(&mirror, selection).is_empty(),
    };
    if !waits {
        return Ok(mirror);
    }
    readiness::wait(operator, selection).await
}

/// Changes the `selected` topics. After a promotion, returns the description in which they are
/// writable, and the cluster's warnings.
pub async fn execute(
    operator: &impl Operator,
    args: &Options,
    mirror: &Description,
    selected: &[String],
) -> anyhow::Result<Option<(Description, Vec<String>)>> {
    let (topics, mut warnings) = (names(undecided(mirror, selected)), Vec::new());
    match args.mode {
        Mode::DryRun => return Ok(None),
        Mode::Arm | Mode::Disarm => {
            let quiet_ms = (args.mode == Mode::Arm).then_some(args.quiet_ms);
            operator.act(Action::Arm { topics, quiet_ms }).await?;
            return Ok(None);
        }
        Mode::Now if topics.is_empty() => {}
        Mode::Now => operator.act(Action::PromoteNow { topics }).await?,
        Mode::Planned => warnings = plan(operator, args, mirror, selected).await?,
    }
    let after = wait_until_writable(operator, selected).await?;
    Ok(Some((after, warnings)))
}

/// Returns the mirror's topics with these names.
pub fn among<'a>(
    mirror: &'a Description,
    names: &[String],
) -> impl Iterator<Item = &'a TopicStatus> {
    mirror.topics.iter().filter(|it| names.contains(&it.name))
}

/// Returns the selected topics that still follow the source.
pub fn undecided<'a>(mirror: &'a Description, selected: &[String]) -> Vec<&'a TopicStatus> {
    among(mirror, selected)
        .filter(|it| it.phase.follows_source())
        .collect()
}

/// Waits for any promotion in progress, then starts a promotion for the remaining topics. Returns
/// the warnings.
async fn plan(
    operator: &impl Operator,
    args: &Options,
    mirror: &Description,
    selected: &[String],
) -> anyhow::Result<Vec<String>> {
    let (mut topics, mut warnings) = (undecided(mirror, selected), Vec::new());
    let (quiet_ms, timeout_ms) = (args.quiet_ms, args.timeout_ms);
    let limit = Duration::from_millis((quiet_ms + timeout_ms).into()) + operator.timeout();
    if let Some(promotion) = &mirror.promotion {
        let draining = names(topics.extract_if(.., |it| it.phase == Phase::Draining));
        if !draining.is_empty() {
            operator.note("following the promotion that is already in progress");
            warnings = verdict(operator, promotion.id, &draining, limit).await?;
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
        operator.act(action).await?;
        warnings.extend(verdict(operator, id, &topics, limit).await?);
    }
    Ok(warnings)
}

/// Returns the warnings of an accepted promotion, and fails for a refused one.
async fn verdict(
    operator: &impl Operator,
    id: Uuid,
    topics: &[String],
    limit: Duration,
) -> anyhow::Result<Vec<String>> {
    let started = Instant::now();
    let verdict_in =
        |mirror: &Description| mirror.promotion.clone().filter(|it| it.id == id)?.verdict;
    let decided = poll(operator, |mirror| {
        let left = undecided(mirror, topics);
        operator.show_lag(Lag::of(left.iter().flat_map(|it| &it.partitions)));
        let is_decided = left.is_empty() || verdict_in(mirror).is_some();
        ensure!(
            is_decided || started.elapsed() < limit,
            "no decision after {} s",
            limit.as_secs()
        );
        Ok(is_decided)
    });
    let mirror = decided.await.inspect_err(|_| operator.note(CONTINUES))?;
    match verdict_in(&mirror) {
        Some(Verdict::Accepted { warnings }) => Ok(warnings),
        Some(Verdict::Refused { reason }) => bail!(Refused(format!(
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
    operator: &impl Operator,
    selected: &[String],
) -> anyhow::Result<Description> {
    let (mut left_min, mut progressed) = (usize::MAX, Instant::now());
    let writable = poll(operator, |mirror| {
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
            left.is_empty() || progressed.elapsed() < operator.timeout(),
            "still waiting for the leaders of {}: see `drave cluster health`",
            listed(&left)
        );
        Ok(left.is_empty())
    });
    writable.await.inspect_err(|_| operator.note(CONTINUES))
}
