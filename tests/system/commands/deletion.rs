//! Commands that delete data: confirmations, dry runs and exact boundaries.

use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};

use super::{drave, json, refused, stdout_of, unique};
use crate::cluster;
use crate::cluster::kafka::eventually;

/// Starts a command on a pseudo-terminal.
fn terminal(arguments: &str) -> Child {
    Command::new("script")
        .args(["-qec", &format!("\"$PROGRAM\" {arguments}"), "/dev/null"])
        .env("SHELL", "/bin/sh")
        .env("PROGRAM", cluster::drave())
        .env("DRAVE_BOOTSTRAP", cluster::shared().bootstrap())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("script, of util-linux")
}

/// Runs a command on a pseudo-terminal and types `answer`. Returns whether the command succeeded,
/// and the terminal's output.
fn on_terminal(arguments: &str, answer: &str) -> (bool, String) {
    finish(terminal(arguments), answer)
}

fn finish(mut child: Child, answer: &str) -> (bool, String) {
    let mut keyboard = child.stdin.take().unwrap();
    keyboard.write_all(answer.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let shown = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.success(), shown)
}

/// The log start offsets of a topic, by partition.
fn starts(topic: &str) -> Vec<i64> {
    let plan = json(&["topic", "trim", topic, "--all", "--dry-run"]);
    let lines = plan.as_array().unwrap().iter();
    lines.map(|line| line["before"].as_i64().unwrap()).collect()
}

#[test]
fn deleting_by_pattern_needs_confirmation_on_a_terminal() {
    let prefix = unique("confirmed");
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| format!("{prefix}-{name}"));
    stdout_of(&["topic", "create", &a, &b, &c, &d, "-p", "1"], b"");
    let pattern = format!("{prefix}-*");
    let planned = stdout_of(&["topic", "delete", &pattern, "--dry-run"], b"");
    assert_eq!(planned.matches("would delete topic").count(), 4);
    refused(&["topic", "delete", "no-such-topic", "--dry-run"], b"");
    for command in [
        "delete",
        "alter --config retention.ms=1",
        "alter --delete-config min.compaction.lag.ms",
    ] {
        let (is_done, shown) = on_terminal(&format!("topic {command} '{pattern}'"), "n\n");
        assert!(
            !is_done && shown.contains("4 topics") && shown.contains(&d),
            "{shown}"
        );
    }
    assert_eq!(
        json(&["topic", "describe", &a])["configs"],
        serde_json::json!({})
    );
    for (arguments, answer) in [
        (a.clone(), ""),
        (format!("'{b}*' --yes"), ""),
        (format!("'{c}*'"), "y\n"),
    ] {
        let (is_done, shown) = on_terminal(&format!("topic delete {arguments}"), answer);
        assert!(is_done && shown.contains("deleted topic"), "{shown}");
    }
    assert_eq!(json(&["topic", "delete", &d])["topic"], *d);
}

#[test]
fn a_topic_that_is_recreated_during_the_prompt_keeps_its_records() {
    let topic = unique("recreated");
    let fill = || {
        stdout_of(&["topic", "create", &topic, "-p", "1"], b"");
        stdout_of(&["produce", &topic], b"a\nb\n");
    };
    fill();
    for command in [
        format!("trim {topic} --all"),
        format!("delete '{topic}*'"),
        format!("alter '{topic}*' --config retention.ms=1"),
    ] {
        let mut child = terminal(&format!("topic {command}"));
        let mut byte = [0];
        while byte != *b"?" {
            let output = child.stdout.as_mut().unwrap();
            output.read_exact(&mut byte).expect("the prompt");
        }
        stdout_of(&["topic", "delete", &topic], b"");
        fill();
        let (is_done, shown) = finish(child, "y\n");
        assert!(!is_done && shown.contains("or recreated"), "{shown}");
        assert_eq!(starts(&topic), [0], "{command}");
    }
}

