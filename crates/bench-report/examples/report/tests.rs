//! The HTML page and the JSON of a report.

use std::collections::HashSet;

use drave_bench::availability::{Bucket, FaultImpact, Gap, PartitionAvailability};
use drave_bench::checker::{Finding, FindingKind};
use drave_bench::file::ReadError;
use drave_bench::history::Fault;
use drave_bench_report::{
    FORMAT_VERSION, Report, ScenarioReport, ScenarioResult, TABLE_HEADER, html, outline, table,
};
use roxmltree::{Document, Node, ParsingOptions};

use super::synthetic;

/// Parses the page; fails unless it is well-formed.
fn parsed(page: &str) -> Document<'_> {
    let options = ParsingOptions {
        allow_dtd: true,
        ..ParsingOptions::default()
    };
    Document::parse_with_options(page, options).expect("a well-formed page")
}

fn elements<'a>(page: &'a Document<'_>, name: &'a str) -> impl Iterator<Item = Node<'a, 'a>> {
    let elements = page.root_element().descendants();
    elements.filter(move |node| node.has_tag_name(name))
}

/// All text in a node and its children.
fn text(node: Node<'_, '_>) -> String {
    let texts = node.descendants().filter(Node::is_text);
    texts.filter_map(|node| node.text()).collect()
}

/// The texts of all elements with this name.
fn texts(page: &Document<'_>, name: &str) -> Vec<String> {
    elements(page, name).map(text).collect()
}

fn scenario<'a>(report: &'a Report, target: usize, name: &str) -> &'a ScenarioReport {
    let mut scenarios = report.targets[target].scenarios.iter();
    let found = scenarios.find(|scenario| scenario.name == name);
    found.expect("a scenario of this name")
}

/// Checks that the page is self-contained and accessible.
fn assert_sound(page: &str) {
    let page = parsed(page);
    let mut ids = HashSet::new();
    for node in page.root_element().descendants() {
        if let Some(id) = node.attribute("id") {
            assert!(ids.insert(id), "twice: {id}");
        }
    }
    for node in page.root_element().descendants() {
        for reference in ["href", "aria-labelledby"] {
            if let Some(id) = node.attribute(reference) {
                let id = id.trim_start_matches('#');
                assert!(ids.contains(id), "{reference}={id} leads nowhere");
            }
        }
        let named = |name| node.children().any(|child| child.has_tag_name(name));
        match node.tag_name().name() {
            "svg" => assert!(named("title") && named("desc"), "a picture without words"),
            "th" => assert!(node.has_attribute("scope"), "{}", text(node)),
            _ => {}
        }
    }
    // No heading level is skipped.
    let mut above = 0;
    for node in page.root_element().descendants() {
        let name = node.tag_name().name();
        if let Some(level) = name.strip_prefix('h').and_then(|level| level.parse().ok()) {
            assert!(level <= above + 1, "{name} below h{above}: {}", text(node));
            above = level;
        }
    }
}

#[test]
fn the_page_is_well_formed_and_self_contained() {
    let page = html(&synthetic::report());
    assert_sound(&page);
    for elsewhere in [
        "http:", "https:", "url(", "@import", "import(", "fetch(", "<link",
    ] {
        assert!(!page.contains(elsewhere), "{elsewhere}");
    }
    let document = parsed(&page);
    for node in document.root_element().descendants() {
        for attribute in ["src", "srcset", "action", "data", "poster"] {
            assert!(!node.has_attribute(attribute), "{:?}", node.tag_name());
        }
        let href = node.attribute("href").unwrap_or("#");
        assert!(href.starts_with('#'), "{href}");
    }
    let mut metas = elements(&document, "meta");
    let policy = metas.find(|meta| meta.attribute("http-equiv") == Some("Content-Security-Policy"));
    let policy = policy.and_then(|meta| meta.attribute("content")).unwrap();
    assert!(policy.starts_with("default-src 'none';"), "{policy}");
}

