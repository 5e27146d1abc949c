//! Line endings, topic copies, familiar option names, sizes and configs.

use serde_json::Value;

use super::{json, refused, run, stdout_of, unique};
use crate::cluster;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::transactions::{Producer, Protocol};

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

#[test]
fn produce_writes_the_bytes_that_it_is_given() {
    let topic = unique("bytes");
    let kafka = cluster::shared().kafka();
    kafka.create(&topic, 1, &[]);
    stdout_of(&["produce", &topic], b"\xff\xfeAB\nCD\n");
    stdout_of(&["produce", &topic], b"\xef\xbb\xbfa\r\n\nb\rc");
    stdout_of(&["produce", &topic], b"d\re");
    let records = kafka.read_all(&topic, 0);
    let values = Vec::from_iter(records.iter().map(|it| &it.value[..]));
    let expected = [
        &b"\xff\xfeAB"[..],
        b"CD",
        b"\xef\xbb\xbfa\r",
        b"",
        b"b\rc",
        b"d\re",
    ];
    assert_eq!(values, expected);
}

#[test]
fn produce_strips_crlf_and_a_byte_order_mark_only_on_request() {
    let topic = unique("line-endings");
    stdout_of(&["topic", "create", &topic, "-p", "1"], b"");
    let input = "\u{feff}a\r\nb\rc\r\nd\r".as_bytes();
    assert!(refused(&["produce", &topic, "--tombstones"], input).contains("--text"));
    stdout_of(&["produce", &topic, "--tombstones", "--text"], input);
    stdout_of(&["produce", &topic, "--text"], input);
    stdout_of(&["produce", &topic, "--keep-bytes"], input);
    let consume = format!("consume {topic} -o start -n 9 --output json");
    let printed = stdout_of(&words(&consume), b"");
    let records: Vec<Value> = printed
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let texts = |field: &str| -> Vec<String> {
        let texts = records.iter().filter_map(|record| record[field].as_str());
        texts.map(str::to_owned).collect()
    };
    assert_eq!(texts("key"), ["a", "b\rc", "d"]);
    assert_eq!(
        texts("value"),
        ["a", "b\rc", "d", "\u{feff}a\r", "b\rc\r", "d\r"]
    );
}

#[test]
fn the_topic_copy_example_omits_aborted_records_and_fails_at_an_open_transaction() {
    let (source, copy) = (unique("copy-source"), unique("copy-target"));
    let kafka = cluster::shared().kafka();
    kafka.create(&source, 6, &[]);
    let mut producer = Producer::start(&kafka, Protocol::Two, &source, 300_000);
    for (value, is_committed) in [("aborted", false), ("committed", true)] {
        assert_eq!(producer.produce(&source, 5, value), code::NONE);
        assert_eq!(producer.end(is_committed), code::NONE);
    }
    assert_eq!(producer.produce(&source, 5, "open"), code::NONE);

    let help = stdout_of(&["produce", "--help"], b"");
    let example = help.lines().find(|line| line.contains("produce copy"));
    let example = example
        .unwrap()
        .replace("copy", &copy)
        .replace("orders", &source);
    let (read, write) = example.split_once('|').unwrap();
    let read = &words(read)[1..];
    let error = refused(&[read, &["--timeout-ms=2000"]].concat(), b"");
    assert!(error.contains("open transaction"), "{error}");
    assert_eq!(producer.end(false), code::NONE);
    let read = run(read, b"");
    assert!(read.status.success(), "{read:?}");

    kafka.create(&copy, 1, &[]);
    let error = refused(&["produce", &copy, "--input", "json"], &read.stdout);
    assert!(error.contains("--repartition"), "{error}");
    stdout_of(&words(write)[1..], &read.stdout);
    let copied = kafka.read_all(&copy, 0);
    assert_eq!(copied.len(), 1);
    assert_eq!(&copied[0].value[..], b"committed");
}

