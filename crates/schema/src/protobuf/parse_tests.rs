//! Tests of schema parsing and validation at each `Strictness` level.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::test_support::*;
use super::text_tests::{PARCEL, RULES};
use crate::Error;
use crate::Notation::Plain;
use crate::Strictness::{New, Stored};

#[track_caller]
fn assert_refused(result: Result<super::Protobuf, Error>, reason: &str) {
    let error = result.err().expect(reason).to_string();
    assert!(error.contains(reason), "{error}");
}

#[test]
fn some_schemas_that_protoc_refuses_are_accepted() {
    for declarations in [
        "enum A { NONE = 0; } enum B { NONE = 0; }",
        "enum A { ONE = 1; UNO = 1; }",
        "message A { bool a_b = 1; bool aB = 2; reserved 2, '_a'; }",
        "import './absent.proto'; message A { bool a = 1 [(absent.rule) = [1, x.Y, -inf]]; }",
        "option java_package = 5; option unknown = { a < b: '\\d' > };",
        "message option { bool reserved = 1; bool import = 2; } enum A { local = 0; }",
    ] {
        let schema = proto3(declarations);
        assert_eq!(parse(&schema.canonical()).canonical(), schema.canonical());
        parse(&serialized(&schema));
    }
}

#[test]
fn stored_schemas_skip_the_validation_of_new_schemas() {
    let imports = [("far.proto", "message Far {}")];
    for (text, reason) in [
        ("// nothing", "is empty"),
        ("edition = '1999';", "not supported"),
        ("message A {} enum A { B = 0; }", "'A' is used twice"),
        (
            "message A { oneof o { bool a = 1; bool b = 1; } }",
            "A: the field number '1'",
        ),
        ("enum A {}", "at least one value"),
        ("message A { reserved 5 to 2; }", "5 to 2"),
        (
            "message A { option map_entry = true; }",
            "a key and a value",
        ),
        (
            "message A { optional bool a = 1 [default = 7]; }",
            "A.a: the default",
        ),
        (
            "message A { optional Far a = 1; }",
            "'far.proto', which is not imported",
        ),
        (
            "message A {} extend A { optional bool b = 1; }",
            "no extension range",
        ),
        ("extend A { optional bool b = 1; }", "'A' is not defined"),
        ("service S { rpc Call (A) returns (A); }", "S: the type 'A'"),
    ] {
        assert_refused(try_parse(text, &imports, New), reason);
        let stored = try_parse(text, &imports, Stored).unwrap();
        stored.normalized();
        serialized(&stored);
    }
}

#[test]
fn errors_name_the_file_and_the_position() {
    for (text, reason) in [
        (
            "/* é\n*/ option a = 1;\nmessage A { bool }",
            "line 3, column 18: expected",
        ),
        (
            "message A {\r\n  option (a = 1);\r\n}",
            "line 2, column 10: '(a' is not",
        ),
        ("syntax = 'proto4';", "line 1, column 10"),
        (
            "message A { optional B b = 1; }",
            "A.b: the type 'B' is not defined",
        ),
        ("reserved 1;", "only a message or an enum"),
        ("option a b = 1;", "found 'b'"),
        ("eHl4", "expected"),
    ] {
        assert_refused(try_parse(text, &[], Stored), reason);
    }
    let imports = [("a.proto", "\n{\"type\": \"int\"}")];
    assert_refused(try_parse("", &imports, Stored), "a.proto: line 2, column 1");
}

#[test]
fn types_are_visible_through_public_imports_only() {
    let text = "import 'b.proto'; message M { optional A a = 1; }";
    let imports = |middle| [("a.proto", "\u{feff}message A {}"), ("b.proto", middle)];
    parse_with(
        text,
        &imports("import public 'a.proto'; import public 'b.proto';"),
    );
    assert_refused(
        try_parse(text, &imports("import 'a.proto';"), New),
        "not imported",
    );
}

