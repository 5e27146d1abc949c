//! `drave bench durability` detects each planted bug with one of its scenarios, and finds no
//! violation without the bug. Requires the feature `planted-bugs`, which is never shipped.

mod compaction_crashes;
mod overlap;

use std::process::{Command, Stdio};

use drave_test_support as cluster;
use serde_json::Value;

/// The possible effects of a lost transaction marker.
const LOST_MARKER: [&str; 5] = [
    "aborted-read",
    "acknowledged-and-lost",
    "torn-transaction",
    "readable-too-late",
    "unreadable",
];

/// Runs a scenario with the named bug and expects one of `findings`. Then runs it without the bug
/// and expects no finding.
fn assert_found(bug: &str, scenario: &str, load: &[&str], findings: &[&str]) {
    assert_reported(bug, scenario, load, |has| findings.iter().any(|it| has(it)));
}

/// Like [`assert_found`]. `is_found` gets a function that returns whether a finding was reported.
fn assert_reported(
    bug: &str,
    scenario: &str,
    load: &[&str],
    is_found: impl Fn(&dyn Fn(&str) -> bool) -> bool,
) {
    for bug in [Some(bug), None] {
        let Some((code, kinds)) = run(bug, scenario, load) else {
            return;
        };
        assert_eq!(code, Some(i32::from(bug.is_some())), "{kinds:?}");
        if bug.is_some() {
            let has = |finding: &str| kinds.iter().any(|kind| kind == finding);
            assert!(is_found(&has), "unexpected findings: {kinds:?}");
        } else {
            assert!(kinds.is_empty(), "{kinds:?}");
        }
    }
}

/// Runs a scenario. Returns the exit code and the kinds of violations, or `None` if it can't run on
/// this machine.
fn run(bug: Option<&str>, scenario: &str, load: &[&str]) -> Option<(Option<i32>, Vec<String>)> {
    let folder = tempfile::tempdir().expect("a folder");
    let mut command = Command::new(cluster::drave());
    command
        .args(["bench", "durability", "--output=json", "--seed=5"])
        .arg("--recovery-timeout=3m")
        .arg(format!("--scenario={scenario}"))
        .args(load)
        .arg(format!(
            "--report={}",
            folder.path().join("report").display()
        ))
        .env_remove("DRAVE_PLANTED_BUG")
        .stdin(Stdio::null());
    if let Some(bug) = bug {
        command.env("DRAVE_PLANTED_BUG", bug);
    }
    let output = command.output().expect("the built binary");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| {
        panic!("{error}: {}", String::from_utf8_lossy(&output.stderr));
    });
    // With `--duration`, the period that does not pass is the last one.
    let all = report["targets"][0]["scenarios"].as_array();
    let played = all.and_then(|it| it.last()).expect("a scenario");
    if let Some(why) = played["skipped"].as_str() {
        cluster::skipped(scenario, why);
        return None;
    }
    let violations = played["verdict"]["violations"].as_array();
    println!("{scenario}, {bug:?}: {violations:#?}");
    for field in ["not_started", "broken_off", "notes"] {
        println!("{field}: {}", played[field]);
    }
    println!("inconclusive: {}", played["verdict"]["inconclusive"]);
    let kinds = violations.expect("a verdict").iter().map(|found| {
        let kind = found["kind"].as_str();
        kind.expect("a kind").to_owned()
    });
    Some((output.status.code(), kinds.collect()))
}

#[test]
fn acknowledging_before_the_sync_loses_records_in_a_power_cut() {
    let found = ["acknowledged-and-lost"];
    let load = ["--rounds=1", "--rate=500"];
    assert_found("acknowledge-before-sync", "power-cut-all", &load, &found);
}

#[test]
fn a_driver_finds_the_records_that_were_acknowledged_before_the_sync() {
    for bug in [Some("acknowledge-before-sync"), None] {
        let mut cluster = cluster::Cluster::prepared(3, &[]);
        for node in cluster.nodes_mut() {
            node.set_planted_bug(bug);
        }
        let mut cluster = cluster.start_all();
        let flags = [
            "--driver=./driver",
            "--scenario=kill-all",
            "--rate=500",
            "--rounds=2",
        ];
        let run = cluster::driven::run(&mut cluster, &flags, |mut call| {
            // A broker that outlived the others would still write the acknowledged records.
            for node in call.cluster.nodes_mut() {
                if call.verb == "kill" && node.is_running() {
                    cluster::signal("STOP", node.pid());
                }
            }
            call.obey()
        });
        assert_eq!(run.status, Some(i32::from(bug.is_some())));
        let violations = run.scenario(0)["verdict"]["violations"].to_string();
        assert_eq!(violations.contains("acknowledged-and-lost"), bug.is_some());
    }
}