#[test]
fn the_option_names_of_rpk_kcat_and_kafka_are_accepted() {
    let topic = unique("familiar");
    stdout_of(&["topic", "create", &topic, "-p", "2", "-r", "1"], b"");
    let listed = json(&["topic", "ls", &topic]);
    assert_eq!(listed[0]["partitions"], 2);
    assert_eq!(listed[0]["replication_factor"], 1);
    let bootstrap = cluster::shared().bootstrap();
    for option in ["-b", "--brokers", "--bootstrap-server"] {
        assert_eq!(
            json(&["topic", "ls", &topic, option, &bootstrap])[0]["name"],
            *topic
        );
        let invalid = run(&["topic", "ls", option, "no:port"], b"");
        assert!(String::from_utf8_lossy(&invalid.stderr).contains("--bootstrap <HOST:PORT>"));
    }
    stdout_of(&["produce", &topic, "-p", "0"], b"x\ny\nz\n");
    stdout_of(&["produce", &topic, "-p", "1"], b"a\nb\nc\n");
    for (offset, expected) in [("beginning", "a\n"), ("1", "b\n"), ("-1", "c\n")] {
        let consume = ["consume", &topic, "-p", "1", "-o", offset, "-n", "1"];
        assert_eq!(stdout_of(&consume, b""), expected);
    }
    assert_eq!(stdout_of(&["version"], b""), stdout_of(&["--version"], b""));
}

#[test]
fn the_short_help_of_the_server_fits_on_two_screens() {
    let short = stdout_of(&["server", "-h"], b"");
    let rows: usize = short
        .lines()
        .map(|line| line.len().div_ceil(100).max(1))
        .sum();
    assert!(
        rows <= 50 && short.contains("--peers"),
        "{rows} rows: {short}"
    );
    assert!(stdout_of(&["server", "--help"], b"").contains("--ssl-keystore-location"));
}

#[test]
fn a_replication_factor_of_2_causes_a_warning() {
    let warns = |line: String| {
        let output = run(&words(&line), b"");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).contains("replication factor of 2")
    };
    let topic = unique("factor");
    assert!(warns(format!("topic create {topic}-2 -p 1 -r 2")));
    assert!(!warns(format!("topic create {topic}-3 -p 1 -r 3")));
    assert!(warns(format!("topic reassign {topic}-3 --replicas 1,2")));
}

#[test]
fn sizes_are_shown_by_partition_topic_and_broker() {
    let topic = unique("sizes");
    stdout_of(&["topic", "create", &topic, "-p", "2", "-r", "3"], b"");
    let value = cluster::corruption::noise(1, 200_000);
    stdout_of(&["produce", &topic, "-p", "1", "--whole"], value.as_bytes());
    let sizes = |options: &str| -> Vec<Value> {
        let line = format!("topic sizes {topic} {options}");
        json(&words(&line)).as_array().unwrap().clone()
    };
    let is_large = |line: &Value| line["bytes"].as_u64().unwrap() >= 100_000;
    let replicas = eventually("all replicas to have the record", || {
        let replicas = sizes("");
        is_large(replicas.get(2)?).then_some(replicas)
    });
    let partitions: Vec<i64> = replicas
        .iter()
        .map(|line| line["partition"].as_i64().unwrap())
        .collect();
    assert_eq!(partitions, [1, 1, 1, 0, 0, 0]);
    let topics = sizes("--by topic");
    assert_eq!(topics.len(), 1);
    assert!(
        topics[0]["bytes"].as_u64().unwrap() >= 300_000,
        "{topics:?}"
    );
    assert_eq!(sizes("--by broker").len(), 3);
    let brokers = sizes("--by broker --broker 2");
    assert!(
        brokers.len() == 1 && brokers[0]["broker"] == 2,
        "{brokers:?}"
    );
    assert!(refused(&["topic", "sizes", "--broker", "99"], b"").contains("broker 99"));
    assert!(refused(&["topic", "sizes", "no-such-topic"], b"").contains("no such topic"));
}

#[test]
fn topic_config_shows_overrides_and_defaults_with_their_source() {
    let topic = unique("effective");
    stdout_of(
        &["topic", "create", &topic, "--config", "retention.ms=5000"],
        b"",
    );
    let configs = json(&["topic", "config", &topic]);
    let find = |name: &str| {
        let mut configs = configs.as_array().unwrap().iter();
        let config = configs.find(|config| config["name"] == name).unwrap();
        (config["value"].clone(), config["source"].clone())
    };
    assert_eq!(find("retention.ms"), ("5000".into(), "topic".into()));
    assert_eq!(find("cleanup.policy"), ("delete".into(), "default".into()));
    assert!(stdout_of(&["topic", "config", &topic], b"").contains("set for the topic"));
}
