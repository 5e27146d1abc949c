//! Copies of old records: the manual's recipe, and the refusal of `drave produce`.

use std::process::Command;

use super::{run, unique};
use crate::cluster::kafka::eventually;
use crate::cluster::{self, Cluster};
use crate::security::{self, Secured, fails, succeeds};

const REFUSAL: &str = "older than the retention.ms";

#[test]
fn the_manuals_copy_of_a_compacted_topic_survives_retention() {
    let cluster = Cluster::start_with(1, &["--log-retention-check-interval-ms=100"]);
    let folder = tempfile::tempdir().unwrap();
    let shell = |line: &str| {
        let script = format!(r#"drave() {{ "$PROGRAM" "$@"; }}; {line}"#);
        let mut bash = Command::new("bash");
        bash.args(["-e", "-c", &script])
            .env("PROGRAM", cluster::drave().canonicalize().unwrap())
            .env("DRAVE_BOOTSTRAP", cluster.bootstrap());
        succeeds(&bash.current_dir(folder.path()).output().unwrap())
    };
    let records = |topic: &str| {
        shell(&format!(
            "drave consume {topic} -e -f '%p %T %k %s\\n' | sort"
        ))
    };
    shell("drave topic create orders --partitions 6 --config cleanup.policy=compact");
    shell("seq 100 | sed 's/$/:v/' | drave produce orders --key-separator : --timestamp 30d");

    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/COMMANDS.md");
    let page = std::fs::read_to_string(page).unwrap();
    let (_, recipe) = page.split_once("### Copy a topic").unwrap();
    let (recipe, _) = recipe.split_once("\n#").unwrap();
    for line in recipe.lines().filter(|it| it.trim().starts_with("drave ")) {
        shell(line);
    }
    // A later copy with the default configs shows that retention has run.
    shell("drave topic create control --partitions 6");
    shell("drave produce control --input json --file orders.json --allow-expired");
    eventually("retention", || records("control").is_empty().then_some(()));
    assert_eq!(records("copy").lines().count(), 100);
    assert_eq!(records("copy"), records("orders"));
}

#[test]
fn produce_refuses_a_record_only_if_retention_would_delete_it() {
    for (config, age, is_refused) in [
        (("retention.ms", "86400000"), "30d", true),
        (("cleanup.policy", "compact,delete"), "30d", true),
        (("retention.ms", "86400000"), "1h", false),
        (("retention.ms", "-1"), "30d", false),
        (("cleanup.policy", "compact"), "30d", false),
        (("message.timestamp.type", "LogAppendTime"), "30d", false),
    ] {
        let topic = unique("expired");
        cluster::shared().kafka().create(&topic, 1, &[config]);
        let output = run(
            &["produce", &topic, "-k", "k", "--timestamp", age],
            b"a\nb\n",
        );
        let messages = String::from_utf8_lossy(&output.stderr);
        assert_eq!(
            output.status.success(),
            !is_refused,
            "{config:?}: {messages}"
        );
        assert_eq!(messages.contains(REFUSAL), is_refused, "{messages}");
        let written = cluster::shared().kafka().end(&topic, 0);
        assert_eq!(written, if is_refused { 0 } else { 2 });
    }
}

#[test]
fn produce_assumes_the_default_retention_without_the_permission_to_read_configs() {
    let cluster = Secured::up();
    succeeds(&cluster.drave(&["topic", "create", "orders"], ""));
    succeeds(&cluster.drave(&["user", "add", "alice"], "wonderland\n"));
    succeeds(&cluster.drave(&["acl", "allow", "alice", "write", "topic:orders"], ""));
    let config = cluster.file("alice.properties");
    let admin = std::fs::read_to_string(cluster.file("librdkafka.conf")).unwrap();
    let lines = admin
        .lines()
        .filter(|it| !it.starts_with("sasl.username") && !it.starts_with("sasl.password"));
    let alice = lines.chain(["sasl.username=alice", "sasl.password=wonderland"]);
    std::fs::write(&config, Vec::from_iter(alice).join("\n")).unwrap();
    let as_alice = |arguments: &[&str], input: &str| {
        let connect = [
            "-b",
            &cluster.bootstrap,
            "--command-config",
            config.to_str().unwrap(),
        ];
        security::run(cluster::drave(), &[arguments, &connect].concat(), input)
    };
    // The timestamp is in seconds by mistake.
    let record = r#"{"timestamp":1797530400,"value":"a"}"#;
    let produce = ["produce", "orders", "--input", "json"];
    let denied = fails(&as_alice(&["topic", "config", "orders"], ""));
    assert!(denied.contains("configs of topic orders"), "{denied}");
    for output in [as_alice(&produce, record), cluster.drave(&produce, record)] {
        let error = fails(&output);
        assert!(error.contains(REFUSAL), "{error}");
    }
    succeeds(&as_alice(&["produce", "orders", "--timestamp", "6d"], "a"));
    succeeds(&as_alice(
        &[&produce[..], &["--allow-expired"]].concat(),
        record,
    ));
}
