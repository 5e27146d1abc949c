//! Renders the overview of a report for terminals.

use super::summary;
use super::{Report, ScenarioReport};

/// Column headers of [`table`].
pub const TABLE_HEADER: [&str; 5] = [
    "scenario",
    "target",
    "verdict",
    "longest gap",
    "failover (median / worst)",
];

/// One row for each scenario and target; rows of the same scenario are adjacent.
pub fn table(report: &Report) -> Vec<Vec<String>> {
    let mut lines = Vec::new();
    for row in summary::rows(report) {
        for (target, run) in report.targets.iter().zip(&row.runs) {
            let ran = run.filter(|run| run.was_run());
            let figure = |of: fn(&ScenarioReport) -> String| ran.map(of).unwrap_or_default();
            let line = [
                row.name.to_owned(),
                target.name.clone(),
                summary::verdict(*run),
                figure(summary::longest_gap),
                figure(summary::failover),
            ];
            lines.push(line.map(|cell| plain(&cell)).to_vec());
        }
    }
    lines
}

/// Removes control characters, which could move the cursor or change colours.
pub(super) fn plain(text: &str) -> String {
    text.replace(char::is_control, " ")
}
