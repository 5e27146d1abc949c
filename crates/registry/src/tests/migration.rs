//! What applications and scripts expect after they move from another registry.

use serde_json::{Value, json};

use super::{Node, numbered, record, with};

fn request(kind: &str, text: &str) -> Value {
    json!({"schemaType": kind, "schema": text})
}

/// Imports each schema as a version of its subject. The ids count from 1.
async fn imported(schemas: &[(&str, Value)]) -> Node {
    let node = Node::new();
    node.set_mode("/mode", "IMPORT").await;
    for (id, (subject, schema)) in (1..).zip(schemas) {
        let import = with(schema.clone(), json!({"id": id}));
        node.id(subject, import).await;
    }
    node.set_mode("/mode", "READWRITE").await;
    node
}

#[tokio::test]
async fn a_schema_that_its_source_has_rewritten_is_found_after_an_import() {
    for (kind, stored, sent, other) in [
        (
            "AVRO",
            r#"{"logicalType":"decimal","precision":9,"scale":2,"type":"bytes"}"#,
            r#"{"type":"bytes","scale":2,"precision":9,"logicalType":"decimal"}"#,
            r#"{"type":"bytes","scale":3,"precision":9,"logicalType":"decimal"}"#,
        ),
        (
            "JSON",
            r#"{"maximum":1000.0,"multipleOf":0.1,"type":"number"}"#,
            r#"{"type":"number","multipleOf":0.10,"maximum":1e3}"#,
            r#"{"type":"number","multipleOf":0.10,"maximum":1001}"#,
        ),
        (
            "JSON",
            r#"{"enum":[9007199254740993,1]}"#,
            r#"{"enum":[9007199254740993,1.0]}"#,
            r#"{"enum":[9007199254740992,1]}"#,
        ),
        (
            "PROTOBUF",
            "message A { optional int32 sitemap_entry = 1; optional int32 b = 2; } message B {}",
            "message A { optional int32 b = 2; optional int32 sitemap_entry = 1; } message B {}",
            // Records name a message by its position.
            "message B {} message A { optional int32 sitemap_entry = 1; optional int32 b = 2; }",
        ),
        (
            "PROTOBUF",
            "message A { map<int32, int32> m = 1; optional int32 b = 2; message B {} }",
            "message A { optional int32 b = 2; map<int32, int32> m = 1; message B {} }",
            // An explicit entry has a position, which moves B.
            "message A { repeated MEntry m = 1; optional int32 b = 2; message MEntry { \
             option map_entry = true; optional int32 key = 1; optional int32 value = 2; } \
             message B {} }",
        ),
    ] {
        let node = imported(&[("a", request(kind, stored))]).await;
        let lookup = |text| node.send("POST /subjects/a", request(kind, text));
        assert_eq!(lookup(sent).await.ok()["id"], 1);
        assert_eq!(node.id("a", request(kind, sent)).await, 1);
        lookup(other).await.fails(40403);
    }
}

#[tokio::test]
async fn key_order_distinguishes_registered_versions_and_is_preferred_among_imported_ones() {
    let [one, other] = [
        r#"{"title":"A","type":"null"}"#,
        r#"{"type":"null","title":"A"}"#,
    ];
    let node = imported(&[("a", request("JSON", one)), ("a", request("JSON", other))]).await;
    assert_eq!(node.id("a", request("JSON", &format!(" {one}"))).await, 1);
    let node = Node::new();
    let registered = node.id("b", request("JSON", one)).await;
    assert_ne!(node.id("b", request("JSON", other)).await, registered);
}

