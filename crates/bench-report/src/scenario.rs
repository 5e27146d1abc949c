//! Renders the HTML section for one scenario, with its targets side by side.

use maud::{Html, html};

use super::axis::{LEFT, RIGHT, WIDTH};
use super::plot::{self, Scale};
use super::summary::{self, Row};
use super::{Report, ScenarioReport, lanes, mark};
use drave_bench::availability::{Availability, ErrorCount, FaultImpact, Latency};
use drave_bench::checker::{Finding, Proof};
use drave_bench::units;

/// Maximum number of characters shown of an error or a sample.
const CHARACTERS_MAX: usize = 600;

/// Renders the section of `row` with this HTML id.
pub(super) fn section(report: &Report, row: &Row<'_>, id: &str) -> Html {
    let runs = row.runs.iter().flatten();
    let runs = runs.filter(|run| run.was_run());
    let scale = Scale::of(runs.map(|run| &run.availability));
    let descriptions = row.runs.iter().flatten().map(|run| &run.description);
    html! {
        section id=(id) aria-labelledby=(format!("{id}-name")) {
            h2 id=(format!("{id}-name")) { (row.name) }
            @if let Some(description) = descriptions.into_iter().next() {
                p { (description) }
            }
            div class="targets" {
                @for (target, run) in report.targets.iter().zip(&row.runs) {
                    article {
                        div {
                            h3 {
                                (target.name) ": "
                                span class=(mark::class(run.map(ScenarioReport::result))) {
                                    (mark::verdict(*run))
                                }
                            }
                            @if let Some(run) = run { (counts(run)) (notes(run)) }
                        }
                        @if let Some(run) = run.filter(|run| run.was_run()) {
                            div { (details(run, &scale)) }
                        }
                    }
                }
            }
        }
    }
}

/// Renders a target's results for a scenario. The plots come first, so that they line up across
/// targets.
fn details(run: &ScenarioReport, scale: &Scale) -> Html {
    html! {
        (plots(run, scale))
        (findings(run))
        (bounds(run))
        (faults(run))
        (latencies(&run.availability))
        (errors(&run.availability))
    }
}

fn counts(run: &ScenarioReport) -> Html {
    let counts = &run.verdict.counts;
    let transactions = counts.transactions();
    let reasons = [
        (
            counts.absent_uncommitted,
            "belong to transactions without a confirmed commit",
        ),
        (counts.absent_cleaned, "were removed by compaction"),
        (counts.absent_unexplained, "are missing"),
    ];
    let absent: u64 = reasons.iter().map(|it| it.0).sum();
    html! {
        @if run.was_run() {
            p {
                (units::counted(counts.sent, "record")) " sent: "
                (units::count(counts.acknowledged)) " acknowledged, "
                (units::count(counts.given_up)) " failed; "
                (units::count(counts.read_back)) " in the final read, "
                (units::count(counts.seen_live)) " seen by live consumers."
                @if transactions > 0 {
                    " " (units::counted(transactions, "transaction")) ": "
                    (units::count(counts.transactions_committed)) " committed, "
                    (units::count(counts.transactions_aborted)) " aborted, "
                    (units::count(counts.transactions_unknown)) " with an unknown result."
                }
            }
            @if absent > 0 {
                p {
                    "Of the acknowledged records, "
                    (units::count(counts.acknowledged.saturating_sub(absent)))
                    " are in the final read"
                    @for (count, reason) in reasons.into_iter().filter(|it| it.0 > 0) {
                        "; " (units::count(count)) " " (reason)
                    }
                    "."
                }
            }
            @if counts.shared > 0 {
                p {
                    (units::counted(counts.shared, "record"))
                    " delivered to a share group; redeliveries: "
                    (units::count(counts.shared_again)) "."
                }
            }
            @if counts.operations > 0 {
                p {
                    (units::counted(counts.operations, "operation"))
                    " on topics and committed offsets: "
                    (units::count(counts.operations_unknown)) " with an unknown result."
                }
            }
        }
    }
}

fn notes(run: &ScenarioReport) -> Html {
    html! {
        @for unread in &run.unread_replicas {
            p { "Not read: " (unread) "." }
        }
        @if !run.notes.is_empty() {
            ul class="quiet" {
                @for note in &run.notes {
                    li { (note) }
                }
            }
        }
    }
}

