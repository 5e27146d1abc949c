//! Converts the outcome of a scenario to its part of the report.

use drave_bench::availability::measure;
use drave_bench::checker::check_history;
use drave_bench::durability::ScenarioOutcome;
use drave_bench_report::ScenarioReport;

/// A period without acknowledgements that is longer than this is reported as an outage.
const OUTAGE_US: u64 = 500_000;

/// Reports a scenario that was not run.
pub(super) fn skipped(name: &str, description: &str, why: String) -> ScenarioReport {
    ScenarioReport {
        skipped: Some(why),
        ..checked_report(name, description, &ScenarioOutcome::default())
    }
}

/// Reports a scenario for which the cluster could not be started.
pub(super) fn not_started(name: &str, description: &str, why: String) -> ScenarioReport {
    ScenarioReport {
        not_started: Some(why),
        ..checked_report(name, description, &ScenarioOutcome::default())
    }
}

/// Checks the history of a scenario and builds its report.
pub(super) fn checked_report(
    name: &str,
    description: &str,
    outcome: &ScenarioOutcome,
) -> ScenarioReport {
    let history = &outcome.history;
    let own_verdict = outcome.verdict.clone();
    ScenarioReport {
        name: name.to_owned(),
        description: description.to_owned(),
        verdict: own_verdict.unwrap_or_else(|| check_history(history)),
        availability: measure(history, OUTAGE_US),
        faults: history.faults.clone(),
        unread_replicas: history.unread_replicas.clone(),
        notes: outcome.notes.clone(),
        skipped: None,
        not_started: None,
        broken_off: outcome.broken_off.clone(),
    }
}

/// Returns the summary line that is printed when a scenario ends.
pub(super) fn summary(target: &str, report: &ScenarioReport) -> String {
    let name = &report.name;
    if let Some(why) = &report.not_started {
        return format!("{target}: {name}: failed to start: {why}");
    }
    let counts = &report.verdict.counts;
    let gap = report.availability.longest_gap();
    let gap_ms = gap.map_or(0, |(_, gap)| (gap.length_us() + 500) / 1_000);
    let violations: Vec<String> = report
        .verdict
        .violations
        .iter()
        .map(|finding| format!("{} {}", finding.count, finding.kind.label()))
        .collect();
    let mut verdict = match violations.as_slice() {
        [] if report.broken_off.is_some() => "inconclusive".to_owned(),
        [] => (report.doubt()).map_or("nothing lost".to_owned(), |why| {
            format!("inconclusive, {why}")
        }),
        some => some.join(", "),
    };
    for timing in &report.verdict.bounds {
        verdict += &format!("; {timing}");
    }
    for unread in &report.unread_replicas {
        verdict += &format!("; not read: {unread}");
    }
    if let Some(why) = &report.broken_off {
        verdict += &format!("; aborted: {why}");
    }
    format!(
        "{target}: {name}: {verdict}; {} records acknowledged, longest gap {gap_ms} ms",
        counts.acknowledged
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_whose_target_did_not_start_fails() {
        let report = not_started("kill", "", "no Java here".to_owned());
        assert_eq!(
            summary("Kafka", &report),
            "Kafka: kill: failed to start: no Java here"
        );
        assert_eq!(
            report.result(),
            drave_bench_report::ScenarioResult::NotStarted
        );
        let silent = checked_report("kill", "", &ScenarioOutcome::default());
        assert!(summary("Kafka", &silent).contains("inconclusive"));
    }
}
