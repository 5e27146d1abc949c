//! Tests of Protobuf compatibility checks.

use super::Protobuf;
use super::test_support::*;
use crate::limits::INCOMPATIBILITIES_MAX;

fn problems(writer: &Protobuf, reader: &Protobuf) -> Vec<String> {
    summarize(reader.incompatibilities(writer))
}

/// Compares two bodies of a message. Descriptors must get the same verdict as texts.
#[track_caller]
fn assert_change(syntax: &str, writer: &str, reader: &str, expected: &[&str]) {
    let schema = |body| {
        parse(&format!(
            "syntax = '{syntax}'; package zoo; message M {{ {body} }}
             message Cat {{}} message Dog {{}} enum Size {{ SMALL = 0; }}"
        ))
    };
    let (old, new) = (schema(writer), schema(reader));
    assert_eq!(problems(&old, &new), expected, "{writer} to {reader}");
    assert_eq!(problems(&parse(&serialized(&old)), &new), expected);
    assert_eq!(problems(&old, &parse(&serialized(&new))), expected);
}

#[test]
fn scalar_types_with_the_same_wire_encoding_are_compatible() {
    let groups = [
        &["int32", "uint64", "bool", "Size"][..],
        &["sint32", "sint64"],
        &["fixed32", "sfixed32"],
        &["fixed64", "sfixed64"],
        &["string", "bytes"],
        &["float"],
        &["double"],
    ];
    let schema = |name| {
        proto3(&format!(
            "message M {{ {name} f = 1; }} enum Size {{ S = 0; }}"
        ))
    };
    let groups = groups.map(|names| names.iter().map(schema).collect::<Vec<_>>());
    for (first, writers) in groups.iter().enumerate() {
        for (second, readers) in groups.iter().enumerate() {
            let expected = &["FIELD_SCALAR_KIND_CHANGED /M/f"][..usize::from(first != second)];
            for writer in writers {
                assert!(readers.iter().all(|it| problems(writer, it) == expected));
            }
        }
    }
}

#[test]
fn fields_are_matched_by_number() {
    let check = |old, new, expected: &[&str]| assert_change("proto3", old, new, expected);
    check(
        "bool a = 1; Cat b = 2;",
        "bool renamed = 1; Dog b = 3;",
        &[],
    );
    check("Cat a = 1;", "repeated .zoo.Cat a = 1;", &[]);
    check("repeated bytes a = 1;", "optional string a = 1;", &[]);
    check(
        "Cat a = 1;",
        "Dog pet = 1;",
        &["FIELD_NAMED_TYPE_CHANGED /M/pet"],
    );
    check("Cat a = 1;", "bytes a = 1;", &["FIELD_KIND_CHANGED /M/a"]);
    check(
        "repeated Size a = 1;",
        "Size a = 1;",
        &["FIELD_NUMERIC_LABEL_CHANGED /M/a"],
    );
    check("message Old {}", "", &["MESSAGE_REMOVED /M.Old"]);
    check("enum Old { A = 0; }", "message New {}", &[]);
}

#[test]
fn maps_are_compared_by_key_and_value() {
    let check = |new, expected: &[&str]| {
        assert_change("proto3", "map<int32, Cat> a = 1;", new, expected);
    };
    check("", &[]);
    check("map<int64, Cat> renamed = 1;", &[]);
    check(
        "repeated Pair a = 1; message Pair { int32 k = 1; Cat v = 2; }",
        &[],
    );
    check(
        "map<string, Cat> a = 1;",
        &["FIELD_SCALAR_KIND_CHANGED /M/a/key"],
    );
    check(
        "map<int32, Dog> a = 1;",
        &["FIELD_NAMED_TYPE_CHANGED /M/a/value"],
    );
    check("Cat a = 1;", &["FIELD_KIND_CHANGED /M/a"]);
}

