//! `drave produce --expect-offset`.

use std::io::Write;
use std::process::Stdio;

use serde_json::{Value, json};

use super::{drave, refused, stdout_of, unique};
use crate::cluster;
use crate::cluster::kafka::eventually;

const ENABLED: [(&str, &str); 1] = [("conditional.append.enable", "true")];

fn produce<'a>(topic: &'a str, offset: &'a str) -> Vec<&'a str> {
    vec!["produce", topic, "--expect-offset", offset]
}

#[test]
fn records_are_appended_only_at_the_expected_offset() {
    let (kafka, topic) = (cluster::shared().kafka(), unique("expected"));
    kafka.create(&topic, 1, &ENABLED);
    // Several batches.
    let lines = format!("{}\n", "x".repeat(1_000)).repeat(1_000);
    let arguments = [produce(&topic, "0"), vec!["--output", "json"]].concat();
    let printed = stdout_of(&arguments, lines.as_bytes());
    let expected = json!({ "topic": topic, "records": 1_000, "next_offset": 1_000 });
    assert_eq!(serde_json::from_str::<Value>(&printed).unwrap(), expected);
    for offset in ["0", "999", "1001"] {
        let error = refused(&produce(&topic, offset), lines.as_bytes());
        assert!(error.contains("log end offset is 1000"), "{error}");
        assert!(
            error.contains("(0 records written before the error)"),
            "{error}"
        );
    }
    assert_eq!(kafka.end(&topic, 0), 1_000);
}

#[test]
fn a_competing_write_stops_the_command_which_reports_its_own_records() {
    let (kafka, topic) = (cluster::shared().kafka(), unique("competing"));
    kafka.create(&topic, 1, &ENABLED);
    let mut command = drave(&produce(&topic, "0"));
    command.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"a\nb\n").unwrap();
    eventually("two records", || (kafka.end(&topic, 0) == 2).then_some(()));
    stdout_of(&["produce", &topic], b"other\n");
    stdin.write_all(b"c\nd\n").unwrap();
    drop(stdin);
    let output = child.wait_with_output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{error}");
    let report = "log end offset is 3 (2 records written before the error, at offsets 0 to 1)";
    assert!(error.contains(report), "{error}");
    assert_eq!(kafka.end(&topic, 0), 3);
}

#[test]
fn expect_offset_writes_nothing_without_conditional_append_a_partition_or_acks_all() {
    let kafka = cluster::shared().kafka();
    let (plain, wide) = (unique("unconditional"), unique("conditional-wide"));
    kafka.create(&plain, 1, &[]);
    kafka.create(&wide, 2, &ENABLED);
    for (topic, options, reason) in [
        (&plain, vec![], "conditional.append.enable=true"),
        (&wide, vec![], "requires --partition"),
        (&wide, vec!["--partition", "0", "--acks", "1"], "--acks all"),
    ] {
        let error = refused(&[produce(topic, "0"), options].concat(), b"a\n");
        assert!(error.contains(reason), "{error}");
        assert_eq!(kafka.end(topic, 0), 0);
    }
    let arguments = [produce(&wide, "0"), vec!["--partition", "1"]].concat();
    stdout_of(&arguments, b"a\n");
    assert_eq!(kafka.end(&wide, 1), 1);
}
