//! `--notation` of `drave produce` and `drave consume --decode`: no value changes silently.

use std::process::Output;

use serde_json::json;

use crate::cluster::{self, Cluster};
use crate::security::{fails, run, succeeds};

const STANDARD: &[&str] = &["--notation", "standard"];
const PLAIN: &[&str] = &["--notation", "plain"];
const DECIMAL: &str = r#"{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}"#;
/// The magic byte and the id of a registry's first schema.
const PREFIX: &str = "\0\0\0\0\x01";

/// A topic with one partition, and the subject of its values.
struct Topic(Cluster);

impl Topic {
    fn with_schema(schema: &str) -> Topic {
        let topic = Topic(Cluster::start_with_registry(1, &[]));
        topic.0.kafka().create("t", 1, &[]);
        succeeds(&topic.drave(&["schema", "register", "t-value", "-"], &[], schema));
        topic
    }

    fn drave(&self, command: &[&str], options: &[&str], input: &str) -> Output {
        let bootstrap = self.0.bootstrap();
        let arguments = [command, options, &["--bootstrap", &bootstrap]].concat();
        run(cluster::drave(), &arguments, input)
    }

    fn produce(&self, options: &[&str], lines: &str) -> Output {
        self.drave(
            &["produce", "t", "--value-subject", "t-value"],
            options,
            lines,
        )
    }

    /// Writes a payload without encoding it.
    fn put(&self, payload: &str) {
        let value = format!("{PREFIX}{payload}");
        succeeds(&self.drave(&["produce", "t", "--whole"], &[], &value));
    }

    fn payloads(&self) -> Vec<Vec<u8>> {
        let records = self.0.kafka().read_all("t", 0).into_iter();
        records
            .map(|it| it.value[PREFIX.len()..].to_vec())
            .collect()
    }

    /// Decodes all records.
    fn consume(&self, options: &[&str]) -> String {
        let count = format!("--max-messages={}", self.payloads().len());
        let command = ["consume", "t", "--from", "beginning", "--decode", &count];
        succeeds(&self.drave(&command, options, ""))
    }

    /// Decodes all records and encodes them again, in each notation.
    fn assert_copies_are_equal(&self) {
        let original = self.payloads();
        for (notation, lines) in [PLAIN, STANDARD].map(|it| (it, self.consume(it))) {
            succeeds(&self.produce(notation, &lines));
        }
        assert_eq!(self.payloads(), [&original[..]; 3].concat());
    }
}

