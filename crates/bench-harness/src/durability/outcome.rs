//! The result of a scenario, before the general checker runs.

use std::collections::BTreeSet;

use super::failure::Failure;
use crate::checker::Verdict;
use crate::history::History;

/// Result of a scenario.
#[derive(Debug, Default)]
pub struct ScenarioOutcome {
    /// Input of the checker.
    pub history: History,
    /// Findings of a scenario that has its own checker. The general checker skips its history.
    pub verdict: Option<Verdict>,
    /// The kinds of failure that were injected.
    pub failures: BTreeSet<Failure>,
    /// The settings of the topic that decide the result.
    pub settings: Option<String>,
    /// The brokers' sync times under load, if they were measured.
    pub sync_times: Option<String>,
    /// Notes for the report.
    pub notes: Vec<String>,
    /// The reason why the scenario ended early, if any. The history covers the time until then.
    pub broken_off: Option<String>,
}
