//! Protobuf schemas and messages as Confluent's serializers register and write them.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;

use super::test_support::*;
use super::{Protobuf, builtin};
use crate::Notation::{Plain, Standard};
use crate::{Error, Strictness};

impl Protobuf {
    fn read(&self, bytes: &[u8]) -> Option<String> {
        self.decode(bytes, Plain).ok()
    }
}

const ORDER: &str = r#"syntax = "proto3";
        package shop;
        import "money.proto";
        import "google/protobuf/timestamp.proto";
        message Order {
            int64 id = 1;
            string note = 2;
            shop.Money total = 3;
            google.protobuf.Timestamp at = 4;
            message Line { string name = 1; }
        }
        message Refund { int64 order = 1; }"#;
const MONEY: &str =
    "syntax = \"proto3\"; package shop; message Money { int64 cents = 1; string currency = 2; }";

fn orders() -> Protobuf {
    parse_with(ORDER, &[("money.proto", MONEY)])
}

#[test]
fn a_message_is_decoded_with_its_field_names() {
    let read = |bytes: &[u8]| orders().read(bytes);
    let order = b"\x00\x08\x05\x12\x03tea\x1a\x07\x08\x64\x12\x03EUR\x22\x02\x08\x3c";
    assert_eq!(
        read(order).unwrap(),
        r#"{"id":5,"note":"tea","total":{"cents":100,"currency":"EUR"},"at":"1970-01-01T00:01:00Z"}"#
    );
    // A timestamp's unknown field is skipped.
    let at = orders().decode(b"\0\x22\x04\x08\x3c\x18\x01", Standard);
    assert_eq!(at.unwrap(), r#"{"at":"1970-01-01T00:01:00Z"}"#);
    // The second message, and the first message nested in the first.
    assert_eq!(read(b"\x02\x02\x08\x07").unwrap(), r#"{"order":7}"#);
    assert_eq!(read(b"\x04\x00\x00\x0a\x01x").unwrap(), r#"{"name":"x"}"#);
    assert_eq!(read(b"\x02\x08\x08\x07"), None, "there is no fifth message");
    assert_eq!(read(b"\x00\x12\x7fshort"), None);
    assert_eq!(read(b""), None);
}

#[test]
fn a_schema_can_be_a_compiled_descriptor() {
    let money = serialized(&parse(MONEY));
    let schema = parse_with(&serialized(&orders()), &[("money.proto", &money)]);
    let order = b"\x00\x08\x05\x1a\x02\x08\x64\x22\x02\x08\x3c";
    assert!(schema.read(order).is_some());
    assert_eq!(schema.read(order), orders().read(order));
}

#[test]
fn every_field_type_is_mapped_to_json() {
    let schema = r#"syntax = "proto3";
            import "google/protobuf/any.proto";
            import "google/protobuf/wrappers.proto";
            message All {
                double d = 1; float f = 2; sint32 s = 3; bool b = 4; bytes y = 5;
                repeated int32 n = 6; map<int32, string> m = 7; Color c = 8; All inner = 9;
                google.protobuf.Any any = 10; google.protobuf.StringValue w = 11; fixed32 x = 12;
                enum Color { RED = 0; BLUE = 1; }
            }"#;
    let all = parse(schema);
    let read = |bytes: &[u8]| all.read(&[&[0], bytes].concat());
    let nothing = r#"{"d":0,"f":0,"s":0,"b":false,"y":"","n":[],"m":{},"c":"RED","x":0}"#;
    assert_eq!(read(b"").unwrap(), nothing);
    let bytes = [
            &[0x09][..], &1.5_f64.to_le_bytes(), &[0x15], &0.1_f32.to_le_bytes(),
            b"\x18\x03\x20\x01\x2a\x01\xff\x32\x03\x01\xac\x02\x30\x07\x3a\x05\x08\x02\x12\x01x\x40\x01",
            b"\x4a\x02\x20\x01\x5a\x03\x0a\x01w\x65\x07\x00\x00\x00",
        ];
    assert_eq!(
        read(&bytes.concat()).unwrap(),
        r#"{"d":1.5,"f":0.1,"s":-2,"b":true,"y":{"base64":"/w=="},"n":[1,300,7],"m":{"2":"x"},"c":"BLUE","inner":{"d":0,"f":0,"s":0,"b":true,"y":"","n":[],"m":{},"c":"RED","x":0},"w":"w","x":7}"#
    );

    // Deeply nested messages, and many numbers in few bytes.
    let deep = (0..1_000).fold(Vec::new(), |inner, _| field(9, &inner));
    assert_eq!(read(&deep), None);
    let many = [&b"\x32\x80\x80\x80\x01"[..], &vec![1; 2 << 20]].concat();
    assert_eq!(read(&many), None);
}

#[test]
fn message_indexes_are_resolved_with_and_without_map_entries() {
    let text = r#"syntax = "proto3";
        message Outer {
            map<string, string> tags = 1;
            message A { string a = 1; int32 only_a = 2; }
            message B { string b = 1; }
        }"#;
    let schema = parse(text);
    let nested = |schema: &Protobuf, index: u8, payload: &[u8]| {
        schema
            .read(&[&[4, 0, index * 2], payload].concat())
            .unwrap()
    };
    // Java does not count the entry of a `map<>` field.
    assert_eq!(nested(&schema, 0, b"\x0a\x01x"), r#"{"a":"x","onlyA":0}"#);
    assert_eq!(nested(&schema, 1, b"\x0a\x01x"), r#"{"b":"x"}"#);
    // Other clients count the entry. Their numbering applies when Java's does not fit.
    assert_eq!(nested(&schema, 1, b"\x10\x07"), r#"{"a":"","onlyA":7}"#);
    assert_eq!(nested(&schema, 2, b"\x0a\x01x"), r#"{"b":"x"}"#);

    // Every client counts an entry that the schema declares.
    let compiled = protox_parse::parse("outer.proto", text)
        .unwrap()
        .encode_to_vec();
    let compiled = parse(&BASE64_STANDARD.encode(compiled));
    let stored = parse(&compiled.canonical());
    assert_eq!(nested(&stored, 1, b"\x0a\x01x"), r#"{"a":"x","onlyA":0}"#);
    assert_eq!(nested(&compiled, 1, b"\x0a\x01x"), r#"{"a":"x","onlyA":0}"#);
    let declared = parse(
        r#"syntax = "proto3";
        message Outer {
            repeated TagsEntry tags = 1;
            message TagsEntry { option map_entry = true; string key = 1; string value = 2; }
            message A { string a = 1; }
            message B { string b = 1; }
        }"#,
    );
    assert_eq!(nested(&declared, 1, b"\x0a\x01x"), r#"{"a":"x"}"#);
    let tags = declared.read(b"\0\x0a\x06\x0a\x01k\x12\x01v");
    assert_eq!(tags.unwrap(), r#"{"tags":{"k":"v"}}"#);
}

#[test]
fn editions_are_decoded_from_text() {
    let schema = parse(
        r#"edition = "2023";
        package shop;
        import "google/protobuf/java_features.proto";
        option features.(pb.java).legacy_closed_enum = true;
        message Order {
            reserved old, older;
            int32 explicit = 1 [default = 5];
            int32 implicit = 2 [features.field_presence = IMPLICIT];
            Order inner = 3 [features.message_encoding = DELIMITED];
            State state = 4;
            enum State { option features.enum_type = CLOSED; NEW = 1; }
        }"#,
    );
    assert_eq!(
        schema.read(b"\0\x1b\x08\x07\x1b\x1c\x1c\x20\x01").unwrap(),
        r#"{"implicit":0,"inner":{"explicit":7,"implicit":0,"inner":{"implicit":0}},"state":"NEW"}"#
    );
    assert_eq!(schema.read(b"\0\x1b\x08\x07"), None, "the group has no end");
    let schema = parse(
        r#"edition = "2024";
        import option "custom.proto";
        option features = { field_presence: IMPLICIT };
        export message A { int32 local = 1; int32 b = 2 [features.field_presence = EXPLICIT]; }"#,
    );
    assert_eq!(schema.read(b"\0").unwrap(), r#"{"local":0}"#);
}

#[test]
fn editions_are_decoded_from_a_descriptor() {
    let int32 =
        |name: &[u8], number: u8| [&field(1, name), &[0x18, number, 0x20, 1, 0x28, 5][..]].concat();
    let explicit = [int32(b"b", 2), field(8, &field(21, &[8, 1]))].concat();
    let message = [
        field(1, b"A"),
        field(2, &int32(b"a", 1)),
        field(2, &explicit),
    ]
    .concat();
    let implicit = field(8, &field(50, &[8, 2]));
    let file = [
        field(4, &message),
        implicit,
        field(12, b"editions"),
        vec![0x70, 0xe8, 7],
    ];
    let schema = parse(&BASE64_STANDARD.encode(file.concat()));
    assert_eq!(schema.read(b"\0").unwrap(), r#"{"a":0}"#);
    assert_eq!(schema.read(b"\0\x10\x03").unwrap(), r#"{"a":0,"b":3}"#);
}

#[test]
fn imports_that_serializers_do_not_register_are_built_in() {
    let imports = builtin::FILES.map(|(name, _)| format!("import \"{name}.proto\";"));
    let schema = parse(&format!(
        r#"syntax = "proto3"; {} import "confluent/meta.proto";
        message Order {{
            option (confluent.message_meta) = {{ doc: "an order" }};
            google.type.Date day = 1 [(confluent.field_meta).tags = "PII"];
            confluent.type.Decimal price = 2;
            google.type.DayOfWeek weekday = 3;
        }}"#,
        imports.concat()
    ));
    assert_eq!(
        schema
            .read(b"\0\x0a\x02\x10\x05\x12\x05\x0a\x01\xff\x18\x02\x18\x07")
            .unwrap(),
        r#"{"day":{"year":0,"month":5,"day":0},"price":{"value":{"base64":"/w=="},"precision":0,"scale":2},"weekday":"SUNDAY"}"#
    );
}

#[test]
fn a_file_with_only_a_public_import_uses_the_imported_messages() {
    let schema = parse_with("import public 'money.proto';", &[("money.proto", MONEY)]);
    assert_eq!(schema.record_names(), ["shop.Money"]);
    assert_eq!(
        schema.read(b"\0\x08\x01").unwrap(),
        r#"{"cents":1,"currency":""}"#
    );
}

#[test]
fn an_invalid_or_too_deep_schema_is_refused() {
    let deep = "message A {".repeat(10_000);
    for (schema, reason) in [
        ("message", "expected"),
        (
            "import 'far.proto'; message A { optional Far a = 1; }",
            "far.proto",
        ),
        (&deep, "too deeply nested"),
        // Brackets cannot hide behind a comment, a string or a bracket of another kind.
        (&format!("/*/ \" */ {deep}"), "too deeply nested"),
        (&format!("\"\n{deep}"), "string is not closed"),
        (&"message A { )".repeat(10_000), "do not match"),
    ] {
        let error = try_parse(schema, &[], Strictness::Stored).err().unwrap();
        assert!(error.to_string().contains(reason), "{error}");
    }
    parse("/* { */ message A { // {\n optional string s = 1 [default = '{\\'{']; }");
}

#[test]
fn an_error_names_the_field_that_does_not_match() {
    let error = orders().decode(b"\0\x1a\x02\x10\x01", Plain).unwrap_err();
    let expected = "total: currency: the value is not string";
    assert_eq!(error, Error::Invalid(expected.to_owned()));
}

#[test]
fn a_value_that_the_json_mapping_would_change_is_refused() {
    let schema = proto3(
        "import 'google/protobuf/any.proto'; import 'google/protobuf/duration.proto';
        message A { google.protobuf.Any any = 1; google.protobuf.Duration d = 2; double n = 3; }",
    );
    let pack = |url: &[u8], inner: &[u8]| field(1, &[field(1, url), field(2, inner)].concat());
    let deep = (0..1_000).fold(Vec::new(), |inner, _| pack(b"/A", &inner));
    for (bytes, reason) in [
        (deep, "nested more than 64"),
        (pack(b"/B", b""), "lacks the type '/B'"),
        (field(2, b"\x08\x01\x10\xff\xff\xff\xff\x0f"), "no standard"),
        (b"\x18\x01".to_vec(), "n: the value is not double"),
    ] {
        let error = schema.decode(&[vec![0], bytes].concat(), Standard);
        assert!(error.unwrap_err().to_string().contains(reason), "{reason}");
    }
}
