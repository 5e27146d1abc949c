//! Summarizes results: a word for each scenario, a sentence for each target.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use super::{Report, ScenarioReport, TargetReport};
use drave_bench::availability::{Gap, Spread};
use drave_bench::checker::{Event, FindingKind};
use drave_bench::units;

/// The verdict on a run. The values are exit statuses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunResult {
    /// Every planned scenario ran, and all guarantees held.
    Passed = 0,
    /// At least one guarantee was violated.
    Violated = 1,
    /// No violation was found, but the run did not test what it should.
    #[default]
    Inconclusive = 3,
}

impl RunResult {
    /// The verdict in text.
    pub fn word(self) -> &'static str {
        match self {
            RunResult::Passed => "passed",
            RunResult::Violated => "violated",
            RunResult::Inconclusive => "inconclusive",
        }
    }
}

/// Result of a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScenarioResult {
    /// All guarantees held.
    Held,
    /// At least one guarantee was violated.
    Violated,
    /// No guarantee was violated, but the scenario was aborted.
    BrokenOff,
    /// No record was acknowledged, or the history has a [`drave_bench::history::Doubt`].
    Unproven,
    /// The cluster could not be started.
    NotStarted,
    /// The scenario was not run.
    Skipped,
}

impl ScenarioReport {
    /// Result of the scenario.
    pub fn result(&self) -> ScenarioResult {
        if self.skipped.is_some() {
            ScenarioResult::Skipped
        } else if self.not_started.is_some() {
            ScenarioResult::NotStarted
        } else if !self.verdict.is_clean() {
            ScenarioResult::Violated
        } else if self.broken_off.is_some() {
            ScenarioResult::BrokenOff
        } else if self.doubt().is_some() {
            ScenarioResult::Unproven
        } else {
            ScenarioResult::Held
        }
    }

    /// Why the absence of violations proves too little.
    pub fn doubt(&self) -> Option<String> {
        match &self.verdict.inconclusive[..] {
            [] if self.verdict.counts.acknowledged > 0 => None,
            [] => Some("no records were acknowledged".to_owned()),
            reasons => Some(reasons.join("; ")),
        }
    }

    /// Whether the scenario ran: it was not skipped, and its cluster started.
    pub(super) fn was_run(&self) -> bool {
        !matches!(
            self.result(),
            ScenarioResult::Skipped | ScenarioResult::NotStarted
        )
    }

    /// Number of violations of all kinds.
    pub fn violations(&self) -> u64 {
        let findings = self.verdict.violations.iter();
        findings.fold(0, |sum, finding| sum.saturating_add(finding.count))
    }

    /// Outages of the interrupted partitions whose leader was a victim, over all faults. `None`:
    /// there was no such outage.
    pub fn failover(&self) -> Option<Spread> {
        Spread::of(self.outages())
    }

    /// Duration of each outage, for each fault and each partition that failed over.
    fn outages(&self) -> impl Iterator<Item = u64> {
        let impacts = self.availability.faults.iter().enumerate();
        let impacts = impacts.flat_map(|(number, impact)| {
            let (fault, partitions) = (self.faults.get(number), impact.partitions.iter());
            partitions.filter(move |it| fault.is_none_or(|fault| fault.hit_leader_of(it.partition)))
        });
        let interrupted = impacts.filter(|impact| impact.interrupted);
        interrupted.map(|impact| impact.outage_us)
    }

    /// Whether an outage was still in progress when the producers stopped.
    fn stayed_out(&self) -> bool {
        let faults = self.availability.faults.iter();
        let mut impacts = faults.flat_map(|fault| &fault.partitions);
        impacts.any(|impact| impact.interrupted && !impact.gap.recovered)
    }
}

