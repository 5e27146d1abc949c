//! The limits on stored schemas, on parsing, and on what requests hold.

use drave_schema::SchemaId;
use serde_json::{Value, json};

use super::{Node, numbered, with};
use crate::memory_log::MemoryLog;
use crate::record::Entry;
use crate::state::State;
use crate::{Budgets, Internal, Log};

const MIB: usize = 1 << 20;
const FULL: u64 = 42290;
const TOO_LARGE_TO_PARSE: u64 = 42292;

fn storing(stored_bytes: usize) -> Budgets {
    Budgets {
        stored_bytes,
        ..Budgets::default()
    }
}

fn parsing(parsed_bytes: usize) -> Node {
    let budgets = Budgets {
        parsed_bytes,
        ..Budgets::default()
    };
    Node::within(MemoryLog::default(), budgets)
}

/// A JSON Schema whose parsed form is over 100 times larger than its text.
fn dense(values: usize) -> Value {
    let text = json!({"enum": vec![json!([[[0]]]); values]}).to_string();
    json!({"schemaType": "JSON", "schema": text})
}

#[tokio::test]
async fn references_that_do_not_fit_the_budget_together_are_refused() {
    let node = parsing(32 * MIB);
    node.id("codes", dense(1_000)).await;
    let request = |count: usize| {
        let names = (0..count).map(|number| format!("{number}.json"));
        let branches: Vec<_> = names.clone().map(|name| json!({"$ref": name})).collect();
        let references = names.map(|name| json!({"name": name, "subject": "codes", "version": 1}));
        json!({
            "schemaType": "JSON",
            "schema": json!({"anyOf": branches}).to_string(),
            "references": references.collect::<Vec<_>>(),
        })
    };
    let check = "POST /compatibility/subjects/orders/versions";
    let message = node.send(check, request(8)).await.fails(TOO_LARGE_TO_PARSE);
    assert!(message.contains("raise memory.max.bytes"), "{message}");
    assert_eq!(
        node.send(check, request(1)).await.ok()["is_compatible"],
        true
    );
}

#[tokio::test]
async fn a_transitive_check_needs_memory_for_only_two_versions() {
    let node = parsing(32 * MIB);
    node.set_level("FULL_TRANSITIVE").await;
    for values in 500..510 {
        node.id("codes", dense(values)).await;
    }
}

#[tokio::test]
async fn a_stored_schema_that_is_too_large_to_parse_is_still_served_and_found() {
    let log = MemoryLog::default();
    Node::on(log.clone()).id("codes", dense(1_000)).await;
    let budgets = Budgets {
        parsed_bytes: MIB,
        ..Budgets::default()
    };
    let small = Node::within(log, budgets);
    assert_eq!(small.id("codes", dense(1_000)).await, 1);
    small.get("/schemas/ids/1").await.ok();
    let message = small
        .register("codes", dense(1))
        .await
        .fails(TOO_LARGE_TO_PARSE);
    assert!(message.contains("raise memory.max.bytes"), "{message}");
    let config = json!({"compatibility": "NONE"});
    small.send("PUT /config/codes", config).await.ok();
    assert_eq!(small.id("codes", dense(1)).await, 2);
}