fn findings(run: &ScenarioReport) -> Html {
    html! {
        @if !run.verdict.violations.is_empty() {
            h4 { "Violations" }
            @for found in &run.verdict.violations {
                (finding(found, "violated", |sample| run.verdict.proof(found.kind, sample)))
            }
        }
        @if !run.verdict.tolerated.is_empty() {
            h4 { "Observations (this system does not promise otherwise)" }
            @for found in &run.verdict.tolerated {
                (finding(found, "quiet", |_| None))
            }
        }
    }
}

fn bounds(run: &ScenarioReport) -> Html {
    html! {
        @if !run.verdict.bounds.is_empty() {
            h4 { "Availability bounds" }
            ul {
                @for timing in &run.verdict.bounds {
                    li class=[(!timing.is_within_limit()).then_some("violated")] { (timing) }
                }
            }
        }
    }
}

/// `proof_of` returns the proof of a sample, given by its position.
fn finding<'a>(
    found: &Finding,
    class: &str,
    proof_of: impl Fn(usize) -> Option<&'a Proof>,
) -> Html {
    let shown = found.samples.len() as u64;
    html! {
        p {
            strong class=(class) { (units::count(found.count)) " " (found.kind.label()) }
            ". " (found.kind.description())
            @if shown > 0 && shown < found.count { " The first " (units::count(shown)) ":" }
        }
        @if shown > 0 {
            ul class="samples" {
                @for (position, sample) in found.samples.iter().enumerate() {
                    li {
                        code { (units::cut(sample, CHARACTERS_MAX)) }
                        @if let Some(found) = proof_of(position) { (proof(found)) }
                    }
                }
            }
        }
    }
}

/// Only the proof of the first sample is open.
fn proof(proof: &Proof) -> Html {
    html! {
        details open=[(proof.sample == 0).then_some("open")] {
            summary { "Operations and faults" }
            table {
                thead {
                    tr {
                        th class="number" scope="col" { "time" }
                        th scope="col" { "event" }
                        th class="number" scope="col" { "answered by" }
                    }
                }
                tbody {
                    @for event in &proof.events {
                        tr class=[event.is_fault.then_some("quiet")] {
                            td class="number" { (summary::event_time(event)) }
                            td { (units::cut(&event.text, CHARACTERS_MAX)) }
                            td class="number" { @if let Some(id) = event.broker { "broker " (id) } }
                        }
                    }
                }
            }
        }
    }
}

/// Draws the plots, with the values that the page's script shows at the pointer.
fn plots(run: &ScenarioReport, scale: &Scale) -> Html {
    let availability = &run.availability;
    let timeline = &availability.timeline;
    let rates = plot::rates(availability).map(|rate| units::count(rate.round() as u64));
    let column = |values: Vec<String>| values.join(";");
    let cell = |us: Option<u64>| us.map(units::duration).unwrap_or_default();
    let medians = timeline.buckets.iter().map(|bucket| cell(bucket.p50_us));
    let slowest = timeline.buckets.iter().map(|bucket| cell(bucket.p99_us));
    html! {
        @if timeline.buckets.is_empty() {
            p class="quiet" { "No record was sent, so there is nothing to plot." }
        } @else {
            div class="plots"
                data-bucket-us=(timeline.bucket_us) data-end-us=(scale.time.end_us)
                data-left=(LEFT) data-right=(RIGHT) data-width=(WIDTH)
                data-rates=(column(rates.collect()))
                data-p50=(column(medians.collect()))
                data-p99=(column(slowest.collect()))
            {
                p class="readout" {}
                (plot::throughput(scale, availability, &run.faults))
                (plot::latency(scale, availability, &run.faults))
                (lanes::lanes(scale, availability, &run.faults))
            }
        }
    }
}