#[test]
fn required_fields_cannot_be_added_or_removed() {
    let check = |old, new, expected: &[&str]| assert_change("proto2", old, new, expected);
    let (required, optional) = ("required Cat a = 1;", "optional Cat a = 1;");
    check("", required, &["REQUIRED_FIELD_ADDED /M/a"]);
    check(optional, required, &["REQUIRED_FIELD_ADDED /M/a"]);
    check(required, "", &["REQUIRED_FIELD_REMOVED /M/a"]);
    check(required, optional, &[]);
    let group = "optional group Part = 1 {}";
    check(group, "", &[]);
    check(
        group,
        "optional Part part = 1; message Part {}",
        &["FIELD_KIND_CHANGED /M/part"],
    );

    let edition = |body| parse(&format!("edition = '2023'; message M {{ {body} }}"));
    let required = edition("bool a = 1 [features.field_presence = LEGACY_REQUIRED];");
    assert_eq!(
        problems(&edition(""), &required),
        ["REQUIRED_FIELD_ADDED /M/a"]
    );
}

#[test]
fn oneof_changes_that_can_lose_values_are_incompatible() {
    let check = |old, new, expected: &[&str]| assert_change("proto3", old, new, expected);
    let both = "oneof pet { Cat c = 4; Dog d = 5; }";
    check("Cat c = 4;", both, &[]);
    check("oneof animal { Cat c = 4; Dog d = 5; }", both, &[]);
    check(
        "optional Cat c = 4; Dog d = 5;",
        both,
        &["MULTIPLE_FIELDS_MOVED_TO_ONEOF /M/pet"],
    );
    check(
        "Cat c = 4; oneof pet { Dog d = 5; }",
        both,
        &["FIELD_MOVED_TO_EXISTING_ONEOF /M/pet"],
    );
    check(both, "Cat c = 4; Dog d = 5;", &[]);
    check(both, "", &[]);
    check(
        both,
        "oneof animal { Dog d = 5; }",
        &["ONEOF_FIELD_REMOVED /M/pet/c"],
    );
    check("optional Cat c = 4;", "", &[]);
}

#[test]
fn imported_messages_are_compared_where_they_are_used() {
    let schema = |package: &str, used: &str, unused: &str| {
        let import = format!(
            "syntax = 'proto3'; package {package};
             message Node {{ Node next = 1; {used} weight = 2; }} message B {{ {unused} b = 1; }}"
        );
        let text = format!(
            "syntax = 'proto3'; import 'n.proto';
             message M {{ {package}.Node a = 1; {package}.Node b = 2; }}"
        );
        parse_with(&text, &[("n.proto", &import)])
    };
    let writer = schema("v1", "float", "float");
    assert!(problems(&writer, &schema("v2", "float", "bool")).is_empty());
    let found = schema("v1", "double", "float").incompatibilities(&writer);
    let found: Vec<_> = found.unwrap().iter().map(ToString::to_string).collect();
    let reason = "/v1.Node/weight: field 2 is double in the reader, but float in the writer";
    assert_eq!(found, [reason]);
}

#[test]
fn the_package_cannot_change() {
    let (old, new) = (proto3("package a; message M {}"), proto3("message M {}"));
    assert_eq!(problems(&old, &new), ["PACKAGE_CHANGED /"]);
}

#[test]
fn a_compatibility_check_limits_its_work_and_its_reported_incompatibilities() {
    let wide = |name: &str, count: usize| -> String {
        (1..=count).map(|n| format!("{name} f{n} = {n};")).collect()
    };
    let [old, new] =
        ["bool", "bytes"].map(|it| proto3(&format!("message M {{ {} }}", wide(it, 150))));
    assert_eq!(problems(&old, &new).len(), INCOMPATIBILITIES_MAX);

    // Each map is compared with the same large message.
    let maps = wide("map<bool, bool>", 1_500);
    let old = proto3(&format!("message M {{ {maps} }}"));
    let (lists, large) = (wide("repeated L", 1_500), wide("bool", 3_000));
    let new = proto3(&format!("message M {{ {lists} }} message L {{ {large} }}"));
    assert_limited(new.incompatibilities(&old));
}