#[tokio::test]
async fn an_imported_version_that_is_too_large_to_parse_does_not_hide_the_others() {
    let (log, json) = (
        MemoryLog::default(),
        |text| json!({"schemaType": "JSON", "schema": text}),
    );
    let node = Node::on(log.clone());
    node.set_mode("/mode", "IMPORT").await;
    for (id, schema) in (1..).zip([dense(1_000), json(r#"{"title":"A","type":"null"}"#)]) {
        node.id("codes", with(schema, json!({"id": id}))).await;
    }
    let budgets = Budgets {
        parsed_bytes: MIB,
        ..Budgets::default()
    };
    let small = Node::within(log, budgets);
    let lookup = |text| small.send("POST /subjects/codes", json(text));
    assert_eq!(lookup(r#"{"type":"null","title":"A"}"#).await.ok()["id"], 2);
    lookup("{}").await.fails(TOO_LARGE_TO_PARSE);
}

#[tokio::test]
async fn a_body_that_decodes_to_too_much_memory_is_refused() {
    let node = Node::new();
    let config = json!({"defaultMetadata": vec![json!({"": 0}); 100_000]});
    let message = node.send("PUT /config", config).await.fails(413);
    assert!(message.contains("bytes of memory"), "{message}");
}

#[tokio::test]
async fn waiting_requests_hold_limited_memory_and_do_not_block_small_ones() {
    let node = parsing(8 * MIB);
    node.id("small", numbered(1)).await;
    let large = with(numbered(1), json!({"padding": "x".repeat(600_000)}));
    let held = node.registry.leases().take(MIB / 2).unwrap();
    node.register("large", large.clone()).await.fails(50301);
    node.id("small", numbered(2)).await;
    drop(held);
    node.id("large", large.clone()).await;
    node.id("large", large).await;
}

#[tokio::test]
async fn a_list_that_repeats_a_large_schema_is_limited_by_the_budget() {
    let node = parsing(8 * MIB);
    let schema = json!({"schema": json!({"type": "int", "x": "x".repeat(100_000)}).to_string()});
    for subject in 0..12 {
        node.id(&subject.to_string(), schema.clone()).await;
    }
    let message = node.get("/schemas").await.fails(413);
    assert!(message.contains("offset and limit"), "{message}");
    node.get("/schemas?limit=10").await.ok();
}

#[tokio::test]
async fn a_full_registry_refuses_every_addition_and_accepts_everything_else() {
    let log = MemoryLog::default();
    let unlimited = Node::on(log.clone());
    for number in 1..=5 {
        unlimited.id("a", numbered(number)).await;
    }
    unlimited.registry.catch_up().await.unwrap();
    let bytes = unlimited.registry.statistics().stored_bytes as usize;
    // The second registry exceeds its limit from the start.
    for limit in [bytes, 1] {
        let node = Node::within(log.clone(), storing(limit));
        let message = node.register("a", numbered(6)).await.fails(FULL);
        assert!(message.contains("schema.registry.max.bytes"), "{message}");
        node.register("b", numbered(1)).await.fails(FULL);
        let (config, mode) = (json!({"normalize": true}), json!({"mode": "READONLY"}));
        node.send("PUT /config/b", config).await.fails(FULL);
        node.send("PUT /mode/b", mode).await.fails(FULL);
        let import = with(numbered(6), json!({"id": 9}));
        let line = "POST /subjects/a/versions";
        (node.call_as(&Internal::Mirror, line, import).await).fails(FULL);
        assert_eq!(node.id("a", numbered(5)).await, 5);
        node.set_level("FULL").await;
        node.set_mode("/mode", "READONLY").await;
        node.set_mode("/mode", "READWRITE").await;
    }
    let exceeded = Node::within(log.clone(), storing(1));
    exceeded.purge("/subjects/a/versions/1").await;
    exceeded.purge("/subjects/a/versions/2").await;
    assert_eq!(
        Node::within(log, storing(bytes)).id("a", numbered(6)).await,
        6
    );
}

#[tokio::test]
async fn the_stored_bytes_cover_the_memory_of_the_state() {
    let many = |value: Value| Value::from_iter((0..100).map(|it| (it.to_string(), value.clone())));
    let reference = |name: u32| json!({"name": name.to_string(), "subject": "base", "version": 1});
    let references: Vec<Value> = (0..100).map(reference).collect();
    for extra in [
        json!({}),
        json!({"references": references}),
        json!({"metadata": {"tags": many(json!(["a"]))}}),
        json!({"metadata": {"properties": many(json!(""))}}),
        json!({"ruleSet": {"domainRules": vec![json!({"params": {"": ""}}); 100]}}),
    ] {
        let log = MemoryLog::default();
        let node = Node::on(log.clone());
        for id in 1..=50 {
            let import = with(with(numbered(id), extra.clone()), json!({"id": id}));
            let line = format!("POST /subjects/{id}/versions");
            node.call_as(&Internal::Mirror, &line, import).await.ok();
        }
        let records = log.read(0, 0).await.unwrap().records;
        let mut state = State::default();
        let counts = allocation_counter::measure(|| {
            (records.iter()).for_each(|it| state.apply(Entry::decode(it).unwrap()));
        });
        let (allocated, stored) = (counts.bytes_current as usize, state.stored_bytes);
        assert!(
            (stored / 8..=stored).contains(&allocated),
            "{allocated} and {stored}"
        );
    }
}

#[tokio::test]
async fn a_full_registry_accepts_a_change_of_mode_for_its_cleanup() {
    let log = MemoryLog::default();
    let unlimited = Node::on(log.clone());
    unlimited.id("a", numbered(1)).await;
    unlimited.set_mode("/mode/a", "IMPORT").await;
    let full = Node::within(log, storing(1));
    full.set_mode("/mode/a", "READWRITE").await;
    full.purge("/subjects/a").await;
}

#[tokio::test]
async fn a_large_imported_schema_is_found_or_the_lookup_reports_the_lack_of_memory() {
    let schema = |space: &str| {
        let messages: String = (0..500)
            .map(|it| format!("message M{it}{space}{{}}"))
            .collect();
        json!({"schemaType": "PROTOBUF", "schema": messages})
    };
    let log = MemoryLog::default();
    let within = |parsed_bytes| {
        let budgets = Budgets {
            parsed_bytes,
            ..Budgets::default()
        };
        Node::within(log.clone(), budgets)
    };
    // One of these schemas fits, but not two.
    let node = within(6 * MIB);
    node.set_mode("/mode", "IMPORT").await;
    node.id("a", with(schema(""), json!({"id": 1}))).await;
    assert_eq!(
        node.send("POST /subjects/a", schema(" ")).await.ok()["id"],
        1
    );

    let small = within(MIB);
    let other = json!({"schemaType": "PROTOBUF", "schema": "message M {}"});
    (small.send("POST /subjects/a", other).await).fails(TOO_LARGE_TO_PARSE);
    // The validation of records does not depend on the budget.
    let names = small.registry.record_names(SchemaId::Id(1)).await;
    assert_eq!(names.unwrap().len(), 500);
}
