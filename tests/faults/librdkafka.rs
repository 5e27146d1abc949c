//! Every record that librdkafka reports as delivered is in the log, once and in order.
//!
//! New producers start all the time, and some of them run a transaction. All disks hang repeatedly,
//! for longer than `request.timeout.ms`. librdkafka then takes the success of a batch as proof of
//! the earlier batches, and resends batches in a new epoch after a sequence error.
//! `DRAVE_TEST_STALLS` sets the number of stalls, and `DRAVE_TEST_REQUEST_TIMEOUT_MS` the timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::cluster::faulty_disk::FaultyDisk;
use crate::cluster::isolation::read_committed;
use crate::cluster::kafka::eventually;
use crate::cluster::skipped;

const TOPICS: [&str; 2] = ["one", "two"];
/// How long the stalls outlast the request timeout. Brokers report the longest one as a hung disk.
const EXCESS_MS: [u64; 5] = [2_500, 700, 1_600, 3_300, 7_000];
/// Records in each topic before a stall.
const CALM_RECORDS: i64 = 30;

fn setting(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |it| it.parse().expect("a number"))
}

#[test]
fn delivered_records_survive_stalls_that_outlast_the_request_timeout() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let installed = Command::new(tests.join("compat/install"))
        .arg("python")
        .output();
    let installed = String::from_utf8(installed.expect("the script runs").stdout).expect("text");
    if !installed.contains("ready python") {
        return skipped("librdkafka during stalls", installed.trim());
    }
    let (cluster, disk) = FaultyDisk::cluster(3);
    let kafka = cluster.kafka();
    for topic in TOPICS {
        kafka.create(topic, 1, &[]);
    }
    let timeout_ms = setting("DRAVE_TEST_REQUEST_TIMEOUT_MS", 1_000);
    // Dropping the child closes its input, which stops it.
    let producers = Command::new(tests.join("compat/run"))
        .args(["librdkafka-write", &cluster.bootstrap()])
        .arg(timeout_ms.to_string())
        .args(TOPICS)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the client starts");
    let wait_for_records = || {
        for topic in TOPICS {
            let from = kafka.end(topic, 0);
            for count in 1..=CALM_RECORDS {
                eventually("a record", || {
                    (kafka.end(topic, 0) >= from + count).then_some(())
                });
            }
        }
    };
    let stalls = setting("DRAVE_TEST_STALLS", 4) as usize;
    for excess_ms in EXCESS_MS.into_iter().cycle().take(stalls) {
        wait_for_records();
        disk.hang_during(|| std::thread::sleep(Duration::from_millis(timeout_ms + excess_ms)));
    }
    let output = producers.wait_with_output().expect("the client's reports");
    assert!(output.status.success(), "librdkafka: {}", output.status);
    let reports = String::from_utf8(output.stdout).expect("text");
    for topic in TOPICS {
        let reports = reports.lines().filter_map(|line| {
            let of_topic = line.strip_prefix(topic)?.trim_start();
            of_topic.split_once(' ')
        });
        let reports: Vec<_> = reports.collect();
        assert!(reports.len() as i64 >= CALM_RECORDS, "{reports:?}");
        let violations = violations(&reports, &read_committed(&kafka, topic));
        assert!(violations.is_empty(), "{topic}: {violations:#?}");
        println!("{topic}: {} records", reports.len());
    }
}

/// Compares the outcome of each value with the committed values of a log.
fn violations(reports: &[(&str, &str)], log: &[String]) -> Vec<String> {
    let (mut violations, mut stored, mut last) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
    for value in log {
        let (producer, number) = value.split_once('-').expect("two numbers");
        let number: u32 = number.parse().expect("a number");
        if !stored.insert(value.as_str()) {
            violations.push(format!("{value} is duplicated"));
        } else if last.insert(producer, number) > Some(number) {
            violations.push(format!("{value} is out of order"));
        }
    }
    for (value, outcome) in reports {
        match (*outcome, stored.contains(value)) {
            ("delivered", true) | ("aborted", false) | ("unknown", _) => {}
            (_, true) => violations.push(format!("{value} is {outcome}, and in the log")),
            (_, false) => violations.push(format!("{value} is {outcome}, and not in the log")),
        }
    }
    violations
}
