//! The canonical, normalized and serialized forms of a schema.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use prost_reflect::{DescriptorPool, Value};

use super::test_support::*;

pub(super) const RULES: &str = "syntax = 'proto3'; package rules;
    import 'google/protobuf/descriptor.proto';
    message Limits { sint32 low = 1; float high = 2; repeated Mode modes = 3;
        map<string, bytes> notes = 4; }
    enum Mode { LAX = 0; STRICT = 1; }
    extend google.protobuf.FieldOptions { Limits limits = 7001; }
    extend google.protobuf.MessageOptions { repeated string owner = 7001; }";

/// Is in canonical form.
pub(super) const PARCEL: &str = r#"syntax = "proto2";
package post;

import "rules.proto";
import public "google/protobuf/empty.proto";

option java_package = "post.\"é\"\n";

message Parcel {
  reserved 20 to 22, 9;
  reserved "weight";

  option (rules.owner) = "north";
  option (rules.owner) = "east";

  required int32 id = 1 [default = 0x10];
  optional bytes seal = 3 [
    default = "\000\377",
    json_name = "wax"
  ];
  map<string, Label> labels = 2 [(rules.limits) = {
    modes: [
      STRICT
    ],
    high: 2
  }];

  oneof address {
    string street = 4;
  }

  extensions 50 [verification = UNVERIFIED];
  extensions 100 to max;

  message Label {}
  repeated group Stop = 5 {
    optional Speed speed = 6 [default = SLOW];
  }
  enum Speed {
    reserved -3 to -1;
    SLOW = 1;
    NONE = 0 [deprecated = true];
  }
}

extend Parcel {
  optional double fee = 100 [default = -inf];
}

service Office {
  rpc Send (stream Parcel) returns (google.protobuf.Empty);
  rpc Track (Parcel) returns (stream Parcel.Stop) {
    option idempotency_level = NO_SIDE_EFFECTS;
  };
}
"#;

fn with_rules(text: &str) -> super::Protobuf {
    parse_with(text, &[("rules.proto", RULES)])
}

#[test]
fn the_canonical_text_keeps_everything_but_the_formatting() {
    assert_eq!(with_rules(PARCEL).canonical(), PARCEL);
    let saved = PARCEL
        .replace('\n', " // {\r\n\t")
        .replace(" = ", "/* ' */=");
    assert_eq!(with_rules(&format!("\u{feff}{saved}")).canonical(), PARCEL);
    let reordered = proto3("enum E { A = 0; } message Z {} option a = 'b' 'c'; message Y {}");
    let expected = "syntax = \"proto3\";\n\noption a = \"bc\";\n\n\
        message Z {}\nmessage Y {}\nenum E {\n  A = 0;\n}\n";
    assert_eq!(reordered.canonical(), expected);
}

#[test]
fn an_edition_keeps_its_own_syntax() {
    let text = r#"edition = "2024";

import option "rules.proto";

option features.field_presence = IMPLICIT;
option features.enforce_naming_style = STYLE_LEGACY;

export message A {
  reserved old;

  int32 a = 1 [(rules.limits).low = -1];

  local enum B {
    C = 0;
  }
}
"#;
    let schema = with_rules(text);
    assert_eq!(schema.canonical(), text);
    assert_eq!(
        with_rules(&serialized(&schema)).normalized(),
        schema.normalized()
    );
}

#[test]
fn equivalent_schemas_have_the_same_normalized_form() {
    let first = with_rules(
        "syntax = 'proto3'; package rules.use; import 'rules.proto'; import 'confluent/meta.proto';
        message A { reserved 9, 7; Mode b = 2 [json_name = 'b']; map<bool, A> m = 3;
            int32 a = 1 [(limits).high = 1, deprecated = true, (limits).modes = STRICT,
                (limits).notes = { key: 'y' }, (limits).notes = { key: 'x' }, (unknown) = 1]; }",
    );
    let second = with_rules(
        "syntax = 'proto3'; import 'confluent/meta.proto'; import 'rules.proto'; package rules.use;
        message A { int32 a = 1 [(unknown) = 1, deprecated = true, (.rules.limits) = { low: 0
                notes: [{ key: 'x' }, { key: 'y' }] modes: [1]; high: 1.0f }];
            rules.Mode b = 2; reserved 7; reserved 9; repeated MEntry m = 3;
            message MEntry { option map_entry = true; bool key = 1; A value = 2; } }",
    );
    assert_ne!(first.canonical(), second.canonical());
    let normalized = first.normalized();
    assert_eq!(second.normalized(), normalized);
    assert_eq!(with_rules(&normalized).normalized(), normalized);
    for part in [
        "map<bool, .rules.use.A> m = 3;",
        "(rules.limits) = {",
        "(unknown) = 1",
    ] {
        assert!(normalized.contains(part), "{normalized}");
    }
}