#[test]
fn the_page_shows_all_results() {
    let report = synthetic::report();
    let page = html(&report);
    let page = parsed(&page);
    let all = text(page.root_element());
    let headings = texts(&page, "h2");
    let codes = texts(&page, "code");
    for words in [&report.title, &report.started, &report.seed.to_string()] {
        assert!(all.contains(words.as_str()), "{words}");
    }
    assert!(codes.contains(&report.command));
    let (mut findings, mut operations) = (0, 0);
    let mut events = 0;
    for target in &report.targets {
        assert!(all.contains(&target.name));
        for scenario in &target.scenarios {
            assert!(all.contains(&scenario.name), "{}", scenario.name);
            if scenario.skipped.is_none() {
                assert!(headings.contains(&scenario.name), "{}", scenario.name);
                assert!(all.contains(&scenario.description));
            }
            let rendered = scenario.notes.iter().chain(&scenario.skipped);
            for words in rendered.chain(scenario.faults.iter().map(|fault| &fault.name)) {
                assert!(all.contains(words.as_str()), "{words}");
            }
            let verdict = &scenario.verdict;
            if verdict.counts.operations > 0 {
                operations += 1;
                let words = format!("{} operations on topics", verdict.counts.operations);
                assert!(all.contains(&words), "{words}");
            }
            for finding in verdict.violations.iter().chain(&verdict.tolerated) {
                findings += 1;
                assert!(all.contains(finding.kind.label()));
                assert!(all.contains(finding.kind.description()));
                for sample in &finding.samples {
                    assert!(codes.contains(sample), "{sample}");
                }
            }
            for event in verdict.proofs.iter().flat_map(|proof| &proof.events) {
                events += 1;
                assert!(all.contains(&event.text), "{}", event.text);
            }
            for error in &scenario.availability.errors {
                assert!(codes.contains(&error.error), "{}", error.error);
            }
        }
    }
    assert!(findings > 0, "nothing was found, so nothing was shown");
    assert!(events > 0, "nothing was proved, so nothing was shown");
    assert!(operations > 0, "nothing was called, so nothing was shown");
    // Three plots for every scenario that was run.
    let scenarios = report.targets.iter().flat_map(|target| &target.scenarios);
    let run = scenarios.filter(|scenario| scenario.skipped.is_none());
    assert_eq!(elements(&page, "svg").count(), 3 * run.count());
}

#[test]
fn the_page_counts_transactions_if_there_are_any() {
    let mut report = synthetic::report();
    let rendered = |report: &Report| text(parsed(&html(report)).root_element());
    assert!(!rendered(&report).contains("transaction"));
    let counts = &mut report.targets[0].scenarios[0].verdict.counts;
    counts.transactions_committed = 1_200;
    counts.transactions_aborted = 300;
    counts.transactions_unknown = 2;
    (counts.acknowledged, counts.absent_uncommitted) = (9_704, 1_085);
    let absent = "8,619 are in the final read; 1,085 belong to transactions without a confirmed";
    assert!(rendered(&report).contains(absent));
    let words = "1,502 transactions: 1,200 committed, 300 aborted, 2 with an unknown result.";
    assert!(rendered(&report).contains(words));
}

