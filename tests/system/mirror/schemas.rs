//! Mirrors that copy a schema registry, and the schemas of promoted topics.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use drave_api::mirror::ProblemKind;
use serde_json::json;

use super::operator::{Mirror, drave, finish, spawn, wait_for_metadata};
use super::{FLAGS, assert_mentions, write};
use crate::cluster::Cluster;
use crate::cluster::kafka::Kafka;
use crate::cluster::registry::{Registry, avro_record};
use crate::steps::StartBrokers;

const SKIPPED_IDS: i64 = 100_000;

fn start() -> (Cluster, Kafka, Registry) {
    let cluster = Cluster::start_with_registry(1, FLAGS);
    wait_for_metadata(&cluster);
    let (kafka, registry) = (cluster.kafka(), cluster.registry(1));
    (cluster, kafka, registry)
}

/// Registers a schema of its own for the values of a topic.
fn register(registry: &Registry, topic: &str) -> i64 {
    registry.register(&format!("{topic}-value"), &avro_record(topic, &["a"]))
}

#[track_caller]
fn assert_copied(theirs: &Registry, ours: &Registry, id: i64) {
    let [expected, found] = [theirs, ours].map(|it| it.get(&format!("/schemas/ids/{id}")));
    assert_eq!((found.0, &found.1["schema"]), (200, &expected.1["schema"]));
}

#[track_caller]
fn assert_read_only(registry: &Registry) {
    let body = json!({ "schema": avro_record("refused", &["a"]) });
    let (status, error) = registry.call("POST", "/subjects/refused/versions", &body);
    assert_eq!(status, 422, "{error}");
}

fn wait_problem_kind(mirror: &Mirror, kind: ProblemKind) {
    mirror.wait(|it| it.problems.iter().position(|it| it.kind == kind));
}

#[test]
fn each_promotion_copies_the_newest_schemas_and_the_last_one_makes_the_registry_writable() {
    let ((source, kafka, theirs), (destination, _, ours)) = (start(), start());
    let ids = ["orders", "payments"].map(|topic| {
        kafka.create(topic, 1, &[]);
        write(&kafka, topic, 1);
        register(&theirs, topic)
    });
    let flags = format!("--schema-registry {} --topics .*|__schemas", theirs.url());
    let mirror = Mirror::create(&destination, &source.bootstrap(), &flags);
    mirror.run("describe --wait");
    assert_mentions(&mirror.run("describe"), &["Schemas", "synchronized"]);
    assert_eq!(mirror.wait(|it| Some(it.topics.len())), 2);
    ids.iter().for_each(|id| assert_copied(&theirs, &ours, *id));

    let mut newest = 0;
    for topic in ["orders", "payments"] {
        assert_read_only(&ours);
        newest = theirs.register(&format!("{topic}-value"), &avro_record(topic, &["a", "b"]));
        write(&kafka, topic, 1);
        mirror.run(&format!("promote --topics {topic} --quiet-period 0"));
        assert_copied(&theirs, &ours, newest);
    }
    assert!(register(&ours, "local") > newest + SKIPPED_IDS);
}

#[test]
fn a_source_registry_that_stays_in_use_is_reported_and_can_be_mirrored_again() {
    let ((source, kafka, theirs), (destination, _, ours)) = (start(), start());
    for topic in ["orders", "payments"] {
        kafka.create(topic, 1, &[]);
    }
    register(&theirs, "orders");
    let flags = format!("--schema-registry {} --topics", theirs.url());
    let mirror = Mirror::create(
        &destination,
        &source.bootstrap(),
        &format!("{flags} orders"),
    );
    mirror.wait_copied("orders", 0);
    mirror.run("promote --quiet-period 0");
    let local = ours.register("orders-value", &avro_record("orders", &["a", "b"]));
    let later = register(&theirs, "payments");
    assert_ne!(local, later);
    mirror.wait_problem_message("payments-value");
    assert!(
        mirror
            .fails_with(4, "delete")
            .contains("schema.registry.url")
    );
    mirror.run("delete --accept-unknown");

    let mirror = Mirror::create(
        &destination,
        &source.bootstrap(),
        &format!("{flags} payments"),
    );
    mirror.wait_copied("payments", 0);
    mirror.run("promote --quiet-period 0");
    assert_copied(&theirs, &ours, later);
    assert_eq!(
        ours.get("/subjects/orders-value/versions/latest").1["id"],
        local
    );
}

#[test]
fn a_forced_promotion_skips_schema_ids_that_may_not_have_been_mirrored() {
    let ((mut source, kafka, theirs), (mut destination, _, ours)) = (start(), start());
    kafka.create("orders", 1, &[]);
    let copied = register(&theirs, "orders");
    let flags = format!("--schema-registry {}", theirs.url());
    let mirror = Mirror::create(&destination, &source.bootstrap(), &flags);
    mirror.run("describe --wait");
    source.node_mut(1).kill();
    mirror.wait_problem_message("schemas");
    mirror.run("promote --now --yes");

    destination.restart_and_wait(1);
    assert!(register(&ours, "local") > copied + SKIPPED_IDS);
    assert_eq!(ours.get(&format!("/schemas/ids/{copied}")).0, 200);
}