#[test]
fn a_descriptor_and_its_proto_source_have_the_same_normalized_form() {
    let schema = with_rules(PARCEL);
    let rules = serialized(&parse(RULES));
    let descriptor = parse_with(&serialized(&schema), &[("rules.proto", &rules)]);
    assert_eq!(descriptor.normalized(), schema.normalized());
    let stored = with_rules(&descriptor.canonical());
    assert_eq!(stored.canonical(), descriptor.canonical());
    assert_eq!(serialized(&stored), serialized(&descriptor));
    let normalized = with_rules(&schema.normalized());
    assert_eq!(normalized.record_names(), schema.record_names());
    assert!(normalized.canonical().contains("SLOW = 1;\n    NONE = 0"));
}

#[test]
fn a_client_can_load_the_serialized_form() {
    let mut pool = DescriptorPool::global();
    let sparse = "syntax = 'proto3'; import 'absent.proto';
        message Sparse { optional int32 a = 1 [(absent) = 1]; oneof _a { bool b = 2; } }";
    for (path, text) in [
        ("rules.proto", RULES),
        ("a.proto", PARCEL),
        ("b.proto", sparse),
    ] {
        let descriptor = BASE64_STANDARD
            .decode(serialized(&with_rules(text)))
            .unwrap();
        let renamed = [descriptor, field(1, path.as_bytes())].concat();
        pool.decode_file_descriptor_proto(&renamed[..]).unwrap();
    }
    let parcel = pool.get_message_by_name("post.Parcel").unwrap();
    let nested: Vec<_> = parcel
        .child_messages()
        .map(|it| it.name().to_owned())
        .collect();
    assert_eq!(nested, ["Label", "Stop", "LabelsEntry"]);
    let field = |name| parcel.get_field_by_name(name).unwrap();
    assert!(field("labels").is_map() && field("stop").is_group());
    assert_eq!(field("id").default_value(), Value::I32(16));
    assert_eq!(
        field("seal").default_value(),
        Value::Bytes(vec![0, 255].into())
    );
    assert_eq!(field("seal").json_name(), "wax");
    assert_eq!(
        parcel.reserved_ranges().collect::<Vec<_>>(),
        [20..23, 9..10]
    );
    let options = field("labels").options();
    let limits = options.get_extension(&pool.get_extension_by_name("rules.limits").unwrap());
    let limits = limits.as_message().unwrap().encode_to_vec();
    assert_eq!(limits, b"\x15\0\0\0\x40\x1a\x01\x01");
    let sparse = pool.get_message_by_name("Sparse").unwrap();
    let oneofs: Vec<_> = sparse.oneofs().map(|it| it.name().to_owned()).collect();
    assert_eq!(oneofs, ["_a", "X_a"]);
}

#[test]
fn ignore_extensions_keeps_only_standard_and_confluent_options() {
    let schema = with_rules(
        "import 'rules.proto';
        message A { option (rules.owner) = 'x'; extensions 5 to 9;
            optional bool a = 1 [(confluent.field_meta).doc = 'd', (rules.limits).low = 1]; }
        extend A { optional bool b = 5; }",
    );
    let expected = "import \"rules.proto\";\n\n\
        message A {\n  optional bool a = 1 [(confluent.field_meta).doc = \"d\"];\n}\n";
    assert_eq!(schema.formatted("ignore_extensions").unwrap(), expected);
    assert_eq!(schema.formatted("resolved"), None);
}

#[test]
fn an_option_prefers_a_declared_name_to_a_json_name() {
    let schema = proto3(
        "import 'google/protobuf/descriptor.proto'; option (o) = { b: 5 };
        message O { int32 a = 1 [json_name = 'b']; int32 b = 2 [json_name = 'c']; }
        extend google.protobuf.FileOptions { O o = 7001; }",
    );
    assert!(schema.normalized().contains("b: 5"));
}

/// The standard options are linked once in each process, by the first call that needs them.
#[test]
fn reaching_the_memory_limit_does_not_affect_later_calls() {
    let parse = || try_parse("message A {}", &[], crate::Strictness::New);
    let first = (0..1_000).find_map(|it| crate::limits::within(it << 12, parse));
    assert!(first.unwrap().is_ok());
}