#[test]
fn the_overview_shows_each_scenario_with_its_result() {
    let report = synthetic::report();
    let standing = |target, name| scenario(&report, target, name).result();
    assert_eq!(standing(0, "kill -9 of leaders"), ScenarioResult::Held);
    assert_eq!(
        standing(0, "power cut of all brokers"),
        ScenarioResult::Held
    );
    assert_eq!(
        standing(1, "power cut of all brokers"),
        ScenarioResult::Violated
    );
    assert_eq!(standing(1, "every link cut"), ScenarioResult::Unproven);
    assert_eq!(standing(1, "clock jump"), ScenarioResult::Skipped);
    let lost = scenario(&report, 1, "power cut of all brokers")
        .verdict
        .violations[0]
        .clone();
    assert_eq!(lost.kind, FindingKind::AcknowledgedAndLost);
    assert!(!report.holds());

    let page = html(&report);
    let page = parsed(&page);
    let overview = elements(&page, "table").next().unwrap();
    let rows = overview
        .descendants()
        .filter(|node| node.has_tag_name("tr"));
    // The scenario name and both verdicts of each row, without the header row.
    let rows: Vec<Vec<String>> = rows
        .skip(2)
        .map(|row| row.children().filter(Node::is_element).map(text).collect())
        .collect();
    let row = |name: &str| rows.iter().find(|row| row[0] == name).unwrap();
    let cut = row("power cut of all brokers");
    assert_eq!(cut[1], "✓ OK");
    let words = format!("{} acknowledged and lost", lost.count);
    assert!(
        cut[4].contains(&words) && cut[4].starts_with("✗ "),
        "{}",
        cut[4]
    );
    assert_eq!(
        row("clock jump")[4],
        "– skipped: the JVM's clock cannot be shifted on this machine"
    );
    assert_eq!(
        row("every link cut")[1],
        "? inconclusive: no records were acknowledged"
    );
    assert_eq!(row("wiped disk")[4], "– not run");

    let lines = table(&report);
    assert_eq!(lines.len(), rows.len() * 2);
    assert!(lines.iter().all(|line| line.len() == TABLE_HEADER.len()));
    for (line, row) in lines.iter().step_by(2).zip(&rows) {
        assert_eq!(line[0], row[0]);
        assert!(row[1].ends_with(&line[2]), "{line:?}");
    }
}

#[test]
fn scenarios_that_every_target_skips_share_one_line() {
    let mut report = synthetic::report();
    report.targets.truncate(1);
    let scenarios = &mut report.targets[0].scenarios;
    for scenario in &mut scenarios[1..] {
        scenario.skipped = Some("it needs root".to_owned());
    }
    let line = format!("{} skipped scenarios", scenarios.len() - 1);
    let page = html(&report);
    let page = parsed(&page);
    assert!(texts(&page, "summary").contains(&line));
    assert_eq!(texts(&page, "h2").len(), 2, "the overview and one scenario");
}

#[test]
fn the_outline_of_a_loss_has_its_count_and_its_proof() {
    let report = synthetic::report();
    let passed = outline(&report.targets[0]).join("\n");
    assert!(
        passed.contains("lost     no acknowledged record"),
        "{passed}"
    );
    let violated = outline(&report.targets[1]).join("\n");
    for words in [
        " acknowledged records\n  paused",
        " is missing",
        "fault 1 begins",
    ] {
        assert!(violated.contains(words), "{violated}");
    }
}

#[test]
fn all_text_is_escaped() {
    let evil = |what: &str| {
        format!(
            "{what}</title></style></script><script>alert('{what}')</script>&lt;\"'>]]>\u{1b}[2J\0"
        )
    };
    let mut report = synthetic::report();
    report.title = evil("title");
    report.started = evil("started");
    report.command = evil("command");
    let target = &mut report.targets[0];
    target.name = evil("target");
    target.scenarios.truncate(2);
    let [first, second] = &mut target.scenarios[..] else {
        panic!("two scenarios");
    };
    first.name = evil("scenario");
    first.description = evil("description");
    first.notes = vec![evil("note")];
    first.faults[0].name = evil("fault");
    first.availability.faults[0].name = evil("impact");
    first.availability.errors = vec![drave_bench::availability::ErrorCount {
        error: evil("error"),
        count: 1,
    }];
    first.verdict.violations = vec![Finding {
        kind: FindingKind::Duplicated,
        count: 1,
        samples: vec![evil("sample")],
    }];
    first.availability.repeated = vec![drave_bench::availability::ErrorCount {
        error: evil("repeated"),
        count: 1,
    }];
    second.skipped = Some(evil("reason"));
    let page = html(&report);
    assert_sound(&page);
    let page = parsed(&page);
    assert_eq!(elements(&page, "script").count(), 1);
    assert_eq!(elements(&page, "style").count(), 1);
    let all = text(page.root_element());
    for what in [
        "title",
        "started",
        "command",
        "target",
        "scenario",
        "description",
        "note",
        "fault",
        "impact",
        "error",
        "repeated",
        "sample",
        "reason",
    ] {
        // The text is unchanged, except for characters that XML does not allow.
        let shown = evil(what).replace(['\u{1b}', '\0'], "\u{fffd}");
        assert!(all.contains(&shown), "{what}");
    }
    for cell in [table(&report).concat(), outline(&report.targets[0])].concat() {
        assert!(!cell.contains(char::is_control), "{cell:?}");
    }
}

