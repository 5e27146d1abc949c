//! Describes the run of one target in a few lines for a terminal: what was written, which faults
//! were injected, what was lost, and for how long writes paused.

use drave_bench::checker::{Event, Finding, FindingKind, Verdict};
use drave_bench::units;

use super::table::plain;
use super::{ScenarioReport, TargetReport, summary};

/// Up to this many faults are named instead of counted.
const FAULTS_NAMED_MAX: usize = 3;
/// Longer samples and events are cut. The page has them in full.
const CHARACTERS_MAX: usize = 300;

/// Returns no line if no history of the target was checked, as after an early interruption.
pub fn outline(target: &TargetReport) -> Vec<String> {
    let is_checked = |it: &&ScenarioReport| it.was_run() && it.verdict != Verdict::default();
    let runs = Vec::from_iter(target.scenarios.iter().filter(is_checked));
    if runs.is_empty() {
        return Vec::new();
    }
    let mut lines = vec![
        target.name.clone(),
        format!("  written  {}", written(&runs)),
        format!("  faults   {}", faults(&runs)),
        format!("  lost     {}", lost(&runs)),
        format!("  paused   {}", paused(&runs)),
    ];
    for run in runs {
        for finding in &run.verdict.violations {
            lines.extend(violation(run, finding));
        }
    }
    lines.iter().map(|line| plain(line)).collect()
}

fn sum(runs: &[&ScenarioReport], count: fn(&ScenarioReport) -> u64) -> u64 {
    runs.iter().map(|it| count(it)).fold(0, u64::saturating_add)
}

fn written(runs: &[&ScenarioReport]) -> String {
    let acknowledged = sum(runs, |it| it.verdict.counts.acknowledged);
    let mut text = units::counted(acknowledged, "acknowledged record");
    let failed = sum(runs, |it| it.verdict.counts.given_up);
    if failed > 0 {
        let failed = units::counted(failed, "send");
        text += &format!("; {failed} failed (the benchmark also crashes its own clients)");
    }
    text
}

fn faults(runs: &[&ScenarioReport]) -> String {
    let faults = runs.iter().flat_map(|it| &it.faults);
    let names = Vec::from_iter(faults.map(|it| it.name.as_str()));
    match names.len() {
        0 => "none".to_owned(),
        1..=FAULTS_NAMED_MAX => names.join("; "),
        count => format!("{count}, which the report lists"),
    }
}

/// A record can also be missing because its partition is unreadable, or because of `acks=1`.
fn lost(runs: &[&ScenarioReport]) -> String {
    let lost = sum(runs, |run| {
        let mut violations = run.verdict.violations.iter();
        let lost = violations.find(|it| it.kind == FindingKind::AcknowledgedAndLost);
        lost.map_or(0, |it| it.count)
    });
    let missing = sum(runs, |it| it.verdict.counts.absent_unexplained);
    match (lost, missing) {
        (0, 0) => "no acknowledged record".to_owned(),
        (0, _) => format!(
            "{} could not be read back",
            units::counted(missing, "record")
        ),
        _ => units::counted(lost, "acknowledged record"),
    }
}

fn paused(runs: &[&ScenarioReport]) -> String {
    let gaps = runs.iter().filter_map(|it| it.availability.longest_gap());
    match gaps.map(|(_, gap)| gap).max_by_key(|gap| gap.length_us()) {
        Some(gap) => format!(
            "{}, the longest time in which a partition took no writes",
            summary::length(gap)
        ),
        None => "unknown".to_owned(),
    }
}

/// The first occurrence of a violation, with its proof.
fn violation(run: &ScenarioReport, finding: &Finding) -> Vec<String> {
    let count = units::count(finding.count);
    let mut lines = vec![
        String::new(),
        format!("  {}: {count} {}", run.name, finding.kind.label()),
    ];
    match run.verdict.proof(finding.kind, 0) {
        Some(proof) => lines.extend(proof.events.iter().map(event)),
        None => {
            let sample = finding.samples.first();
            lines.extend(sample.map(|it| format!("    {}", units::cut(it, CHARACTERS_MAX))));
        }
    }
    lines
}

fn event(event: &Event) -> String {
    let time = summary::event_time(event);
    let text = units::cut(&event.text, CHARACTERS_MAX);
    let broker = event.broker.map(|id| format!(" (broker {id})"));
    format!("    {time:>10}  {text}{}", broker.unwrap_or_default())
}
