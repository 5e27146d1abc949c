//! Waits until the controller reports a mirror as ready, while the source may still receive writes.
//!
//! The partitions of a busy source never have zero lag and no open transaction at the same instant.
//! Each partition must therefore reach a recent end offset, and each open transaction must end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{bail, ensure};
use drave_api::mirror::{Description, Finding, FindingKind};
use drave_primitives::CollectTree;
use tokio::time::Instant;

use super::operator::{Operator, Selector, poll};
use crate::inspect::mirrors::{State, Summary, faults, following, late_writes};

/// Maximum number of blocking findings that an error lists.
const SHOWN_MAX: usize = 5;

/// The controller has reported a finding that blocks a promotion.
#[derive(Debug, thiserror::Error)]
#[error("mirror {0} is not ready: {1}")]
pub struct NotReady(String, String);

/// Whether an event that occurred `ms_ago` milliseconds ago is later than `time`.
pub fn is_after(ms_ago: Option<u64>, time: Instant) -> bool {
    ms_ago.is_some_and(|ms| Duration::from_millis(ms) <= time.elapsed())
}

/// Returns the messages of the findings of this kind that concern the selected topics.
pub fn messages(
    mirror: &Description,
    selection: &impl Selector,
    kind: FindingKind,
) -> BTreeSet<String> {
    let found = mirror
        .readiness
        .findings
        .iter()
        .filter(|it| it.kind == kind && it.applies_to(|it| selection.matches(it)));
    found.map(|it| it.message.clone()).collect_tree()
}

/// Returns the blocking findings for selected source topics that are not mirrored.
pub fn left_out<'a>(mirror: &'a Description, selection: &impl Selector) -> Vec<&'a Finding> {
    let is_left_out =
        |topic: &str| selection.matches(topic) && mirror.topics.iter().all(|it| it.name != topic);
    mirror
        .readiness
        .findings
        .iter()
        .filter(|it| {
            it.kind != FindingKind::Warning && it.topic.as_deref().is_some_and(is_left_out)
        })
        .collect()
}

/// Whether the controller has checked the mirror after `time`.
pub fn is_checked_after(mirror: &Description, time: Instant) -> bool {
    is_after(mirror.readiness.checked_ms_ago, time)
}

fn not_ready(mirror: &Description, reasons: impl IntoIterator<Item = String>) -> NotReady {
    NotReady(
        mirror.name.clone(),
        Vec::from_iter(reasons.into_iter().take(SHOWN_MAX)).join("; "),
    )
}

/// Fails if the promotion is blocked by a problem that waiting cannot resolve.
fn check(mirror: &Description, selection: &impl Selector, started: Instant) -> anyhow::Result<()> {
    let name = &mirror.name;
    ensure!(
        Summary::of(mirror).state != State::Paused,
        "mirror {name} is paused: run `drave mirror resume {name}`"
    );
    let mut reasons = BTreeSet::new();
    if Summary::of(mirror).state == State::Promoted {
        if mirror.paused || is_checked_after(mirror, started) {
            reasons.extend(late_writes(mirror).map(ToString::to_string));
        }
    } else if is_checked_after(mirror, started) {
        reasons = messages(mirror, selection, FindingKind::Blocked);
    }
    ensure!(reasons.is_empty(), not_ready(mirror, reasons));
    Ok(())
}

/// Returns the description that shows the selected topics as ready, or fails with [`NotReady`].
pub async fn wait(
    operator: &impl Operator,
    selection: &impl Selector,
) -> anyhow::Result<Description> {
    let started = Instant::now();
    catch_up(operator, selection, started).await?;
    let (caught_up, mut awaited) = (Instant::now(), None);
    let mut deadline = caught_up + operator.timeout();
    let ready = poll(operator, |mirror| {
        check(mirror, selection, started)?;
        let mut reasons = BTreeSet::from(["the controller has not finished its check".to_owned()]);
        if is_checked_after(mirror, caught_up) {
            reasons = messages(mirror, selection, FindingKind::Pending);
        }
        if reasons.is_empty() {
            let open = messages(mirror, selection, FindingKind::Transaction);
            let awaited = awaited.get_or_insert_with(|| {
                deadline = Instant::now() + operator.timeout();
                open.clone()
            });
            reasons = &*awaited & &open;
        }
        // Group offsets of promoted topics are still copied, unless the mirror is paused.
        let is_ready =
            reasons.is_empty() || (Summary::of(mirror).state == State::Promoted && mirror.paused);
        ensure!(
            is_ready || Instant::now() < deadline,
            not_ready(mirror, reasons)
        );
        Ok(is_ready)
    });
    ready.await
}

/// Waits until every partition has reached its source's end offset from the previous poll.
async fn catch_up(
    operator: &impl Operator,
    selection: &impl Selector,
    started: Instant,
) -> anyhow::Result<()> {
    let mut targets = BTreeMap::new();
    let (mut copied_max, mut progressed) = (0, started);
    let caught_up = poll(operator, |mirror| {
        check(mirror, selection, started)?;
        let (summary, faults) = (Summary::of(mirror), faults(mirror));
        operator.show_lag(summary.lag);
        let mut is_done =
            is_checked_after(mirror, started) && (faults.is_empty() || !mirror.topics.is_empty());
        let mut copied = 0;
        for topic in following(mirror).filter(|it| selection.matches(&it.name)) {
            for (index, status) in topic.partitions.iter().enumerate() {
                let status = status.clone().unwrap_or_default();
                let is_current =
                    status.problem.is_none() && is_after(status.contact_ms_ago, started);
                let target = status.source_end_offset.filter(|_| is_current);
                let previous = targets
                    .insert((topic.name.clone(), index), target)
                    .flatten();
                is_done &= previous.is_some_and(|end| status.end_offset >= end);
                copied += i128::from(status.end_offset);
            }
        }
        if copied > copied_max {
            (copied_max, progressed) = (copied, Instant::now());
        }
        if !is_done && progressed.elapsed() >= operator.timeout() {
            let why = faults
                .first()
                .map_or(format!("the lag is {}", summary.lag), ToString::to_string);
            let seconds = operator.timeout().as_secs_f64();
            bail!(not_ready(
                mirror,
                [format!("it has made no progress for {seconds} s: {why}")]
            ));
        }
        Ok(is_done || summary.state == State::Promoted)
    });
    caught_up.await.map(drop)
}