impl Report {
    /// The verdict on the scenarios of this report. `is_complete`: no planned scenario is missing.
    pub fn conclude(&self, is_complete: bool) -> RunResult {
        let mut scenarios = self.targets.iter().flat_map(|target| &target.scenarios);
        if scenarios.any(|it| it.result() == ScenarioResult::Violated) {
            RunResult::Violated
        } else if is_complete && self.holds() {
            RunResult::Passed
        } else {
            RunResult::Inconclusive
        }
    }

    /// Whether at least one scenario was run and all guarantees held.
    pub fn holds(&self) -> bool {
        let scenarios = self.targets.iter().flat_map(|target| &target.scenarios);
        let mut run = scenarios
            .map(ScenarioReport::result)
            .filter(|result| *result != ScenarioResult::Skipped)
            .peekable();
        run.peek().is_some() && run.all(|result| result == ScenarioResult::Held)
    }
}

/// The results of one scenario on all targets.
pub(super) struct Row<'a> {
    /// Name of the scenario.
    pub(super) name: &'a str,
    /// One result for each target; `None` if the target did not run the scenario.
    pub(super) runs: Vec<Option<&'a ScenarioReport>>,
}

/// Returns a row for each scenario, in order of first appearance. If a target ran several scenarios
/// with the same name, each gets its own row.
pub(super) fn rows(report: &Report) -> Vec<Row<'_>> {
    let mut rows: Vec<Row<'_>> = Vec::new();
    let mut places = HashMap::new();
    for (column, target) in report.targets.iter().enumerate() {
        let mut seen: HashMap<&str, u32> = HashMap::new();
        for scenario in &target.scenarios {
            let nth = seen.entry(&scenario.name).or_default();
            *nth += 1;
            let place = *places.entry((&scenario.name, *nth)).or_insert(rows.len());
            if place == rows.len() {
                rows.push(Row {
                    name: &scenario.name,
                    runs: vec![None; report.targets.len()],
                });
            }
            rows[place].runs[column] = Some(scenario);
        }
    }
    rows
}

/// Describes the result of a scenario in a few words.
pub(super) fn verdict(run: Option<&ScenarioReport>) -> String {
    let Some(run) = run else {
        return "not run".to_owned();
    };
    let reason = |reason: &Option<String>| reason.clone().unwrap_or_default();
    match run.result() {
        ScenarioResult::Skipped => format!("skipped: {}", reason(&run.skipped)),
        ScenarioResult::NotStarted => format!("did not start: {}", reason(&run.not_started)),
        ScenarioResult::BrokenOff => format!("aborted: {}", reason(&run.broken_off)),
        ScenarioResult::Unproven => format!("inconclusive: {}", reason(&run.doubt())),
        ScenarioResult::Violated => {
            let broken_off = (run.broken_off.as_ref()).map(|why| format!("; aborted: {why}"));
            format!(
                "{}: {}{}",
                units::counted(run.violations(), "violation"),
                kinds([run].into_iter()),
                broken_off.unwrap_or_default()
            )
        }
        ScenarioResult::Held if run.unread_replicas.is_empty() => "OK".to_owned(),
        ScenarioResult::Held => "OK, but not every replica was read".to_owned(),
    }
}

/// Formats the longest gap of all partitions.
pub(super) fn longest_gap(run: &ScenarioReport) -> String {
    match run.availability.longest_gap() {
        None => "–".to_owned(),
        Some((_, gap)) => length(gap),
    }
}

/// Median and maximum failover time.
pub(super) fn failover(run: &ScenarioReport) -> String {
    let Some(spread) = run.failover() else {
        return "none".to_owned();
    };
    let over = if run.stayed_out() { "over " } else { "" };
    let [median, worst] = [spread.median_us, spread.worst_us].map(units::duration);
    format!("{median} / {over}{worst}")
}

/// Formats a gap's duration, as a lower bound if the producers stopped before the gap ended.
pub(super) fn length(gap: Gap) -> String {
    let over = if gap.recovered { "" } else { "over " };
    format!("{over}{}", units::duration(gap.length_us()))
}

