//! Records that are encoded with schemas of the built-in registry.

use serde_json::{Value, json};

use super::{Http, assert_error, one, start, values};
use crate::cluster::registry::avro_record;

const AVRO: &str =
    r#"{"type":"record","name":"Order","fields":[{"name":"a","type":["null","int"]}]}"#;
const PROTOBUF: &str = r#"syntax = "proto3"; message Order { int32 a = 1; }"#;
const JSON_SCHEMA: &str = r#"{"properties":{"a":{"type":"integer"}}}"#;

/// Confluent's wire format.
fn framed(id: &Value, payload: &[u8]) -> Vec<u8> {
    let id = u32::try_from(id.as_u64().unwrap()).unwrap();
    [&[0][..], &id.to_be_bytes(), payload].concat()
}

#[test]
fn each_schema_type_is_registered_and_written_in_confluents_wire_format() {
    let cluster = start(1, &[]);
    let mut http = Http::to(&cluster, 1);
    for (format, schema, value, payload) in [
        ("avro", AVRO, json!({ "a": { "int": 7 } }), &[2, 14][..]),
        ("protobuf", PROTOBUF, json!({ "a": 7 }), &[0, 8, 7]),
        ("jsonschema", JSON_SCHEMA, json!({ "a": 7 }), br#"{"a":7}"#),
    ] {
        let topic = format;
        (cluster.kafka()).create(topic, 1, &[("confluent.value.schema.validation", "true")]);
        let with_text = json!({ "value_schema": schema, "records": [{ "value": value }] });
        let id = http.written(topic, format, &with_text)["value_schema_id"].clone();
        let registered = cluster
            .registry(1)
            .get(&format!("/subjects/{topic}-value/versions/1"));
        assert_eq!(registered.1["id"], id);
        let with_id = |records| json!({ "value_schema_id": id, "records": records });
        http.written(topic, format, &with_id(json!([{ "value": value }])));
        let mismatch =
            with_id(json!([{ "key": 1 }, { "value": { "a": "x" } }, { "value": value }]));
        let (status, body) = http.produce(topic, format, &mismatch);
        let codes = [0, 1, 2].map(|it| &body["offsets"][it]["error_code"]);
        assert_eq!(json!([status, codes]), json!([422, [42201, 400, null]]));
        let reason = body["offsets"][1]["error"].as_str().unwrap();
        assert!(reason.starts_with("records[1].value"), "{reason}");
        assert_error(
            http.produce(topic, format, &one(value)),
            42202,
            "value_schema",
        );
        let (_, unframed) = http.produce(topic, "string", &one("no schema id"));
        assert_eq!(unframed["offsets"][0]["error_code"], 50002, "{unframed}");
        assert_eq!(values(&cluster, topic), vec![framed(&id, payload); 3]);
    }
    let other_subject = json!({ "value_schema_id": 1, "records": [{}] });
    assert_error(
        http.produce("protobuf", "avro", &other_subject),
        42207,
        "not in subject",
    );
    assert_error(
        http.produce("avro", "protobuf", &other_subject),
        42205,
        "type AVRO",
    );
    for (schema, code, text) in [
        ("{", 42205, "Invalid schema"),
        ("\"int\"", 42207, "incompatible"),
    ] {
        let body = json!({ "value_schema": schema, "records": [{}] });
        assert_error(http.produce("avro", "avro", &body), code, text);
    }
}

#[test]
fn a_request_with_many_unknown_ids_is_refused_before_its_records_time_out() {
    let cluster = start(1, &[]);
    (cluster.kafka()).create(
        "orders",
        1,
        &[("confluent.value.schema.validation", "true")],
    );
    let mut http = Http::to(&cluster, 1);
    // The magic byte, the id 999, and one more byte.
    let body = json!({ "records": vec![json!({ "value": "AAAAA+cB" }); 60_000] });
    let response = http.produce("orders", "binary", &body);
    let last = response.1["offsets"][59_999]["error"].to_string();
    assert!(last.contains("too many invalid records"), "{last}");
    assert_eq!(response.0, 422);
    let valid = json!({ "value_schema": AVRO, "records": [{ "value": { "a": null } }] });
    http.written("orders", "avro", &valid);
}

#[test]
fn a_stream_follows_the_versions_of_a_subject() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let registry = cluster.registry(1);
    let first = registry.register("orders-value", &avro_record("Order", &["a"]));
    registry.register("Order", &avro_record("Order", &["a"]));
    let mut http = Http::to(&cluster, 1);
    http.open_stream("orders", r#"{"value": {"data": {"a": 1}}}"#);
    let expected = json!({
        "type": "AVRO", "subject": "orders-value", "schema_id": first, "schema_version": 1, "size": 6,
    });
    assert_eq!(http.report().unwrap()["value"], expected);
    let mut send = |value: Value| {
        http.chunk(&json!({ "value": value }).to_string());
        http.report().unwrap()
    };
    let old = json!({ "a": 1 });
    assert_eq!(send(json!({ "data": old }))["value"], expected);
    let second = registry.register("orders-value", &avro_record("Order", &["a", "b"]));
    let latest = send(json!({ "data": { "a": 1, "b": 2 } }));
    assert_eq!(latest["value"]["schema_id"], second, "{latest}");
    let by_version = json!({ "schema_version": 1, "data": old });
    assert_eq!(send(by_version.clone())["value"], expected);
    let by_name =
        json!({ "schema_id": first, "subject_name_strategy": "RECORD_NAME", "data": old });
    assert_eq!(send(by_name)["value"]["subject"], "Order");
    let deleted = registry.call("DELETE", "/subjects/orders-value/versions/1", &Value::Null);
    assert_eq!(deleted.0, 200);
    assert_eq!(send(by_version)["error_code"], 42207);
}

#[test]
fn valid_records_match_patterns_that_bound_a_length() {
    let cluster = start(1, &["--memory-max-bytes=536870912"]);
    let mut http = Http::to(&cluster, 1);
    for (topic, pattern, text) in [
        ("comments", "^.{0,1000}$", "a".repeat(500)),
        ("names", r"^[\p{L} '-]{1,50}$", "Zoë O'Neil".to_owned()),
    ] {
        cluster.kafka().create(topic, 1, &[]);
        let schema = json!({ "pattern": pattern }).to_string();
        let records = vec![json!({ "value": text }); 300];
        let body = json!({ "value_schema": schema, "records": records });
        http.written(topic, "jsonschema", &body);
    }
}

#[test]
fn a_decimal_in_quotes_is_refused_even_if_its_bytes_fit_the_precision() {
    let cluster = start(1, &[]);
    cluster.kafka().create("prices", 1, &[]);
    let mut http = Http::to(&cluster, 1);
    let schema = r#"{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}"#;
    let body = |value: Value| json!({ "value_schema": schema, "records": [{ "value": value }] });
    for text in ["123.45", "1.5"] {
        let response = http.produce("prices", "avro", &body(json!(text)));
        assert_error(response, 400, "send a JSON number");
    }
    let id = &http.written("prices", "avro", &body(json!(123.45)))["value_schema_id"];
    assert_eq!(
        values(&cluster, "prices"),
        [framed(id, &12_345_u16.to_be_bytes())]
    );
}
