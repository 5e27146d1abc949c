//! What a new user types, and the notices about likely mistakes.

use super::{cluster, refused, run, stdout_of, unique};
use crate::cluster::ports::free_ports;

/// Runs a command that must succeed; returns its standard error.
fn notices(arguments: &[&str], input: &[u8]) -> String {
    let output = run(arguments, input);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn produce_understands_an_escaped_separator_and_refuses_a_line_without_it() {
    let topic = unique("tabs");
    stdout_of(&["topic", "create", &topic, "--partitions", "1"], b"");
    let produce = ["produce", &topic, "--key-separator", r"\t"];
    let printed = refused(&produce, b"k\tv\n\nalone\n");
    assert!(printed.contains("line 3 lacks the separator"), "{printed}");
    assert!(
        printed.contains("1 record written") && !printed.contains("created"),
        "{printed}"
    );
    assert!(refused(&produce, b"a\tb\rc\td\r").contains("end in CR"));
    let consume = [
        "consume",
        &topic,
        "--from-beginning",
        "--max-messages",
        "1",
        "--output",
        "json",
    ];
    let record: serde_json::Value = serde_json::from_str(&stdout_of(&consume, b"")).unwrap();
    assert_eq!(
        (&record["key"], &record["value"]),
        (&"k".into(), &"v".into())
    );
}

#[test]
fn commands_report_the_topic_or_group_that_they_create() {
    let (topic, group) = (unique("ordres"), unique("biling"));
    assert!(notices(&["produce", &topic], b"a").contains(&format!("created topic {topic}")));
    let reset = [
        "group",
        "reset-offsets",
        &group,
        "--topic",
        &topic,
        "--to-earliest",
    ];
    assert!(notices(&reset, b"").contains("did not exist, and was created"));
    assert_eq!(notices(&reset, b""), "");
}

#[test]
fn options_accept_units_and_a_plaintext_url() {
    let topic = unique("units");
    let url = format!("PLAINTEXT://{}", cluster::shared().bootstrap());
    let configs = [
        "--config",
        "retention.ms=7d",
        "--config",
        "retention.bytes=4GB",
    ];
    let create = [
        "topic",
        "create",
        &topic,
        "--timeout",
        "1m",
        "--bootstrap",
        &url,
    ];
    stdout_of(&[&create[..], &configs].concat(), b"");
    let shown = stdout_of(&["topic", "config", &topic], b"");
    assert!(
        shown.contains("4000000000") && shown.contains("604800000"),
        "{shown}"
    );
}

#[test]
fn the_bootstrap_option_may_come_first_and_topics_and_configs_have_familiar_options() {
    let topic = unique("spellings");
    stdout_of(&["topic", "create", &topic, "-c", "retention.ms=7d"], b"");
    let bootstrap = cluster::shared().bootstrap();
    let shown = stdout_of(&["-b", &bootstrap, "topic", "config", &topic], b"");
    assert!(shown.contains("604800000"), "{shown}");
    let invalid = run(&["-b", "no:port", "topic", "list"], b"");
    assert!(String::from_utf8_lossy(&invalid.stderr).contains("--bootstrap <HOST:PORT>"));
    stdout_of(&["produce", &topic], b"a\n");
    let consume = ["consume", "--topic", &topic, "--from-beginning", "-n", "1"];
    assert_eq!(stdout_of(&consume, b""), "a\n");
    assert_eq!(run(&["consume"], b"").status.code(), Some(2));
}

#[test]
fn config_check_reports_the_errors_of_a_file_without_starting_a_broker() {
    let folder = tempfile::tempdir().unwrap();
    let (file, data) = (folder.path().join("node.toml"), folder.path().join("data"));
    let check = ["config", "check", file.to_str().unwrap()];
    let write = |size: &str| {
        let text =
            format!("data = {data:?}\nmemory.max.bytes = {size:?}\nlog.retention.ms = \"3d\"");
        std::fs::write(&file, text).unwrap();
    };
    write("4GB");
    assert!(stdout_of(&check, b"").contains("the settings are valid"));
    write("4G");
    assert!(refused(&check, b"").contains("a size such as"));
    assert!(!data.exists());
    std::fs::write(&file, "log = 'info'\n[log.retention] # c\nhours = 1").unwrap();
    assert_eq!(notices(&check, b""), "");
}

#[test]
fn commands_retry_a_connection_until_their_timeout() {
    let closed = format!("127.0.0.1:{}", free_ports(1)[0]);
    for command in [
        "acl allow alice read topic:orders",
        "acl list",
        "cluster features",
        "quota list",
        "topic create orders",
        "topic delete orders",
        "user delete alice",
        "user list",
    ] {
        let line = format!("{command} --timeout 0.3 --bootstrap {closed}");
        let error = refused(&line.split(' ').collect::<Vec<_>>(), b"");
        assert!(error.contains("gave up after 0.3 s"), "{command}: {error}");
    }
}

#[test]
fn config_check_refuses_what_would_stop_a_broker() {
    let folder = tempfile::tempdir().unwrap();
    let (file, key) = (
        folder.path().join("node.toml"),
        folder.path().join("key.pem"),
    );
    let check = ["config", "check", file.to_str().unwrap()];
    let tls = format!("listener.security.protocol = 'SSL'\nssl.keystore.location = {key:?}");
    let oauth = "[sasl.oauthbearer]\nexpected = { issuer = 'a', audience = 'b' }\n\
                 jwks.endpoint.url = 'http://localhost/keys'";
    std::fs::write(&key, "not a key").unwrap();
    for (text, expected) in [
        ("log = 'warning'", "`warning` is not a log level"),
        (
            "http.security.protocol = 'SSL'",
            "needs a client listener with TLS",
        ),
        (
            "peers = '1@localhost:9092,2@localhost:9192'",
            "the port of a client listener",
        ),
        (
            "console.schema.registry.url = 'localhost:8081'",
            "console.schema.registry.url",
        ),
        (oauth, "expected https://"),
        (tls.as_str(), "key.pem"),
    ] {
        std::fs::write(&file, text).unwrap();
        let error = refused(&check, b"");
        assert!(error.contains(expected), "{text}: {error}");
    }
    std::fs::remove_file(&key).unwrap();
    assert!(notices(&check, b"").contains("would not start here"));
    std::fs::write(&file, format!("data = {file:?}")).unwrap();
    assert!(notices(&check, b"").contains("is not a directory"));
}

#[test]
fn a_retention_time_can_be_in_weeks_and_an_unknown_unit_gets_a_hint() {
    let topic = unique("weeks");
    stdout_of(&["topic", "create", &topic, "-c", "retention.ms=1w"], b"");
    let error = refused(&["topic", "alter", &topic, "-c", "retention.ms=1y"], b"");
    assert!(error.contains("a duration such as"), "{error}");
}
