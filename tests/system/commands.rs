//! The client commands, as operators and scripts use them. All tests share one cluster.

mod alter;
mod cancellation;
mod command_config;
mod copy;
mod deletion;
mod everyday;
mod expect_offset;
mod first_use;
mod resets;
mod slow_output;
mod until;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

use serde_json::Value;

use crate::cli;
use crate::cluster;
use crate::cluster::kafka::eventually;
use crate::names::unique;

fn drave(arguments: &[&str]) -> Command {
    let mut command = Command::new(cluster::drave());
    command
        .args(arguments)
        .env("DRAVE_BOOTSTRAP", cluster::shared().bootstrap());
    command
}

/// Runs a command with this standard input.
fn run(arguments: &[&str], input: &[u8]) -> Output {
    cli::run_with_input(drave(arguments), input)
}

/// Runs a command that must succeed; returns its standard output.
fn stdout_of(arguments: &[&str], input: &[u8]) -> String {
    let output = run(arguments, input);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a command that must fail; returns its standard error.
fn refused(arguments: &[&str], input: &[u8]) -> String {
    let output = run(arguments, input);
    assert_eq!(output.status.code(), Some(1), "{arguments:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn json(arguments: &[&str]) -> Value {
    let printed = stdout_of(&[arguments, &["--output", "json"]].concat(), b"");
    serde_json::from_str(&printed).unwrap()
}

/// A `drave consume` process.
struct Reader {
    child: Child,
    folder: tempfile::TempDir,
}

impl Reader {
    fn start(arguments: &[&str]) -> Reader {
        let folder = tempfile::tempdir().unwrap();
        let file = |name| File::create(folder.path().join(name)).unwrap();
        let child = drave(arguments)
            .stdin(Stdio::null())
            .stdout(file("out"))
            .stderr(file("err"))
            .spawn()
            .unwrap();
        Reader { child, folder }
    }

    fn text(&self, name: &str) -> String {
        let path: PathBuf = self.folder.path().join(name);
        String::from_utf8(fs::read(path).unwrap()).unwrap()
    }

    /// The consumer's latest assignment.
    fn share(&self) -> Option<BTreeSet<i32>> {
        let printed = self.text("err");
        let line = printed
            .lines()
            .rfind(|line| line.starts_with("reading: "))?;
        let list = line.split_whitespace().last()?;
        list.split(',')
            .map(|partition| partition.parse().ok())
            .collect()
    }

    /// Values by partition.
    fn read(&self) -> Vec<(i32, u32)> {
        let printed = self.text("out");
        let lines = printed.lines().filter_map(|line| line.split_once(' '));
        lines
            .map(|(partition, value)| (partition.parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    /// Stops the consumer as Ctrl-C does.
    fn stop(&mut self) {
        cluster::signal("INT", self.child.id());
        assert!(self.child.wait().unwrap().success(), "{}", self.text("err"));
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[test]
fn group_members_share_partitions_and_rebalance_when_a_member_leaves() {
    let (topic, group) = (unique("shared"), unique("readers"));
    stdout_of(&["topic", "create", &topic, "--partitions", "4"], b"");
    let consume = [
        "consume",
        &topic,
        "--group",
        &group,
        "--from-beginning",
        "-f",
        r"%p %s\n",
    ];
    let all = BTreeSet::from([0, 1, 2, 3]);
    let write = |from: u32, to: u32| {
        let lines: String = (from..to)
            .map(|number| format!("{number}:{number}\n"))
            .collect();
        stdout_of(
            &["produce", &topic, "--key-separator", ":"],
            lines.as_bytes(),
        );
    };
    let mut first = Reader::start(&consume);
    eventually("the first member to read everything", || {
        (first.share()? == all).then_some(())
    });
    let mut second = Reader::start(&consume);
    eventually("two members to share the partitions", || {
        let (one, other) = (first.share()?, second.share()?);
        let shared = one.len() == 2 && other.len() == 2 && one.is_disjoint(&other);
        shared.then_some(())
    });
    let described = json(&["group", "describe", &group]);
    assert_eq!(described["protocol"], "consumer");
    write(0, 400);
    eventually("both to read all", || {
        (first.read().len() + second.read().len() >= 400).then_some(())
    });
    for reader in [&first, &second] {
        let share = reader.share().unwrap();
        assert!(
            reader
                .read()
                .iter()
                .all(|(partition, _)| share.contains(partition))
        );
    }
    second.stop();
    eventually("the first to take over", || {
        (first.share()? == all).then_some(())
    });
    stdout_of(&["topic", "alter", &topic, "--partitions", "5"], b"");
    eventually("the new partition to be read", || {
        (first.share()?.len() == 5).then_some(())
    });
    write(400, 500);
    eventually("the rest to be read", || {
        (first.read().len() + second.read().len() >= 500).then_some(())
    });
    first.stop();
    // There are no duplicates, because the second consumer committed all printed records before it
    // left.
    let mut read: Vec<u32> = [first.read(), second.read()]
        .concat()
        .into_iter()
        .map(|(_, value)| value)
        .collect();
    read.sort_unstable();
    assert_eq!(read, (0..500).collect::<Vec<_>>());
    let group = json(&["group", "describe", &group]);
    assert_eq!(group["members"], 0);
    let offsets = group["offsets"].as_array().unwrap();
    assert_eq!(offsets.len(), 5);
    assert!(offsets.iter().all(|line| line["lag"] == 0), "{group}");
}

#[test]
fn json_from_consume_round_trips_through_produce_byte_for_byte() {
    let (from, to) = (unique("from"), unique("to"));
    stdout_of(
        &[
            "topic",
            "create",
            &from,
            &to,
            "--partitions",
            "3",
            "--config=retention.ms=-1",
        ],
        b"",
    );
    let header = ["--header", "source=test", "--header", "source=again"];
    stdout_of(
        &[&["produce", &from, "--key-separator", ":"][..], &header[..]].concat(),
        b"a:1\nb:2\nnull:null\n",
    );
    stdout_of(&["produce", &from, "--tombstones"], b"a\n");
    let binary: Vec<u8> = (0..=255).collect();
    let time = [
        "--timestamp",
        "2026-01-02T03:04:05.678Z",
        "--partition",
        "2",
    ];
    stdout_of(
        &[
            &["produce", &from, "--whole", "--key", "bytes"][..],
            &time[..],
        ]
        .concat(),
        &binary,
    );
    let read = |topic: &str| {
        let consume = [
            "consume",
            topic,
            "--from",
            "beginning",
            "--max-messages",
            "5",
        ];
        stdout_of(&[&consume[..], &["--output", "json"]].concat(), b"")
    };
    let written = read(&from);
    let copied = stdout_of(
        &["produce", &to, "--input", "json", "--output", "json"],
        written.as_bytes(),
    );
    assert!(copied.contains("\"records\": 5"), "{copied}");
    // Partitions are read in any order, but the order within a partition is preserved.
    let sorted = |lines: &str| {
        let mut records: BTreeMap<i64, Vec<Value>> = BTreeMap::new();
        for line in lines.lines() {
            let mut record: Value = serde_json::from_str(line).unwrap();
            record.as_object_mut().unwrap().remove("topic");
            let partition = record["partition"].as_i64().unwrap();
            records.entry(partition).or_default().push(record);
        }
        records
    };
    assert_eq!(sorted(&written), sorted(&read(&to)));
    let records: Vec<Value> = sorted(&written).into_values().flatten().collect();
    let of = |key: &str| records.iter().rfind(|record| record["key"] == key).unwrap();
    assert_eq!(
        (&of("a")["value"], &of("null")["value"]),
        (&Value::Null, &"null".into())
    );
    assert!(of("bytes")["value"]["base64"].is_string());
    assert_eq!(of("bytes")["timestamp"], 1_767_323_045_678_i64);
    assert_eq!(of("b")["headers"].as_array().unwrap().len(), 2);
    let error = refused(
        &["produce", &to, "--input", "json"],
        b"{\"value\":\"x\"}\n{\"key\":\"y\"}\n",
    );
    assert!(
        error.contains("line 2") && error.contains("1 record written before"),
        "{error}"
    );
}

#[test]
fn consume_starts_at_the_requested_position() {
    let (topic, other) = (unique("places"), unique("others"));
    stdout_of(
        &[
            "topic",
            "create",
            &topic,
            &other,
            "--partitions",
            "1",
            "--config=retention.ms=-1",
        ],
        b"",
    );
    stdout_of(
        &["produce", &topic, "--timestamp", "2026-01-01"],
        b"0\n1\n2\n",
    );
    stdout_of(&["produce", &topic, "--timestamp", "2026-01-03"], b"3\n4\n");
    stdout_of(&["produce", &other], b"x\n");
    let from = |start: &str, count: &str| {
        let arguments = [
            "consume",
            &topic,
            "--from",
            start,
            "--max-messages",
            count,
            "-f",
            "%s ",
        ];
        stdout_of(&arguments, b"")
    };
    assert_eq!(from("2", "3"), "2 3 4 ");
    assert_eq!(from("-2", "2"), "3 4 ");
    assert_eq!(from("2026-01-02", "1"), "3 ");
    let both = [
        "consume",
        &topic,
        &other,
        "--from",
        "-1",
        "--max-messages",
        "2",
    ];
    let read = stdout_of(&both, b"");
    let lines: BTreeSet<&str> = read.lines().collect();
    let expected = [format!("{other}\tx"), format!("{topic}\t4")];
    assert_eq!(lines, expected.iter().map(String::as_str).collect());
}

#[test]
fn consume_without_a_group_follows_added_partitions() {
    let topic = unique("widened");
    stdout_of(&["topic", "create", &topic, "--partitions", "1"], b"");
    stdout_of(&["produce", &topic], b"0\n");
    let consume = ["consume", &topic, "--from", "-1", "-f", r"%p %s\n"];
    let mut reader = Reader::start(&[&consume[..], &["--timeout-ms", "30000"]].concat());
    eventually("the first record", || reader.read().pop());
    stdout_of(&["topic", "alter", &topic, "--partitions", "2"], b"");
    eventually("the new partition", || {
        let produced = run(&["produce", &topic, "-p", "1"], b"1\n2\n");
        produced.status.success().then_some(())
    });
    eventually("the new records, or the exit", || {
        (reader.read().len() == 3 || reader.child.try_wait().unwrap().is_some()).then_some(())
    });
    assert_eq!(reader.read(), [(0, 0), (1, 1), (1, 2)]);
}

#[test]
fn consume_refuses_a_start_time_in_seconds() {
    let topic = unique("seconds");
    stdout_of(&["produce", &topic], b"a\n");
    for group in [&[][..], &["--group", &topic]] {
        let consume = ["consume", &topic, "-e", "--from", "1697530400"];
        let error = refused(&[&consume[..], group].concat(), b"");
        assert!(error.contains("--from 1697530400000"), "{error}");
    }
    let consume = ["consume", &topic, "-e", "--from", "1697530400000"];
    assert_eq!(stdout_of(&consume, b""), "a\n");
}

#[test]
fn produce_creates_no_topic_for_an_unreadable_file() {
    let (topic, folder) = (unique("unread"), tempfile::tempdir().unwrap());
    for path in [&folder.path().join("missing"), folder.path()] {
        let path = path.to_str().unwrap();
        let error = refused(&["produce", &topic, "--file", path], b"");
        assert!(error.contains(path), "{error}");
        assert!(!stdout_of(&["topic", "list"], b"").contains(&topic));
    }
}

#[test]
fn group_offsets_can_be_reset_and_deleted() {
    let (topic, group) = (unique("moved"), unique("movers"));
    stdout_of(&["topic", "create", &topic, "--partitions", "1"], b"");
    stdout_of(&["produce", &topic], b"0\n1\n2\n3\n4\n");
    let consume = ["consume", &topic, "--group", &group, "--from-beginning"];
    let next = |count: &str| {
        let arguments = [&consume[..], &["--max-messages", count, "-f", "%s"]].concat();
        stdout_of(&arguments, b"")
    };
    assert_eq!(next("4"), "0123");
    let reset = |to: &[&str]| {
        let lines = json(&[&["group", "reset-offsets", &group][..], to].concat());
        (lines[0]["before"].as_i64(), lines[0]["after"].as_i64())
    };
    assert_eq!(reset(&["--to-earliest", "--dry-run"]), (Some(4), Some(0)));
    assert_eq!(reset(&["--shift-by", "-2"]), (Some(4), Some(2)));
    assert_eq!(next("1"), "2");
    assert_eq!(reset(&["--to-offset", "99"]), (Some(3), Some(5)));
    assert_eq!(reset(&["--to-latest"]), (Some(5), Some(5)));
    assert_eq!(reset(&["--to-datetime", "2020-01-01"]), (Some(5), Some(0)));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("{topic},0,2\n")).unwrap();
    let path = file.path().to_str().unwrap();
    assert_eq!(reset(&["--from-file", path]), (Some(0), Some(2)));
    let described = json(&["group", "describe", &group]);
    let line = &described["offsets"][0];
    assert_eq!((&line["lag"], &line["owner"]), (&3.into(), &Value::Null));
    assert!(line["lag_seconds"].as_f64() > Some(0.0), "{described}");
    let deleted = json(&["group", "delete-offsets", &group, "--topic", &topic]);
    assert_eq!(deleted["deleted"], 1);
    assert_eq!(
        json(&["group", "describe", &group])["offsets"],
        serde_json::json!([])
    );
    let mut reader = Reader::start(&consume);
    eventually("a member", || reader.share());
    eventually("the member to read, and to be seen", || {
        let described = json(&["group", "describe", &group]);
        let line = &described["offsets"][0];
        let reads = line["fetched_seconds_ago"].as_f64()? < 30.0;
        (reads && line["owner"]["host"] == "127.0.0.1").then_some(())
    });
    let error = refused(&["group", "reset-offsets", &group, "--to-latest"], b"");
    assert!(error.contains("has 1 member"), "{error}");
    reader.stop();
    eventually("the group to be empty and deleted", || {
        run(&["group", "delete", &group], b"")
            .status
            .success()
            .then_some(())
    });
    assert_eq!(next("1"), "0", "nothing is committed any more");
}

#[test]
fn cluster_features_are_listed_with_their_levels() {
    let features = json(&["cluster", "features"]);
    let features = features.as_array().unwrap();
    let level = |name: &str| {
        let feature = features.iter().find(|feature| feature["name"] == name);
        feature.map(|feature| feature["level"].clone())
    };
    assert_eq!(level("transaction.version"), Some(2.into()));
    assert!(level("drave.version").is_some_and(|level| level.is_number()));
}

#[test]
fn broker_configs_can_be_altered_and_topic_configs_show_their_source() {
    let (lag, threads) = ("log.cleaner.max.compaction.lag.ms", "log.cleaner.threads");
    let of_all = ["cluster", "config"];
    let of_one = ["cluster", "config", "--broker", "1"];
    let value = |of: &[&str], name: &str| {
        let configs = json(of);
        let mut configs = configs.as_array().unwrap().iter();
        let found = configs.find(|config| config["name"] == name).cloned();
        found.map(|config| (config["value"].clone(), config["source"].clone()))
    };
    let change = |of: &[&str], flag: &str, config: &str| {
        stdout_of(&[of, &[flag, config]].concat(), b"");
    };
    change(&of_all, "--config", &format!("{lag}=77777777"));
    change(&of_one, "--config", &format!("{threads}=2"));
    let found = value(&of_all, lag);
    assert_eq!(found, Some(("77777777".into(), "all_brokers".into())));
    let found = value(&of_one, threads);
    assert_eq!(found, Some(("2".into(), "broker".into())));
    assert_eq!(value(&of_all, threads), None);

    let topic = unique("defaults");
    stdout_of(&["topic", "create", &topic], b"");
    let described = json(&["topic", "describe", &topic]);
    assert_eq!(described["defaults"]["max.compaction.lag.ms"], "77777777");
    assert_eq!(described["configs"], serde_json::json!({}));
    let described = stdout_of(&["topic", "describe", &topic], b"");
    assert!(described.contains("lag.ms=77777777 (set for all brokers)"));

    change(&of_all, "--delete-config", lag);
    change(&of_one, "--delete-config", threads);
    assert_eq!((value(&of_all, lag), value(&of_one, threads)), (None, None));
    let error = refused(
        &[&of_all[..], &["--config", "num.partitions=3"]].concat(),
        b"",
    );
    assert!(
        error.contains("Cannot update these configs dynamically: [num.partitions]"),
        "{error}"
    );
}

#[test]
fn topics_can_be_selected_by_several_names_or_a_pattern() {
    let prefix = unique("many");
    let name = |number: u32| format!("{prefix}-{number}");
    let pattern = format!("{prefix}-*");
    stdout_of(&["topic", "create", &name(1), &name(2)], b"");
    let again = ["topic", "create", &name(2), &name(3), "--if-not-exists"];
    assert!(stdout_of(&again, b"").contains("already exists"));
    stdout_of(
        &["topic", "alter", &pattern, "--config", "retention.ms=5"],
        b"",
    );
    let described = json(&["topic", "describe", &name(3)]);
    assert_eq!(described["configs"]["retention.ms"], "5");
    let names = || json(&["topic", "list", &pattern]).as_array().unwrap().len();
    assert_eq!(names(), 3);
    stdout_of(&["topic", "delete", &pattern], b"");
    let error = refused(&["topic", "delete", &pattern], b"");
    assert!(error.contains("no topic matches"), "{error}");
}

#[test]
fn commands_fail_immediately_on_an_unknown_topic() {
    for command in [["topic", "describe"], ["producers", "--open"]] {
        let error = refused(&[&command[..], &["no-such-topic"]].concat(), b"");
        let expected = "error: topic no-such-topic: there is no such topic or partition\n";
        assert_eq!(error, expected, "{command:?}");
    }
}

#[test]
fn the_benchmarks_report_the_records_that_they_sent() {
    let (topic, probe) = (unique("load"), unique("probe"));
    stdout_of(
        &["topic", "create", &topic, &probe, "--partitions", "3"],
        b"",
    );
    let pid = std::process::id().to_string();
    let written = json(&[
        "bench",
        "produce",
        &topic,
        "--records",
        "5000",
        "--pid",
        &pid,
    ]);
    assert_eq!(
        (&written["records"], &written["bytes"]),
        (&5_000.into(), &5_120_000.into())
    );
    assert!(written["latency_ms"]["p99"].as_f64() >= written["latency_ms"]["p50"].as_f64());
    assert!(written["cpu_seconds"].is_number());
    let read = json(&["bench", "consume", &topic]);
    assert_eq!(
        (&read["records"], &read["latency_ms"]),
        (&5_000.into(), &Value::Null)
    );
    let shared = json(&["bench", "share", &topic, "--members", "4"]);
    assert_eq!(
        (&shared["records"], &shared["bytes"]),
        (&5_000.into(), &5_120_000.into())
    );
    let there = json(&["bench", "latency", &probe, "--records", "20"]);
    assert!(there["latency_ms"]["max"].as_f64() > Some(0.0), "{there}");
    let rate = ["--rate", "200", "--seconds", "2", "--warm-up", "0"];
    let paced = json(&[&["bench", "produce", &topic][..], &rate[..]].concat());
    let records = paced["records"].as_u64().unwrap();
    assert!(records <= 400, "{records} records in 2 s at 200/s");
}
