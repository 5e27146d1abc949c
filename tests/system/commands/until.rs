//! `drave consume --until` and `-e`.

use std::io::Read;
use std::process::Stdio;

use super::{Reader, drave, refused, run, stdout_of, unique};
use crate::cluster;
use crate::cluster::batch::now_ms;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::raw_batch::{RawBatch, RawRecord};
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
    let kafka = cluster::shared().kafka();
    kafka.create(&topic, 2, &[("retention.ms", "-1")]);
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
fn consume_stops_after_a_marker_and_fails_at_an_open_transaction() {
    let (topic, kafka) = (unique("until"), cluster::shared().kafka());
    kafka.create(&topic, 1, &[]);
    let mut producer = Producer::start(&kafka, Protocol::One, &topic, 600_000);
    for (value, commit) in [("a", true), ("b", false)] {
        assert_eq!(producer.produce(&topic, 0, value), code::NONE);
        assert_eq!(producer.end(commit), code::NONE);
    }
    eventually("both markers", || (kafka.end(&topic, 0) == 4).then_some(()));
    assert_eq!(consume(&topic, &["-e"]), "a");
    assert_eq!(producer.produce(&topic, 0, "c"), code::NONE);
    stdout_of(&["produce", &topic], b"d\n");
    assert_eq!(consume(&topic, &["-e", "--uncommitted"]), "abcd");
    assert_eq!(consume(&topic, &["-e", "--max-messages=1"]), "a");
    for range in ["-e", "--from-beginning"] {
        let output = run(&["consume", &topic, range, "--timeout-ms=2000"], b"");
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert_eq!(output.stdout, b"a\n");
        assert!(String::from_utf8_lossy(&output.stderr).contains("from offset 4 on"));
    }
    assert_eq!(producer.end(false), code::NONE);
}

#[test]
fn consume_waits_for_an_open_transaction_and_then_prints_the_whole_range() {
    let topic = unique("until");
    let kafka = cluster::shared().kafka();
    kafka.create(&topic, 1, &[]);
    let mut producer = Producer::start(&kafka, Protocol::One, &topic, 600_000);
    assert_eq!(producer.produce(&topic, 0, "a"), code::NONE);
    stdout_of(&["produce", &topic], b"b\n");
    let mut reader = Reader::start(&["consume", &topic, "-e", "--timeout", "600"]);
    eventually("the wait", || {
        assert_eq!(reader.child.try_wait().unwrap(), None);
        reader
            .text("err")
            .contains("waiting: an open transaction")
            .then_some(())
    });
    assert_eq!(producer.end(true), code::NONE);
    assert!(reader.child.wait().unwrap().success());
    assert_eq!(reader.text("out"), "a\nb\n");
}

#[test]
fn consume_until_a_time_waits_only_for_transactions_that_began_before_it() {
    let topic = unique("until");
    let kafka = cluster::shared().kafka();
    kafka.create(&topic, 1, &[]);
    stdout_of(&["produce", &topic], b"a\n");
    let pass_a_millisecond = || {
        let time = now_ms() + 1;
        eventually("a later time", || (now_ms() > time).then_some(()));
        time.to_string()
    };
    let before = pass_a_millisecond();
    let mut producer = Producer::start(&kafka, Protocol::One, &topic, 600_000);
    assert_eq!(producer.produce(&topic, 0, "b"), code::NONE);
    let after = pass_a_millisecond();
    assert_eq!(consume(&topic, &["--until", &before]), "a");
    let error = refused(
        &["consume", &topic, "--until", &after, "--timeout", "3"],
        b"",
    );
    assert!(error.contains("an open transaction"), "{error}");
}

#[test]
fn the_last_records_do_not_count_markers_or_aborted_records() {
    let topic = unique("last");
    let kafka = cluster::shared().kafka();
    kafka.create(&topic, 2, &[]);
    stdout_of(&["produce", &topic, "-p", "0"], b"a\nb\nc\n");
    let mut producer = Producer::start(&kafka, Protocol::One, &topic, 600_000);
    for (value, commit) in [("x", false), ("d", true), ("y", false), ("z", false)] {
        assert_eq!(producer.produce(&topic, 0, value), code::NONE);
        assert_eq!(producer.end(commit), code::NONE);
    }
    eventually("the markers", || (kafka.end(&topic, 0) == 11).then_some(()));
    for (from, expected) in [("-0", ""), ("-1", "d"), ("-3", "bcd"), ("-5", "abcd")] {
        assert_eq!(consume(&topic, &["-e", "--from", from]), expected);
    }
    assert_eq!(consume(&topic, &["-e", "--from=-2", "--uncommitted"]), "yz");
    assert_eq!(
        consume(&topic, &["-g", &topic, "--from=-2", "-n", "2"]),
        "cd"
    );
}

#[test]
fn consume_fails_if_a_deletion_overtakes_it() {
    let kafka = cluster::shared().kafka();
    // More than the pipe and the prefetched batches hold, so that the reader waits.
    let lines = ("x".repeat(600_000) + "\n").repeat(12);
    for (options, log_start) in [
        (&["-e"][..], 11),
        (&["-e", "-g", &unique("overtaken")], 12),
        (&["--from-beginning", "--timeout-ms=2000"], 12),
    ] {
        let topic = unique("overtaken");
        kafka.create(&topic, 1, &[]);
        stdout_of(&["produce", &topic], lines.as_bytes());
        let mut command = drave(&[&["consume", &topic][..], options].concat());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut reader = command.spawn().unwrap();
        reader
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut [0])
            .unwrap();
        assert_eq!(kafka.delete_before(&topic, log_start).0, code::NONE);
        let output = reader.wait_with_output().unwrap();
        let messages = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{options:?}: {messages}");
        let deleted = format!("to {} of {topic}-0 were deleted", log_start - 1);
        assert!(messages.contains(&deleted), "{messages}");
    }
}

