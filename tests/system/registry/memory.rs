//! A broker stays within the manual's formula for peak memory while clients exhaust its registry.

use drave_bench::durability::memory::{peak_bytes, peak_bytes_max};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::cluster::kafka::eventually;
use crate::cluster::registry::{Registry, avro_record};
use crate::console::ask;
use crate::steps::ProduceOk;

const BUDGET_BYTES: u64 = 64 << 20;
/// Two terms of the formula's state. The second is the manual's minimum.
const STORED_BYTES: u64 = 16 << 20;
const PARSED_BYTES: u64 = 256 << 20;
const FULL: u64 = 42290;
const CHECK: &str = "/compatibility/subjects/none/versions";
/// The ids of the first two schemas.
const ORDER: char = '\x01';
const WIDE: char = '\x02';

fn register(registry: &Registry, subject: &str, body: &Value) -> Value {
    let path = format!("/subjects/{subject}/versions");
    registry.call("POST", &path, body).1
}

fn padded(number: usize) -> Value {
    let padding = format!("{number}{}", "x".repeat(1_000_000));
    json!({ "schema": json!({ "type": "int", "padding": padding }).to_string() })
}

/// A small request that names the subject `codes` several times.
fn referring(count: usize) -> Value {
    let names = (0..count).map(|number| format!("{number}.json"));
    let branches: Vec<Value> = names.clone().map(|name| json!({ "$ref": name })).collect();
    let references = names.map(|name| json!({ "name": name, "subject": "codes", "version": 1 }));
    json!({
        "schemaType": "JSON",
        "schema": json!({ "anyOf": branches }).to_string(),
        "references": references.collect::<Vec<_>>(),
    })
}

/// Registers the schemas that the load uses, and then fills the registry.
fn fill(registry: &Registry) {
    assert_eq!(registry.register("Order", &avro_record("Order", &["a"])), 1);
    let dense = |count| vec![json!([[[0]]]); count];
    let wide = json!({ "type": "int", "dense": dense(20_000) });
    assert_eq!(registry.register("wide", &wide.to_string()), 2);
    let codes = json!({ "enum": dense(2_000) }).to_string();
    let codes = json!({ "schemaType": "JSON", "schema": codes });
    assert_eq!(register(registry, "codes", &codes)["id"], 3);
    // These subjects share one schema, so their list is larger than the registry.
    let shared = padded(0);
    for number in 0..36 {
        assert_eq!(register(registry, &format!("s{number}"), &shared)["id"], 4);
    }
    let mut added =
        (1..20).map(|number| register(registry, &format!("p{number}"), &padded(number)));
    assert!(added.any(|it| it["error_code"] == FULL));
}

#[test]
fn a_broker_at_every_registry_limit_stays_within_its_memory_and_acknowledges_records() {
    let flags = [
        format!("--memory-max-bytes={BUDGET_BYTES}"),
        format!("--schema-registry-max-bytes={STORED_BYTES}"),
    ];
    let mut cluster = Cluster::start_with_registry(1, &flags.each_ref().map(String::as_str));
    let (registry, kafka, http) = (cluster.registry(1), cluster.kafka(), cluster.node(1).http());
    fill(&registry);
    let strategy = "io.confluent.kafka.serializers.subject.RecordNameStrategy";
    let validated = [
        ("confluent.value.schema.validation", "true"),
        ("confluent.value.subject.name.strategy", strategy),
    ];
    kafka.create("orders", 1, &validated);
    kafka.create("wide", 1, &[]);
    let produce = |topic, id: char| {
        let batch = Batch::of(&[("k", &format!("\0\0\0\0{id}\x06"))]).encode();
        kafka.produce_ok(topic, 0, batch);
    };
    produce("wide", WIDE);

    let nested = json!({ "defaultMetadata": vec![json!({ "": 0 }); 400_000] });
    // Each request with its error code.
    let load = [
        ("POST", CHECK, referring(20), None),
        ("POST", CHECK, referring(500), Some(42292)),
        ("POST", "/subjects/more/versions", padded(99), Some(FULL)),
        ("PUT", "/config", nested, Some(413)),
        ("GET", "/schemas", Value::Null, Some(413)),
    ];
    let registry = &registry;
    std::thread::scope(|scope| {
        let mut clients = Vec::new();
        for (method, path, body, code) in load.iter().cycle().take(4 * load.len()) {
            clients.push(scope.spawn(move || {
                let (_, response) = registry.call(method, path, body);
                assert_eq!(response["error_code"].as_u64(), *code, "{path}: {response}");
            }));
        }
        clients.push(scope.spawn(|| {
            let (record, _) = ask(&http, "topics/wide/records/0/0", &[]);
            assert_eq!(record["value"], "3", "{record}");
        }));
        eventually("the end of the load", || {
            produce("orders", ORDER);
            clients.iter().all(|it| it.is_finished()).then_some(())
        });
    });
    let peak = peak_bytes(cluster.node(1).pid()).expect("a broker");
    let limit = peak_bytes_max(BUDGET_BYTES, 3) + STORED_BYTES + PARSED_BYTES;
    println!("peak of {} MiB, limit {} MiB", peak >> 20, limit >> 20);
    assert!(peak <= limit);

    // A registry that exceeds its limit opens.
    let node = cluster.node_mut(1);
    node.terminate();
    node.set_flag("schema-registry-max-bytes", "1000");
    node.start();
    cluster.wait_ready();
    assert_eq!(register(registry, "p1", &padded(1))["id"], 5);
    let [stored, limit] = ["", "_max"].map(|suffix| {
        let name = format!("drave_schema_registry_stored_bytes{suffix}");
        cluster.node(1).metric(&name)
    });
    assert!(stored > 0.8 * STORED_BYTES as f64 && limit == 1000.0);
}
