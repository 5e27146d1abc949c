//! Tests of encoding JSON to message indexes and a Protobuf message.

use proptest::prelude::*;

use super::Protobuf;
use super::test_support::*;
use crate::Error;
use crate::Notation::{Plain, Standard};

impl Protobuf {
    fn write(&self, json: &str) -> Result<Vec<u8>, Error> {
        Ok(self.encode(json, None, None)?.payload)
    }
}

fn sensors() -> Protobuf {
    proto3(
        "package lab;
        import 'google/protobuf/timestamp.proto';
        import 'google/protobuf/wrappers.proto';
        message Reading {
            sint64 delta = 1; fixed32 serial_number = 2; float level = 3; bytes raw = 4;
            repeated int32 samples = 5; map<bool, Probe> probes = 6; Unit unit = 7;
            optional uint64 count = 8; google.protobuf.Timestamp at = 9;
            google.protobuf.BytesValue note = 10; oneof place { string room = 11; bool away = 12; }
            repeated sfixed32 offsets = 13 [packed = false]; Reading previous = 14;
            message Probe { string name = 1; }
            enum Unit { NONE = 0; KELVIN = -1; }
        }
        message Reset {}",
    )
}

#[test]
fn json_is_encoded_to_the_bytes_that_generated_code_writes() {
    let schema = sensors();
    for (json, bytes) in [
        (
            r#"{"delta":0,"unit":"NONE","samples":[],"at":null}"#,
            &b""[..],
        ),
        (
            r#"{"serial_number":"7","delta":-2}"#,
            b"\x08\x03\x15\x07\0\0\0",
        ),
        (r#"{"level":"-Infinity"}"#, b"\x1d\0\0\x80\xff"),
        (r#"{"samples":[1,3e2]}"#, b"\x2a\x03\x01\xac\x02"),
        (r#"{"offsets":[-1,0]}"#, b"\x6d\xff\xff\xff\xff\x6d\0\0\0\0"),
        (r#"{"probes":{"true":{}}}"#, b"\x32\x04\x08\x01\x12\0"),
        (r#"{"count":0,"away":false}"#, b"\x40\0\x60\0"),
        (r#"{"at":"1970-01-01T01:01:00+01:00"}"#, b"\x4a\x02\x08\x3c"),
    ] {
        assert_eq!(schema.write(json).unwrap()[1..], *bytes, "{json}");
    }
}

#[test]
fn decoded_json_encodes_to_the_same_message() {
    let json = r#"{"delta":-9223372036854775808,"serialNumber":4294967295,"level":0.1,"raw":"é","samples":[-1],"probes":{"false":{"name":"a"},"true":{"name":""}},"unit":"KELVIN","count":18446744073709551615,"at":"1969-12-31T23:59:59.250Z","note":{"base64":"/w=="},"room":"","offsets":[2]}"#;
    let schema = sensors();
    let encoded = schema.write(json).unwrap();
    assert_eq!(schema.decode(&encoded, Plain).unwrap(), json);
}

#[test]
fn extensions_and_colliding_json_names_survive_a_round_trip() {
    let schema = parse(
        "message A { optional int32 a_b = 1; optional int32 aB = 2; extensions 9;
            optional int32 c = 3 [json_name = 'd']; optional int32 d = 4 [json_name = 'c']; }
        extend A { optional int32 more = 9; }",
    );
    let json = r#"{"a_b":1,"aB":2,"d":3,"c":4,"[more]":9}"#;
    let bytes = b"\0\x08\x01\x10\x02\x18\x03\x20\x04\x48\x09";
    assert_eq!(schema.write(json).unwrap(), bytes);
    assert_eq!(schema.decode(bytes, Standard).unwrap(), json);
}

#[test]
fn a_message_is_selected_by_name() {
    let schema = sensors();
    let names = ["lab.Reading", "lab.Reading.Probe", "lab.Reset"];
    assert_eq!(schema.record_names(), names);
    let indexes = |name| schema.encode("{}", name, None).map(|it| it.payload);
    assert_eq!(indexes(None).unwrap(), [0]);
    assert_eq!(indexes(Some("lab.Reset")).unwrap(), [2, 2]);
    assert_eq!(indexes(Some("Reading.Probe")).unwrap(), [4, 0, 0]);
    assert!(indexes(Some("Reading.ProbesEntry")).is_err());
    assert!(proto3("enum A { B = 0; }").write("{}").is_err());
}

#[test]
fn proto2_groups_are_encoded_and_required_fields_are_enforced() {
    let schema = parse(
        "message A { required int32 id = 1; repeated group Part = 2 { repeated int32 n = 3; } }",
    );
    let encoded = schema.write(r#"{"id":0,"part":[{"n":[1,2]}]}"#);
    assert_eq!(encoded.unwrap(), b"\0\x08\0\x13\x18\x01\x18\x02\x14");
    let error = schema.write("{}").unwrap_err();
    assert_eq!(error.to_string(), "the required field 'id' is missing");
}

#[test]
fn json_that_does_not_match_the_schema_is_rejected_with_the_field_path() {
    let deep = format!("{}{{}}{}", r#"{"previous":"#.repeat(70), "}".repeat(70));
    let schema = sensors();
    for (json, reason) in [
        (r#"{"dleta":1}"#, "lab.Reading has no field 'dleta'"),
        (
            r#"{"samples":[1,2147483648]}"#,
            "samples: 1: expected int32",
        ),
        (r#"{"samples":1}"#, "samples: expected an array"),
        (r#"{"delta":1.5}"#, "expected sint64"),
        (r#"{"delta":4503599627370497.5}"#, "expected sint64"),
        (r#"{"delta":1e-400}"#, "expected sint64"),
        (r#"{"count":-1}"#, "expected uint64"),
        (r#"{"level":1e39}"#, "expected float"),
        (r#"{"unit":"CELSIUS"}"#, "expected lab.Reading.Unit"),
        (
            r#"{"probes":{"true":{"name":1}}}"#,
            "probes: true: name: expected",
        ),
        (r#"{"room":"a","away":true}"#, "same oneof"),
        (r#"{"serialNumber":1,"serial_number":1}"#, "set twice"),
        (r#"{"at":"noon"}"#, "at: expected google.protobuf.Timestamp"),
        ("[]", "expected an object"),
        (&deep, "nested more than 64"),
    ] {
        let error = schema.write(json).unwrap_err().to_string();
        assert!(error.contains(reason), "{json}: {error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn numbers_survive_a_round_trip(delta: i64, count: u64, bits: u32, samples: Vec<i32>) {
        let schema = proto3(
            "message A { sint64 delta = 1; uint64 count = 2; float level = 3;
             repeated sint32 samples = 4; }",
        );
        let level = Some(f32::from_bits(bits)).filter(|it| it.is_finite()).unwrap_or(1.0);
        let samples = serde_json::to_string(&samples).unwrap();
        let json =
            format!(r#"{{"delta":{delta},"count":{count},"level":{level},"samples":{samples}}}"#);
        let encoded = schema.write(&json).unwrap();
        prop_assert_eq!(schema.decode(&encoded, Plain).unwrap(), json);
    }
}
