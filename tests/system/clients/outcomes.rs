//! Real clients get the same offsets and errors as with Apache Kafka. This is the quick part of
//! `make compat`.

use std::io::Write;
use std::process::{Command, Stdio};

use super::{compat, install};
use crate::cluster;

/// Client, toolchain, kind of run, and selected cases.
const RUNS: [(&str, &str, &str, &str); 4] = [
    ("java", "java", "transactions", ""),
    ("librdkafka", "python", "transactions", ""),
    ("java", "java", "cases", CASES),
    ("librdkafka", "python", "cases", CASES),
];
const CASES: &str = "classic-group static-member cooperative-group consumer-protocol \
    create-topics create-topics-twice describe-topics create-partitions list-offsets \
    delete-records describe-configs-topic alter-configs-set alter-configs-invalid \
    describe-cluster create-acls delete-topics delete-topics-unknown";

#[test]
fn clients_get_the_same_results_as_with_kafka() {
    let missing = install();
    let bootstrap = cluster::shared().bootstrap();
    let (mut equal, mut skipped, mut differences) = (0, 0, Vec::new());
    let mut errors = std::io::stderr();
    for (client, toolchain, kind, cases) in RUNS {
        // The comparison is a Python script.
        let needed = [toolchain, "python"];
        if let Some(reason) = needed.iter().find_map(|tool| missing.get(*tool)) {
            skipped += 1;
            writeln!(errors, "skipped: {kind} of {client}: {reason}").unwrap();
            continue;
        }
        let output = Command::new(compat("matrix"))
            .args(["check", &bootstrap, client])
            .env("KINDS", kind)
            .env("CASES", cases)
            .stdin(Stdio::null())
            .output()
            .expect("tests/compat/matrix runs");
        if output.status.success() {
            equal += 1
        } else {
            differences.push(
                String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
            )
        }
    }
    let failed = differences.len();
    let summary = format!("outcomes: {equal} passed, {failed} failed, {skipped} skipped");
    writeln!(errors, "\n{summary}").unwrap();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
