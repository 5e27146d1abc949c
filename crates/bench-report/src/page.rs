//! Renders the report as an HTML page, which is also well-formed XML, so that tests can parse it.

use drave_bench::units;
use maud::{Html, html};

use super::mark::{class, sign, verdict};
use super::summary::{self, Row};
use super::{Report, ScenarioReport, scenario};

/// The start of the page's head, which forbids all external resources. It must come first.
const HEAD: &str = r#"<meta charset="utf-8"/>
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'"/>
<meta name="viewport" content="width=device-width, initial-scale=1"/>
"#;
const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");

/// Renders the report as a single HTML file without external resources.
pub fn html(report: &Report) -> String {
    let is_skipped = |row: &Row<'_>| row.runs.iter().flatten().all(|it| it.skipped.is_some());
    let (skipped, rows): (Vec<_>, Vec<_>) = summary::rows(report).into_iter().partition(is_skipped);
    let page = html! {
        (Html::from_already_escaped_const("<!DOCTYPE html>\n"))
        html lang="en" {
            head {
                (Html::from_already_escaped_const(HEAD))
                title { (report.title) }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body {
                header {
                    h1 { (report.title) ": " (report.result.word()) }
                    (headlines(report))
                    (facts(report))
                }
                main {
                    (overview(report, &rows, &skipped))
                    @for (number, row) in (1..).zip(&rows) {
                        (scenario::section(report, row, &id(number)))
                    }
                }
                script { (Html::from_already_escaped_const(SCRIPT)) }
            }
        }
    };
    printable(page.into_string())
}

/// HTML id of a scenario's section.
fn id(number: usize) -> String {
    format!("scenario-{number}")
}

/// Renders a one-sentence summary for each target.
fn headlines(report: &Report) -> Html {
    html! {
        ul class="headlines" {
            @for target in &report.targets {
                @let (result, sentence) = summary::headline(target);
                li class=(class(Some(result))) {
                    strong { (sign(Some(result))) " " (target.name) }
                    span { ": " (sentence) }
                }
            }
            @if report.targets.is_empty() {
                li class="skipped" { span { "No target was run." } }
            }
        }
    }
}

/// Renders the information that is needed to reproduce the run.
fn facts(report: &Report) -> Html {
    html! {
        dl class="facts" {
            dt { "Started" }
            dd { (report.started) }
            dt { "Seed" }
            dd { code { (report.seed) } }
            dt { "Command to reproduce" }
            dd { pre { code { (report.command) } } }
            @for (name, value) in &report.circumstances {
                dt { (name) }
                dd { (value) }
            }
            @for target in report.targets.iter().filter(|target| !target.settings.is_empty()) {
                dt { "Settings of " (target.name) }
                dd { (target.settings) }
            }
        }
    }
}

/// Table of all scenarios and targets, and one line for the scenarios that all targets skipped.
fn overview(report: &Report, rows: &[Row<'_>], skipped: &[Row<'_>]) -> Html {
    let runs = skipped.iter().flat_map(|row| row.runs.iter().flatten());
    let reasons = runs.filter_map(|run| Some((run.name.as_str(), run.skipped.as_deref()?)));
    let skipped_line = summary::skipped_line(reasons);
    html! {
        section aria-labelledby="overview" {
            h2 id="overview" { "Scenarios" }
            div class="scroll" tabindex="0" role="region" aria-label="All scenarios and targets" {
                table class="overview" {
                    thead {
                        tr {
                            th scope="col" rowspan="2" { "scenario" }
                            @for target in &report.targets {
                                th class="starts" scope="colgroup" colspan="3" { (target.name) }
                            }
                        }
                        tr {
                            @for _ in &report.targets {
                                th class="starts text" scope="col" { "verdict" }
                                th class="number" scope="col" { "longest gap" }
                                th class="number" scope="col" { "failover median / worst" }
                            }
                        }
                    }
                    tbody {
                        @for (number, row) in (1..).zip(rows) {
                            tr {
                                th scope="row" { a href=(format!("#{}", id(number))) { (row.name) } }
                                @for run in &row.runs { (cells(*run)) }
                            }
                        }
                    }
                }
            }
            @if !skipped.is_empty() {
                details {
                    summary { (units::counted(skipped.len() as u64, "skipped scenario")) }
                    p class="quiet" { (skipped_line) }
                }
            }
            (legend())
        }
    }
}

/// Cells of one target in the row of a scenario.
fn cells(run: Option<&ScenarioReport>) -> Html {
    let result = run.map(ScenarioReport::result);
    let class = class(result);
    html! {
        @match run.filter(|run| run.was_run()) {
            None => {
                td class="starts text" colspan="3" { span class=(class) { (verdict(run)) } }
            }
            Some(ran) => {
                td class="starts text" { span class=(class) { (verdict(run)) } }
                td class="number" { (summary::longest_gap(ran)) }
                td class="number" { (summary::failover(ran)) }
            }
        }
    }
}

/// Explains the terms of the overview.
fn legend() -> Html {
    html! {
        details {
            summary { "Column definitions" }
            ul {
                li {
                    strong { "OK" }
                        ": every record acknowledged with acks=all is in the log exactly once, in \
                         order and at the "
                    "acknowledged offset, and all replicas that were read and all consumers agree on it."
                }
                li { strong { "Longest gap" } ": the longest time for which a partition under load acknowledged no records." }
                li {
                    strong { "Failover" }
                        ": the time for which a partition acknowledged no records because a \
                         fault hit its leader; median and worst of "
                    "all such partitions and all faults of the scenario. " em { "None" } ": no such partition was interrupted."
                }
                li { strong { "Over" } ": the outage was still in progress when the producers stopped." }
            }
        }
    }
}

/// Replaces characters that XML does not allow. Error messages of other programs may contain them.
fn printable(page: String) -> String {
    let allowed = |character: char| match character {
        '\n' | '\t' => true,
        '\u{fffe}' | '\u{ffff}' => false,
        _ => !character.is_control(),
    };
    if page.chars().all(allowed) {
        return page;
    }
    let replaced = |character| {
        if allowed(character) {
            character
        } else {
            char::REPLACEMENT_CHARACTER
        }
    };
    page.chars().map(replaced).collect()
}
