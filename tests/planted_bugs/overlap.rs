//! The overlapping faults of `--duration` find the planted bugs that need neither a stopped majority
//! nor a reassignment or a job queue. The suite `overlap` is the control without a bug.

use super::run;

const RECORDS_ONLY: [&str; 2] = ["--transformers=0", "--share-consumers=0"];

/// The run ends with the first period that has a violation.
fn assert_found(bug: &str, load: &[&str], findings: &[&str]) {
    let flags = [&["--duration=20m", "--rate=200"], load].concat();
    let Some((code, kinds)) = run(Some(bug), "overlap", &flags) else {
        return;
    };
    assert_eq!(code, Some(1), "{kinds:?}");
    let is_expected = |kind: &String| findings.contains(&kind.as_str());
    assert!(kinds.iter().any(is_expected), "{kinds:?}");
}

#[test]
fn dirty_reads() {
    let load = ["--partitions=24", "--producers=8", "--plain-producers=4"];
    let load = [&load[..], &RECORDS_ONLY].concat();
    assert_found("read-uncommitted", &load, &["dirty-read"]);
}

#[test]
fn forgotten_producers() {
    let load = [["--partitions=24", "--producers=8"], RECORDS_ONLY].concat();
    assert_found("forget-producers", &load, &["duplicated"]);
}

#[test]
fn markers_without_a_quorum() {
    let load = [&["--transactional-producers=8"][..], &RECORDS_ONLY].concat();
    assert_found("acknowledge-marker-early", &load, &super::LOST_MARKER);
}

#[test]
fn pending_offsets() {
    let load = [
        "--partitions=2",
        "--producers=1",
        "--plain-producers=0",
        "--transactional-producers=0",
    ];
    let found = ["skip-after-abort", "never-processed"];
    assert_found("show-pending-offsets", &load, &found);
}

#[test]
fn zombies() {
    let found = ["zombie-accepted", "unreadable"];
    assert_found("accept-zombies", &["--transformers=4"], &found);
}

#[test]
fn early_removal_of_tombstones() {
    assert_found("forget-deletions", &["--compacted"], &["deletion-missed"]);
}

#[test]
fn share_acknowledgements_without_a_quorum() {
    // Each victim leads one partition.
    let load = [
        "--share-consumers=48",
        "--partitions=3",
        "--transactional-producers=0",
        "--transformers=0",
    ];
    let found = ["delivered-after-acceptance"];
    assert_found("acknowledge-shares-early", &load, &found);
}

#[test]
fn forgotten_locks() {
    assert_found("forget-locks", &[], &["two-holders"]);
}
