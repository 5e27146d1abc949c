//! `drave bench durability` as a user runs it: it kills real brokers under load, writes a report,
//! and cleans up.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::cluster;
use crate::cluster::kafka::eventually;
use crate::cluster::latency::assert_failover;
use crate::security::succeeds;

fn bench(folder: &Path, arguments: &[&str]) -> Output {
    command(folder, arguments)
        .output()
        .expect("the built binary")
}

fn command(folder: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(cluster::drave());
    command
        .args(["bench", "durability", "--output=json", "--rate=500"])
        .arg(format!("--report={}", folder.join("report").display()))
        .arg(format!("--data={}", folder.join("data").display()))
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// Returns the report from standard output, after checking that the report file matches.
fn report(folder: &Path, output: &Output) -> Value {
    let printed = String::from_utf8_lossy(&output.stderr);
    let report: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {printed}"));
    let file = std::fs::read(folder.join("report/report.json")).expect("the report");
    assert_eq!(
        report,
        serde_json::from_slice::<Value>(&file).expect("JSON")
    );
    let page = std::fs::read_to_string(folder.join("report/report.html")).expect("the page");
    let scenario = report["targets"][0]["scenarios"][0]["name"].as_str();
    assert!(page.contains(scenario.expect("a scenario")), "{page}");
    report
}

fn judged_again(history: &Path) -> Output {
    Command::new(cluster::drave())
        .args(["bench", "check", "--output=json"])
        .arg(history)
        .output()
        .expect("the built binary")
}

/// The scenarios of the first target with their names. Prints and omits the skipped scenarios.
fn scenarios_that_ran(report: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let scenarios = report["targets"][0]["scenarios"].as_array();
    scenarios.expect("scenarios").iter().filter_map(|scenario| {
        let name = scenario["name"].as_str().expect("a name");
        if let Some(why) = scenario["skipped"].as_str() {
            eprintln!("skipped test: {name}: {why}");
            return None;
        }
        Some((name, scenario))
    })
}

/// Asserts that only the skipped scenarios count as failures.
fn succeeds_unless_skipped(output: &Output, report: &Value) {
    let scenarios = report["targets"][0]["scenarios"]
        .as_array()
        .expect("scenarios");
    let skipped = scenarios
        .iter()
        .filter(|it| it["skipped"].is_string())
        .count();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.success(), skipped == 0, "{errors}");
    assert!(
        skipped == 0 || errors.contains(&format!("{skipped} of the named")),
        "{errors}"
    );
}

/// Processes of brokers with data below a folder.
fn brokers(folder: &Path) -> usize {
    let needle = folder.display().to_string();
    let processes = std::fs::read_dir("/proc").expect("/proc").flatten();
    let lines = processes.filter_map(|process| std::fs::read(process.path().join("cmdline")).ok());
    lines
        .filter(|line| {
            let line = String::from_utf8_lossy(line);
            line.contains(&needle) && line.contains("server")
        })
        .count()
}

#[test]
fn the_report_shows_no_loss_after_a_leader_is_killed() {
    let folder = tempfile::tempdir().expect("a folder");
    let output = bench(
        folder.path(),
        &[
            "--scenario=kill-leader",
            "--rounds=2",
            "--seed=7",
            "--histories",
        ],
    );
    let report = report(folder.path(), &output);
    succeeds(&output);
    let scenario = &report["targets"][0]["scenarios"][0];
    assert_eq!(scenario["name"], "kill-leader");
    assert_eq!(scenario["verdict"]["violations"], serde_json::json!([]));
    assert_eq!(scenario["faults"].as_array().map(Vec::len), Some(2));
    let counts = &scenario["verdict"]["counts"];
    let count = |name: &str| counts[name].as_u64().expect("a number");
    assert!(count("acknowledged") > 1_000, "{counts}");
    // Records of aborted transactions are acknowledged too, but never read.
    assert!(count("read_back") > 1_000, "{counts}");
    assert!(count("seen_live") > 0, "{counts}");
    assert!(count("transactions_committed") > 0, "{counts}");
    assert!(count("transactions_aborted") > 0, "{counts}");
    assert!(count("shared") > 1_000, "{counts}");
    assert!(count("shared_again") > 0, "{counts}");
    assert_eq!(scenario["unread_replicas"], serde_json::json!([]));
    assert_eq!(report["seed"], 7);
    assert_eq!(brokers(folder.path()), 0);
    let history = folder
        .path()
        .join("report/histories/drave-kill-leader.json.zst");
    let judged = judged_again(&history);
    assert_eq!(judged.status.code(), Some(0), "{judged:?}");
    let again: Value = serde_json::from_slice(&judged.stdout).expect("JSON");
    assert_eq!(
        again["targets"][0]["scenarios"][0]["verdict"],
        scenario["verdict"]
    );
    let whole = std::fs::read(&history).expect("the history");
    std::fs::write(&history, &whole[..whole.len() / 2]).expect("half of it");
    let judged = judged_again(&history);
    assert_eq!(judged.status.code(), Some(3), "{judged:?}");
}