#[test]
fn forgetting_the_vote_loses_records_when_an_old_leader_returns() {
    // The load is low so that no replica checkpoints entries that it later truncates, which its
    // store would refuse.
    let load = ["--rate=500", "--partitions=24"];
    let found = ["acknowledged-and-lost", "replicas-disagree"];
    assert_found("forget-vote", "old-leader-returns", &load, &found);
}

#[test]
fn reusing_a_replica_id_elects_a_leader_with_an_incomplete_log() {
    // Each leader must receive more bytes than the scenarios' replication throttle permits.
    // Otherwise the new replicas can be complete before a broker is restarted.
    let load = ["--rounds=1", "--rate=500", "--value-bytes=2048"];
    for scenario in ["move", "move-and-kill"] {
        assert_reported("reuse-replica-id", scenario, &load, |has| {
            // The records of a partition without a leader cannot be compared. Its log also holds
            // the share groups' acknowledgements, which must then show the loss.
            has("acknowledged-and-lost") || has("delivered-after-acceptance")
        });
    }
}

#[test]
fn reading_past_the_commit_index_causes_dirty_reads() {
    // A dirty read is detected only if the next leader has the record at another offset. Many
    // producers vary the order.
    let load = ["--partitions=24", "--producers=8", "--plain-producers=4"];
    assert_found("read-uncommitted", "isolate-leader", &load, &["dirty-read"]);
}

#[test]
fn forgetting_producer_state_at_a_failover_duplicates_records() {
    // Only a batch that is written but not yet acknowledged when its leader dies can be duplicated.
    let load = ["--rounds=5", "--partitions=24", "--producers=8"];
    assert_found("forget-producers", "kill-leader", &load, &["duplicated"]);
}

#[test]
fn acknowledging_markers_without_a_quorum_tears_transactions_at_a_failover() {
    // Only a marker that is in flight when its leader dies can be lost.
    let load = [
        "--rounds=2",
        "--partitions=24",
        "--rate=500",
        "--transactional-producers=8",
    ];
    assert_found(
        "acknowledge-marker-early",
        "kill-leader",
        &load,
        &LOST_MARKER,
    );
}

#[test]
fn exposing_pending_offsets_skips_the_input_of_aborted_transactions() {
    // The other load is low, so that the members complete many transactions.
    let load = [
        "--rounds=8",
        "--rate=200",
        "--partitions=2",
        "--producers=1",
        "--plain-producers=0",
        "--transactional-producers=0",
    ];
    let found = ["skip-after-abort", "never-processed"];
    assert_found("show-pending-offsets", "kill-follower", &load, &found);
}

#[test]
fn accepting_a_stale_epoch_lets_a_fenced_producer_write() {
    // A zombie that writes after its transaction was aborted opens a hanging transaction.
    let load = ["--rate=500", "--transformers=4"];
    let found = ["zombie-accepted", "unreadable"];
    assert_found("accept-zombies", "client-requests", &load, &found);
}

#[test]
fn dropping_tombstones_early_hides_deletions_from_slow_consumers() {
    assert_found("forget-deletions", "compaction", &[], &["deletion-missed"]);
}

#[test]
fn share_acknowledgements_without_a_quorum_cause_redelivery() {
    // Only records that a member holds when their leader is isolated can be redelivered. An
    // open transaction would block the members, so that they might hold none at that moment.
    let load = [
        "--share-consumers=48",
        "--partitions=1",
        "--rate=500",
        "--transactional-producers=0",
        "--transformers=0",
    ];
    let found = ["delivered-after-acceptance"];
    assert_found("acknowledge-shares-early", "isolate-leader", &load, &found);
}

#[test]
fn forgetting_an_acquisition_lock_gives_a_record_to_two_members() {
    assert_found("forget-locks", "calm", &[], &["two-holders"]);
}

#[test]
fn each_rule_of_job_queues_detects_its_bug() {
    let load = ["--rounds=1", "--rate=200"];
    let Some(control) = run(None, "job-queue", &load) else {
        return;
    };
    assert_eq!(control, (Some(0), Vec::new()));
    for (bug, finding) in [
        ("ignore-backoff", "retried-early"),
        ("free-key-at-delivery", "key-out-of-order"),
        ("ignore-timestamps", "delivered-early"),
    ] {
        let found = run(Some(bug), "job-queue", &load);
        assert_eq!(found, Some((Some(1), vec![finding.to_owned()])), "{bug}");
    }
}

#[test]
fn an_unknown_planted_bug_is_an_error() {
    let output = Command::new(cluster::drave())
        .args(["topic", "list"])
        .env("DRAVE_PLANTED_BUG", "none-such")
        .output()
        .expect("the built binary");
    assert_eq!(output.status.code(), Some(1));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        errors.contains("`none-such`, expected one of acknowledge-before-sync"),
        "{errors}"
    );
}