#[test]
fn empty_and_extreme_reports_render_valid_pages() {
    let whole = synthetic::report();
    let mut report = whole.clone();
    report.targets.truncate(1);
    assert_sound(&html(&report));
    report.targets[0].scenarios.clear();
    assert_sound(&html(&report));
    assert!(!report.holds(), "nothing was run");
    report.targets.clear();
    assert_sound(&html(&report));
    assert!(table(&report).is_empty());

    // Many partitions and faults, and values that only a corrupted file can contain.
    let mut report = whole;
    let scenario = &mut report.targets[0].scenarios[0];
    let gap = Gap {
        from_us: 0,
        until_us: u64::MAX,
        recovered: false,
    };
    scenario.availability.partitions = (0..2_000)
        .map(|partition| PartitionAvailability {
            partition,
            acknowledged: u64::MAX,
            longest_gap: Some(gap),
            outages: vec![gap],
        })
        .collect();
    scenario.faults = (0..500)
        .map(|number| Fault {
            name: format!("fault {number}"),
            from_us: number * 60_000,
            until_us: u64::MAX,
            ..Fault::default()
        })
        .collect();
    scenario.availability.faults = (scenario.faults.iter())
        .map(|fault| FaultImpact {
            name: fault.name.clone(),
            from_us: fault.from_us,
            until_us: fault.until_us,
            partitions: Vec::new(),
            outage: None,
            recovery: None,
        })
        .collect();
    let page = html(&report);
    assert_sound(&page);
    assert!(page.contains("24 worst of 2000"));
    for bucket_us in [0, u64::MAX] {
        let timeline = &mut report.targets[0].scenarios[0].availability.timeline;
        timeline.bucket_us = bucket_us;
        timeline.buckets.push(Bucket {
            from_us: u64::MAX,
            acknowledged: u64::MAX,
            p50_us: Some(0),
            p99_us: Some(u64::MAX),
        });
        let page = html(&report);
        assert_sound(&page);
        assert!(!page.contains("NaN") && !page.contains("inf"));
    }
}

#[test]
fn a_report_round_trips_through_json_and_other_versions_are_rejected() {
    let report = synthetic::report();
    let mut json = Vec::new();
    report.to_writer(&mut json).unwrap();
    assert_eq!(Report::from_reader(&mut json.as_slice()).unwrap(), report);

    let rendered = String::from_utf8(json).unwrap();
    let line = format!("\"version\": {FORMAT_VERSION},");
    assert!(rendered.contains(&line));
    let newer = rendered.replacen(&line, "\"version\": 99,", 1);
    let refusal = Report::from_reader(&mut newer.as_bytes()).unwrap_err();
    assert!(
        matches!(refusal, ReadError::Version { found: 99, .. }),
        "{refusal}"
    );
    // The version must be readable whatever a later format looks like.
    let other = Report::from_reader(&mut &b"{\"version\": 100, \"runs\": []}"[..]).unwrap_err();
    assert!(
        matches!(other, ReadError::Version { found: 100, .. }),
        "{other}"
    );
    for bytes in [
        &b""[..],
        b"[]",
        b"{}",
        format!("{{{line} \"title\": \"\"}}").as_bytes(),
        &rendered.as_bytes()[..rendered.len() / 2],
    ] {
        let refusal = Report::from_reader(&mut &*bytes).unwrap_err();
        assert!(matches!(refusal, ReadError::Json(_)), "{refusal}");
    }
}
