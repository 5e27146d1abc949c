//! `drave consume --until` and `-e`.

use std::io::Read;
use std::process::Stdio;

use super::{drave, run, stdout_of, unique};
use crate::cluster;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::transactions::{Producer, Protocol};

fn consume(topic: &str, options: &[&str]) -> String {
    stdout_of(
        &[&["consume", topic, "-f", "%s"][..], options].concat(),
        b"",
    )
}

#[test]
fn consume_stops_at_a_pasted_time_and_commits_only_the_printed_records() {
    let topic = unique("until");
    stdout_of(&["topic", "create", &topic, "-p", "2"], b"");
    assert_eq!(consume(&topic, &["-e"]), "");
    let record = |n: i32| format!(r#"{{"timestamp":179753040{n}000,"value":"{n}"}}"#);
    let records = [0, 1, 2, 3].map(record).concat();
    stdout_of(
        &["produce", &topic, "-p", "0", "--input=json"],
        records.as_bytes(),
    );
    for time in [
        "2026-12-17 18:00:02 UTC",
        "2026-12-18 03:00:02.000 +09:00",
        "1797530402000",
    ] {
        assert_eq!(consume(&topic, &["--until", time]), "01", "{time}");
        assert_eq!(consume(&topic, &["--from", time, "-e"]), "23", "{time}");
    }
    for (until, expected) in [
        ("1797530402000", "01"),
        ("1797530401000", ""),
        ("end", "23"),
    ] {
        assert_eq!(consume(&topic, &["-g", &topic, "--until", until]), expected);
    }
}

#[test]
fn consume_stops_after_a_marker_and_before_an_open_transaction() {
    let (topic, kafka) = (unique("until"), cluster::shared().kafka());
    kafka.create(&topic, 1, &[]);
    let mut producer = Producer::start(&kafka, Protocol::One, &topic, 600_000);
    for (value, commit) in [("a", true), ("b", false)] {
        assert_eq!(producer.produce(&topic, 0, value), code::NONE);
        assert_eq!(producer.end(commit), code::NONE);
    }
    eventually("both markers", || (kafka.end(&topic, 0) == 4).then_some(()));
    assert_eq!(consume(&topic, &["-e", "--committed-only"]), "a");
    assert_eq!(producer.produce(&topic, 0, "c"), code::NONE);
    assert_eq!(consume(&topic, &["-e"]), "abc");
    let output = run(&["consume", &topic, "-e", "--committed-only"], b"");
    assert!(
        output.status.success() && output.stdout == b"a\n",
        "{output:?}"
    );
    assert!(String::from_utf8_lossy(&output.stderr).contains("from offset 4 on"));
    assert_eq!(producer.end(false), code::NONE);
}

#[test]
fn consume_omits_the_records_that_arrive_after_its_start() {
    let topic = unique("until");
    stdout_of(&["topic", "create", &topic, "-p", "1"], b"");
    // More than the pipe and the prefetched batches hold, so that the reader waits.
    let lines = ("x".repeat(600_000) + "\n").repeat(10);
    stdout_of(&["produce", &topic], lines.as_bytes());
    let mut reader = drave(&["consume", &topic, "-e"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    reader
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut [0])
        .unwrap();
    stdout_of(&["produce", &topic], b"late\n");
    let output = reader.wait_with_output().unwrap();
    assert!(output.status.success());
    assert_eq!(output.stdout.len() + 1, lines.len());
}

#[test]
fn kcats_short_options_produce_and_consume_a_record() {
    let topic = unique("short");
    stdout_of(&["produce", &topic, "-k", "id", "-H", "trace=7"], b"v\n");
    let printed = stdout_of(&["consume", &topic, "-e", "--output=json"], b"");
    let fields = r#""key":"id","value":"v","headers":[{"name":"trace","value":"7"}]"#;
    assert!(printed.contains(fields), "{printed}");
}