#[tokio::test]
async fn a_schema_with_resolved_references_is_found_after_an_import_with_sorted_keys() {
    let part = r#"{"a":1,"b":2,"name":"Part","size":1,"type":"fixed"}"#;
    let references = json!([{"name": "Part", "subject": "part", "version": 1}]);
    let whole = with(
        request("AVRO", r#"["Part"]"#),
        json!({"references": references}),
    );
    let node = imported(&[("part", request("AVRO", part)), ("whole", whole)]).await;
    let sent = request(
        "AVRO",
        r#"[{"type":"fixed","name":"Part","size":1,"b":2,"a":1}]"#,
    );
    assert_eq!(node.send("POST /subjects/whole", sent).await.ok()["id"], 2);
}

#[tokio::test]
async fn a_namespace_with_a_hyphen_gets_new_versions_without_validation() {
    let schema = |fields| record("shop-db.orders.Value", fields);
    let node = imported(&[("a", schema(""))]).await;
    let next = schema(r#"{"name":"note","type":["null","string"],"default":null}"#);
    let message = node.register("a", next.clone()).await.fails(42201);
    assert!(
        message.contains("set validateNewSchemas to false"),
        "{message}"
    );

    let validate = |is_on| json!({"validateNewSchemas": is_on});
    assert_eq!(
        node.send("PUT /config", validate(false)).await.ok()["validateNewSchemas"],
        false
    );
    assert_eq!(node.id("a", next.clone()).await, 2);
    (node
        .register("a", schema(r#"{"name":"id","type":"int"}"#))
        .await)
        .fails(409);
    (node
        .register("a", schema(r#"{"name":"id","type":"Unknown"}"#))
        .await)
        .fails(42201);
    (node
        .register("json", request("JSON", r#"{"type":7}"#))
        .await)
        .fails(42201);
    node.send("PUT /config/b", validate(true)).await.ok();
    node.register("b", next).await.fails(42201);
}

#[tokio::test]
async fn a_config_field_that_would_have_no_effect_is_refused() {
    let node = Node::new();
    for (name, value) in [
        ("validateRules", json!(true)),
        ("compatibilityPolicy", json!("LENIENT")),
        ("aliasForDeks", json!("other")),
        ("compatability", json!("NONE")),
    ] {
        let config = json!({"normalize": true, name: value});
        let message = node.send("PUT /config/a", config).await.fails(42291);
        assert!(message.contains(&format!("'{name}'")), "{message}");
    }
    node.get("/config/a").await.fails(40408);
    let unset = json!({"compatibilityPolicy": "STRICT", "validateRules": null, "aliasForDeks": ""});
    node.send("PUT /config/a", unset).await.ok();
}

#[tokio::test]
async fn head_gets_the_status_of_get() {
    let node = Node::new();
    node.id("a", numbered(1)).await;
    for path in [
        "/",
        "/subjects",
        "/config",
        "/schemas/ids/1",
        "/schemas/ids/2",
        "/subjects/a",
    ] {
        let head = node.send(&format!("HEAD {path}"), Value::Null).await;
        assert_eq!(head.status, node.get(path).await.status, "{path}");
    }
}

#[tokio::test]
async fn a_schema_with_other_message_indexes_does_not_get_an_imported_id() {
    let text = "syntax = \"proto3\"; message A { map<int32, int32> m = 1; message B {} }";
    let node = imported(&[("a", request("PROTOBUF", text))]).await;
    let descriptor = node.get("/schemas/ids/1?format=serialized").await.ok();
    let descriptor = request("PROTOBUF", descriptor["schema"].as_str().unwrap());
    node.send("POST /subjects/a", descriptor).await.fails(40403);
}

#[tokio::test]
async fn an_avro_lookup_ignores_the_order_of_properties_but_not_of_fields() {
    let price =
        |properties: &str| format!(r#"{{"name":"p","type":{{"type":"bytes",{properties}}}}}"#);
    let sorted = price(r#""logicalType":"decimal","precision":9,"scale":2"#);
    let original = price(r#""scale":2,"precision":9,"logicalType":"decimal""#);
    let other = price(r#""scale":9,"precision":2,"logicalType":"decimal""#);
    let id = r#"{"name":"id","type":"int"}"#;
    let item = |first: &str, second: &str| super::record("Item", &format!("{first},{second}"));
    for (query, stored) in [("", &sorted), ("?normalize=true", &original)] {
        let node = Node::new();
        let line = format!("POST /subjects/a/versions{query}");
        node.send(&line, item(id, stored)).await.ok();
        let lookup = |body| node.send("POST /subjects/a", body);
        assert_eq!(lookup(item(id, &original)).await.ok()["id"], 1);
        assert_eq!(node.id("a", item(id, &original)).await, 1);
        lookup(item(id, &other)).await.fails(40403);
        lookup(item(&original, id)).await.fails(40403);

        // Java's serializer sends a schema with its references resolved.
        node.id("b", super::referring("Cart", "Item", "a")).await;
        let inner = item(id, &original);
        let part = format!(
            r#"{{"name":"part","type":{}}}"#,
            inner["schema"].as_str().unwrap()
        );
        let resolved = super::record("Cart", &part);
        assert_eq!(node.send("POST /subjects/b", resolved).await.ok()["id"], 2);
    }
}
