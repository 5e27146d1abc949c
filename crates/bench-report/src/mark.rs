//! Marks the result of a scenario on the HTML page with a colour, a symbol and text.

use maud::{Html, html};

use super::ScenarioReport;
use super::summary::{self, ScenarioResult};

/// CSS class of a result.
pub(super) fn class(result: Option<ScenarioResult>) -> &'static str {
    match result {
        Some(ScenarioResult::Held) => "verdict held",
        Some(ScenarioResult::Violated) => "verdict violated",
        Some(ScenarioResult::Unproven | ScenarioResult::BrokenOff | ScenarioResult::NotStarted) => {
            "verdict unproven"
        }
        Some(ScenarioResult::Skipped) | None => "verdict skipped",
    }
}

/// Symbol of a result, for readers who can't distinguish the colours.
pub(super) fn sign(result: Option<ScenarioResult>) -> &'static str {
    match result {
        Some(ScenarioResult::Held) => "✓",
        Some(ScenarioResult::Violated) => "✗",
        Some(ScenarioResult::Unproven | ScenarioResult::BrokenOff | ScenarioResult::NotStarted) => {
            "?"
        }
        Some(ScenarioResult::Skipped) | None => "–",
    }
}

/// Text of a scenario's result with its symbol.
pub(super) fn verdict(run: Option<&ScenarioReport>) -> Html {
    html! {
        span aria-hidden="true" { (sign(run.map(ScenarioReport::result))) " " }
        (summary::verdict(run))
    }
}