#[test]
fn a_deletion_before_the_command_does_not_fail_a_group() {
    let topic = unique("until");
    let kafka = cluster::shared().kafka();
    kafka.create(&topic, 1, &[]);
    stdout_of(&["produce", &topic], b"a\nb\nc\nd\ne\nf\n");
    assert_eq!(consume(&topic, &["-g", &topic, "-e", "-n", "1"]), "a");
    assert_eq!(kafka.delete_before(&topic, 2).0, code::NONE);
    assert_eq!(consume(&topic, &["-g", &topic, "-n", "1"]), "c");
    assert_eq!(kafka.delete_before(&topic, 5).0, code::NONE);
    assert_eq!(consume(&topic, &["-g", &topic, "-e"]), "f");
}

#[test]
fn consume_refuses_an_end_in_the_future() {
    let topic = unique("until");
    cluster::shared().kafka().create(&topic, 1, &[]);
    let error = refused(&["consume", &topic, "--until", "2200-01-01"], b"");
    assert!(error.contains("is in the future"), "{error}");
}

#[test]
fn the_time_of_a_marker_does_not_stop_consume() {
    let (topic, kafka) = (unique("until"), cluster::shared().kafka());
    kafka.create(&topic, 1, &[("retention.ms", "-1")]);
    let mut producer = Producer::start(&kafka, Protocol::One, &topic, 600_000);
    for (value, timestamp, commit) in [
        ("a", 1, Some(true)),
        ("b", 9, Some(false)),
        ("c", 3, Some(true)),
        ("d", 4, Some(true)),
        ("e", 5, None),
    ] {
        let mut batch = RawBatch::of(&[RawRecord::of(value)]);
        batch.timestamp = timestamp;
        assert_eq!(producer.produce_raw(&topic, batch), code::NONE);
        if let Some(commit) = commit {
            assert_eq!(producer.end(commit), code::NONE);
        }
    }
    assert_eq!(consume(&topic, &["--until", "e@9", "--uncommitted"]), "a");
    assert_eq!(
        consume(&topic, &["--until", "e@10", "--uncommitted"]),
        "abcde"
    );
    assert_eq!(consume(&topic, &["--until", "e@4"]), "ac");
    let output = run(
        &["consume", &topic, "--until", "e@6", "--timeout-ms=2000"],
        b"",
    );
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert_eq!(output.stdout, b"a\nc\nd\n");
    assert!(String::from_utf8_lossy(&output.stderr).contains("from offset 8 on"));
    assert_eq!(producer.end(false), code::NONE);
}

#[test]
fn a_group_does_not_commit_the_records_that_were_prefetched_beyond_the_end() {
    let (topic, kafka) = (unique("until"), cluster::shared().kafka());
    kafka.create(&topic, 1, &[("retention.ms", "-1")]);
    let value = "x".repeat(600_000);
    let record = |n: i32| format!(r#"{{"timestamp":179753040{n}000,"value":"{value}"}}"#);
    let records: String = (0..5).map(record).collect();
    stdout_of(&["produce", &topic, "--input=json"], records.as_bytes());
    // A reader prefetches while it waits for its first commit. The order of the responses varies.
    std::thread::scope(|scope| {
        for _ in 0..12 {
            scope.spawn(|| {
                let group = unique("until");
                let words = ["consume", &topic, "-g", &group, "-f", "%o", "--until"];
                for (until, expected) in [("1797530401000", "0"), ("end", "1234")] {
                    assert_eq!(stdout_of(&[&words[..], &[until]].concat(), b""), expected);
                }
            });
        }
    });
}

#[test]
fn a_group_with_an_offset_beyond_the_log_reads_from_the_log_start() {
    let (topic, kafka) = (unique("until"), cluster::shared().kafka());
    kafka.create(&topic, 1, &[]);
    stdout_of(&["produce", &topic], b"a\nb\n");
    let mut producer = Producer::start(&kafka, Protocol::One, &topic, 600_000);
    assert_eq!(producer.commit_offset(&topic, &topic, 3), code::NONE);
    assert_eq!(producer.end(true), code::NONE);
    for expected in ["ab", ""] {
        assert_eq!(consume(&topic, &["-g", &topic, "-e"]), expected);
    }
}

#[test]
fn records_that_arrive_during_a_join_do_not_move_the_start() {
    let (topic, kafka) = (unique("until"), cluster::shared().kafka());
    kafka.create(&topic, 1, &[]);
    stdout_of(&["produce", &topic], b"a\nb\nc\n");
    // A pending offset holds the reader in its join.
    let mut producer = Producer::start(&kafka, Protocol::One, &topic, 600_000);
    assert_eq!(producer.commit_offset(&topic, &topic, 0), code::NONE);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| consume(&topic, &["-g", &topic, "--from", "-2", "-e"]));
        eventually("the member", || {
            let group = run(&["group", "describe", &topic, "--output=json"], b"").stdout;
            let group: serde_json::Value = serde_json::from_slice(&group).ok()?;
            (group["members"] == 1).then_some(())
        });
        stdout_of(&["produce", &topic], b"d\n");
        assert_eq!(producer.end(false), code::NONE);
        assert_eq!(reader.join().unwrap(), "bc");
    });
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