#[test]
fn isolated_leaders_power_cuts_and_clock_jumps_lose_no_records() {
    let folder = tempfile::tempdir().expect("a folder");
    let arguments = [
        "--scenario=isolate-leader",
        "--scenario=power-cut-all",
        "--scenario=clock-jump",
        "--torn=sectors",
        "--lose-directory-changes",
        "--rounds=1",
        "--seed=3",
    ];
    let output = bench(folder.path(), &arguments);
    let report = report(folder.path(), &output);
    succeeds_unless_skipped(&output, &report);
    for (name, scenario) in scenarios_that_ran(&report) {
        assert_eq!(
            scenario["verdict"]["violations"],
            serde_json::json!([]),
            "{name}"
        );
        let faults = &scenario["availability"]["faults"];
        let worst_us = faults[0]["outage"]["worst_us"].as_u64();
        if name == "isolate-leader" {
            // The isolation lasts at least 8 s, and other leaders take over before it ends.
            let worst_us = worst_us.expect("an outage");
            assert!(worst_us < 7_000_000, "{worst_us} µs");
            assert_failover(
                "leader failover",
                Duration::from_micros(worst_us),
                Duration::from_secs(6),
            );
        }
    }
}

#[test]
fn neither_a_lossy_nor_a_slow_network_loses_a_record() {
    let folder = tempfile::tempdir().expect("a folder");
    let scenarios = ["--scenario=lossy-network", "--scenario=slow-network"];
    let output = bench(folder.path(), &[scenarios[0], scenarios[1], "--seed=7"]);
    let report = report(folder.path(), &output);
    succeeds_unless_skipped(&output, &report);
    for (name, scenario) in scenarios_that_ran(&report) {
        let violations = &scenario["verdict"]["violations"];
        assert_eq!(*violations, serde_json::json!([]), "{name}");
        // The network was slow: no write is faster than one round trip.
        let during = &scenario["availability"]["latency"]["during"];
        let median = during["p50_us"].as_u64().expect("writes");
        assert!(name != "slow-network" || median >= 60_000, "{during}");
        let notes = scenario["notes"].to_string();
        let none_lost = notes.contains(" 0 lost");
        assert_eq!(none_lost, name == "slow-network", "{notes}");
    }
}

#[test]
fn chaos_is_a_preset_that_kills_brokers_under_a_consumer_group() {
    let folder = tempfile::tempdir().expect("a folder");
    let output = Command::new(cluster::drave())
        .args(["bench", "chaos", "--seconds=1", "--rate=100", "--seed=7"])
        .env("TMPDIR", folder.path())
        .current_dir("/proc")
        .output()
        .expect("the built binary");
    let printed = succeeds(&output);
    assert!(printed.contains("verdict: passed"));
    let (_, path) = printed.trim_end().rsplit_once(", ").expect("a path");
    let report = std::fs::read(path);
    let report: Value = serde_json::from_slice(&report.expect("the report")).expect("JSON");
    let scenario = &report["targets"][0]["scenarios"][0];
    assert_eq!(scenario["faults"].as_array().map(Vec::len), Some(3));
    assert!(scenario["verdict"]["counts"]["transactions_committed"].as_u64() > Some(0));
}

#[test]
fn sigint_stops_all_processes_of_the_benchmark() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut process = command(folder.path(), &["--scenario=calm"])
        .spawn()
        .expect("the built binary");
    eventually("three brokers to start", || {
        (brokers(folder.path()) >= 3).then_some(())
    });
    cluster::signal("INT", process.id());
    let status = process.wait().expect("an exit status");
    assert_eq!(status.code(), Some(3));
    assert!(folder.path().join("report/report.html").exists());
    assert_eq!(brokers(folder.path()), 0);
}

#[test]
fn a_named_scenario_that_is_skipped_fails_the_command() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut command = command(folder.path(), &["--scenario=isolate-leader"]);
    // The scenario needs the program `ip`.
    let output = command
        .env("PATH", folder.path())
        .output()
        .expect("the built binary");
    let report = report(folder.path(), &output);
    assert!(report["targets"][0]["scenarios"][0]["skipped"].is_string());
    assert_eq!(output.status.code(), Some(3));
    assert!(output.stderr.starts_with(br#"{"plan":"#));
}