#[test]
fn an_avro_value_that_the_notations_read_differently_needs_the_flag() {
    let topic = Topic::with_schema(&format!(
        r#"{{"type":"record","name":"Payment","fields":[
            {{"name":"amount","type":{DECIMAL}}},{{"name":"note","type":["null","string"]}}]}}"#
    ));
    let error = fails(&topic.produce(&[], r#"{"amount":"12.50","note":{"string":"paid"}}"#));
    assert!(error.contains("--notation"), "{error}");
    succeeds(&topic.produce(PLAIN, r#"{"amount":"12.50","note":"paid"}"#));
    let standard = r#"{"amount":"\u0004â","note":{"string":"paid"}}"#;
    succeeds(&topic.produce(STANDARD, standard));
    let plain = "{\"amount\":12.50,\"note\":\"paid\"}\n";
    assert_eq!(topic.consume(&[]), plain.repeat(2));
    topic.assert_copies_are_equal();
}

#[test]
fn a_top_level_avro_decimal_has_no_length_prefix() {
    let topic = Topic::with_schema(DECIMAL);
    topic.put("\x02\x31");
    assert_eq!(topic.consume(&[]), "5.61\n");
    succeeds(&topic.produce(&[], "12.34"));
    assert_eq!(topic.payloads()[1], 1234_i16.to_be_bytes());
    topic.assert_copies_are_equal();
}

#[test]
fn avro_union_branches_with_the_same_fields_stay_distinct() {
    let fields = json!([{ "name": "id", "type": "int" }]);
    let event = |name| json!({ "type": "record", "name": name, "fields": fields });
    let events = json!([event("AccountOpened"), event("AccountClosed")]);
    let topic = Topic::with_schema(&events.to_string());
    topic.put("\0\x0e");
    topic.put("\x02\x0e");
    let decoded = topic.consume(&[]);
    let lines: Vec<&str> = decoded.lines().collect();
    assert_ne!(lines[0], lines[1]);
    succeeds(&topic.produce(&[], &decoded));
    assert_eq!(topic.payloads()[2..], [b"\0\x0e", b"\x02\x0e"]);
    topic.assert_copies_are_equal();
}

#[test]
fn protobuf_bytes_that_may_be_text_or_base64_need_the_flag() {
    let topic = Topic::with_schema("syntax = \"proto3\"; message File { bytes digest = 1; }");
    let (text, base64) = ("{\"digest\":\"a text\"}\n", "{\"digest\":\"AQID\"}\n");
    let error = fails(&topic.produce(&[], &[text, base64].concat()));
    let names_the_flag = error.contains("line 2") && error.contains("--notation standard");
    assert!(names_the_flag, "{error}");
    for notation in [PLAIN, STANDARD] {
        succeeds(&topic.produce(notation, base64));
    }
    fails(&topic.produce(STANDARD, text));
    let (as_text, as_bytes) = (&b"\0\x0a\x04AQID"[..], b"\0\x0a\x03\x01\x02\x03");
    assert_eq!(topic.payloads()[1..], [as_text, as_bytes]);
    assert!(topic.consume(STANDARD).ends_with(base64));
    topic.assert_copies_are_equal();
}

#[test]
fn well_known_protobuf_types_have_their_standard_json() {
    let topic = Topic::with_schema(
        r#"syntax = "proto3";
        import "google/protobuf/any.proto";
        import "google/protobuf/duration.proto";
        import "google/protobuf/struct.proto";
        message Job {
            int64 id = 1; google.protobuf.Duration took = 2; google.protobuf.Struct labels = 3;
            google.protobuf.Any cause = 4;
        }"#,
    );
    let line = r#"{"id":"7","took":"1.500s","labels":{"a":[null]},"cause":{"@type":"/Job"}}"#;
    let error = fails(&topic.produce(&[], line));
    assert!(error.contains("--notation standard"), "{error}");
    succeeds(&topic.produce(STANDARD, line));
    let payload = b"\0\x08\x07\x12\x08\x08\x01\x10\x80\xca\xb5\xee\x01\
        \x1a\x0d\x0a\x0b\x0a\x01a\x12\x06\x32\x04\x0a\x02\x08\0\x22\x06\x0a\x04/Job";
    assert_eq!(topic.payloads(), [payload]);
    assert_eq!(topic.consume(STANDARD).trim_end(), line);
    let plain = topic.consume(&[]);
    assert!(
        plain.starts_with(r#"{"id":7,"took":{"seconds":1,"#),
        "{plain}"
    );
    topic.assert_copies_are_equal();
}

#[test]
fn a_protobuf_field_that_occurs_twice_is_merged() {
    let topic = Topic::with_schema(
        r#"syntax = "proto3";
        message Move { Point to = 1; oneof by { int32 foot = 2; int32 bike = 3; } }
        message Point { int32 x = 1; int32 y = 2; }"#,
    );
    topic.put("\0\x0a\x02\x08\x01\x10\x01\x0a\x02\x10\x02\x18\x02");
    assert_eq!(
        topic.consume(&[]),
        "{\"to\":{\"x\":1,\"y\":2},\"bike\":2}\n"
    );
}

#[test]
fn a_notation_without_a_schema_is_a_usage_error() {
    for (command, needed) in [("produce", "--value-subject"), ("consume", "--decode")] {
        let output = run(cluster::drave(), &[command, "t", "--notation=plain"], "");
        assert_eq!(output.status.code(), Some(2));
        assert!(fails(&output).contains(needed));
    }
}
