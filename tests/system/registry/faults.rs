//! The registry without a quorum, after restarts and recoveries, and on a broker without a replica.

use serde_json::{Value, json};

use super::{SCHEMAS_TOPIC, VERSIONS, assert_schema, wait_applied};
use crate::cluster::Cluster;
use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::reassignments::partitions;
use crate::cluster::registry::avro_record;
use crate::recover::recover;
use crate::steps::StartBrokers;

#[test]
fn without_a_quorum_known_ids_are_served_and_nothing_is_reported_as_missing() {
    let mut cluster = Cluster::start_with_registry(3, &[]);
    let (registry, schema) = (cluster.registry(1), avro_record("Order", &["a"]));
    let id = registry.register("orders-value", &schema);
    eventually("the record in the first broker's replica", || {
        let end = "drave_partition_log_end_offset{topic=\"__schemas\",partition=\"0\"} ";
        let metrics = cluster.node(1).metrics();
        let end = metrics.lines().find_map(|line| line.strip_prefix(end))?;
        (end != "0").then_some(())
    });
    wait_applied(&cluster, 1, 1);
    for broker in [2, 3] {
        cluster.node_mut(broker).kill();
    }
    assert_schema(&registry, id, &schema);
    let second = avro_record("Order", &["a", "b"]);
    for (method, path, body) in [
        ("GET", "/schemas/ids/99", Value::Null),
        ("GET", "/subjects/other/versions", Value::Null),
        ("POST", VERSIONS, json!({ "schema": second })),
    ] {
        let (status, body) = registry.send(method, path, &body);
        assert_eq!(status, 503, "{method} {path}: {body}");
    }

    // The restarted broker reads its own replica.
    assert!(cluster.node_mut(1).terminate().success());
    cluster.node_mut(1).start();
    assert_schema(&registry, id, &schema);
    let is_reported = |cluster: &Cluster| {
        let health = cluster.node(1).get("/health");
        health.contains("reading the schema registry has been failing")
    };
    eventually("the failure in /health", || {
        is_reported(&cluster).then_some(())
    });

    cluster.start_brokers([2, 3]);
    assert_ne!(registry.register("orders-value", &second), id);
    eventually("the recovery in /health", || {
        (!is_reported(&cluster)).then_some(())
    });
}

#[test]
fn registrations_and_the_id_counter_survive_a_crash_of_all_brokers() {
    let mut cluster = Cluster::start_with_registry(3, &[]);
    let [kept, deleted, new] = ["Kept", "Deleted", "New"].map(|name| avro_record(name, &["a"]));
    let kept_id = cluster.registry(1).register("kept", &kept);
    let deleted_id = cluster.registry(2).register("deleted", &deleted);
    for path in ["/subjects/deleted", "/subjects/deleted?permanent=true"] {
        let (status, body) = cluster.registry(3).call("DELETE", path, &Value::Null);
        assert_eq!(status, 200, "{body}");
    }
    for node in cluster.nodes_mut() {
        node.kill();
    }
    let cluster = cluster.start_all();
    for broker in 1..=3 {
        let registry = cluster.registry(broker);
        assert_eq!(registry.get("/subjects"), (200, json!(["kept"])));
        assert_schema(&registry, kept_id, &kept);
    }
    assert!(cluster.registry(3).register("new", &new) > deleted_id);
}

#[test]
fn a_broker_without_a_replica_follows_the_registry_through_a_leader_change() {
    let mut cluster = Cluster::start_with_registry(4, &[]);
    let [first, second] = ["First", "Second"].map(|name| avro_record(name, &["a"]));
    cluster.registry(1).register("first", &first);
    let kafka = cluster.kafka();
    let leader = kafka.wait_leader(SCHEMAS_TOPIC, 0);
    let replicas = partitions(&kafka, SCHEMAS_TOPIC)[&0].replica_nodes.clone();
    let (holders, others): (Vec<i32>, Vec<i32>) =
        (1..=4).partition(|id| replicas.iter().any(|it| it.0 == *id));
    assert_eq!(holders.len(), 3);
    wait_applied(&cluster, others[0], 1);

    cluster.node_mut(leader).kill();
    let kafka = Kafka::new(&cluster.bootstrap_without(leader));
    let successor = eventually("another leader", || {
        Some(kafka.wait_leader(SCHEMAS_TOPIC, 0)).filter(|it| *it != leader)
    });
    let id = cluster.registry(successor).register("second", &second);
    wait_applied(&cluster, others[0], 2);
    assert_schema(&cluster.registry(others[0]), id, &second);
}

#[test]
fn running_brokers_keep_following_the_registry_after_a_recovery_shortens_its_log() {
    let mut cluster = Cluster::start_with_registry(5, &["--balancer-enable=false"]);
    let register = |cluster: &Cluster, broker: i32, name: &str| {
        let schema = avro_record(name, &["a"]);
        cluster.registry(broker).register(name, &schema)
    };
    register(&cluster, 1, "kept");
    let kafka = cluster.kafka();
    kafka.wait_leader(SCHEMAS_TOPIC, 0);
    let replicas = partitions(&kafka, SCHEMAS_TOPIC)[&0].replica_nodes.clone();
    let (holders, others): (Vec<i32>, Vec<i32>) =
        (1..=5).partition(|id| replicas.iter().any(|it| it.0 == *id));
    assert_eq!(holders.len(), 3);
    let survivor = holders[0];
    let end = kafka.end(SCHEMAS_TOPIC, 0);
    let labels = r#"topic="__schemas",partition="0""#;
    let line = format!("drave_partition_high_watermark{{{labels}}} {end}\n");
    eventually("the schema in the survivor's replica", || {
        let metrics = cluster.node(survivor).metrics();
        metrics.contains(&line).then_some(())
    });

    // Of the two brokers without a replica, `others[0]` registers schemas and `others[1]` only
    // applies the registry's log.
    assert!(cluster.node_mut(survivor).terminate().success());
    for number in 0..4 {
        register(&cluster, others[0], &format!("lost{number}"));
    }
    for &broker in &others {
        wait_applied(&cluster, broker, 5);
    }
    for &broker in &holders[1..] {
        cluster.node_mut(broker).kill();
        std::fs::remove_dir_all(cluster.node(broker).data()).expect("removed");
    }
    let lost = format!("--lost={},{}", holders[1], holders[2]);
    let recovered = recover(cluster.node(survivor), &[lost.as_str(), "--yes"]);
    assert!(recovered.status.success(), "{recovered:?}");
    for &broker in &holders {
        cluster.node_mut(broker).start();
    }

    // Register only one schema, so that the log stays shorter than before the recovery.
    assert!(register(&cluster, survivor, "after") > 100_000);
    for &broker in &others {
        let subjects = cluster.registry(broker).get("/subjects");
        assert_eq!(subjects, (200, json!(["after", "kept"])));
    }
    let id = register(&cluster, survivor, "later");
    for &broker in &others {
        wait_applied(&cluster, broker, 3);
        assert_schema(&cluster.registry(broker), id, &avro_record("later", &["a"]));
    }
}
