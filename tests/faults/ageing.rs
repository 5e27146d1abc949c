//! A short run of `drave bench durability --scenario ageing`; `make ageing` runs it for an hour.

use std::process::Command;

use drave_bench::durability::Scenario;

use crate::cluster;

#[test]
fn every_replica_serves_its_records_after_retention_compaction_and_faults() {
    if let Some(why) = Scenario::Ageing.unavailable_reason() {
        return cluster::skipped("ageing", &why);
    }
    let report = tempfile::tempdir().expect("a folder");
    let output = Command::new(cluster::drave())
        .args(["bench", "durability", "--scenario=ageing", "--seed=1"])
        .args(["--ageing-seconds=30", "--output=json", "--report"])
        .arg(report.path())
        .output()
        .expect("the built binary");
    let errors = String::from_utf8_lossy(&output.stderr);
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect(&errors);
    let verdict = &report["targets"][0]["scenarios"][0]["verdict"];
    assert!(output.status.success(), "{errors}{verdict:#}");
    for count in [
        "acknowledged",
        "seen_live",
        "read_back",
        "transactions_committed",
    ] {
        assert!(verdict["counts"][count].as_u64() > Some(0), "{verdict:#}");
    }
    let notes = report["targets"][0]["scenarios"][0]["notes"].to_string();
    assert!(
        notes.contains("tiered-kept: ") && !notes.contains("tiered-kept: 0 "),
        "no record was read from remote storage: {notes}"
    );
}
