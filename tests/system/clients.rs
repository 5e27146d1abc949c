//! Unmodified clients with their default settings against a cluster of three brokers; see
//! compat/README.md.
//!
//! Prints a table of client × compression. A client whose toolchain can't be installed is shown as
//! skipped, with the reason.

mod outcomes;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::cluster::{self, Target, batch};

/// Clients and their toolchains.
const CLIENTS: [(&str, &str); 6] = [
    ("java", "java"),
    ("java-console", "java"),
    ("librdkafka", "python"),
    ("franz-go", "go"),
    ("kafkajs", "node"),
    ("kcat", "kcat"),
];
/// Compression kinds, in the order of their number in a batch's attributes.
const COMPRESSIONS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];
/// Exit code of a client that does not support the requested compression.
const CANNOT: i32 = 77;
/// Timeout of one round trip.
const ROUND_TRIP_SECONDS: &str = "300";

/// Result of a round trip.
enum Outcome {
    Passed(f32),
    /// The client's toolchain is missing on this machine.
    Skipped(String),
    /// The client lacks the feature on any machine, so the release check accepts the omission.
    Unsupported(String),
    Failed(String),
}

#[test]
fn every_client_round_trips_records_with_every_codec() {
    let missing = install();
    let target = cluster::shared();
    let mut table = BTreeMap::new();
    for (client, toolchain) in CLIENTS {
        // A total order needs one partition. The sixth round trip distributes records by key.
        let round_trips = COMPRESSIONS
            .iter()
            .map(|compression| (*compression, 1))
            .chain([("none", 3)]);
        for (compression, partitions) in round_trips {
            let outcome = match missing.get(toolchain) {
                Some(reason) => Outcome::Skipped(reason.clone()),
                None => round_trip(target, client, compression, partitions),
            };
            table.insert((client, partitions, compression), outcome);
        }
    }
    show(&table);
    let failed: Vec<_> = table
        .iter()
        .filter_map(
            |((client, partitions, compression), outcome)| match outcome {
                Outcome::Failed(why) => Some(format!(
                    "{client}, {compression}, {partitions} partitions: {why}"
                )),
                _ => None,
            },
        )
        .collect();
    assert!(
        failed.is_empty(),
        "{} round trips failed:\n{}",
        failed.len(),
        failed.join("\n")
    );
}

/// Installs the toolchains; returns those that are missing, with the reason.
pub(crate) fn install() -> BTreeMap<String, String> {
    let output = Command::new(compat("install"))
        .stderr(Stdio::inherit())
        .output()
        .expect("tests/compat/install runs");
    let lines = String::from_utf8(output.stdout).expect("text");
    let mut missing = BTreeMap::new();
    for line in lines.lines() {
        match line.split_once(' ') {
            Some(("ready", _)) => {}
            Some(("missing", rest)) => {
                let (toolchain, reason) = rest.split_once(' ').unwrap_or((rest, "no reason given"));
                missing.insert(toolchain.to_owned(), reason.to_owned());
            }
            _ => panic!("tests/compat/install printed {line:?}"),
        }
    }
    let asked = CLIENTS
        .iter()
        .all(|(_, toolchain)| lines.contains(toolchain));
    assert!(
        output.status.success() && asked,
        "tests/compat/install: {}, {lines}",
        output.status
    );
    missing
}

fn round_trip(target: &Target, client: &str, compression: &str, partitions: i32) -> Outcome {
    let topic = format!("{client}-{compression}-{partitions}-{}", batch::now_ms());
    let started = Instant::now();
    let output = Command::new("timeout")
        .arg(ROUND_TRIP_SECONDS)
        .arg(compat("run"))
        .args([
            client,
            &target.bootstrap(),
            &topic,
            compression,
            &partitions.to_string(),
        ])
        .stdin(Stdio::null())
        .output()
        .expect("tests/compat/run runs");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        .trim()
        .to_owned();
    match output.status.code() {
        Some(0) => match stored(target, &topic, partitions, compression) {
            Ok(()) => Outcome::Passed(started.elapsed().as_secs_f32()),
            Err(why) => Outcome::Failed(why),
        },
        Some(CANNOT) => Outcome::Unsupported(printed),
        _ => Outcome::Failed(format!("{}\n{printed}", output.status)),
    }
}

/// Checks that batches are stored with the requested compression. Some clients send a batch
/// uncompressed if compression does not shrink it.
fn stored(target: &Target, topic: &str, partitions: i32, compression: &str) -> Result<(), String> {
    let kafka = target.kafka();
    for partition in 0..partitions {
        let data = kafka.fetch(topic, partition, 0);
        let bytes = data.records.unwrap_or_default();
        let batches = batch::batches(&bytes);
        let kinds: BTreeSet<_> = batches
            .iter()
            .map(|(header, _)| COMPRESSIONS[usize::from(header.attributes as u16 & 7)])
            .collect();
        if !kinds.contains(compression)
            || kinds
                .iter()
                .any(|kind| ![compression, "none"].contains(kind))
        {
            return Err(format!(
                "partition {partition} is stored with compression {kinds:?}"
            ));
        }
    }
    Ok(())
}

/// Prints the table to stderr, because the test runner hides the output of passing tests.
fn show(table: &BTreeMap<(&str, i32, &str), Outcome>) {
    let mut lines = format!("{:14}", "client");
    for heading in COMPRESSIONS.iter().chain([&"3 partitions"]) {
        lines += &format!("{heading:>14}");
    }
    let mut reasons = String::new();
    for (client, _) in CLIENTS {
        lines += &format!("\n{client:14}");
        for (compression, partitions) in COMPRESSIONS
            .iter()
            .map(|kind| (*kind, 1))
            .chain([("none", 3)])
        {
            let mut omitted = |label: &str, why: &str| {
                reasons +=
                    &format!("{label}: {client}, {compression}, {partitions} partitions: {why}\n");
                label.to_owned()
            };
            let cell = match &table[&(client, partitions, compression)] {
                Outcome::Passed(seconds) => format!("ok {seconds:.1} s"),
                Outcome::Failed(_) => "FAILED".to_owned(),
                Outcome::Skipped(why) => omitted("skipped", why),
                Outcome::Unsupported(why) => omitted("unsupported", why),
            };
            lines += &format!("{cell:>14}");
        }
    }
    let count =
        |wanted: fn(&Outcome) -> bool| table.values().filter(|outcome| wanted(outcome)).count();
    let passed = count(|outcome| matches!(outcome, Outcome::Passed(_)));
    let failed = count(|outcome| matches!(outcome, Outcome::Failed(_)));
    let skipped = table.len() - passed - failed;
    let summary = format!("round trips: {passed} passed, {failed} failed, {skipped} skipped");
    writeln!(std::io::stderr(), "\n{lines}\n{reasons}{summary}").expect("standard error");
}

/// Path of a script in tests/compat.
pub(crate) fn compat(script: &str) -> std::path::PathBuf {
    assert!(
        std::env::var_os("DRAVE_TEST_QUICK").is_none(),
        "`make test` uses no client but kcat: exclude this test in .config/nextest.toml"
    );
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/compat")
        .join(script)
}
