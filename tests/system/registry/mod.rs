//! The schema registry in a cluster of real brokers. The rules of its REST API are tested in
//! `crates/registry`.

mod console;
mod doctor;
mod faults;
mod listener;
mod memory;
mod security;
mod topic;

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::cluster::kafka::eventually;
use crate::cluster::registry::{Registry, avro_record};

const SCHEMAS_TOPIC: &str = "__schemas";
const VERSIONS: &str = "/subjects/orders-value/versions";

/// Asserts that `id` resolves to the Avro schema.
fn assert_schema(registry: &Registry, id: i64, schema: &str) {
    let (status, body) = registry.get(&format!("/schemas/ids/{id}"));
    assert_eq!(status, 200, "{body}");
    let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    assert_eq!(parse(body["schema"].as_str().unwrap()), parse(schema));
}

/// Waits until a broker has applied this many schemas, without sending it a registry request.
fn wait_applied(cluster: &Cluster, broker: i32, schemas: u32) {
    eventually(&format!("{schemas} schemas on broker {broker}"), || {
        let applied = cluster.node(broker).metric("drave_schema_registry_schemas");
        (applied >= f64::from(schemas)).then_some(())
    });
}

#[test]
fn a_schema_that_one_broker_registers_is_served_by_all_brokers() {
    let cluster = Cluster::start_with_registry(3, &[]);
    assert_eq!(cluster.registry(2).get("/subjects"), (200, json!([])));
    let schema = avro_record("Order", &["quantity"]);
    let id = cluster.registry(1).register("orders-value", &schema);
    for broker in 1..=3 {
        let registry = cluster.registry(broker);
        assert_eq!(registry.get(VERSIONS), (200, json!([1])));
        assert_schema(&registry, id, &schema);
        assert_eq!(registry.register("orders-value", &schema), id);
        let (status, body) = registry.get(&format!("/schemas/ids/{}", id + 1));
        assert_eq!((status, &body["error_code"]), (404, &json!(40403)));
    }
    let node = cluster.node(3);
    assert_eq!(node.metric("drave_schema_registry_subjects"), 1.0);
    assert!(node.metric("drave_schema_registry_applied_offset") > 0.0);
    let not_found = "drave_schema_registry_requests_total{status=\"404\"}";
    assert_eq!(node.metric(not_found), 1.0);
}

#[test]
fn concurrent_registrations_on_all_brokers_get_distinct_ids() {
    const EACH: usize = 20;
    let cluster = Cluster::start_with_registry(3, &[]);
    let register = |broker: i32| {
        let registry = cluster.registry(broker);
        std::thread::spawn(move || {
            let schemas = (0..EACH).map(|at| avro_record("Order", &[&format!("f{broker}_{at}")]));
            let registered = schemas.map(|it| (registry.register("orders-value", &it), it));
            registered.collect::<Vec<_>>()
        })
    };
    let threads = [1, 2, 3].map(register);
    let registered = threads.map(|thread| thread.join().unwrap()).concat();
    for (id, schema) in &registered {
        assert_schema(&cluster.registry(1), *id, schema);
    }
    let versions: Vec<usize> = (1..=3 * EACH).collect();
    assert_eq!(cluster.registry(2).get(VERSIONS), (200, json!(versions)));
}