#[test]
fn a_closed_stdout_does_not_skip_the_remaining_topics() {
    let succeed_unread = |arguments: &[&str]| {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = drave(arguments);
        command.stdin(Stdio::null()).stdout(writer);
        assert!(command.status().unwrap().success(), "{arguments:?}");
    };
    let prefix = unique("unread");
    let [a, b, pattern] = ["a", "b", "*"].map(|name| format!("{prefix}-{name}"));
    succeed_unread(&["topic", "create", &a, &b, "-p", "1"]);
    succeed_unread(&["topic", "alter", &a, &b, "--config", "retention.ms=5000"]);
    eventually("the second topic to change", || {
        (json(&["topic", "describe", &b])["configs"]["retention.ms"] == "5000").then_some(())
    });
    succeed_unread(&["topic", "delete", &pattern]);
    eventually("the second topic to be deleted", || {
        (json(&["topic", "list", &b]) == serde_json::json!([])).then_some(())
    });
}

#[test]
fn trim_deletes_exactly_the_records_before_the_boundary() {
    let topic = unique("trimmed");
    let forever = "--config=retention.ms=-1";
    stdout_of(&["topic", "create", &topic, "-p", "2", forever], b"");
    for partition in ["0", "1"] {
        for (time, lines) in [("2026-01-01", b"0\n1\n2\n"), ("2026-01-03", b"3\n4\n5\n")] {
            stdout_of(
                &["produce", &topic, "-p", partition, "--timestamp", time],
                lines,
            );
        }
    }
    let trim = |options: &[&str]| json(&[&["topic", "trim", &topic][..], options].concat());
    let error =
        |options: &[&str]| refused(&[&["topic", "trim", &topic][..], options].concat(), b"");

    assert_eq!(trim(&["--all", "--dry-run"])[1]["after"], 6);
    assert!(error(&["-o", "1"]).contains("specify --partitions"));
    assert!(error(&["-o", "7", "-p", "0"]).contains("beyond the end"));
    assert!(error(&["--all", "-p", "1-2"]).contains("no partition 2"));
    assert!(error(&["--before-time", "1969-12-31T23:59:59.999Z"]).contains("1970"));
    assert!(error(&["--before-time", "2200-01-01 09:00"]).contains("is in the future"));
    let (is_done, shown) = on_terminal(&format!("topic trim {topic} --all"), "\n");
    assert!(
        !is_done && shown.contains("offsets 0 to 5 of partition 1"),
        "{shown}"
    );
    trim(&["--before-time", "2026-01-01"]);
    assert_eq!(starts(&topic), [0, 0]);

    // The boundary is inside a batch.
    assert_eq!(trim(&["-o", "2", "-p", "0"])[0]["after"], 2);
    assert_eq!(trim(&["-o", "1", "-p", "0"])[0]["after"], 2);
    assert_eq!(starts(&topic), [2, 0]);
    let consume = ["consume", &topic, "-p", "0", "-o", "start", "-n", "4"];
    assert_eq!(stdout_of(&consume, b""), "2\n3\n4\n5\n");

    trim(&["--before-time", "2026-01-03"]);
    assert_eq!(starts(&topic), [3, 3]);
    trim(&["--before-time", "2026-01-03T00:00:00.001Z", "-p", "1"]);
    assert_eq!(starts(&topic), [3, 6]);
    let (is_done, shown) = on_terminal(&format!("topic trim {topic} -p 0 -o 6"), "y\n");
    assert!(is_done, "{shown}");
    assert_eq!(starts(&topic), [6, 6]);
}

#[test]
fn trim_explains_why_a_compacted_topic_is_refused() {
    let topic = unique("untrimmable");
    let compact = "--config=cleanup.policy=compact";
    stdout_of(&["topic", "create", &topic, "-p", "1", compact], b"");
    stdout_of(&["produce", &topic, "--key", "k"], b"v\n");
    for option in ["--dry-run", "--yes"] {
        let error = refused(&["topic", "trim", &topic, "--all", option], b"");
        assert!(error.contains("cleanup.policy"), "{error}");
    }
    let consume = ["consume", &topic, "-o", "start", "-n", "1"];
    assert_eq!(stdout_of(&consume, b""), "v\n");
}