#[test]
fn a_topic_that_validates_schemas_is_not_promoted_without_its_subject() {
    let ((source, kafka, theirs), (destination, _, _)) = (start(), start());
    let validation = "confluent.value.schema.validation";
    kafka.create("orders", 1, &[(validation, "true")]);
    register(&theirs, "orders");
    let mirror = Mirror::create_failing(&destination, &source.bootstrap(), "");
    mirror.wait_copied("orders", 0);
    assert!(drave(&destination, "topic describe orders").contains(validation));
    let refusal = mirror.fails("promote --quiet-period 0");
    assert!(refusal.contains("no subject orders-value"), "{refusal}");
    mirror.run(&format!("update --schema-registry {}", theirs.url()));
    mirror.run("promote --quiet-period 0");
}

#[test]
fn conflicting_ids_block_the_promotion_and_a_deleted_mirror_releases_the_registry() {
    let ((source, kafka, theirs), (destination, _, ours)) = (start(), start());
    kafka.create("orders", 1, &[]);
    assert_eq!(register(&theirs, "orders"), register(&ours, "local"));
    let flags = format!("--schema-registry {}", theirs.url());
    let mirror = Mirror::create_failing(&destination, &source.bootstrap(), &flags);
    mirror.wait_copied("orders", 0);
    wait_problem_kind(&mirror, ProblemKind::Conflict);
    assert_mentions(&mirror.fails("promote --quiet-period 0"), &["conflict"]);
    let second = format!("mirror create second --from {} {flags}", source.bootstrap());
    let refusal = finish(spawn(&destination.bootstrap(), &second), false);
    assert!(refusal.contains("already copies schemas"), "{refusal}");

    assert_read_only(&ours);
    mirror.run("delete --delete-topics --yes");
    register(&ours, "another");
}

/// Starts a registry that needs the bearer token `right-token`, and returns its URL. It lists no
/// subjects, but it denies schema 1 to the token `right-token-restricted`.
fn protected_registry() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|it| !it.is_empty())).join("\n");
            let (status, body) = if !head.contains("Bearer right-token") {
                (401, r#"{"error_code":401,"message":"private"}"#)
            } else if head.starts_with("GET /drave/") {
                (404, "{}")
            } else if head.starts_with("GET /schemas/ids/1") && head.contains("restricted") {
                (403, r#"{"error_code":40301}"#)
            } else if head.starts_with("GET /config") {
                (200, r#"{"compatibilityLevel":"FULL"}"#)
            } else {
                (200, "[]")
            };
            let response = format!(
                "HTTP/1.1 {status} Status\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            stream.write_all(response.as_bytes()).ok();
        }
    });
    url
}

#[test]
fn registry_credentials_come_from_the_mirror_config_and_are_not_reused_for_a_new_url() {
    let ((source, kafka, theirs), (destination, _, ours)) = (start(), start());
    kafka.create("orders", 1, &[]);
    let config = |token: &str| {
        let file = destination.dir().join("client.properties");
        std::fs::write(&file, format!("bearer.auth.token={token}\n")).unwrap();
        format!("--mirror-config {}", file.display())
    };
    let url = protected_registry();
    let flags = format!("--schema-registry {url} {}", config("wrong-token"));
    let mirror = Mirror::create_failing(&destination, &source.bootstrap(), &flags);
    wait_problem_kind(&mirror, ProblemKind::Authentication);
    let described = mirror.run("describe --output json");
    assert!(!described.contains("wrong-token") && !described.contains("private"));

    mirror.run(&format!("update {}", config("right-token")));
    mirror.wait(|it| it.schemas.as_ref()?.synced_ms_ago);
    assert_eq!(ours.get("/config").1["compatibilityLevel"], "FULL");
    let refusal = mirror.fails(&format!("update --schema-registry {}", theirs.url()));
    assert!(refusal.contains("--mirror-config again"), "{refusal}");
    mirror.run("update --no-schema-registry");
    register(&ours, "local");
}

#[test]
fn a_registry_that_hides_subjects_blocks_the_promotion() {
    let (source, kafka, _) = start();
    let (destination, _, _) = start();
    kafka.create("orders", 1, &[]);
    let file = destination.dir().join("client.properties");
    std::fs::write(&file, "bearer.auth.token=right-token-restricted").unwrap();
    let config = format!("--mirror-config {}", file.display());
    let flags = format!("--schema-registry {} {config}", protected_registry());
    let mirror = Mirror::create_failing(&destination, &source.bootstrap(), &flags);
    assert_mentions(&mirror.fails("promote --quiet-period 0"), &["hides"]);

    std::fs::write(&file, "bearer.auth.token=right-token").unwrap();
    mirror.run(&format!("update {config}"));
    mirror.run("promote --quiet-period 0");
}