/// The time of an event since its scenario began.
pub(super) fn event_time(event: &Event) -> String {
    match event.at_us {
        Some(at_us) => format!("{:.3} s", at_us as f64 / 1e6),
        None => "at the end".to_owned(),
    }
}

/// Lists skipped scenarios in one line, grouped by their reasons. Each is a name and a reason.
pub fn skipped_line<'a>(skipped: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, reason) in skipped {
        let names = by_reason.entry(reason).or_default();
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let groups = by_reason.iter();
    let groups = groups.map(|(reason, names)| format!("{}: {reason}", names.join(", ")));
    Vec::from_iter(groups).join("; ")
}

/// One sentence about a target, without its name.
pub(super) fn headline(target: &TargetReport) -> (ScenarioResult, String) {
    let among = |result| {
        let scenarios = target.scenarios.iter();
        scenarios.filter(move |scenario| scenario.result() == result)
    };
    let amount = |result| among(result).count() as u64;
    let (skipped, not_started) = (
        amount(ScenarioResult::Skipped),
        amount(ScenarioResult::NotStarted),
    );
    let run = target.scenarios.len() as u64 - skipped - not_started;
    let (violated, unproven) = (
        amount(ScenarioResult::Violated),
        amount(ScenarioResult::Unproven),
    );
    let broken_off = amount(ScenarioResult::BrokenOff);
    let held = run - violated - unproven - broken_off;
    let mut sentence = match (run, violated) {
        (0, _) if not_started > 0 => {
            "the cluster did not start, so the result is inconclusive".to_owned()
        }
        (0, _) => "no scenario was run".to_owned(),
        (_, 0) if unproven == run => "the result is inconclusive".to_owned(),
        (1, 0) if held == 1 => "all guarantees held in the only scenario that was run".to_owned(),
        (_, 0) => format!(
            "all guarantees held in {}",
            units::counted(held, "scenario")
        ),
        _ => format!(
            "guarantees were violated in {} of {} ({})",
            units::count(violated),
            units::counted(run, "scenario"),
            kinds(among(ScenarioResult::Violated))
        ),
    };
    if broken_off > 0 {
        sentence += &format!(", {} aborted", units::counted(broken_off, "scenario"));
    }
    if unproven > 0 && unproven < run {
        sentence += &format!(", {} inconclusive", units::counted(unproven, "scenario"));
    }
    if not_started > 0 && run > 0 {
        sentence += &format!(
            ", the cluster did not start in {}",
            units::counted(not_started, "scenario")
        );
    }
    if skipped > 0 {
        sentence += &format!(", {} skipped", units::count(skipped));
    }
    sentence += &availability(target);
    sentence.push('.');
    let result = match (run, violated) {
        (_, 0) if not_started > 0 => ScenarioResult::NotStarted,
        (0, _) => ScenarioResult::Skipped,
        (_, 0) if broken_off > 0 => ScenarioResult::BrokenOff,
        (_, 0) if unproven > 0 => ScenarioResult::Unproven,
        (_, 0) => ScenarioResult::Held,
        _ => ScenarioResult::Violated,
    };
    (result, sentence)
}

/// Formats the last part of the headline: the longest gap and the worst failover. Returns an empty
/// string if no record was acknowledged. A median is omitted, because it would mix different kinds
/// of faults.
fn availability(target: &TargetReport) -> String {
    let run = || {
        let scenarios = target.scenarios.iter();
        scenarios.filter(|scenario| {
            matches!(
                scenario.result(),
                ScenarioResult::Held | ScenarioResult::Violated
            )
        })
    };
    let gaps = run().filter_map(|scenario| {
        let (_, gap) = scenario.availability.longest_gap()?;
        Some((gap, &scenario.name))
    });
    let mut words = String::new();
    if let Some((gap, name)) = gaps.max_by_key(|(gap, _)| gap.length_us()) {
        words += &format!("; longest gap {} ({name})", length(gap));
    }
    if let Some(failover) = Spread::of(run().flat_map(ScenarioReport::outages)) {
        let stayed_out = run().any(ScenarioReport::stayed_out);
        let over = if stayed_out { "over " } else { "" };
        let worst = units::duration(failover.worst_us);
        words += &format!("; worst failover {over}{worst}");
    }
    words
}

