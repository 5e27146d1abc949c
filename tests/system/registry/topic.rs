//! The topic `__schemas`: its creation, its protection, its configs and its replicas.

use serde_json::json;

use super::{SCHEMAS_TOPIC, VERSIONS, assert_schema};
use crate::cluster::batch::Batch;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::reassignments::{partitions, wait_reassigned};
use crate::cluster::registry::avro_record;
use crate::cluster::{Cluster, drave};
use crate::security::{fails, run};
use crate::steps::ProduceOk;
use crate::topics::configs::{alter, alter_brokers};
use crate::upgrade::unpack;

fn command(cluster: &Cluster, line: &str) -> std::process::Output {
    let line = format!("{line} --bootstrap {}", cluster.bootstrap());
    run(drave(), &line.split(' ').collect::<Vec<_>>(), "")
}

fn batch() -> Vec<u8> {
    Batch::of(&[("key", "value")]).encode()
}

#[test]
fn only_the_first_write_creates_the_registry_topic_and_clients_cannot_change_it() {
    let cluster = Cluster::start_with_registry(1, &[]);
    let (kafka, registry) = (cluster.kafka(), cluster.registry(1));
    let described = || kafka.metadata(&[SCHEMAS_TOPIC]).unwrap().topics.remove(0);
    assert_eq!(registry.get("/subjects"), (200, json!([])));
    for name in [SCHEMAS_TOPIC, "_.schemas"] {
        let (error, message) = kafka.try_create(name, 1, -1, &[]);
        assert_eq!(error, code::INVALID_TOPIC_EXCEPTION, "{message}");
    }
    assert_eq!(described().error_code, code::UNKNOWN_TOPIC_OR_PARTITION);

    let schema = avro_record("Order", &["a"]);
    let id = registry.register("orders-value", &schema);
    assert!(described().is_internal && described().partitions.len() == 1);
    let end = kafka.end(SCHEMAS_TOPIC, 0);
    for error in [
        kafka.produce(SCHEMAS_TOPIC, 0, batch()).error_code,
        kafka.delete_before(SCHEMAS_TOPIC, -1).0,
        alter(&kafka, SCHEMAS_TOPIC, "cleanup.policy", "delete").0,
        alter(&kafka, SCHEMAS_TOPIC, "retention.ms", "99999999999").0,
    ] {
        assert_eq!(error, code::INVALID_TOPIC_EXCEPTION);
    }
    for line in [
        "topic delete __schemas",
        "topic alter __schemas --partitions 2",
    ] {
        let message = fails(&command(&cluster, line));
        assert!(message.contains("stores the schema registry"), "{message}");
    }
    assert_eq!(kafka.end(SCHEMAS_TOPIC, 0), end);
    assert_schema(&registry, id, &schema);

    // Other registries keep their topic.
    kafka.create("_schemas", 1, &[("cleanup.policy", "compact")]);
    kafka.produce_ok("_schemas", 0, batch());
    kafka.delete("_schemas");
}

#[test]
fn cluster_wide_defaults_do_not_affect_the_registry() {
    let mut cluster = Cluster::start_with_registry(3, &["--default-replication-factor=1"]);
    let kafka = cluster.kafka();
    for (name, value) in [
        ("min.insync.replicas", "3"),
        ("message.max.bytes", "100"),
        ("log.retention.ms", "1"),
        ("compression.type", "gzip"),
    ] {
        let (error, message) = alter_brokers(&kafka, name, value);
        assert_eq!(error, code::NONE, "{name}: {message}");
    }
    let first = avro_record("Order", &["a"]);
    cluster.registry(1).register("orders-value", &first);
    assert_eq!(partitions(&kafka, SCHEMAS_TOPIC)[&0].replica_nodes.len(), 3);
    let leader = kafka.wait_leader(SCHEMAS_TOPIC, 0);
    cluster.node_mut(leader % 3 + 1).kill();
    let doc = "x".repeat(900_000);
    let large = json!({ "type": "record", "name": "Large", "doc": doc, "fields": [] }).to_string();
    let id = cluster.registry(leader).register("large", &large);
    let other = cluster.registry((leader + 1) % 3 + 1);
    let (status, body) = other.get(&format!("/schemas/ids/{id}"));
    assert!(status == 200 && body["schema"].as_str().unwrap().contains(&doc));
}

#[test]
fn the_registry_topic_gains_replicas_as_the_cluster_grows() {
    let mut cluster = Cluster::start_with_registry(1, &[]);
    let schema = avro_record("Order", &["a"]);
    let id = cluster.registry(1).register("orders-value", &schema);
    cluster.add(1);
    cluster.add(1);
    let kafka = cluster.kafka();
    eventually("three replicas in sync", || {
        (partitions(&kafka, SCHEMAS_TOPIC)[&0].isr_nodes.len() == 3).then_some(())
    });
    wait_reassigned(&kafka, SCHEMAS_TOPIC);
    assert!(cluster.node_mut(2).terminate().success());
    cluster.node_mut(2).enable_registry();
    cluster.node_mut(2).start();
    assert_schema(&cluster.registry(2), id, &schema);
}

#[test]
fn a_clients_topic_of_the_same_name_from_an_earlier_release_stays_an_ordinary_topic() {
    let mut cluster = Cluster::prepared(1, &[]);
    cluster.node_mut(1).enable_registry();
    // With release 60d7ac7, a client has created the topic and written one record.
    unpack(
        "tests/levels/schemas/10.tar.gz".as_ref(),
        cluster.node_mut(1),
    );
    cluster.node_mut(1).set_clock_ahead("+0");
    let cluster = cluster.start_all();
    let kafka = cluster.kafka();
    kafka.wait_leaders(SCHEMAS_TOPIC, 1);

    kafka.produce_at(SCHEMAS_TOPIC, 0, batch(), 1);
    let (error, _) = kafka.try_create(SCHEMAS_TOPIC, 1, -1, &[]);
    assert_eq!(error, code::TOPIC_ALREADY_EXISTS);
    let (registry, schema) = (cluster.registry(1), avro_record("Order", &["a"]));
    assert_eq!(registry.get("/subjects"), (200, json!([])));
    let (status, body) = registry.send("POST", VERSIONS, &json!({ "schema": schema }));
    let is_explained = body.to_string().contains("a client has created a topic");
    assert!(status >= 500 && is_explained, "{body}");
    assert_eq!(kafka.end(SCHEMAS_TOPIC, 0), 2);

    kafka.delete(SCHEMAS_TOPIC);
    let id = registry.register("orders-value", &schema);
    assert_schema(&registry, id, &schema);
}