#[test]
fn a_descriptor_that_is_not_expressible_as_proto_source_is_rejected() {
    let file = |name: &[u8], rest: &[u8]| {
        let message = [field(1, b"A"), field(2, &[&field(1, name), rest].concat())];
        BASE64_STANDARD.encode([field(4, &message.concat()), field(12, b"proto3")].concat())
    };
    parse(&file(b"a", b"\x18\x01\x28\x08"));
    for (descriptor, reason) in [
        (
            file(b"a = 2; bool b", b"\x18\x01\x28\x08"),
            "not a valid name",
        ),
        (file(b"a", b"\x28\x08"), "out of range"),
        (file(b"a", b"\x18\x01\x28\x08\x48\x03"), "oneof index"),
        (file(b"a", b"\x18\x01\x28\x08\x20\x02"), "required fields"),
        (file(b"a", b"\x18\x01\x28\x08\x42\x01\x08"), "an option"),
    ] {
        assert_refused(try_parse(&descriptor, &[], New), reason);
    }
}

#[test]
fn an_option_type_mismatch_with_an_import_is_accepted_only_in_stored_descriptors() {
    let descriptor = serialized(&parse_with(PARCEL, &[("rules.proto", RULES)]));
    let changed = RULES.replace("Limits limits", "bool limits");
    let imports = [("rules.proto", changed.as_str())];
    assert_refused(try_parse(&descriptor, &imports, New), "does not match");
    let stored = try_parse(&descriptor, &imports, Stored).unwrap();
    assert!(stored.decode(b"\0\x08\x01", Plain).is_ok());
}

#[test]
fn schemas_that_exceed_size_or_nesting_limits_are_rejected() {
    let many = |count, item: fn(usize) -> String| (1..=count).map(item).collect::<String>();
    let long = "a".repeat(1_000);
    let fields = many(1_100, |n| format!("optional A f{n} = {n};"));
    let ranges = many(2_000, |n| format!("{n},"));
    let nested = (0..40).fold(Vec::new(), |inner, _| {
        [field(1, b"A"), field(3, &inner)].concat()
    });
    for text in [
        format!("package {long}; message A {{ {fields} }}"),
        format!("package {long}; message {long} {{}}"),
        format!("extend {} {{ {fields} }}", long.repeat(20)),
        format!(
            "message A {{ extensions {ranges} 9999 [a = '{}']; }}",
            long.repeat(40)
        ),
        format!("option a = {}{};", "{a".repeat(40) + ":1", "}".repeat(40)),
        format!("option {}a = 1;", "a.".repeat(10_000)),
        BASE64_STANDARD.encode(field(4, &nested)),
    ] {
        assert_limited(try_parse(&text, &[], New));
    }
}

#[test]
fn a_deeply_nested_schema_does_not_overflow_a_2_mib_stack() {
    let option = format!(
        "option (tree) = {}{};",
        "{next:[".repeat(30) + "{leaf:1}",
        "]}".repeat(30)
    );
    let text = format!(
        "import 'google/protobuf/descriptor.proto';
         message Tree {{ repeated Tree next = 1; optional int32 leaf = 2; }}
         extend google.protobuf.MessageOptions {{ optional Tree tree = 5000; }}
         {} {option} map<bool, Tree> m = 1; {}",
        "message A {".repeat(30),
        "}".repeat(30)
    );
    let work = move || {
        let schema = parse(&text);
        assert_eq!(
            parse(&serialized(&schema)).normalized(),
            schema.normalized()
        );
    };
    let thread = std::thread::Builder::new().stack_size(2 << 20);
    thread.spawn(work).unwrap().join().unwrap();
}

#[test]
fn a_corrupted_schema_is_rejected_or_round_trips_in_canonical_and_normalized_form() {
    let imports = [("rules.proto", RULES)];
    let descriptor = BASE64_STANDARD
        .decode(serialized(&parse_with(PARCEL, &imports)))
        .unwrap();
    let mut random = StdRng::seed_from_u64(1);
    for round in 0..100 {
        let mut bytes = [PARCEL.as_bytes(), &descriptor][round % 2].to_vec();
        let [from, to] = [(); 2].map(|()| random.random_range(0..bytes.len()));
        bytes[to] = bytes[from];
        let text = match round % 2 {
            0 => String::from_utf8_lossy(&bytes).into_owned(),
            _ => BASE64_STANDARD.encode(bytes),
        };
        if let Ok(schema) = try_parse(&text, &imports, New) {
            let (canonical, normalized) = (schema.canonical(), schema.normalized());
            assert_eq!(parse_with(&canonical, &imports).canonical(), canonical);
            assert_eq!(parse_with(&normalized, &imports).normalized(), normalized);
        }
    }
}