/// Number of violations of each kind.
fn kinds<'a>(runs: impl Iterator<Item = &'a ScenarioReport>) -> String {
    let mut counts: BTreeMap<FindingKind, u64> = BTreeMap::new();
    for finding in runs.flat_map(|run| &run.verdict.violations) {
        let count = counts.entry(finding.kind).or_default();
        *count = count.saturating_add(finding.count);
    }
    let words = counts.iter();
    let words = words.map(|(kind, count)| format!("{} {}", units::count(*count), kind.label()));
    words.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use drave_bench::availability::{
        Availability, FaultImpact, PartitionAvailability, PartitionImpact,
    };
    use drave_bench::checker::{Counts, Finding, Verdict};

    /// Builds a scenario report. `outages_ms` holds each partition's outage, and whether it ended.
    fn scenario(name: &str, acknowledged: u64, outages_ms: &[(u64, bool)]) -> ScenarioReport {
        let gap = |(ms, recovered): (u64, bool)| Gap {
            from_us: 1_000_000,
            until_us: 1_000_000 + ms * 1_000,
            recovered,
        };
        let outages = (0..).zip(outages_ms.iter().copied());
        let partitions = outages
            .clone()
            .map(|(partition, outage)| PartitionAvailability {
                partition,
                acknowledged,
                longest_gap: Some(gap(outage)),
                outages: Vec::new(),
            });
        let impacts = outages.map(|(partition, outage)| PartitionImpact {
            partition,
            gap: gap(outage),
            interrupted: outage.0 >= 100,
            outage_us: outage.0 * 1_000,
            recovery_us: outage.0 * 1_000,
        });
        let impact = FaultImpact {
            name: "kill -9".to_owned(),
            from_us: 1_000_000,
            until_us: 2_000_000,
            partitions: impacts.collect(),
            outage: None,
            recovery: None,
        };
        ScenarioReport {
            name: name.to_owned(),
            verdict: Verdict {
                counts: Counts {
                    acknowledged,
                    ..Counts::default()
                },
                ..Verdict::default()
            },
            availability: Availability {
                partitions: partitions.collect(),
                faults: vec![impact],
                ..Availability::default()
            },
            ..ScenarioReport::default()
        }
    }

    fn violated(mut scenario: ScenarioReport, kind: FindingKind, count: u64) -> ScenarioReport {
        scenario.verdict.violations.push(Finding {
            kind,
            count,
            samples: Vec::new(),
        });
        scenario
    }

    fn skipped(mut scenario: ScenarioReport) -> ScenarioReport {
        scenario.skipped = Some("no FUSE here".to_owned());
        scenario
    }

    fn broken_off(mut scenario: ScenarioReport) -> ScenarioReport {
        scenario.broken_off = Some("broker 2 did not start".to_owned());
        scenario
    }

    fn not_started(mut scenario: ScenarioReport) -> ScenarioReport {
        scenario.not_started = Some("no Java here".to_owned());
        scenario
    }

    fn summarize(scenarios: Vec<ScenarioReport>) -> (ScenarioResult, String) {
        headline(&TargetReport {
            name: "drave".to_owned(),
            settings: String::new(),
            scenarios,
        })
    }

    #[test]
    fn a_target_is_summarized_in_one_sentence() {
        let kill = scenario("kill", 9, &[(50, true), (400, true), (600, true)]);
        let stop = scenario("stop", 9, &[(1_200, true)]);
        let silent = scenario("silent", 0, &[(9_000, false)]);
        let lost = violated(kill.clone(), FindingKind::AcknowledgedAndLost, 3);
        let both = violated(lost.clone(), FindingKind::Duplicated, 1_000);
        let cases = [
            (vec![], ScenarioResult::Skipped, "no scenario was run."),
            (
                vec![skipped(kill.clone())],
                ScenarioResult::Skipped,
                "no scenario was run, 1 skipped.",
            ),
            (
                vec![silent.clone()],
                ScenarioResult::Unproven,
                "the result is inconclusive.",
            ),
            (
                vec![not_started(silent.clone())],
                ScenarioResult::NotStarted,
                "the cluster did not start, so the result is inconclusive.",
            ),
            (
                vec![stop.clone(), not_started(silent.clone())],
                ScenarioResult::NotStarted,
                "all guarantees held in the only scenario that was run, the cluster did not start \
                 in 1 scenario; longest gap 1.20 s (stop); worst failover 1.20 s.",
            ),
            (
                vec![kill.clone()],
                ScenarioResult::Held,
                "all guarantees held in the only scenario that was run; longest gap 600 ms \
                 (kill); worst failover 600 ms.",
            ),
            (
                vec![kill.clone(), stop.clone(), silent, skipped(kill)],
                ScenarioResult::Unproven,
                "all guarantees held in 2 scenarios, 1 scenario inconclusive, \
                 1 skipped; longest gap 1.20 s (stop); worst failover 1.20 s.",
            ),
            (
                vec![broken_off(stop.clone())],
                ScenarioResult::BrokenOff,
                "all guarantees held in 0 scenarios, 1 scenario aborted.",
            ),
            (
                vec![broken_off(lost.clone())],
                ScenarioResult::Violated,
                "guarantees were violated in 1 of 1 scenario (3 acknowledged and lost); longest \
                 gap 600 ms (kill); worst failover 600 ms.",
            ),
            (
                vec![lost, stop, both],
                ScenarioResult::Violated,
                "guarantees were violated in 2 of 3 scenarios (6 acknowledged and lost, 1,000 \
                 duplicated); longest gap 1.20 s (stop); worst failover 1.20 s.",
            ),
        ];
        for (scenarios, result, sentence) in cases {
            assert_eq!(summarize(scenarios), (result, sentence.to_owned()));
        }
    }

    #[test]
    fn an_unfinished_outage_is_shown_as_a_lower_bound() {
        let stuck = scenario("stuck", 9, &[(300, true), (5_000, false)]);
        assert_eq!(longest_gap(&stuck), "over 5.00 s");
        assert_eq!(failover(&stuck), "300 ms / over 5.00 s");
        let calm = scenario("calm", 9, &[(20, true)]);
        assert_eq!(
            (longest_gap(&calm), failover(&calm)),
            ("20 ms".to_owned(), "none".to_owned())
        );
        let empty = scenario("empty", 9, &[]);
        assert_eq!(
            (longest_gap(&empty), failover(&empty)),
            ("–".to_owned(), "none".to_owned())
        );
    }

    #[test]
    fn scenarios_with_the_same_name_share_a_row() {
        let target = |names: &[&str]| TargetReport {
            name: "target".to_owned(),
            settings: String::new(),
            scenarios: names.iter().map(|name| scenario(name, 1, &[])).collect(),
        };
        let report = Report {
            result: RunResult::Passed,
            version: crate::FORMAT_VERSION,
            targets: vec![target(&["a", "b", "a"]), target(&["c", "a", "b"])],
            ..Report::default()
        };
        let rows = rows(&report);
        let places: Vec<_> = rows
            .iter()
            .map(|row| (row.name, [row.runs[0].is_some(), row.runs[1].is_some()]))
            .collect();
        assert_eq!(
            places,
            [
                ("a", [true, true]),
                ("b", [true, true]),
                ("a", [true, false]),
                ("c", [false, true]),
            ]
        );
        assert!(report.holds());
    }
}