fn faults(run: &ScenarioReport) -> Html {
    let faults = &run.availability.faults;
    html! {
        @if !faults.is_empty() {
            h4 { "Faults" }
            div class="scroll" tabindex="0" role="region" aria-label="Faults" {
                table {
                    thead {
                        tr {
                            th class="number" scope="col" { "#" }
                            th scope="col" { "fault" }
                            th class="number" scope="col" { "start, end" }
                            th class="number" scope="col" { "partitions interrupted" }
                            th class="number" scope="col" { "outage median / worst" }
                            th class="number" scope="col" { "recovery time" }
                        }
                    }
                    tbody {
                        @for (number, fault) in (1_usize..).zip(faults) {
                            tr {
                                td class="number" { (number) }
                                th scope="row" {
                                    (fault.name)
                                    @if let Some(effect) = run.faults.get(number - 1).and_then(|it| it.effect.as_ref()) {
                                        div class="quiet" { "observed: " (effect) }
                                    }
                                }
                                td class="number" { (units::moment(fault.from_us)) ", " (units::moment(fault.until_us)) }
                                td class="number" { (interrupted(fault)) }
                                td class="number" { (outage(fault)) }
                                td class="number" { (recovery(fault)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Number of interrupted partitions.
fn interrupted(fault: &FaultImpact) -> String {
    let interrupted = fault.partitions.iter().filter(|impact| impact.interrupted);
    format!("{} of {}", interrupted.count(), fault.partitions.len())
}

fn outage(fault: &FaultImpact) -> String {
    let Some(outage) = fault.outage else {
        return "none".to_owned();
    };
    let [median, worst] = [outage.median_us, outage.worst_us].map(units::duration);
    format!("{median} / {worst}")
}

/// Time from the beginning of the fault to the recovery of the last partition.
fn recovery(fault: &FaultImpact) -> String {
    let mut impacts = fault.partitions.iter();
    if impacts.any(|impact| impact.interrupted && !impact.gap.recovered) {
        return "never".to_owned();
    }
    let worst = fault.recovery.map(|recovery| recovery.worst_us);
    worst.map_or_else(|| "–".to_owned(), units::duration)
}

fn latencies(availability: &Availability) -> Html {
    let latency = &availability.latency;
    let phases = [
        ("before the first fault", latency.before),
        ("during faults", latency.during),
        ("between faults", latency.between),
        ("after the last fault", latency.after),
        ("from acknowledgement to first read", availability.visible),
    ];
    html! {
        @if phases.iter().any(|(_, latency)| latency.is_some()) {
            h4 { "Latency of acknowledged records" }
            div class="scroll" tabindex="0" role="region" aria-label="Latency of acknowledged records" {
                table {
                    thead {
                        tr {
                            th scope="col" { "when" }
                            @for column in ["records", "p50", "p99", "p99.9", "longest"] {
                                th class="number" scope="col" { (column) }
                            }
                        }
                    }
                    tbody {
                        @for (phase, latency) in phases {
                            @if let Some(latency) = latency { (latency_row(phase, latency)) }
                        }
                    }
                }
            }
        }
    }
}

fn latency_row(phase: &str, latency: Latency) -> Html {
    let times = [
        latency.p50_us,
        latency.p99_us,
        latency.p999_us,
        latency.max_us,
    ];
    html! {
        tr {
            th scope="row" { (phase) }
            td class="number" { (units::count(latency.count)) }
            @for us in times {
                td class="number" { (units::duration(us)) }
            }
        }
    }
}

fn errors(availability: &Availability) -> Html {
    html! {
        (counted("Errors returned to producers", "records", &availability.errors))
        (counted("Errors that clients retried automatically", "batches", &availability.repeated))
        p class="quiet" {
            "The benchmark crashes, pauses and fences its own clients. Failed records, errors such "
            "as INVALID_PRODUCER_EPOCH, and redeliveries therefore also occur without a fault."
        }
    }
}

fn counted(title: &str, what: &str, errors: &[ErrorCount]) -> Html {
    html! {
        h4 { (title) }
        @if errors.is_empty() {
            p { "None." }
        } @else {
            div class="scroll" tabindex="0" role="region" aria-label=(title) {
                table {
                    thead {
                        tr {
                            th class="number" scope="col" { (what) }
                            th scope="col" { "error" }
                        }
                    }
                    tbody {
                        @for error in errors {
                            tr {
                                td class="number" { (units::count(error.count)) }
                                td { code { (units::cut(&error.error, CHARACTERS_MAX)) } }
                            }
                        }
                    }
                }
            }
        }
    }
}
